# shellcheck shell=bash
# A confidential name on a new server. The old peer "between" exports everything and has the label, which it does not
# understand. It must pass the name's records on to new readers, and never get the content.

# enrol_reader BINARY DIRECTORY
enrol_reader() {
    local invitation
    invitation=$("$SERVER" cluster invite --data-dir server --label role=db --address "$ENTRY" 2>>cluster.log |
        grep -oP '^grapevine cluster join \K\S+')
    "$1" cluster join "$invitation" --data-dir "$2" >>cluster.log
}

confidential_name() {
    say "$RELEASE: confidential name beside an old peer"
    begin confidential
    start_cluster "$NEW" "$NEW"
    enrol_reader "$NEW" reader
    start_peer "$NEW" reader "$ENTRY"
    enrol_reader "$OLD" between
    start_peer "$OLD" between "$ENTRY"
    eventually responds /machines 'map(.state) == ["online", "online", "online"]'
    local version
    for version in 1 2; do
        echo "correct horse $version" >secret
        client "$NEW" push secret --readers role=db --wait "$TIMEOUT_SECONDS" --accept-legacy >>client.log
        exported reader secret
    done
    deliver marker reader between
    enrol_reader "$NEW" newcomer
    stop bridge server
    start_peer "$NEW" newcomer "$(address between)"
    exported newcomer secret
    stop reader between newcomer
    if grep -rl 'correct horse' between between-export; then die "the old peer has the confidential content"; fi
    [ "$(find between-export -type f -not -name '.*')" = between-export/alice/marker ] ||
        die "the old peer exports a control record"
}
