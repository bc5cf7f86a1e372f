# shellcheck shell=bash
# Tests of FLEET.md, on machines that get nothing but the install line. Each test continues from the previous one.

# shellcheck disable=SC2034 # read by run.sh
FLEET_TESTS=(
    labelled_machines_join
    pushes_start_a_service_on_the_web_machines
    wrong_health_command_aborts_at_one_machine
    new_machine_serves_the_application
    unconfined_peer_survives_an_upgrade_and_reloads
    confined_peer_keeps_deploying
    openrc_peer_is_unconfined_and_reloads
)

# guide HEADING NUMBER: prints a block of the guide, for the server "control".
guide() { example FLEET.md "$1" "$2" | sed 's/10\.0\.0\.1:/10.0.0.31:/'; }

# fleet_line LABEL: prints the install line with the guide's options.
fleet_line() {
    local line
    line=$(as_admin control "$(guide "Join the machines" 2 | sed "s/role=web/$1/")" 2>&1 | grep -o 'curl .*')
    echo "$line $(guide "Join the machines" 3 | grep -o -e '--config-from.*')"
}

labelled_machines_join() {
    local line name
    boot_bare control 10.0.0.31
    cp "$RELEASE"/* "$WORK/control/home/admin"
    refuses control "are for peers" "sudo sh install.sh --server --unconfined"
    as_admin control "sudo sh install.sh --server"
    as_admin control "$(guide "Join the machines" 1)"
    boot_bare shop1 10.0.0.32
    boot_bare shop2 10.0.0.33
    boot_bare store 10.0.0.34
    line=$(fleet_line role=web)
    refuses shop1 "expected OWNER/NAME" "$line --config-from fleet"
    for name in shop1 shop2; do as_admin "$name" "$line"; done
    as_admin store "$(fleet_line role=db)"
}

pushes_start_a_service_on_the_web_machines() {
    local name
    as_admin control "mkdir fleet && cat >fleet/shop.toml" < <(guide "Add an application" 1)
    as_admin control "cat >shop.service" < <(guide "Add an application" 2)
    as_admin control "$(guide "Add an application" 3)" | tee "$WORK/report"
    grep 'fleet v1: 3 of 3 machines done' "$WORK/report"
    grep 'shop v1: 2 of 2 machines done' "$WORK/report"
    for name in shop1 shop2; do prints 200 http_status "$name" 8080/healthz; done
    on store test ! -e /srv/shop
    on store test ! -e /etc/systemd/system/shop.service
    as_admin control "grapevine machines" | grep -P '^ops/shop\.service .* shop\.toml +shop1, shop2$'
}

# request_until FILE: prints the status of one request after another to both web machines.
request_until() {
    until [ -e "$1" ]; do
        http_status shop1 8080/healthz || true
        echo
        http_status shop2 8080/healthz || true
        echo
    done
}

wrong_health_command_aborts_at_one_machine() {
    local load started
    started=$(on shop1 systemctl show --property InvocationID shop && on shop2 systemctl show --property InvocationID shop)
    request_until "$WORK/aborted" >"$WORK/statuses" &
    load=$!
    exits_with 1 as_admin control "$(guide "Change it in stages" 1 | sed 's/--soak 30s/--soak 2s/')" | tee "$WORK/report"
    as_admin control "grapevine status shop --wait 1m"
    touch "$WORK/aborted"
    wait "$load"
    prints 1 grep -cP '^  shop[12]  failed  health: ops/shop(\.service)? has become unhealthy' "$WORK/report"
    prints 200 sort -u "$WORK/statuses"
    report "$(grep -c . "$WORK/statuses") requests during the aborted change, of which none failed"
    [ "$started" = "$(on shop1 systemctl show --property InvocationID shop && on shop2 systemctl show --property InvocationID shop)" ]
}

new_machine_serves_the_application() {
    local line start elapsed_ms
    boot_bare shop3 10.0.0.35
    line=$(fleet_line role=web)
    start=$(date +%s%3N)
    as_admin shop3 "$line"
    eventually prints 200 http_status shop3 8080/healthz
    elapsed_ms=$(($(date +%s%3N) - start))
    report "from the line to a serving application: $elapsed_ms ms"
    [ "$elapsed_ms" -le 20000 ]
}

unconfined_peer_survives_an_upgrade_and_reloads() {
    local peer service
    service=$(on shop3 systemctl show --property InvocationID shop)
    on shop3 sh -c 'cd /usr/bin && cp grapevine old && echo >>old && mv old grapevine'
    as_admin shop3 "sudo sh install.sh --from http://10.0.0.31:8000/install" | grep Installed
    prints root property shop3 peer User
    peer=$(property shop3 peer InvocationID)
    printf '[[peer.deploy]]\nname = "ops/shop"\npath = "/etc/copy"\n' | append shop3 "$CONFIG"
    on shop3 systemctl reload grapevine-peer
    eventually on shop3 test -e /etc/copy/healthz
    echo "helth = 1" | append shop3 "$CONFIG"
    exits_with 1 on shop3 systemctl reload grapevine-peer
    eventually as_admin control "grapevine machines | grep 'shop3.*deployment_config_invalid'"
    prints "$peer" property shop3 peer InvocationID
    prints "$service" on shop3 systemctl show --property InvocationID shop
    on shop3 sed -i /helth/d "$CONFIG"
    as_admin shop3 "sudo sh install.sh --uninstall && sudo sh install.sh --from http://10.0.0.31:8000/install"
    prints grapevine property shop3 peer User
}

confined_peer_keeps_deploying() {
    local confine="sudo sh install.sh --from http://10.0.0.31:8000/install --confined"
    refuses shop1 "cannot deploy to /srv/shop/" "$confine"
    printf '[[peer.deploy]]\nname = "ops/notes"\npath = "/srv/grapevine/notes"\n' | append store "$CONFIG"
    on store systemctl reload grapevine-peer
    as_admin control "mkdir notes && echo one >notes/page && grapevine push ./notes"
    eventually prints root on store stat -c %U /srv/grapevine/notes/page
    as_admin store "$confine"
    prints grapevine property store peer User
    as_admin control "echo two >notes/page && grapevine push ./notes"
    eventually prints two on store cat /srv/grapevine/notes/page
}

openrc_peer_is_unconfined_and_reloads() {
    local install=(busybox sh /root/install.sh --from http://10.0.0.31:8000/install)
    boot_openrc small 10.0.0.36
    on small wget -O /root/install.sh http://10.0.0.31:8000/install/install.sh
    on small env GRAPEVINE_INVITATION="$(invitation_in "$(fleet_line role=db)")" "${install[@]}"
    on small "${install[@]}" --config-from ops/fleet --unconfined
    printf '[[peer.deploy]]\nname = "ops/shop"\npath = "/etc/copy"\n' | append small "$CONFIG"
    on small rc-service grapevine-peer reload
    eventually prints root on small stat -c %U /etc/copy/healthz
    eventually as_admin control "grapevine machines | grep -E '^ops/fleet .*small'"
    on small "${install[@]}" --uninstall
    on small "${install[@]}"
    prints "" on small find /var/lib/grapevine ! -user grapevine
}
