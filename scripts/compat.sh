#!/usr/bin/env bash
# Runs release 0.1.0 and the working tree in one overlay on loopback, first unauthenticated and then as a cluster.
# Then upgrades a 0.1.0 cluster one machine at a time and requires signatures.
# Needs curl, jq and RabbitMQ; starts a private RabbitMQ node.
#
#   GRAPEVINE_COMPAT_BINARY      use this 0.1.0 binary instead of building the release
#   GRAPEVINE_COMPAT_NEW_BINARY  use this binary instead of building the working tree
set -euo pipefail
OLD=${GRAPEVINE_COMPAT_BINARY:+$(realpath "$GRAPEVINE_COMPAT_BINARY")}
NEW=${GRAPEVINE_COMPAT_NEW_BINARY:+$(realpath "$GRAPEVINE_COMPAT_NEW_BINARY")}
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh

RELEASE=69d4f65
TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# The wrapper in /usr/sbin switches user and drops the environment.
RABBITMQ=/usr/lib/rabbitmq/bin/rabbitmq-server
TIMEOUT_SECONDS=120
declare -A PIDS=()

build_release() {
    local dir=$TARGET/compat/$RELEASE target=$TARGET
    OLD=$dir/grapevine
    if [ -x "$OLD" ]; then return; fi
    # A shared target directory reuses compiled dependencies. That is safe only if Cargo can tell the two workspaces
    # apart by version, and if the next build restores debug/grapevine.
    if [ -n "$NEW" ] || grep -qx 'version = "0.1.0"' Cargo.toml; then target=$dir/target; fi
    say "building release 0.1.0 ($RELEASE)"
    mkdir -p "$dir"
    # Fresh modification times (-m) keep Cargo from reusing builds of other commits with the same version.
    git archive "$RELEASE" | tar -xm -C "$dir" || die "failed to extract $RELEASE; try 'git fetch --unshallow'"
    cargo build --locked --workspace --exclude web --manifest-path "$dir/Cargo.toml" --target-dir "$target"
    cp "$target/debug/grapevine" "$OLD.tmp"
    mv "$OLD.tmp" "$OLD"
}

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
        RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='-kernel inet_dist_use_interface {127,0,0,1}' "$RABBITMQ"
    eventually grep -rqs 'Server startup complete' "$dir/log"
    AMQP_URL=amqp://guest:guest@127.0.0.1:$port/%2f
}

# enrol BINARY DIRECTORY ROLE: joins the server's cluster.
enrol() {
    local invitation
    invitation=$("$SERVER" cluster invite --data-dir server --role "$3" --address "$ENTRY" 2>>cluster.log |
        grep -oP '^grapevine cluster join \K\S+')
    "$1" cluster join "$invitation" --data-dir "$2" >>cluster.log
}

# begin NAME: gives a scenario its own directory and queue.
begin() {
    mkdir -p "$WORK/$1/bridge"
    cd "$WORK/$1"
    BROKER=(--amqp-url "$AMQP_URL" --queue "compat.$1")
    ENTRY=127.0.0.1:0
}

# start_server BINARY: a restarted server keeps its peer address.
start_server() {
    SERVER=$1
    start server "$SERVER" serve --port 0 --peer-port "${ENTRY#*:}" --peers 1 --data-dir server --no-bridge "${BROKER[@]}"
    eventually logged server 'Grapevine is ready'
    URL=$(grep -m1 -oP 'Grapevine is ready: open \Khttp://[0-9.:]+' server.log)
    ENTRY=$(address server)
}

start_bridge() { start bridge "$1" bridge --peer "$ENTRY" --data-dir bridge "${BROKER[@]}"; }

# start_peer BINARY NAME CONTACT [FLAG...]
start_peer() { start "$2" "$1" peer --port 0 --peer "$3" --data-dir "$2" --export "$2-export" "${@:4}"; }
exported() { eventually cmp -s "$2" "$1-export/alice/$2"; }

# responds PATH FILTER: checks a response with a jq filter.
responds() { api "$1" | jq -e "$2" >/dev/null; }

