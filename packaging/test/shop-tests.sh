# shellcheck shell=bash
# The manual's service of several names, with a unit file, behind both of its load balancers. Each test continues from the
# previous one.

# shellcheck disable=SC2034 # read by run.sh
SHOP_TESTS=(
    shop_opens_behind_two_balancers
    shop_gets_a_key_and_two_names_at_once
    shop_moves_a_path_rolls_back_and_grows
    broken_release_and_broken_unit_stop_at_one_machine
    no_request_to_the_shop_has_failed
    removed_shop_keeps_its_orders
)

# The last one joins later.
TILLS=(till1 till2 till3 till4 till5)
REQUESTERS=()

drain_recipe() { example guides/drain-commands.md "$1" "$2"; }

# with_tills PORT: repeats a balancer's line about its first machine for each of ours.
with_tills() {
    awk -v port="$1" -v count="${#TILLS[@]}" '
        /10\.0\.0\.12/ { next }
        !/10\.0\.0\.11/ { print; next }
        { for (n = 1; n <= count; n++) { line = $0; sub(/10\.0\.0\.11:8081/, "10.0.0." (41 + n) ":" port, line); sub(/web-1/, "web-" n, line); print line } }'
}

# start_proxy MACHINE: adds the machine to both balancers.
start_proxy() {
    echo "server { listen 8081; $(drain_recipe "Behind nginx" 1) } server { listen 8082; $(drain_recipe "Behind HAProxy" 1) }" | append "$1" /etc/nginx/conf.d/shop.conf
    on "$1" systemctl start nginx
}

join_till() {
    local line
    line=$(as_admin office "sudo grapevine cluster invite --address 10.0.0.41:9001" 2>&1 | grep -o 'curl .*')
    as_admin "$1" "$line --config-from ci/fleet --unconfined"
}

# Prints how often the shop has started on each machine.
shop_starts() {
    local name
    for name in "${TILLS[@]}"; do on "$name" journalctl --unit shop --output cat | grep -c '^Started' || true; done | xargs
}

# send_requests PORT CURL_ARGUMENT...: prints the status of ten requests a second, until the test has ended.
send_requests() {
    until [ -e "$WORK/closed" ]; do
        on office curl --silent --max-time 10 --rate 10/s --output /dev/null --write-out '%{http_code}\n' "${@:2}" \
            "http://127.0.0.1:$1/?[1-20]" || true
    done
}

