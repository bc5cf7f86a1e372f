# shellcheck shell=bash
# Starts, stops and queries the processes of a scenario. Each scenario runs in its own directory below $WORK.

TIMEOUT_SECONDS=120
SCENARIOS=0
declare -A PIDS=()

# start NAME COMMAND...: runs a command in its own process group, with its output in NAME.log.
start() {
    if [ -e "$1.log" ]; then mv --backup=numbered "$1.log" "$1.log.earlier"; fi
    setsid "${@:2}" </dev/null >"$1.log" 2>&1 &
    PIDS[$1]=$!
}

# stop NAME...: shuts processes down gracefully.
stop() {
    local name
    for name; do
        kill "${PIDS[$name]}"
        wait "${PIDS[$name]}" || die "$name exited with status $?"
        unset "PIDS[$name]"
    done
}

# crash NAME
crash() {
    kill -KILL "${PIDS[$1]}"
    wait "${PIDS[$1]}" 2>/dev/null || true
    unset "PIDS[$1]"
}

clean_up() {
    local status=$? pid
    {
        # SIGKILL would leave its shared memory behind.
        if [ -n "${PIDS[postgres]:-}" ] && kill -INT "${PIDS[postgres]}"; then wait "${PIDS[postgres]}" || true; fi
        for pid in "${PIDS[@]}"; do kill -KILL -- "-$pid" || true; done
        wait
    } 2>/dev/null
    if [ "$status" = 0 ]; then rm -rf "$WORK"; else echo "logs and data directories are in $WORK" >&2; fi
}

# Retries a command until it succeeds.
eventually() {
    local deadline=$((SECONDS + TIMEOUT_SECONDS))
    until "$@"; do
        ((SECONDS < deadline)) || die "timed out waiting for: $*"
        sleep 0.2
    done
}

contains() { [ "$(cat "$1" 2>/dev/null)" = "$2" ]; }
logged() { grep -qsF -- "$2" "$1.log"; }
api() { curl -fsS --noproxy '*' --max-time "$TIMEOUT_SECONDS" -H 'X-User-Id: alice' "${@:2}" "$URL$1"; }

# Prints the address of the first peer of process NAME.
address() {
    eventually logged "$1" '[P2P] listening'
    grep -m1 -oP '\[P2P\] listening \K[0-9.:]+' "$1.log"
}

# Prints the URL of server NAME, once it is ready.
api_url() {
    eventually logged "$1" 'Grapevine is ready'
    grep -m1 -oP 'Grapevine is ready: open \Khttp://[0-9.:]+' "$1.log"
}

# machine_id PEER
machine_id() { "$NEW" cluster status --json --data-dir "$1" | jq -er .machine; }

# enrol BINARY DIRECTORY ROLE [INVITATION_FLAG...]: joins the server's cluster.
enrol() {
    local invitation
    invitation=$("$SERVER" cluster invite --data-dir server --role "$3" --address "$ENTRY" "${@:4}" 2>>cluster.log |
        grep -oP '^grapevine cluster join \K\S+')
    "$1" cluster join "$invitation" --data-dir "$2" >>cluster.log
}

# scenario NAME COMMAND...: runs a scenario with its own directory and queue, if $ONLY selects it.
scenario() {
    [[ $1 =~ $ONLY ]] || return 0
    say "$1"
    mkdir -p "$WORK/$1/bridge"
    cd "$WORK/$1" || exit
    BROKER=(--amqp-url "$AMQP_URL" --queue "compat.$1")
    ENTRY=127.0.0.1:0
    URL=http://127.0.0.1:0
    "${@:2}"
    # A program that misses a field or an ability carries on, but takes the other side for an earlier release.
    if grep 'too old' ./*.log*; then die "a program has called another one too old"; fi
    SCENARIOS=$((SCENARIOS + 1))
}

# start_server BINARY [FLAG...]: a restarted server keeps its addresses.
start_server() {
    SERVER=$1
    start server "$SERVER" serve --port "${URL##*:}" --peer-port "${ENTRY#*:}" --peers 1 --data-dir server \
        --no-bridge "${BROKER[@]}" "${@:2}"
    URL=$(api_url server)
    ENTRY=$(address server)
}

start_bridge() { start bridge "$1" bridge --peer "$ENTRY" --data-dir bridge "${BROKER[@]}"; }

# start_peer BINARY NAME CONTACT [FLAG...]: the peer reads NAME.toml if that exists.
start_peer() {
    local config=()
    if [ -e "$2.toml" ]; then config=(--config "$2.toml"); fi
    start "$2" "$1" peer --port 0 --peer "$3" --data-dir "$2" --export "$2-export" "${config[@]}" "${@:4}"
}

# upgrade NAME: restarts the server, the bridge or a peer with $NEW.
upgrade() {
    stop "$1"
    case $1 in
        server) start_server "$NEW" ;;
        bridge) start_bridge "$NEW" ;;
        *) start_peer "$NEW" "$1" "$ENTRY" ;;
    esac
}

exported() { eventually cmp -s "$2" "$1-export/alice/$2"; }

# deliver FILE PEER...: uploads the first or next version of FILE and waits until the peers have exported it.
deliver() {
    local peer
    echo "another line of $1" >>"$1"
    if [ -e "$1.id" ]; then
        api "/files/$(<"$1.id")" -X PUT -H 'If-Match: *' -F "uploaded=@$1" >/dev/null
    else
        api /files -F "uploaded=@$1" | jq -er .id >"$1.id"
    fi
    for peer in "${@:2}"; do exported "$peer" "$1"; done
}

# responds PATH FILTER: checks a response with a jq filter.
responds() { api "$1" | jq -e "$2" >/dev/null; }

# start_cluster SERVER OTHER PEER...: starts a new cluster whose bridge and peers run OTHER.
start_cluster() {
    local peer
    "$1" cluster init compat --data-dir server >cluster.log
    start_server "$1"
    enrol "$2" bridge bridge
    start_bridge "$2"
    for peer in "${@:3}"; do
        enrol "$2" "$peer" peer
        start_peer "$2" "$peer" "$ENTRY"
    done
}