# check_legacy ID: checks how a new server shows the 0.1.0 peer "first", which has file ID.
check_legacy() {
    local rollout=/files/$1/rollout
    eventually responds /machines 'map(select(.local | not) | [.legacy, .state]) == [[true, "online"]]'
    eventually responds "$rollout?accept_legacy=true" '.complete and .done == 2'
    responds "$rollout" '(.complete | not) and [.machines[].state] == ["legacy", "done"]' ||
        die "a 0.1.0 peer must be legacy, and done only with accept_legacy"

    { kill -KILL "${PIDS[first]}" && wait "${PIDS[first]}"; } 2>/dev/null || true
    unset 'PIDS[first]'
    eventually responds "$rollout?accept_legacy=true" '[.machines[].state] == ["offline", "done"]'
    eventually responds /ready 'any(.conditions[]; .name == "machines_offline")'

    # 0.1.0 does not know that condition. The running watch meets it as an event, and this one in its snapshot.
    start late-watch "$OLD" watch "$URL" --log-format json
    eventually test -s late-watch.log
    local marker
    marker=$(api /files -F 'uploaded=marker;filename=marker.txt' | jq -er .id)
    eventually logged watch "$marker"
    eventually logged late-watch "$marker"
    stop late-watch

    start_peer "$OLD" first "$ENTRY"
    eventually responds "/files/$marker/rollout?accept_legacy=true" '.complete and .done == 2'
}

# Checks that the 0.1.0 peer "first" exports a pushed directory as a tar file.
check_directory() {
    mkdir -p site/docs unpacked
    echo page >site/docs/index.html
    "$NEW" push site --url "$URL" --user alice --wait "$TIMEOUT_SECONDS" --accept-legacy >push.log 2>&1
    eventually test -e first-export/alice/site
    tar -xf first-export/alice/site -C unpacked
    diff -r site unpacked
}

