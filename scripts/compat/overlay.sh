# shellcheck shell=bash
# Files pass between $OLD and $NEW in both directions.

# check_directory CLIENT: checks that the peer "first" exports a pushed directory as a tar file.
check_directory() {
    mkdir -p site/docs unpacked
    echo page >site/docs/index.html
    "$1" push site --url "$URL" --user alice --wait "$TIMEOUT_SECONDS" >push.log 2>&1
    eventually test -e first-export/alice/site
    tar -xf first-export/alice/site -C unpacked
    diff -r site unpacked
}

# mixed_overlay open|cluster SERVER OTHER: the server runs one binary; its bridge, clients and first peer run
# the other.
mixed_overlay() {
    local mode=$1 other=$3 id deleted
    if [ "$mode" = cluster ]; then "$2" cluster init compat --data-dir server >cluster.log; fi
    start_server "$2"
    if [ "$mode" = cluster ]; then
        enrol "$other" bridge bridge
        enrol "$other" first peer
    fi
    start_bridge "$other"
    # Without --json, watch decodes every frame and logs a warning if it cannot.
    start watch "$other" watch "$URL" --log-format json
    eventually test -s watch.log
    start_peer "$other" first "$ENTRY"

    # An upload, a new version and a deletion pass through the bridge to the first peer.
    head -c 3000000 /dev/urandom >data.bin
    echo temporary >deleted.txt
    id=$(api /files -F uploaded=@data.bin | jq -er .id)
    deleted=$(api /files -F uploaded=@deleted.txt | jq -er .id)
    exported first data.bin
    exported first deleted.txt
    echo 'version 2' >>data.bin
    api "/files/$id" -X PUT -H 'If-Match: "1"' -F uploaded=@data.bin >/dev/null
    api "/files/$deleted" -X DELETE -H 'If-Match: *'
    exported first data.bin
    eventually test ! -e first-export/alice/deleted.txt
    eventually logged bridge "[Bridge] forwarded event: $id -> v2"

    eventually grep -q 'alice/data.bin.*v2' watch.log
    eventually responds "/files/$id/rollout" '.complete and .done == 2'
    check_directory "$other"
    if grep -E '"level":"(WARN|ERROR)"' watch.log; then die "watch failed to follow the event stream"; fi
    if [ "$mode" = cluster ]; then
        enrol "$SERVER" second peer
        enrol "$other" third peer
    fi
    stop watch bridge server

    # Each remaining peer has a single source, which runs the other binary.
    start_peer "$SERVER" second "$(address first)"
    exported second data.bin
    stop first
    start_peer "$other" third "$(address second)"
    exported third data.bin
    stop second third
}
