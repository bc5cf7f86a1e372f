# shellcheck shell=bash
# Turns, holds and fleet configurations.

# holds_and_turns SERVER OTHER: the server and the peer "third" run one binary; the client and the others run the
# other. The held peer then restarts with $NEW.
holds_and_turns() {
    local other=$2 held hooks='check 1,reload 1,check 2,reload 2,reload 1'
    start_staged_fleet "$1" "$other" "$1"
    client "$other" policy site --stages 100%,pause --soak 0 >>client.log

    push_candidate "$other" aborted
    : >slow-reloads
    client "$other" rollout abort site >>client.log
    expect_push aborted 1
    expect_turns 3
    expect_fleet version-1 "$hooks" "$hooks"

    held=$(machine_id second)
    reports '.hold.confirmed' "$other" machines hold "$held"
    echo urgent >site/index.html
    reports '.version == 2 and .wait.complete' "$other" push site --now --wait "$TIMEOUT_SECONDS"
    expect_live second version-1 "$hooks"
    upgrade second
    eventually is_ready second
    eventually responds /machines 'map(.state) == ["online", "online", "online", "online"]'

    : >slow-reloads
    reports '.version == 3 and .wait.complete' "$other" rollback site --to 1 --wait "$TIMEOUT_SECONDS"
    expect_turns 2
    expect_live second version-1 "$hooks"

    reports '.hold == null' "$other" machines unhold "$held"
    echo fixed >site/index.html
    reports '.version == 4 and .wait.complete' "$other" push site --now --wait "$TIMEOUT_SECONDS"
    diff -r site second-live/ || die "second has not caught up after its hold"
    stop first second third bridge server
}

# fleet_configuration SERVER OTHER: the client and the peer run OTHER, until the peer restarts with $NEW.
fleet_configuration() {
    local other=$2 hooks='check 1,reload 1'
    configure_deployment first
    mkdir fleet
    sed -n "/^\[\[peer.deploy/,\$ { s|^path = \"|labels = \"role=web\"\n&$PWD/|; p }" first.toml >fleet/site.toml
    sed -i '/^\[\[peer.deploy/,$d' first.toml
    start_cluster "$1" "$other"
    enrol "$other" first peer --label role=web
    start_peer "$other" first "$ENTRY" --config-from alice/fleet
    eventually responds /machines 'map(.state) == ["online", "online"]'
    reports '.wait.complete' "$other" push fleet --wait "$TIMEOUT_SECONDS"
    eventually responds /machines 'any(.[].deployments[]; .name == "alice/site" and .defined_in == "site.toml")'
    push_site "$other" 1
    expect_live first site "$hooks"

    stop first
    start_peer "$NEW" first "$ENTRY" --config-from alice/fleet
    eventually is_ready first
    eventually responds /machines 'map(.state) == ["online", "online"]'
    push_site "$other" 2
    expect_live first site "$hooks,check 2,reload 2"
    stop first bridge server
}
