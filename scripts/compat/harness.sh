# shellcheck shell=bash
# Starts, stops and queries the processes of a scenario. Each scenario runs in its own directory below $WORK.

# The wrapper in /usr/sbin switches user and drops the environment.
TIMEOUT_SECONDS=120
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

logged() { grep -qsF -- "$2" "$1.log"; }
api() { curl -fsS --noproxy '*' --max-time "$TIMEOUT_SECONDS" -H 'X-User-Id: alice' "${@:2}" "$URL$1"; }

# Prints the address of the first peer of process NAME.
address() {
    eventually logged "$1" '[P2P] listening'
    grep -m1 -oP '\[P2P\] listening \K[0-9.:]+' "$1.log"
}

start_rabbitmq() {
    local port dir=$WORK/rabbitmq
    # Three unused ports below the ranges of the test suite and of outgoing connections.
    while port=$((10000 + RANDOM % 9000))
        grep -qE "$(printf ':(%04X|%04X|%04X) ' $port $((port + 1)) $((port + 2)))" /proc/net/tcp*; do :; done
    mkdir "$dir"
    echo '[].' >"$dir/plugins"
    echo "listeners.tcp.1 = 127.0.0.1:$port" >"$dir/rabbitmq.conf"
    start epmd epmd -port $((port + 1)) -address 127.0.0.1
    eventually sh -c "epmd -port $((port + 1)) -names >/dev/null 2>&1"
    start rabbitmq env HOME="$dir" ERL_EPMD_PORT=$((port + 1)) ERL_EPMD_ADDRESS=127.0.0.1 RUNNING_UNDER_SYSTEMD=true \
        RABBITMQ_NODENAME="compat$port@localhost" RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 RABBITMQ_NODE_PORT=$port \
        RABBITMQ_DIST_PORT=$((port + 2)) RABBITMQ_MNESIA_BASE="$dir/mnesia" RABBITMQ_LOG_BASE="$dir/log" \
        RABBITMQ_PID_FILE="$dir/pid" RABBITMQ_ENABLED_PLUGINS_FILE="$dir/plugins" \
        RABBITMQ_CONFIG_FILE="$dir/rabbitmq.conf" RABBITMQ_CONF_ENV_FILE=/dev/null \
        RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='-kernel inet_dist_use_interface {127,0,0,1}' "$(find_program rabbitmq-server)"
    eventually grep -rqs 'Server startup complete' "$dir/log"
    AMQP_URL=amqp://guest:guest@127.0.0.1:$port/%2f
}

# enrol BINARY DIRECTORY ROLE [INVITATION_FLAG...]: joins the server's cluster.
enrol() {
    local invitation
    invitation=$("$SERVER" cluster invite --data-dir server --role "$3" --address "$ENTRY" "${@:4}" 2>>cluster.log |
        grep -oP '^grapevine cluster join \K\S+')
    "$1" cluster join "$invitation" --data-dir "$2" >>cluster.log
}

# begin NAME: gives a scenario its own directory and queue.
begin() {
    mkdir -p "$WORK/$RELEASE/$1/bridge"
    cd "$WORK/$RELEASE/$1" || exit
    BROKER=(--amqp-url "$AMQP_URL" --queue "compat.$RELEASE.$1")
    ENTRY=127.0.0.1:0
    URL=http://127.0.0.1:0
}

# start_server BINARY [FLAG...]: a restarted server keeps its addresses.
start_server() {
    SERVER=$1
    start server "$SERVER" serve --port "${URL##*:}" --peer-port "${ENTRY#*:}" --peers 1 --data-dir server \
        --no-bridge "${BROKER[@]}" "${@:2}"
    eventually logged server 'Grapevine is ready'
    URL=$(grep -m1 -oP 'Grapevine is ready: open \Khttp://[0-9.:]+' server.log)
    ENTRY=$(address server)
}

start_bridge() { start bridge "$1" bridge --peer "$ENTRY" --data-dir bridge "${BROKER[@]}"; }

# start_peer BINARY NAME CONTACT [FLAG...]: the peer reads NAME.toml if that exists.
start_peer() {
    local config=()
    if [ -e "$2.toml" ]; then config=(--config "$2.toml"); fi
    start "$2" "$1" peer --port 0 --peer "$3" --data-dir "$2" --export "$2-export" "${config[@]}" "${@:4}"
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
