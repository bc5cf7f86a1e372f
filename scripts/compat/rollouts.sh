# shellcheck shell=bash
# Staged rollouts. The peers "first", "second" and "third" deploy the directory "site". Its policy tries the canary "first", and
# then pauses.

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
    eventually responds "/files/$(<site.id)/stages" '.state == "paused"'
}

# expect_push NAME STATUS: waits for the process push-NAME.
expect_push() {
    local status=0
    wait "${PIDS[push-$1]}" || status=$?
    unset "PIDS[push-$1]"
    [ "$status" = "$2" ] || die "the push of '$1' exited with status $status instead of $2"
}

# expect_fleet DIRECTORY CANARY_HOOKS OTHER_HOOKS: checks the live release and every command so far on all three peers.
expect_fleet() {
    expect_live first "$1" "$2"
    expect_live second "$1" "$3"
    expect_live third "$1" "$3"
}

# mixed_rollouts SERVER OTHER: the server and the peer "third" run one binary; the client and the others run the other.
mixed_rollouts() {
    local other=$2 canary='check 1,reload 1' rest='check 1,reload 1'
    start_staged_fleet "$1" "$other" "$1"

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

# upgrade_during_rollout resume|abort PROCESS...: upgrades the server and the canary in this order, while the canary runs a
# candidate and an old client waits. The peer "second" is never upgraded, and "third" before its trial.
upgrade_during_rollout() {
    local process peer canary='check 1,reload 1,check 2,reload 2'
    start_staged_fleet "$OLD" "$OLD" "$OLD"
    push_candidate "$OLD" candidate
    for process in "${@:2}" third; do
        upgrade "$process"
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
