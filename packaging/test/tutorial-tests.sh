# shellcheck shell=bash
# Types every command of start/tutorial.md, on machines that get nothing else. Each test continues from the previous one.

# shellcheck disable=SC2034 # read by run.sh
TUTORIAL_TESTS=(
    tutorial_installs_a_server_with_https
    tutorial_enrols_three_machines
    tutorial_rolls_out_a_service
    tutorial_stops_a_broken_release_at_one_machine
    tutorial_rolls_back
    tutorial_drains_around_every_restart
    tutorial_unit_restarts_after_a_crash
    tutorial_takes_ten_commands_and_one_per_machine
    first_user_holds_a_machine
)

SHOPS=(shop1 shop2 shop3)
OBSERVERS=()

# step HEADING NUMBER: prints a block of the tutorial, for the server "control".
step() { example start/tutorial.md "$1" "$2" | sed 's/10\.0\.0\.1:/10.0.0.31:/'; }

# enter MACHINE COMMANDS: runs and counts the reader's commands, one per line.
enter() {
    awk -v machine="$1" '{ print machine }' <<<"$2" >>"$WORK/entered"
    as_admin "$1" "$2"
}

# Gives the reader what the tutorial assumes: a checkout after `make dist`, and a login on the server.
prepare_laptop() {
    boot_bare laptop 10.0.0.30
    as_admin laptop "mkdir target .ssh && ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519"
    cp -r "$RELEASE" "$WORK/laptop/home/admin/target/dist"
    as_admin laptop "cat .ssh/id_ed25519.pub" | as_admin control "mkdir .ssh && cat >.ssh/authorized_keys"
    on control systemctl start ssh
    as_admin laptop "ssh-keyscan 10.0.0.31 >.ssh/known_hosts"
}

tutorial_installs_a_server_with_https() {
    local output line pattern
    boot_bare control 10.0.0.31
    prepare_laptop
    enter laptop "$(step "1. Install the server" 1)"
    output=$(enter control "$(step "1. Install the server" 2)")
    line=$(client_line <<<"$output")
    pattern=$(step "1. Install the server" 3)
    grep -Ex "${pattern//…/[^ ]+}" <<<"$line"
    enter control "$line"
}

tutorial_enrols_three_machines() {
    local line number template
    line=$(enter control "$(step "2. Enrol the web machines" 1)" 2>&1 | grep -o 'curl .*')
    template=$(step "2. Enrol the web machines" 2)
    for number in "${!SHOPS[@]}"; do
        boot_bare "${SHOPS[number]}" "10.0.0.$((32 + number))"
        enter "${SHOPS[number]}" "$line${template#curl …}"
    done
}

# observe URL FILE: records the status of twenty requests a second from the laptop.
observe() {
    until [ -e "$WORK/observed" ]; do
        on laptop curl --silent --max-time 10 --rate 20/s --output /dev/null --write-out '%{http_code}\n' "$1?[1-40]" || true
    done >"$2" &
    OBSERVERS+=($!)
}

# Watches each machine's port, and sends requests through the load balancer that the tutorial links to.
start_observers() {
    local number
    {
        example guides/balancers.md HAProxy 1 | grep -v '^ *server '
        for number in "${!SHOPS[@]}"; do echo "    server ${SHOPS[number]} 10.0.0.$((32 + number)):8080"; done
    } | on laptop tee /etc/haproxy/haproxy.cfg
    on laptop systemctl start haproxy
    observe http://127.0.0.1:8088/ "$WORK/balanced"
    for number in "${!SHOPS[@]}"; do observe "http://10.0.0.$((32 + number)):8080/" "$WORK/direct-${SHOPS[number]}"; done
}

all_shops_serve() {
    local name
    for name in "${SHOPS[@]}"; do prints "$1" on "$name" curl --silent http://127.0.0.1:8080/; done
}

# shop_log MACHINE PATTERN: prints the matching lines of the application's log.
shop_log() { on "$1" journalctl --unit shop --output cat | { grep -e "$2" || true; }; }

