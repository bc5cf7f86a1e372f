# shellcheck shell=bash
# Tests of guides/fleet-configuration.md, which continue from TUTORIAL_TESTS and from each other.

# shellcheck disable=SC2034 # read by run.sh
FLEET_TESTS=(
    labels_select_the_machines
    scoped_token_cannot_publish_the_configuration
    wrong_health_command_aborts_at_one_machine
    unit_gets_its_own_name
    new_machine_serves_the_application
    unconfined_peer_survives_an_upgrade_and_reloads
    confined_peer_keeps_deploying
    openrc_peer_is_unconfined_and_reloads
)

DOWNLOADS=https://10.0.0.31:8000/install

# guide HEADING NUMBER: runs a block of the guide on the server.
guide() { as_admin control "cd dist/example && $(example guides/fleet-configuration.md "$1" "$2" | sed 's/--soak 30s/--soak 2s/')"; }

# fleet_line LABEL: prints the install line with the tutorial's options.
fleet_line() {
    local line
    line=$(on control grapevine cluster invite --address 10.0.0.31:9001 --label "$1" 2>&1 | grep -o 'curl .*')
    echo "$line --config-from admin/fleet --unconfined"
}

labels_select_the_machines() {
    local line
    refuses control "are for peers" "sudo sh dist/install.sh --server --unconfined"
    boot_bare store 10.0.0.37
    line=$(fleet_line role=db)
    refuses store "expected OWNER/NAME" "$line --config-from fleet"
    as_admin store "$line"
    as_admin control "grapevine status fleet --wait 1m" | grep 'fleet v1: 4 of 4 machines done'
    as_admin control "grapevine status shop --wait 1m" | grep 'shop v[0-9]*: 3 of 3 machines done'
    on store test ! -e /srv/shop
    on store test ! -e /etc/systemd/system/shop.service
    guide "Check a definition" 1 | grep -P '^admin/shop .* shop\.toml +shop1, shop2, shop3$'
}

scoped_token_cannot_publish_the_configuration() {
    local token
    token=$(as_admin control "$(example guides/ci.md "Create a limited token" 1)")
    as_admin control "grapevine push dist/example/shop --dry-run --token $token"
    if as_admin control "grapevine push dist/example/fleet --token $token" 2>"$WORK/refusal"; then die "the push succeeded"; fi
    cat "$WORK/refusal"
    grep 'this token is limited to the names shop, which exclude' "$WORK/refusal"
}

# request_until FILE: prints the status of one request after another to the web machines.
request_until() {
    local name
    until [ -e "$1" ]; do
        for name in "${SHOPS[@]}"; do
            http_status "$name" 8080/healthz || true
            echo
        done
    done
}

shop_invocations() {
    local name
    for name in "${SHOPS[@]}"; do on "$name" systemctl show --property InvocationID shop; done
}

wrong_health_command_aborts_at_one_machine() {
    local load started
    started=$(shop_invocations)
    request_until "$WORK/aborted" >"$WORK/statuses" &
    load=$!
    exits_with 1 guide "Change it in stages" 1 | tee "$WORK/report"
    as_admin control "grapevine status shop --wait 1m"
    touch "$WORK/aborted"
    wait "$load"
    prints 1 grep -cP ': shop[123] failed: health: admin/shop has become unhealthy' "$WORK/report"
    prints 200 sort -u "$WORK/statuses"
    report "$(grep -c . "$WORK/statuses") requests during the aborted change, of which none failed"
    shows guides/fleet-configuration.md "Change it in stages" 2 "$WORK/report"
    [ "$started" = "$(shop_invocations)" ]
}

# Copies a service's definition, with the guide's table for the unit as its first deployment.
with_separate_unit() {
    TABLE=$(example guides/fleet-configuration.md "Publish a unit separately" 1) awk '/^\[\[peer.service.deploy/ && !seen++ { print ENVIRON["TABLE"] } 1'
}

