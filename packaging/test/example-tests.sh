# shellcheck shell=bash
# Runs the guides to Django, migrations, Caddy, a static site and Node under load, behind all balancers of guides/balancers.md. Within a list, each test continues from the previous one.

# shellcheck disable=SC2034 # read by run.sh
{
    DJANGO_TESTS=(
        django_starts_with_a_secret_and_valid_bytecode
        django_migrates_and_loses_no_request
        django_has_stored_and_shipped_each_order_once
    )
    CADDY_TESTS=(
        caddy_starts_and_rejects_a_typo_without_a_restart
        caddy_loses_no_request
    )
    SITE_TESTS=(
        site_starts
        site_loses_no_request_and_no_script
        balancers_survive_a_dead_machine
        only_nginx_repeats_a_request_and_never_a_post
    )
    NODE_TESTS=(
        node_starts_on_a_server_with_a_sandboxed_peer
        node_loses_no_request_on_a_single_machine
    )
}

SOFTWARE=$ROOTS/software
MINIMUM_REQUESTS=5000
# nginx, HAProxy and Caddy.
BALANCERS=(10.0.0.110:8088 10.0.0.110:8089 10.0.0.110:8090)

# The current example: its guide and directory, the machine on which the reader types, and the machines that run it.
APP_GUIDE=
APP_DIRECTORY=
APP_SERVER=
APP_MACHINES=()
LOAD_PID=

# The machines have no route to the outside. The host has the same release of Debian, and so the same Python.
download_wheels() {
    local requirements=$RELEASE/example/django/orders/requirements.txt
    if cmp -s "$requirements" "$SOFTWARE/wheels/complete"; then return; fi
    say "downloading the Django example's packages"
    /usr/bin/python3 -m venv "$WORK/pip"
    "$WORK/pip/bin/pip" download --quiet --only-binary :all: --dest "$SOFTWARE/wheels" --requirement "$requirements"
    cp "$requirements" "$SOFTWARE/wheels/complete"
}

download_caddy() (
    # shellcheck source=/dev/null
    . scripts/tools.sh
    [ -x "$SOFTWARE/caddy/bin/caddy" ] ||
        TOOLS=$SOFTWARE install_package caddy 2.11.2 hfc2019e_0 b8bdc235d38389f7cce76b8f75ce36d47e3f5bb7af631883328d9793be350622 ||
        die "failed to install Caddy from conda-forge"
)

# boot_app_server NAME ADDRESS INSTALL_COMMAND
boot_app_server() {
    local output
    boot_bare "$1" "$2"
    cp -R "$RELEASE" "$WORK/$1/home/admin/dist"
    on "$1" chown -R admin: /home/admin/dist
    output=$(as_admin "$1" "$3")
    as_admin "$1" "$(client_line <<<"$output")"
}

# balancer_settings HEADING PORT
balancer_settings() { example guides/balancers.md "$1" 1 | sed "s/10\.0\.0\.1/&1/g; s/8088/$2/"; }

boot_app_fleet() {
    local line number
    boot_app_server hub 10.0.0.110 "sudo sh dist/install.sh --server"
    line=$(on hub grapevine cluster invite --address 10.0.0.110:9001 --label role=web --uses 2 2>&1 | grep -o 'curl .*')
    for number in 1 2; do
        boot_bare "app$number" "10.0.0.11$number"
        cp "$SOFTWARE/caddy/bin/caddy" "$WORK/app$number/usr/local/bin"
        as_admin "app$number" "$line --config-from admin/fleet --unconfined"
    done
    cp "$SOFTWARE/caddy/bin/caddy" "$WORK/hub/usr/local/bin"
    balancer_settings nginx 8088 | append hub /etc/nginx/conf.d/app.conf
    balancer_settings HAProxy 8089 | append hub /etc/haproxy/haproxy.cfg
    balancer_settings Caddy 8090 | append hub /etc/Caddyfile
    on hub systemctl start nginx haproxy
    on hub systemd-run --unit caddy --service-type notify --uid admin caddy run --config /etc/Caddyfile
}

