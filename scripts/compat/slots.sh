# shellcheck shell=bash
# Sets, restarts and drains. It uses the service of services.sh.

# operate CLIENT ARGUMENT...: runs a command, and waits for its result.
operate() { client "$@" --wait "$TIMEOUT_SECONDS" >>client.log || die "'${*:2}' failed: $(tail -n 1 client.log)"; }

# has_steps STEP COUNT
has_steps() { [ "$(grep -c " $1$" steps)" = "$2" ]; }

# sets_restarts_and_drains SERVER OTHER: the server and the peer "third" run one binary; the client and the others
# run the other.
sets_restarts_and_drains() {
    local other=$2 operator drained
    operator=$(operator_of "$1" "$2")
    start_service "$1" "$other" "$1"

    echo two | tee code >settings
    operate "$other" push code --with settings=settings
    expect_service "$other" two two
    expect_reloads first second third

    operate "$operator" restart shop
    expect_reloads first second third

    # The drained peer restarts with $NEW, and the rollback of the set waits for it.
    drained=$(machine_id second)
    operate "$operator" machines drain "$drained"
    upgrade second
    eventually responds /services/shop '[.machines[] | select(.machine_state == "online").state] | sort == ["drained", "live", "live"]'
    reports '.version == 3' "$other" rollback settings
    eventually responds /services/shop 'any(.machines[]; .wait != null)'
    if grep -v '^second drain$' steps; then die "a machine has changed beside the drained one"; fi

    operate "$operator" machines undrain "$drained"
    expect_service "$other" one one
    expect_reloads first second third

    # No drain ends before all three have begun, so the restart must ignore max-parallel.
    touch stall-drain
    client "$operator" restart shop --now >>client.log
    eventually has_steps drain 3
    rm stall-drain
    eventually has_steps undrain 3
    has_steps reload 3 || die "restart --now has not reloaded each machine once: $(paste -sd, steps)"
    stop first second third bridge server
}
