# shellcheck shell=bash
# Tests of operate/incidents.md that need systemd. They continue from TUTORIAL_TESTS, and leave the page "version 1" live.

# shellcheck disable=SC2034 # read by run.sh
INCIDENT_TESTS=(
    hung_fleet_recovers_with_one_command
    release_is_linked_by_hand_without_a_server
)

# Keeps a connection to each machine open, as a WebSocket would.
CONNECTIONS="import socket, time
open = [socket.create_connection((f'10.0.0.{number}', 8080)) for number in (32, 33, 34)]
print('open', flush=True)
time.sleep(600)"

# The application's next version ignores SIGTERM, and stops answering once a request has the path /hang.
HANGS='
import signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
answer = Shop.do_GET
def get(self):
    if self.path == "/hang": Shop.do_GET = lambda _: time.sleep(600)
    answer(self)
Shop.do_GET = get'

latest_version() { as_admin control "grapevine history shop --json" | python3 -c 'import json, sys; print(json.load(sys.stdin)[0]["version"])'; }

hung_fleet_recovers_with_one_command() {
    local name client began
    as_admin control "cp -r dist/example/shop hanging && echo hanging >hanging/page"
    awk -v code="$HANGS" '/serve_forever/ { print code } { print }' "$RELEASE/example/shop/shop.py" | as_admin control "cat >hanging/shop.py"
    as_admin control "grapevine push hanging --name shop --wait"

    on laptop timeout 90 python3 -c "$CONNECTIONS" >"$WORK/connections" &
    client=$!
    eventually grep open "$WORK/connections"
    for name in "${SHOPS[@]}"; do http_status "$name" 8080/hang; done

    began=$(date +%s%3N)
    as_admin control "$(example operate/incidents.md "The fleet hangs" 1)" | grep '3 of 3 machines done'
    for name in 32 33 34; do prints "version 1" on laptop curl --silent --max-time 1 "http://10.0.0.$name:8080/"; done
    report "three hung machines served the good release $(($(date +%s%3N) - began)) ms after the rollback began"

    kill -0 "$client"
    for name in "${SHOPS[@]}"; do shop_log "$name" "State 'stop-sigterm' timed out" | grep .; done
}

release_is_linked_by_hand_without_a_server() {
    local name good
    good=$(latest_version)
    as_admin control "grapevine push dist/example/shop --again --now"
    all_shops_serve "version 2"

    on control systemctl stop grapevine-server
    for name in "${SHOPS[@]}"; do
        as_admin "$name" "$(example operate/incidents.md "The server is down" 1 && example operate/incidents.md "The server is down" 2)"
    done
    eventually all_shops_serve "version 1"

    on control systemctl start grapevine-server
    as_admin control "$(example operate/incidents.md "The server is down" 3 | sed "s/--to 1/--to $good/")"
    for name in "${SHOPS[@]}"; do as_admin "$name" "$(example operate/incidents.md "The server is down" 4)"; done
    as_admin control "grapevine status --service shop --wait"
    all_shops_serve "version 1"
}