# begin_fleet_example GUIDE DIRECTORY: the first example boots the fleet.
begin_fleet_example() {
    APP_GUIDE=$1 APP_DIRECTORY=$2 APP_SERVER=hub APP_MACHINES=(app1 app2)
    definition_is_printed
    [ -n "${MACHINES[hub]:-}" ] || boot_app_fleet
}

# The definition also has no shell command, and no table with more than eight keys.
definition_is_printed() {
    example "$APP_GUIDE" "Define the service" 1 >"$WORK/definition"
    diff "$WORK/definition" "$RELEASE/example/$APP_DIRECTORY"/fleet/*.toml
    exits_with 1 grep -wE '(ba)?sh' "$WORK/definition"
    awk '/^\[/ { keys = 0 } / = / && ++keys > 8 { exit 1 }' "$WORK/definition"
}

in_example() { as_admin "$APP_SERVER" "cd dist/example/$APP_DIRECTORY; $1"; }

# app_step HEADING NUMBER: runs a block of the guide.
app_step() {
    local block
    block=$(example "$APP_GUIDE" "$1" "$2") || exit
    in_example "$block"
}

# app_step_prints HEADING NUMBER: runs a block, and compares its output with the next one.
app_step_prints() {
    app_step "$1" "$2" | tee "$WORK/report"
    shows "$APP_GUIDE" "$1" $(($2 + 1)) "$WORK/report"
}

on_app_machines() {
    local name
    for name in "${APP_MACHINES[@]}"; do on "$name" "$@" || return; done
}

app_serves() { on_app_machines sh -c "curl -fsS -H 'Host: app.example' http://127.0.0.1:8080/ | grep '$1'"; }

app_journal() { on_app_machines sh -c "journalctl --sync && journalctl --output cat --unit $1"; }

app_starts() { app_journal "$1" | grep -c '^Started '; }

# crashes_on_one_machine HEADING NUMBER: the push shows the application's own error, as the next block does.
crashes_on_one_machine() {
    exits_with 1 app_step "$1" "$2" | tee "$WORK/report"
    prints 1 grep -cP ': stage \d+ of \d+: [\w-]+ failed: ' "$WORK/report"
    shows "$APP_GUIDE" "$1" $(($2 + 1)) "$WORK/report"
    app_serves "version 2"
}

# rolls_back_and_restarts HEADING NUMBER UNIT
rolls_back_and_restarts() {
    local before
    before=$(app_starts "$3")
    app_step "$1" "$2"
    app_serves "version 1"
    prints $((before + 2 * ${#APP_MACHINES[@]})) app_starts "$3"
}

# remove_example UNIT...
remove_example() {
    local unit
    in_example "$(example guides/define-a-service.md "Remove a service" 1 | sed 's/shop.toml/*.toml/')"
    for unit in "$@"; do on_app_machines sh -c "! systemctl is-active $unit"; done
    prints "" on_app_machines nft list tables
}

has_sent() { [ "$(grep -cvw script "$WORK/requests")" -ge "$1" ]; }

# start_app_load ARGUMENT...: runs load.py on a host of its own.
start_app_load() {
    [ -e /run/netns/visitor ] || add_host visitor 10.0.0.119
    rm -f "$WORK/load-ended"
    : >"$WORK/requests"
    nsenter --net=/run/netns/visitor /usr/bin/python3 packaging/test/load.py --until "$WORK/load-ended" "$@" >>"$WORK/requests" &
    LOAD_PID=$!
    eventually has_sent 100
}

# end_app_load MINIMUM LOG_COMMAND...: every request has succeeded, and is in the application's log exactly once.
end_app_load() {
    eventually has_sent "$1"
    touch "$WORK/load-ended"
    wait "$LOAD_PID"
    exits_with 1 grep --max-count 20 -v ' ok$' "$WORK/requests"
    eventually logged_once "${@:2}"
    report "$(awk '
        { count[$2]++ }
        $2 != "slow" && $2 != "upload" && $3 > longest { longest = $3 }
        END {
            printf "%d requests (%d GETs, %d POSTs, %d of one second, %d scripts), none lost or repeated; longest delay %d ms",
                NR, count["get"], count["post"], count["slow"] + count["upload"], count["script"], longest
        }' "$WORK/requests")"
}

logged_once() { diff <(cut -d ' ' -f 1 "$WORK/requests" | sort) <("$@" | grep -oP '\?request=\K\w+' | sort) | head >&2; }

orders_sql() { on hub runuser -u postgres -- env --chdir / psql --no-align --tuples-only "$@"; }

create_orders_database() {
    provision "$WORK/hub" "apt-get update && apt-get install --download-only --no-install-recommends postgresql"
    on hub apt-get install -qq --no-install-recommends postgresql >/dev/null
    on hub pg_conftool set listen_addresses '*'
    on hub sh -c 'echo "host orders orders samenet scram-sha-256" | tee -a /etc/postgresql/*/main/pg_hba.conf'
    on hub systemctl restart postgresql
    eventually orders_sql --command "CREATE USER orders PASSWORD 'example'"
    orders_sql --command "CREATE DATABASE orders OWNER orders"
    as_admin hub "export PGHOST=10.0.0.110 PGUSER=orders PGPASSWORD=example"
}

