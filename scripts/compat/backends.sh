# shellcheck shell=bash
# Starts the private RabbitMQ, PostgreSQL and SeaweedFS servers.

# free_ports COUNT: prints the first of COUNT unused ports, below the ranges of the test suite and of outgoing connections.
free_ports() {
    local port
    while port=$((10000 + RANDOM % 9000))
        grep -qF "$(seq "$port" $((port + $1 - 1)) | xargs printf ':%04X \n')" /proc/net/tcp*; do :; done
    echo "$port"
}

start_rabbitmq() {
    local port dir=$WORK/rabbitmq
    port=$(free_ports 3)
    mkdir "$dir"
    echo '[].' >"$dir/plugins"
    echo "listeners.tcp.1 = 127.0.0.1:$port" >"$dir/rabbitmq.conf"
    start epmd epmd -port $((port + 1)) -address 127.0.0.1
    eventually sh -c "epmd -port $((port + 1)) -names >/dev/null 2>&1"
    start rabbitmq env HOME="$dir" ERL_EPMD_PORT=$((port + 1)) ERL_EPMD_ADDRESS=127.0.0.1 RUNNING_UNDER_SYSTEMD=true \
        RABBITMQ_NODENAME="compat$port@localhost" RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 RABBITMQ_NODE_PORT="$port" \
        RABBITMQ_DIST_PORT=$((port + 2)) RABBITMQ_MNESIA_BASE="$dir/mnesia" RABBITMQ_LOG_BASE="$dir/log" \
        RABBITMQ_PID_FILE="$dir/pid" RABBITMQ_ENABLED_PLUGINS_FILE="$dir/plugins" \
        RABBITMQ_CONFIG_FILE="$dir/rabbitmq.conf" RABBITMQ_CONF_ENV_FILE=/dev/null \
        RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='-kernel inet_dist_use_interface {127,0,0,1}' "$(find_program rabbitmq-server)"
    eventually grep -rqs 'Server startup complete' "$dir/log"
    # shellcheck disable=SC2034 # read by harness.sh
    AMQP_URL=amqp://guest:guest@127.0.0.1:$port/%2f
}

# PostgreSQL refuses to run as root. The user who called sudo can enter the directory in which it may be unpacked.
start_postgres() {
    local port dir=$WORK/postgres user=${SUDO_UID:-0} as_user=()
    port=$(free_ports 1)
    mkdir "$dir"
    if [ "$(id -u)" = 0 ]; then
        if [ "$user" = 0 ]; then user=65534; fi
        as_user=(setpriv --reuid "$user" --regid "$user" --clear-groups)
        chown "$user" "$dir"
        chmod o+x "$WORK"
    fi
    "${as_user[@]}" "$(find_program initdb)" -U grapevine -A trust -E UTF8 --no-locale --no-sync "$dir" >initdb.log
    start postgres "${as_user[@]}" "$(find_program postgres)" -D "$dir" -h 127.0.0.1 -p "$port" -k ''
    eventually logged postgres 'ready to accept connections'
    STORAGE+=("GRAPEVINE_DATABASE_URL=postgres://grapevine@127.0.0.1:$port/postgres")
}

start_seaweedfs() {
    local first port part ports=() dir=$WORK/seaweedfs
    first=$(free_ports 8)
    port=$first
    for part in s3 filer master volume; do ports+=("-$part.port=$((port++))" "-$part.port.grpc=$((port++))"); done
    mkdir "$dir"
    jq -n '{ identities: [{ name: "compat", credentials: [{ accessKey: "compat", secretKey: "compat" }], actions: ["Admin"] }] }' >"$dir/s3.json"
    start seaweedfs env PATH="$TOOLS/seaweedfs/bin:$PATH" WEED_MASTER_VOLUME_GROWTH_COPY_1=1 weed server -dir="$dir" "${ports[@]}" \
        -s3 -s3.config="$dir/s3.json" -s3.port.iceberg=0 -s3.localSocket="$dir/s3.sock" -filer.localSocket="$dir/filer.sock" \
        -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none -volume.minFreeSpace=10MiB
    # A file that is written through the filer creates the bucket and its first volume.
    eventually curl -fs --noproxy '*' -o /dev/null -X PUT -d created "http://127.0.0.1:$((first + 2))/buckets/compat/created"
    eventually curl -s --noproxy '*' -o /dev/null "http://127.0.0.1:$first"
    STORAGE+=(GRAPEVINE_BLOB_URL=s3://compat/prefix "AWS_ENDPOINT_URL=http://127.0.0.1:$first" AWS_ACCESS_KEY_ID=compat
        AWS_SECRET_ACCESS_KEY=compat 'no_proxy=*' 'NO_PROXY=*')
}

# Sets STORAGE to the variables that point a host to a new database and bucket.
start_storage() {
    STORAGE=()
    start_postgres
    start_seaweedfs
}
