# shellcheck shell=bash
# A declared service. The peers "first", "second" and "third" run the service "shop" of the files "code" and "settings", one
# machine at a time. All append their commands to the file "steps".

write_service_hook() {
    cat >hook.sh <<'SH'
cd "${0%/*}" || exit
if [ "$2" = health ]; then
    ! grep -q broken "$1-code" "$1-settings"
    exit
fi
echo "$1 $2" >>steps
# Long enough for changes to overlap if they are not paced.
if [ "$2" = reload ]; then sleep 0.3; fi
while [ -e "stall-$2" ]; do sleep 0.1; done
SH
}

# configure_service PEER [LINE]
configure_service() {
    local step name
    {
        printf '%s\n' '[peer]' 'ops-listen = "127.0.0.1:0"' '[[peer.service]]' 'name = "shop"' 'timeout = "10s"' \
            'policy = { max-parallel = 1, soak = "200ms" }' "${2:-}"
        if [ "$1" = first ]; then echo 'canary = true'; fi
        for step in drain reload health undrain stop; do echo "$step = ['sh', '$PWD/hook.sh', '$1', '$step']"; done
        for name in code settings; do
            printf '%s\n' '[[peer.service.deploy]]' "name = 'alice/$name'" "path = '$1-$name'"
        done
    } >"$1.toml"
}

# start_service SERVER OTHER THIRD: OTHER runs all but "third" and the server.
start_service() {
    start_cluster "$1" "$2"
    start_service_peers "$2" "$3"
}

# start_service_peers OTHER THIRD: publishes the first versions, and waits until the three peers run them.
start_service_peers() {
    local peer name
    write_service_hook
    for name in code settings; do
        echo one >"$name"
        reports '.version == 1' "$1" push "$name"
        jq -er .id output.json >"$name.id"
    done

    for peer in first second third; do configure_service "$peer"; done
    for peer in first second; do
        enrol "$1" "$peer" peer
        start_peer "$1" "$peer" "$ENTRY"
    done
    enrol "$2" third peer
    start_peer "$2" third "$ENTRY"
    wait_for_service
    expect_service "$1" one one
    [ "$(grep -c reload steps)" = 3 ] || die "the first start ran '$(paste -sd, steps)' instead of one reload each"
    : >steps
}

wait_for_service() {
    local peer
    for peer in first second third; do eventually is_ready "$peer"; done
    eventually responds /machines 'all(.state == "online") and (map(select(.deployments != [])) | length) == 3'
}

# expect_service CLIENT CODE SETTINGS: waits for both deliveries, and checks what each peer has live.
expect_service() {
    local name peer
    for name in code settings; do reports .complete "$1" status "alice/$name" --wait "$TIMEOUT_SECONDS"; done
    for peer in first second third; do
        contains "$peer-code" "$2" || die "$peer has the code '$(<"$peer-code")' instead of '$2'"
        contains "$peer-settings" "$3" || die "$peer has the settings '$(<"$peer-settings")' instead of '$3'"
    done
}

# expect_reloads PEER...: checks the steps since the last call. These peers have reloaded, each while it alone was drained,
# and none is still drained. The peers must be sorted.
expect_reloads() {
    local reloaded
    awk '$2 == "drain" && !out { out = $1 }
        $1 != out { is_wrong = 1 }
        $2 == "undrain" { out = "" }
        END { exit is_wrong || out }' steps || die "the machines did not change one at a time: $(paste -sd, steps)"
    reloaded=$(awk '$2 == "reload" { print $1 }' steps | sort | paste -sd ' ')
    [ "$reloaded" = "$*" ] || die "expected reloads on '$*', but saw '$(paste -sd, steps)'"
    : >steps
}

# start_push BINARY NAME CONTENT: leaves `push --wait` running.
start_push() {
    echo "$3" >"$2"
    start "push-$2" "$1" push "$2" --url "$URL" --user alice --wait "$TIMEOUT_SECONDS"
}

# mixed_service SERVER OTHER: the server and the peer "third" run one binary; the client and the others run the other.
mixed_service() {
    local other=$2
    start_service "$1" "$other" "$1"
    reports '[.[].services[]? | select(.name == "shop").deployments | length] == [2, 2, 2]' "$other" machines

    # The rollouts of both names share the service's limit.
    start_push "$other" code two
    start_push "$other" settings two
    expect_push code 0
    expect_push settings 0
    expect_service "$other" two two
    expect_reloads first first second second third third

    start_push "$other" settings broken
    expect_push settings 1
    eventually grep -q undrain steps
    expect_reloads first first

    reports '.version == 3 and .wait.complete' "$other" rollback settings --to 1 --wait "$TIMEOUT_SECONDS"
    expect_service "$other" two one
    expect_reloads first second third

    # One of these two has run the old release.
    upgrade second
    upgrade third
    wait_for_service
    expect_service "$other" two one
    [ ! -s steps ] || die "an upgrade ran '$(paste -sd, steps)'"

    remove_service
    stop first second third bridge server
}

remove_service() {
    local peer
    for peer in first second third; do
        configure_service "$peer" 'removed = true'
        kill -HUP "${PIDS[$peer]}"
    done
    for peer in first second third; do
        eventually test ! -L "$peer-code" -a ! -L "$peer-settings"
        [ "$(grep "^$peer " steps | paste -sd,)" = "$peer drain,$peer stop" ] || die "the removal ran '$(paste -sd, steps)'"
    done
}

# The canary is upgraded in its soak, and the server at the next pause.
upgrade_during_soak() {
    local stages
    start_service "$OLD" "$OLD" "$OLD"
    stages=/files/$(<code.id)/stages
    client "$OLD" policy code --stages 1,pause,100% --max-parallel 1 --soak 4s >>client.log

    start_push "$OLD" code two
    eventually grep -q 'first undrain' steps
    stop first
    responds "$stages" '.state == "running" and .healthy == 0' || die "the soak ended before the canary had stopped"
    start_peer "$NEW" first "$ENTRY"
    eventually responds "$stages" '.state == "paused" and .healthy >= 1'

    upgrade server
    wait_for_service
    client "$NEW" rollout resume code >>client.log
    expect_push code 0
    expect_service "$NEW" two one
    expect_reloads first second third
    stop first second third bridge server
}

# A peer dies while it drains for a rollback. The server is upgraded, and then that peer.
upgrade_during_turn() {
    local drained
    start_service "$OLD" "$OLD" "$OLD"
    start_push "$OLD" settings two
    expect_push settings 0
    expect_reloads first second third

    touch stall-drain
    reports '.version == 3' "$OLD" rollback settings --to 1
    eventually test -s steps
    read -r drained _ <steps
    crash "$drained"
    rm stall-drain

    upgrade server
    eventually responds /machines 'map(select(.state == "online")) | length == 3'
    start_peer "$NEW" "$drained" "$ENTRY"
    wait_for_service
    expect_service "$NEW" one one
    expect_reloads first second third
    stop first second third bridge server
}