django_starts_with_a_secret_and_valid_bytecode() {
    begin_fleet_example guides/django.md django
    create_orders_database
    cp -R "$SOFTWARE/wheels" "$WORK/hub/srv/wheels"
    as_admin hub "export PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels"
    app_step "Publish the secret" 1
    # From here on, the reader is like a CI job.
    as_admin hub "unset SECRET_KEY PGHOST PGUSER PGPASSWORD"
    app_step "Ship a virtualenv and its bytecode" 1
    app_step_prints "Ship a virtualenv and its bytecode" 2
    app_serves "version 1"
    # Without the right Host.
    prints 400 http_status app1 8080/
    on app1 grep -q ^SECRET_KEY= /srv/orders/env
    exits_with 1 as_admin app1 "cat /srv/orders/env"
    on app1 /srv/orders/live/.venv/bin/python -B -v -c 'import django.http' 2>"$WORK/imports"
    grep -q 'code object from .*/django/.*\.pyc' "$WORK/imports"
    exits_with 1 grep 'code object from /srv/.*\.py$' "$WORK/imports"
}

migrates_on_one_machine() {
    example "$APP_GUIDE" "Run a database migration" 1 >"$WORK/lines"
    grep -Fxf "$WORK/lines" "$RELEASE/example/django/orders/orders.service" | diff - "$WORK/lines"
    app_step_prints "Run a database migration" 2
    app_journal orders | prints 1 grep -c 'Applying orders.0002'
    crashes_on_one_machine "If the migration fails" 1
    app_journal orders | prints 1 grep -c 'Applying orders.0003'
    in_example "rm orders/orders/migrations/0003_typo.py"
}

django_migrates_and_loses_no_request() {
    start_app_load --post /orders --slow /report "${BALANCERS[@]}"
    app_step "Release, fail and roll back" 1
    app_step_prints "Ship a virtualenv and its bytecode" 2
    app_serves "version 2"
    APP_GUIDE=guides/migrations.md migrates_on_one_machine
    crashes_on_one_machine "Release, fail and roll back" 2
    rolls_back_and_restarts "Release, fail and roll back" 4 orders-worker
    end_app_load "$MINIMUM_REQUESTS" app_journal orders
}

django_has_stored_and_shipped_each_order_once() {
    eventually prints 0 orders_sql orders --command "SELECT count(*) FROM orders_order WHERE NOT shipped"
    # The column `note` comes from the second migration.
    orders_sql orders --command "SELECT item FROM orders_order WHERE note IS NULL" | sort >"$WORK/items"
    awk '$2 == "post" { print $1 }' "$WORK/requests" | sort | diff - "$WORK/items"
    remove_example orders orders-worker
    on hub systemctl stop postgresql
}

caddy_starts_and_rejects_a_typo_without_a_restart() {
    begin_fleet_example guides/caddy.md caddy
    app_step "Define the service" 2
    app_serves "version 1"
    in_example "cp -R edge typo && sed -i s/respond/repsond/ typo/Caddyfile"
    exits_with 1 in_example "grapevine push typo --name edge --wait" | tee "$WORK/report"
    grep 'unrecognized directive: repsond' "$WORK/report"
    prints 2 app_starts edge
}