# scenario open|cluster NAME SERVER OTHER: the server runs one binary; its bridge, clients and first peer run the other.
scenario() {
    local mode=$1 other=$4 id deleted init=(cluster init compat --data-dir server)
    say "$mode overlay, $2 server"
    begin "$mode-$2"
    # A 0.1.0 bridge does not forward signatures.
    if [ "$2" = new ]; then init+=(--allow-unsigned); fi
    if [ "$mode" = cluster ]; then "$3" "${init[@]}" >cluster.log; fi
    start_server "$3"
    if [ "$mode" = cluster ]; then
        enrol "$other" bridge bridge
        enrol "$other" first peer
    fi
    start_bridge "$other"
    # Without --json, watch decodes every frame and logs a warning if it cannot.
    start watch "$other" watch "$URL" --log-format json
    eventually test -s watch.log
    start_peer "$other" first "$ENTRY"

    # An upload, a new version and a deletion pass through the bridge to the first peer.
    head -c 3000000 /dev/urandom >data.bin
    echo temporary >deleted.txt
    id=$(api /files -F uploaded=@data.bin | jq -er .id)
    deleted=$(api /files -F uploaded=@deleted.txt | jq -er .id)
    exported first data.bin
    exported first deleted.txt
    echo 'version 2' >>data.bin
    api "/files/$id" -X PUT -H 'If-Match: "1"' -F uploaded=@data.bin >/dev/null
    api "/files/$deleted" -X DELETE -H 'If-Match: *'
    exported first data.bin
    eventually test ! -e first-export/alice/deleted.txt
    eventually logged bridge "[Bridge] forwarded event: $id -> v2"

    eventually grep -q "$id.*v2" watch.log
    if [ "$2" = new ]; then
        check_legacy "$id"
        check_directory
    fi
    if grep -E '"level":"(WARN|ERROR)"' ./*watch.log; then die "watch failed to follow the event stream"; fi
    "$other" way data.bin "$URL" --user alice >way.log
    logged way data.bin || die "way printed no trace of data.bin"
    if [ "$mode" = cluster ]; then
        enrol "$SERVER" second peer
        enrol "$other" third peer
    fi
    stop watch bridge server

    # Each remaining peer has a single source, which runs the other binary.
    start_peer "$SERVER" second "$(address first)"
    exported second data.bin
    stop first
    start_peer "$other" third "$(address second)"
    exported third data.bin
    stop second third
}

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

# Upgrades every machine of a 0.1.0 cluster except the peer "second".
rolling_upgrade() {
    local peer
    say "rolling upgrade of a 0.1.0 cluster"
    begin upgrade
    "$OLD" cluster init compat --data-dir server >cluster.log
    start_server "$OLD"
    enrol "$OLD" bridge bridge
    start_bridge "$OLD"
    for peer in first second; do
        enrol "$OLD" "$peer" peer
        start_peer "$OLD" "$peer" "$ENTRY"
    done
    deliver unchanged.conf first second
    deliver app.conf first second

    stop first
    start_peer "$NEW" first "$ENTRY"
    deliver app.conf first second
    stop server
    start_server "$NEW"
    deliver app.conf first second
    stop bridge
    start_bridge "$NEW"
    deliver app.conf first second
}

# Continues rolling_upgrade: turns enforcement on while "second" still runs 0.1.0.
require_signatures() {
    local require=("$NEW" cluster require-signatures --data-dir server) old_id before high=4294967296
    local optional='any(.conditions[]; .name == "signatures_optional")'
    say "requiring signatures with a 0.1.0 peer"
    old_id=$("$OLD" cluster status --json --data-dir second | jq -er '.machine[:8]')
    before=$(stat -c '%i %y' {first,second}-export/alice/unchanged.conf)
    eventually responds /ready "$optional"
    eventually responds /machines 'any(.legacy)'
    eventually lists_as_too_old "$old_id" "${require[@]}"
    "${require[@]}" --force >>cluster.log
    eventually responds /ready "$optional | not"
    eventually logged first 'now requires signed updates'
    deliver app.conf first second

    # A newcomer accepts only signed updates, so the server must have signed the files that 0.1.0 published.
    enrol "$NEW" third peer
    start_peer "$NEW" third "$ENTRY"
    exported third unchanged.conf

    # The old peer can freeze only its own copy, and only until it is upgraded.
    stop second
    start_peer "$OLD" second "$(address first)" --inject "$(<app.conf.id):$high"
    eventually logged second "v$high"
    deliver marker first second third
    deliver app.conf first third
    stop second
    start_peer "$NEW" second "$ENTRY"
    exported second app.conf
    if grep "applied.*v$high" {server,first,third}.log; then die "an injected version spread"; fi
    [ "$(stat -c '%i %y' {first,second}-export/alice/unchanged.conf)" = "$before" ] ||
        die "an unchanged file was exported again"
    stop first second third bridge server
}

# lists_as_too_old ID COMMAND...
lists_as_too_old() {
    if "${@:2}" >require.log 2>&1; then die "require-signatures ignored a 0.1.0 peer"; fi
    grep -q "^$1.*too old" require.log
}

join_enforcing_cluster() {
    say "0.1.0 peer and bridge in a new cluster that requires signatures"
    begin enforcing
    "$NEW" cluster init compat --data-dir server >cluster.log
    start_server "$NEW"
    enrol "$OLD" bridge bridge
    start_bridge "$OLD"
    # The update waits in the queue until the bridge is upgraded.
    deliver app.conf
    eventually logged bridge 'upgrade the bridge'
    stop bridge
    start_bridge "$NEW"
    eventually logged bridge "[Bridge] forwarded event: $(<app.conf.id) -> v1"

    enrol "$OLD" first peer
    start_peer "$OLD" first "$ENTRY"
    exported first app.conf
    deliver app.conf first
    api "/files/$(<app.conf.id)" -X DELETE -H 'If-Match: *'
    eventually test ! -e first-export/alice/app.conf
    stop first bridge server
}

for tool in curl jq epmd "$RABBITMQ"; do
    have "$tool" || die "$tool is missing; run 'apt-get install curl jq rabbitmq-server'"
done
[ -n "$OLD" ] || build_release
if [ -z "$NEW" ]; then
    say "building the working tree"
    cargo build --workspace --exclude web --target-dir "$TARGET"
    NEW=$TARGET/debug/grapevine
fi
[ "$("$OLD" --version)" = 'grapevine 0.1.0' ] || die "$OLD is not release 0.1.0"

# The caller's settings must not point the test processes at a real deployment.
for variable in RUST_LOG "${!GRAPEVINE_@}" "${!RABBITMQ_@}"; do export -n "${variable?}"; done
WORK=$(mktemp -d -t grapevine-compat.XXXXXX)
trap clean_up EXIT
cd "$WORK"
say "starting a private RabbitMQ node"
start_rabbitmq
for mode in open cluster; do
    scenario "$mode" new "$NEW" "$OLD"
    scenario "$mode" old "$OLD" "$NEW"
done
rolling_upgrade
require_signatures
join_enforcing_cluster
say "$("$NEW" --version) interoperates with release 0.1.0"
