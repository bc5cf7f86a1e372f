# shellcheck shell=bash
# Scenarios for releases since 0.4.0, whose machines take turns, obey holds and read a fleet configuration.

has_turns() { has_policies && [ "$RELEASE" != 0.3.0 ]; }

# holds_and_turns old|new SERVER OTHER: the server and the peer "third" run one binary; the client and the others run the
# other. The held peer then restarts with the server's binary, which is an upgrade or a return to the old release.
holds_and_turns() {
    local other=$3 held hooks='check 1,reload 1,check 2,reload 2,reload 1'
    say "$RELEASE: holds and turns, $1 server"
    begin "turns-$1"
    start_staged_fleet "$2" "$other" "$2"
    client "$other" policy site --stages 100%,pause --soak 0 >>client.log

    push_candidate "$other" aborted
    : >slow-reloads
    client "$other" rollout abort site >>client.log
    expect_push aborted 1
    expect_turns 3
    expect_fleet version-1 "$hooks" "$hooks"

    held=$("$other" cluster status --json --data-dir second | jq -er .machine)
    reports '.hold.confirmed' "$other" machines hold "$held"
    echo urgent >site/index.html
    reports '.version == 2 and .wait.complete' "$other" push site --now --wait "$TIMEOUT_SECONDS"
    expect_live second version-1 "$hooks"
    stop second
    start_peer "$2" second "$ENTRY"
    if [ "$1" = new ]; then eventually is_ready second; fi
    eventually responds /machines 'map(.state) == ["online", "online", "online", "online"]'

    : >slow-reloads
    reports '.version == 3 and .wait.complete' "$other" rollback site --to 1 --wait "$TIMEOUT_SECONDS"
    expect_turns 2
    expect_live second version-1 "$hooks"

    reports '.hold == null' "$other" machines unhold "$held"
    reports '.version == 4 and .wait.complete' "$other" push site --now --wait "$TIMEOUT_SECONDS"
    diff -r site second-live/ || die "second has not caught up after its hold"
    stop first second third bridge server
}

# fleet_configuration old|new SERVER OTHER: the client and the peer run OTHER, until the peer restarts with SERVER.
fleet_configuration() {
    local other=$3 hooks='check 1,reload 1'
    say "$RELEASE: fleet configuration, $1 server"
    begin "fleet-$1"
    configure_deployment first
    mkdir fleet
    sed -n "/^\[\[peer.deploy/,\$ { s|^path = \"|labels = \"role=web\"\n&$PWD/|; p }" first.toml >fleet/site.toml
    sed -i '/^\[\[peer.deploy/,$d' first.toml
    start_cluster "$2" "$other"
    enrol "$other" first peer --label role=web
    start_peer "$other" first "$ENTRY" --config-from alice/fleet
    eventually responds /machines 'map(.state) == ["online", "online"]'
    reports '.wait.complete' "$other" push fleet --wait "$TIMEOUT_SECONDS"
    eventually responds /machines 'any(.[].deployments[]; .name == "alice/site" and .defined_in == "site.toml")'
    push_site "$other" 1
    expect_live first site "$hooks"
    if [ "$1" = new ] && ! has_services; then expect_service_to_need_an_upgrade "$2"; fi

    stop first
    start_peer "$2" first "$ENTRY" --config-from alice/fleet
    eventually is_ready first
    eventually responds /machines 'map(.state) == ["online", "online"]'
    push_site "$other" 2
    expect_live first site "$hooks,check 2,reload 2"
    stop first bridge server
}

# expect_service_to_need_an_upgrade CLIENT
expect_service_to_need_an_upgrade() {
    printf '[[peer.service]]\nname = "shop"\ndeploy = "alice/shop=%s"\n' "$PWD/shop-live" >fleet/shop.toml
    if client "$1" push fleet --wait "$TIMEOUT_SECONDS" >report.log; then die "a peer of $RELEASE has accepted a service"; fi
    logged report 'upgrade this machine' || die "the report does not say to upgrade: $(cat report.log)"
    rm fleet/shop.toml
    reports '.wait.complete' "$1" push fleet --wait "$TIMEOUT_SECONDS"
}

# Before 0.5.0, a server does not know the service's policy. A peer that waited for a turn would take at least a minute.
service_under_an_old_server() {
    local version
    say "$RELEASE: a service under the old server"
    begin service
    start_cluster "$OLD" "$OLD"
    enrol "$NEW" first peer
    start_peer "$NEW" first "$ENTRY" --service '{ name = "shop", health = "true", deploy = "alice/site=first-live" }'
    eventually responds /machines 'map(.state) == ["online", "online"]'
    mkdir site
    for version in 1 2; do
        echo "version $version" >site/index.html
        reports '.wait.complete' "$OLD" push site --wait 50
    done
    diff -r site first-live/ || die "first does not have the second version live"
    stop first bridge server
}
