# shellcheck shell=bash
# A scenario for releases since 0.6.0, which have sets, restarts and drains. It uses the service of services.sh.

has_slots() { has_services && [ "$RELEASE" != 0.5.0 ]; }

# operate CLIENT ARGUMENT...: runs a command, and waits for its result.
operate() { client "$@" --wait "$TIMEOUT_SECONDS" >>client.log || die "'${*:2}' failed: $(tail -n 1 client.log)"; }

# sets_restarts_and_drains old|new SERVER OTHER: the server and the peer "third" run one binary; the client and the others
# run the other.
sets_restarts_and_drains() {
    local other=$3 drained
    say "$RELEASE: sets, restarts and drains, $1 server"
    begin "slots-$1"
    start_service "$2" "$other" "$2"

    echo two | tee code >settings
    operate "$other" push code --with settings=settings
    expect_service "$other" two two
    expect_reloads first second third

    operate "$other" restart shop
    expect_reloads first second third

    # The drained peer changes its binary, and the rollback of the set waits for it.
    drained=$("$other" cluster status --json --data-dir second | jq -er .machine)
    operate "$other" machines drain "$drained"
    stop second
    start_peer "$2" second "$ENTRY"
    eventually responds /services/shop '[.machines[] | select(.machine_state == "online").state] | sort == ["drained", "live", "live"]'
    reports '.version == 3' "$other" rollback settings
    eventually responds /services/shop 'any(.machines[]; .wait != null)'
    if grep -v '^second drain$' steps; then die "a machine has changed beside the drained one"; fi

    operate "$other" machines undrain "$drained"
    expect_service "$other" one one
    expect_reloads first second third

    # Either the server ignores --now, or one peer does.
    operate "$NEW" restart shop --now 2>warning
    grep -q 'too old' warning client.log || die "restart --now has not said what is too old for it"
    if [ "$1" = old ]; then
        expect_reloads first second third
    else
        [ "$(grep ' reload$' steps | sort | paste -sd,)" = "first reload,second reload,third reload" ] ||
            die "restart --now has not reloaded each machine once: $(paste -sd, steps)"
    fi
    stop first second third bridge server
}