unit_gets_its_own_name() {
    local name
    as_admin control "cd dist/example && echo '# separate' >>shop/shop.service && $(grep -o 'grapevine push shop/[^`]*' docs/guides/fleet-configuration.md)"
    with_separate_unit <"$RELEASE/example/fleet/shop.toml" | as_admin control "cat >dist/example/fleet/shop.toml"
    as_admin control "grapevine push dist/example/fleet --wait 3m"
    for name in "${SHOPS[@]}"; do on "$name" grep -x '# separate' /etc/systemd/system/shop.service; done
    all_shops_serve "version 1"
}

new_machine_serves_the_application() {
    local line start elapsed_ms
    boot_bare shop4 10.0.0.35
    line=$(fleet_line role=web)
    start=$(date +%s%3N)
    as_admin shop4 "$line"
    eventually prints 200 http_status shop4 8080/healthz
    elapsed_ms=$(($(date +%s%3N) - start))
    report "from the line to a serving application: $elapsed_ms ms"
    [ "$elapsed_ms" -le 20000 ]
}

unconfined_peer_survives_an_upgrade_and_reloads() {
    local peer service
    service=$(on shop4 systemctl show --property InvocationID shop)
    on shop4 sh -c 'cd /usr/bin && cp grapevine old && echo >>old && mv old grapevine'
    as_admin shop4 "sudo sh install.sh --from $DOWNLOADS" | grep Installed
    prints root property shop4 peer User
    peer=$(property shop4 peer InvocationID)
    printf '[[peer.deploy]]\nname = "admin/shop"\npath = "/etc/copy"\n' | append shop4 "$CONFIG"
    on shop4 systemctl reload grapevine-peer
    eventually on shop4 test -e /etc/copy/page
    echo "helth = 1" | append shop4 "$CONFIG"
    exits_with 1 on shop4 systemctl reload grapevine-peer
    eventually as_admin control "grapevine machines | grep 'shop4.*deployment_config_invalid'"
    prints "$peer" property shop4 peer InvocationID
    prints "$service" on shop4 systemctl show --property InvocationID shop
    on shop4 sed -i /helth/d "$CONFIG"
    as_admin shop4 "sudo sh install.sh --uninstall && sudo sh install.sh --from $DOWNLOADS"
    prints grapevine property shop4 peer User
}

confined_peer_keeps_deploying() {
    local confine="sudo sh install.sh --from $DOWNLOADS --confined"
    refuses shop1 "cannot deploy to /srv/shop/" "$confine"
    printf '[[peer.deploy]]\nname = "admin/notes"\npath = "/srv/grapevine/notes"\n' | append store "$CONFIG"
    on store systemctl reload grapevine-peer
    eventually as_admin control "grep '^admin/notes ' <(grapevine machines)"
    as_admin control "mkdir notes && echo one >notes/page && grapevine push ./notes"
    eventually prints root on store stat -c %U /srv/grapevine/notes/page
    as_admin store "$confine"
    prints grapevine property store peer User
    as_admin control "echo two >notes/page && grapevine push ./notes"
    eventually prints two on store cat /srv/grapevine/notes/page
}

openrc_peer_is_unconfined_and_reloads() {
    local install=(busybox sh /root/dist/install.sh)
    boot_openrc small 10.0.0.36
    cp -r "$RELEASE" "$WORK/small/root/dist"
    on small env GRAPEVINE_INVITATION="$(invitation_in "$(fleet_line role=db)")" "${install[@]}"
    on small "${install[@]}" --config-from admin/fleet --unconfined
    printf '[[peer.deploy]]\nname = "admin/shop"\npath = "/etc/copy"\n' | append small "$CONFIG"
    on small rc-service grapevine-peer reload
    eventually prints root on small stat -c %U /etc/copy/page
    eventually as_admin control "grapevine machines | grep -E '^admin/fleet .*small'"
    on small "${install[@]}" --uninstall
    on small "${install[@]}"
    prints "" on small find /var/lib/grapevine ! -user grapevine
}