tutorial_rolls_out_a_service() {
    local commands
    step "3. Push the service definition" 1 | diff - "$RELEASE/example/fleet/shop.toml"
    enter control "$(step "3. Push the service definition" 2)" | grep -Fx "$(step "3. Push the service definition" 3)"
    example guides/define-a-service.md "Write the unit" 1 | diff - "$RELEASE/example/shop/shop.service"
    commands=$(step "4. Push the application" 1)
    enter control "$(sed -n 1p <<<"$commands")" | grep 'shop v1: 3 of 3 machines done'
    all_shops_serve "version 1"
    start_observers
    enter control "$(sed 1d <<<"$commands")" | grep -Fx "$(step "4. Push the application" 2)"
    all_shops_serve "version 2"
}

tutorial_stops_a_broken_release_at_one_machine() {
    local name
    exits_with 1 enter control "$(step "5. Break it" 1)" | tee "$WORK/report"
    grep -Fx "$(step "5. Break it" 2)" "$WORK/report"
    prints 1 grep -cP ': shop\d failed: health: shop\.service has crashed: FileNotFoundError' "$WORK/report"
    BROKEN_SHOP=$(grep -oP ': \Kshop\d(?= failed: )' "$WORK/report")
    for name in "${SHOPS[@]}"; do shop_log "$name" FileNotFoundError | sed "s/.*/$name/"; done | prints "$BROKEN_SHOP" uniq
    all_shops_serve "version 2"
}

tutorial_rolls_back() {
    enter control "$(step "6. Roll back" 1)" | grep -Fx "$(step "6. Roll back" 2)"
    all_shops_serve "version 1"
}

# Prints a machine's drains and the starts of its application in order, on one line.
drains_and_starts() {
    on "$1" journalctl --unit shop --unit grapevine-drain@8080 --output cat |
        sed -n 's/^Started .*Grapevine.*/drain/p; s/^Started shop.*/start/p; s/^Stopped .*Grapevine.*/undrain/p' | xargs
}

tutorial_drains_around_every_restart() {
    local name expected drains change="drain start undrain"
    touch "$WORK/observed"
    wait "${OBSERVERS[@]}"
    for name in "${SHOPS[@]}"; do
        # Two versions and the rollback. One machine also started the broken release, and reverted it within the same drain.
        expected="$change $change $change" drains=2
        if [ "$name" = "$BROKEN_SHOP" ]; then expected="$change $change drain start start undrain $change" drains=3; fi
        prints "$expected" drains_and_starts "$name"
        # Status 000 is a refused connection.
        uniq "$WORK/direct-$name" | xargs | tee "$WORK/states"
        grep -Ex "200( 000 200){$drains}" "$WORK/states"
    done
    prints 200 sort -u "$WORK/balanced"
    report "$(grep -c . "$WORK/balanced") requests through the load balancer, of which none failed"
    on laptop systemctl stop haproxy
}

tutorial_unit_restarts_after_a_crash() {
    prints enabled on shop1 systemctl is-enabled shop
    on shop1 systemctl kill --signal KILL shop
    eventually prints 1 on shop1 systemctl show --value --property NRestarts shop
    eventually prints 200 http_status shop1 8080/healthz
    eventually as_admin control "grep 'shop1.*shop.service' <(grapevine status shop)"
    eventually as_admin control "grapevine status shop"
}

tutorial_takes_ten_commands_and_one_per_machine() {
    local name
    prints 10 grep -cvx 'shop[0-9]' "$WORK/entered"
    for name in "${SHOPS[@]}"; do prints 1 grep -cx "$name" "$WORK/entered"; done
    # The page has no other command, and no line with several.
    # shellcheck disable=SC2016 # Markdown's fences
    sed -n '/^```sh$/,/^```$/ { /^```/!p; }' docs/start/tutorial.md >"$WORK/commands"
    prints 11 grep -c '' "$WORK/commands"
    exits_with 1 grep -E '[;&|]|\$\(' "$WORK/commands"
}

first_user_holds_a_machine() {
    prints 1 on control sh -c 'grapevine token list | grep -cw admin'
    as_admin control "grapevine machines hold shop1" | grep '^shop1: held'
    as_admin control "grapevine machines unhold shop1" | grep '^shop1: not held'
}