caddy_loses_no_request() {
    start_app_load --post /echo "${BALANCERS[@]}"
    app_step_prints "Release, fail and roll back" 1
    app_serves "version 2"
    crashes_on_one_machine "Release, fail and roll back" 3
    rolls_back_and_restarts "Release, fail and roll back" 5 edge
    end_app_load "$MINIMUM_REQUESTS" app_journal edge
    remove_example edge
}

site_starts() {
    begin_fleet_example guides/static-site.md static
    app_step "Define the service" 2
    app_serves "version 1"
}

site_page_time() { on app1 stat -c %Y /srv/site/live/public/index.html; }

site_loses_no_request_and_no_script() {
    local cached
    start_app_load --post /beacon --slow /downloads/numbers.txt "${BALANCERS[@]}"
    app_step_prints "Keep fingerprinted assets" 1
    app_serves "version 2"
    crashes_on_one_machine "Undo a release of the site" 1
    cached=$(site_page_time)
    rolls_back_and_restarts "Undo a release of the site" 3 site
    [ "$(site_page_time)" -gt "$cached" ]
    end_app_load "$MINIMUM_REQUESTS" on_app_machines cat /var/log/site/access.log
    on app1 grep -o '/assets/app-[0-9a-f]*' /var/log/site/access.log | sort -u | prints 2 wc -l
    awk '$2 == "slow" && $3 < 900 { print "too fast:", $0; exit 1 }' "$WORK/requests"
}

balancers_survive_a_dead_machine() {
    on_app_machines truncate --size 0 /var/log/site/access.log
    ip -n switch link set app2 nomaster
    start_app_load --post /beacon --slow /downloads/numbers.txt "${BALANCERS[@]}"
    end_app_load 1000 on app1 cat /var/log/site/access.log
    ip -n switch link set app2 master switch
    eventually as_admin hub "grapevine status --service site"
    remove_example site
}

# arrivals BALANCER METHOD PATH: sends one request, and prints its status and how often it has reached a machine.
arrivals() {
    on hub curl --silent --max-time 10 --output /dev/null --write-out '%{http_code} ' --request "$2" "http://$1$3?$1"
    # nginx logs a request after it has responded.
    sleep 0.5
    on_app_machines cat /var/log/nginx/access.log | grep -cF "$2 $3?$1"
}

only_nginx_repeats_a_request_and_never_a_post() {
    local name balancer
    for name in "${APP_MACHINES[@]}"; do
        # Status 444 closes the connection without a response.
        echo 'server { listen 8080; location /close { return 444; } location /error { return 503; } }' |
            append "$name" /etc/nginx/conf.d/faulty.conf
    done
    on_app_machines systemctl start nginx
    prints "502 2" arrivals "${BALANCERS[0]}" GET /close
    for balancer in "${BALANCERS[@]:1}"; do prints "502 1" arrivals "$balancer" GET /close; done
    for balancer in "${BALANCERS[@]}"; do
        prints "502 1" arrivals "$balancer" POST /close
        prints "503 1" arrivals "$balancer" GET /error
    done
    on_app_machines systemctl stop nginx
}

node_starts_on_a_server_with_a_sandboxed_peer() {
    APP_GUIDE=guides/node.md APP_DIRECTORY=node APP_SERVER=onebox APP_MACHINES=(onebox)
    definition_is_printed
    boot_app_server onebox 10.0.0.113 "$(example "$APP_GUIDE" Install 1)"
    prints grapevine property onebox peer User
    prints strict property onebox peer ProtectSystem
    app_step "Define the service" 2
    app_serves "version 1"
    example guides/balancers.md "A proxy on a single machine" 1 | append onebox /etc/nginx/conf.d/app.conf
    on onebox systemctl start nginx
}

node_loses_no_request_on_a_single_machine() {
    start_app_load --post / --slow /report 10.0.0.113:{8080,8088}
    app_step_prints "Release, fail and roll back" 1
    app_serves "version 2"
    crashes_on_one_machine "Release, fail and roll back" 3
    rolls_back_and_restarts "Release, fail and roll back" 5 hello
    end_app_load "$MINIMUM_REQUESTS" app_journal hello
    remove_example hello
    on onebox systemctl stop grapevine-peer grapevine-server nginx
}