shop_opens_behind_two_balancers() {
    local number port
    boot_bare office 10.0.0.41
    cp -r "$RELEASE"/* "$WORK/office/home/admin"
    as_admin office "$(as_admin office "sudo sh install.sh --server" | client_line)"
    as_admin office "sudo grapevine user add ci --role user && export GRAPEVINE_TOKEN=\$(sudo grapevine token create ci)"
    for number in "${!TILLS[@]}"; do boot_bare "${TILLS[number]}" "10.0.0.$((42 + number))"; done
    for number in 0 1 2 3; do join_till "${TILLS[number]}"; done

    drain_recipe "Drain with commands" 1 | sed '/^unit = /a unit-file = "shop.service"' | with_separate_unit |
        sed 's|admin/|ci/|' | as_admin office "mkdir fleet && cat >fleet/shop.toml"
    as_admin office "sed '/^DynamicUser/d; s|shop.py|-S & /srv/shop 8080|' example/shop/shop.service >shop.service"
    as_admin office "mkdir shop && cat >shop/shop.py && printf one >shop/page && printf red >shop.env" <server/tests/it/manual/shop/shop.py
    as_admin office "for name in fleet shop shop.env shop.service; do grapevine push \$name --public --wait 2m; done"

    as_admin office "grapevine machines" | grep -P '^ci/shop\.service .* shop\.toml +till1, till2, till3'

    for number in 0 1 2 3; do start_proxy "${TILLS[number]}"; done
    drain_recipe "Behind nginx" 2 | with_tills 8081 | append office /etc/nginx/conf.d/shop.conf
    drain_recipe "Behind HAProxy" 2 | with_tills 8082 | sed s/8088/8089/ | on office tee /etc/haproxy/haproxy.cfg
    on office systemctl start nginx haproxy
    eventually on office journalctl --unit haproxy --grep 'web-5 is DOWN'
    for port in 8088 8089; do
        send_requests "$port" >"$WORK/gets-$port" &
        REQUESTERS+=($!)
        send_requests "$port" --data-binary $'order\n' >"$WORK/posts-$port" &
        REQUESTERS+=($!)
    done
}

# Restarts the peer of a machine that soaks the page "two".
restart_peer_in_soak() {
    local name
    for name in "${TILLS[@]:0:4}"; do
        if on "$name" sh -ec 'cd /srv/shop; grep -qx two live/page; grep -q duration_ms .live.releases/state.json; test ! -e drained'; then
            on "$name" systemctl restart grapevine-peer
            return
        fi
    done
    return 1
}

shop_gets_a_key_and_two_names_at_once() {
    prints "1 1 1 1 0" shop_starts
    printf '[[peer.service.deploy]]\nname = "ci/shop.key"\npath = "/srv/shop/key"\n' | as_admin office "cat >>fleet/shop.toml"
    as_admin office "grapevine push fleet --wait 2m && printf key >shop.key && grapevine push shop.key --wait 2m"
    as_admin office "printf two >shop/page && printf blue >shop.env && grapevine push shop --detach && grapevine push shop.env --detach"
    eventually restart_peer_in_soak
    as_admin office "grapevine status --wait 3m"
    prints "two blue key" on office curl --silent http://127.0.0.1:8088/
    prints "4 4 4 4 0" shop_starts
}

shop_moves_a_path_rolls_back_and_grows() {
    as_admin office "sed -i 's|/srv/shop/env|&ironment|' fleet/shop.toml && grapevine push fleet --wait 2m"
    as_admin office "grapevine rollback shop --wait 2m"
    prints "6 6 6 6 0" shop_starts
    join_till till5
    eventually prints "one blue key" on till5 curl --silent http://127.0.0.1:8080/
    as_admin office "grapevine status --wait 2m"
    start_proxy till5
}

broken_release_and_broken_unit_stop_at_one_machine() {
    exits_with 1 as_admin office "printf broken >shop/page && grapevine push shop --wait 2m" | tee "$WORK/report"
    prints 1 grep -cP ': till\d failed: ' "$WORK/report"
    exits_with 1 as_admin office "sed -i s/shop.py/shpo.py/ shop.service && grapevine push shop.service --wait 2m" | tee "$WORK/report"
    prints 1 grep -cP ': till\d failed: ' "$WORK/report"
    as_admin office "grapevine rollback shop && grapevine rollback shop.service && grapevine status --wait 1m"
}

no_request_to_the_shop_has_failed() {
    touch "$WORK/closed"
    wait "${REQUESTERS[@]}"
    prints 200 sort -u "$WORK"/{gets,posts}-*
    report "$(cat "$WORK"/{gets,posts}-* | wc -l) requests during the changes, of which none failed"
}

removed_shop_keeps_its_orders() {
    local name
    as_admin office "sed -i '1a removed = true' fleet/shop.toml && grapevine push fleet --wait 2m"
    for name in "${TILLS[@]}"; do
        prints inactive on "$name" systemctl is-active shop
        on "$name" test ! -e /srv/shop/.live.releases
        on "$name" test ! -e /etc/systemd/system/shop.service
        on "$name" cat /srv/shop/.live.shared/uploads/orders >>"$WORK/orders"
        on "$name" systemctl stop grapevine-peer
    done
    prints "$(cat "$WORK"/posts-* | wc -l)" grep -c order "$WORK/orders"
    on office systemctl stop grapevine-server haproxy
}
