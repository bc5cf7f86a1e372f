# shellcheck shell=bash
# Scenarios for releases since 0.3.0, whose machines and clients take part in staged rollouts. The peers "first", "second"
# and "third" deploy the directory "site". Its policy tries the canary "first", and then pauses.

has_policies() { ! is_legacy && [ "$RELEASE" != 0.2.0 ]; }

# start_staged_fleet SERVER OTHER THIRD: publishes version 1 and sets the policy. OTHER runs all but "third" and the server.
start_staged_fleet() {
    local peer
    for peer in first second third; do
        configure_deployment "$peer"
        printf '%s\n' 'health = ["test", "!", "-e", "unhealthy"]' 'timeout = "5s"' >>"$peer.toml"
    done
    echo 'canary = true' >>first.toml
    start_cluster "$1" "$2" first second
    enrol "$3" third peer
    start_peer "$3" third "$ENTRY"
    eventually responds /machines 'map(.state) == ["online", "online", "online", "online"]'
    # Content of this size is uploaded as a delta, prefetched and stored in layers.
    mkdir site
    head -c 6M /dev/urandom >site/large.bin
    push_site "$2" 1
    jq -er .id output.json >site.id
    cp -r site version-1
    reports '.stages == ["1", "pause", "100%"]' "$2" policy site --stages 1,pause --soak 200ms
}

# push_candidate BINARY CONTENT: leaves `push --wait` running, with the rollout paused after the canary's trial.
push_candidate() {
    echo "$2" >site/index.html
    start "push-$2" "$1" push site --url "$URL" --user alice --wait "$TIMEOUT_SECONDS"
    eventually contains first-live/index.html "$2"
    eventually stages_are paused
}

# expect_fleet DIRECTORY CANARY_HOOKS OTHER_HOOKS: checks the live release and every command so far on all three peers.
expect_fleet() {
    expect_live first "$1" "$2"
    expect_live second "$1" "$3"
    expect_live third "$1" "$3"
}

# mixed_rollouts old|new SERVER OTHER: the server and the peer "third" run one binary; the client and the others run the other.
mixed_rollouts() {
    local other=$3 canary='check 1,reload 1' rest='check 1,reload 1'
    say "$RELEASE: staged rollouts, $1 server"
    begin "rollouts-$1"
    start_staged_fleet "$2" "$other" "$2"

    # A failed `health` aborts the rollout at the canary.
    touch site/unhealthy
    reports '.added == 1' "$other" push site --dry-run
    start push-unhealthy "$other" push site --url "$URL" --user alice --wait "$TIMEOUT_SECONDS"
    expect_push unhealthy 1
    logged push-unhealthy health || die "the push did not report the failed health check"
    rm site/unhealthy
    canary+=',check 2,reload 2,reload 1'
    expect_fleet version-1 "$canary" "$rest"

    push_candidate "$other" aborted
    reports '.changed == 1' "$other" diff site
    reports '.state == "aborted"' "$other" rollout abort site
    expect_push aborted 1
    canary+=',check 2,reload 2,reload 1'
    expect_fleet version-1 "$canary" "$rest"

    push_candidate "$other" promoted
    client "$other" rollout resume site >>client.log
    expect_push promoted 0
    canary+=',check 2,reload 2' rest+=',check 2,reload 2'
    expect_fleet site "$canary" "$rest"
    reports 'map(.version) == [2, 1] and (map(.aborted[]) | length) == 2' "$other" history site

    reports '.version == 3 and .wait.complete' "$other" rollback site --wait "$TIMEOUT_SECONDS"
    expect_fleet version-1 "$canary,check 3,reload 3" "$rest,check 3,reload 3"

    bypass_stages "$other"
    if [ "$1" = new ] && ! has_turns; then pace_old_peers; fi
    stop first second third bridge server
}

# bypass_stages BINARY: continues mixed_rollouts, whose latest version is 3.
bypass_stages() {
    local peer
    push_candidate "$1" superseded
    echo urgent >site/index.html
    reports '.version == 4 and .wait.complete' "$1" push site --now -m Urgent --wait "$TIMEOUT_SECONDS"
    expect_push superseded 4
    for peer in first second third; do diff -r site "$peer-live/" || die "$peer does not have version 4 live"; done
    echo stale >site/index.html
    if client "$1" push site --now --if-version 3 >>client.log; then die "a push ignored --if-version"; fi
    reports '.[0].message == "Urgent"' "$1" history site
    reports '.filename == "copy" and .version == 1' "$1" promote site copy --version 1
    client "$1" pull copy pulled >>client.log
    diff -r version-1 pulled
}

# expect_turns COUNT: checks that COUNT reloads have run one at a time since the file slow-reloads was created.
expect_turns() {
    local reloads
    reloads=$(paste -sd, slow-reloads)
    [[ $reloads, =~ ^(down,up,){$1}$ ]] || die "expected $1 reloads in turns, but saw '$reloads'"
    rm slow-reloads
}

# Continues bypass_stages with a new server. The 0.3.0 peers "first" and "second" revert one at a time, and cannot be held.
pace_old_peers() {
    local old
    old=$(client "$NEW" machines --json | jq -r --arg release "$RELEASE" 'map(select(.version == $release))[0].name')
    if client "$NEW" machines hold "$old" >>client.log; then die "an old peer was held"; fi
    grep -q "$old is too old to obey a hold" client.log || die "the refusal of the hold gave no reason"
    client "$NEW" policy site --stages 100%,pause --soak 0 >>client.log
    push_candidate "$NEW" late
    : >slow-reloads
    client "$NEW" rollout abort site >>client.log
    expect_push late 1
    expect_turns 3
    client "$NEW" rollback site --to 1 --wait "$TIMEOUT_SECONDS" >>client.log
    grep -q "too old to take turns.*$old" client.log || die "the rollback did not name the old peers"
}

# upgrade_during_rollout resume|abort PROCESS...: upgrades the server and the canary in this order, while the canary runs a
# candidate and an old client waits. The peer "second" is never upgraded, and "third" before its trial.
upgrade_during_rollout() {
    local process peer canary='check 1,reload 1,check 2,reload 2'
    say "$RELEASE: upgrade during a rollout, then $1"
    begin "upgrade-$1"
    start_staged_fleet "$OLD" "$OLD" "$OLD"
    push_candidate "$OLD" candidate
    for process in "${@:2}" third; do
        stop "$process"
        if [ "$process" = server ]; then start_server "$NEW"; else start_peer "$NEW" "$process" "$ENTRY"; fi
        for peer in first second third; do eventually is_ready "$peer"; done
        eventually responds /machines 'map(.state) == ["online", "online", "online", "online"]'
        responds "/files/$(<site.id)/stages" '.state == "paused" and .healthy == 1' ||
            die "upgrading $process changed the rollout"
        expect_live first site "$canary"
    done

    client "$NEW" rollout "$1" site >>client.log
    if [ "$1" = resume ]; then
        expect_push candidate 0
        expect_fleet site "$canary" "$canary"
    else
        expect_push candidate 1
        expect_fleet version-1 "$canary,reload 1" 'check 1,reload 1'
    fi
    stop first second third bridge server
}
