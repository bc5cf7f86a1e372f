# shellcheck shell=bash
# Scenarios for release 0.1.0, whose machines neither report their status nor sign or verify updates.

is_legacy() { [ "$RELEASE" = 0.1.0 ]; }

# check_legacy ID: checks how a new server shows the 0.1.0 peer "first", which has file ID.
check_legacy() {
    local rollout=/files/$1/rollout
    eventually responds /machines 'map(select(.local | not) | [.legacy, .state]) == [[true, "online"]]'
    eventually responds "$rollout?accept_legacy=true" '.complete and .done == 2'
    responds "$rollout" '(.complete | not) and [.machines[].state] == ["legacy", "done"]' ||
        die "a 0.1.0 peer must be legacy, and done only with accept_legacy"

    { kill -KILL "${PIDS[first]}" && wait "${PIDS[first]}"; } 2>/dev/null || true
    unset 'PIDS[first]'
    eventually responds "$rollout?accept_legacy=true" '[.machines[].state] == ["offline", "done"]'
    eventually responds /ready 'any(.conditions[]; .name == "machines_offline")'

    # 0.1.0 does not know that condition. The running watch meets it as an event, and this one in its snapshot.
    start late-watch "$OLD" watch "$URL" --log-format json
    eventually test -s late-watch.log
    local marker
    marker=$(api /files -F 'uploaded=marker;filename=marker.txt' | jq -er .id)
    eventually logged watch "$marker"
    eventually logged late-watch "$marker"
    stop late-watch

    start_peer "$OLD" first "$ENTRY"
    eventually responds "/files/$marker/rollout?accept_legacy=true" '.complete and .done == 2'
}

# Continues rolling_upgrade: turns enforcement on while "second" still runs 0.1.0.
require_signatures() {
    local require=("$NEW" cluster require-signatures --data-dir server) old_id before high=4294967296
    local optional='any(.conditions[]; .name == "signatures_optional")'
    say "$RELEASE: requiring signatures with an old peer"
    old_id=$("$OLD" cluster status --json --data-dir second | jq -er '.machine[:8]')
    before=$(stat -c '%i %y' {first,second}-export/alice/unchanged.conf)
    eventually responds /ready "$optional"
    eventually responds /machines 'any(.legacy)'
    eventually lists_as_too_old "$old_id" "${require[@]}"
    "${require[@]}" --force >>cluster.log
    eventually responds /ready "$optional | not"
    eventually logged first 'now requires signed updates'
    deliver app.conf first second

    # A newcomer accepts only signed updates, so the server must have signed the files that 0.1.0 published.
    enrol "$NEW" third peer
    start_peer "$NEW" third "$ENTRY"
    exported third unchanged.conf

    # The old peer can freeze only its own copy, and only until it is upgraded.
    stop second
    start_peer "$OLD" second "$(address first)" --inject "$(<app.conf.id):$high"
    eventually logged second "v$high"
    deliver marker first second third
    deliver app.conf first third
    stop second
    start_peer "$NEW" second "$ENTRY"
    exported second app.conf
    if grep "applied.*v$high" {server,first,third}.log; then die "an injected version spread"; fi
    [ "$(stat -c '%i %y' {first,second}-export/alice/unchanged.conf)" = "$before" ] ||
        die "an unchanged file was exported again"
    stop first second third bridge server
}

# lists_as_too_old ID COMMAND...
lists_as_too_old() {
    if "${@:2}" >require.log 2>&1; then die "require-signatures ignored a 0.1.0 peer"; fi
    grep -q "^$1.*too old" require.log
}

join_enforcing_cluster() {
    say "$RELEASE: old peer and bridge in a new cluster that requires signatures"
    begin enforcing
    start_cluster "$NEW" "$OLD"
    # The update waits in the queue until the bridge is upgraded.
    deliver app.conf
    eventually logged bridge 'upgrade the bridge'
    stop bridge
    start_bridge "$NEW"
    eventually logged bridge "[Bridge] forwarded event: $(<app.conf.id) -> v1"

    enrol "$OLD" first peer
    start_peer "$OLD" first "$ENTRY"
    exported first app.conf
    deliver app.conf first
    api "/files/$(<app.conf.id)" -X DELETE -H 'If-Match: *'
    eventually test ! -e first-export/alice/app.conf
    stop first bridge server
}
