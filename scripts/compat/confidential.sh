# shellcheck shell=bash
# A confidential name. The peer "between" exports everything, but is no reader. It must pass the name's records on to the
# readers, and never get the content.

# confidential_name SERVER OTHER: the client and the first reader run OTHER, and a later reader runs SERVER.
confidential_name() {
    local other=$2 version
    start_cluster "$1" "$other"
    enrol "$other" reader peer --label role=db
    start_peer "$other" reader "$ENTRY"
    enrol "$other" between peer
    start_peer "$other" between "$ENTRY"
    eventually responds /machines 'map(.state) == ["online", "online", "online"]'
    for version in 1 2; do
        echo "correct horse $version" >secret
        client "$other" push secret --readers role=db --wait "$TIMEOUT_SECONDS" >>client.log
        exported reader secret
    done
    deliver marker reader between
    enrol "$SERVER" newcomer peer --label role=db
    stop bridge server
    start_peer "$SERVER" newcomer "$(address between)"
    exported newcomer secret
    stop reader between newcomer
    if grep -rl 'correct horse' between between-export; then die "a non-reader has the confidential content"; fi
    [ "$(find between-export -type f -not -name '.*')" = between-export/alice/marker ] ||
        die "a non-reader exports a control record"
}
