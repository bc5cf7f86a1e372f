# shellcheck shell=bash
# Scenarios for every release: files pass between $OLD and $NEW in both directions.

# Checks that the old peer "first" exports a pushed directory as a tar file.
check_directory() {
    mkdir -p site/docs unpacked
    echo page >site/docs/index.html
    "$NEW" push site --url "$URL" --user alice --wait "$TIMEOUT_SECONDS" --accept-legacy >push.log 2>&1
    eventually test -e first-export/alice/site
    tar -xf first-export/alice/site -C unpacked
    diff -r site unpacked
}

# mixed_overlay open|cluster old|new SERVER OTHER: the server runs one binary; its bridge, clients and first peer run
# the other.
mixed_overlay() {
    local mode=$1 other=$4 id deleted init=(cluster init compat --data-dir server)
    say "$RELEASE: $mode overlay, $2 server"
    begin "$mode-$2"
    # A 0.1.0 bridge does not forward signatures.
    if [ "$2" = new ] && is_legacy; then init+=(--allow-unsigned); fi
    if [ "$mode" = cluster ]; then "$3" "${init[@]}" >cluster.log; fi
    start_server "$3"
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

    # Since 0.3.0, watch prints names instead of IDs.
    eventually grep -qE "($id|alice/data.bin).*v2" watch.log
    if ! is_legacy; then
        eventually responds "/files/$id/rollout" '.complete and .done == 2'
    elif [ "$2" = new ]; then
        check_legacy "$id"
    fi
    if [ "$2" = new ]; then check_directory; fi
    if grep -E '"level":"(WARN|ERROR)"' ./*watch.log; then die "watch failed to follow the event stream"; fi
    "$other" way data.bin "$URL" --user alice >way.log
    logged way data.bin || die "way printed no trace of data.bin"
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

# rolling_upgrade CHECK: upgrades every machine of an old cluster except the peer "second", and leaves all running.
# CHECK runs before the first upgrade and after each one.
rolling_upgrade() {
    say "$RELEASE: rolling upgrade of a cluster"
    start_cluster "$OLD" "$OLD" first second
    deliver unchanged.conf first second
    deliver app.conf first second
    "$1"

    stop first
    start_peer "$NEW" first "$ENTRY"
    deliver app.conf first second
    "$1"
    stop server
    start_server "$NEW"
    deliver app.conf first second
    "$1"
    stop bridge
    start_bridge "$NEW"
    deliver app.conf first second
    "$1"
}
