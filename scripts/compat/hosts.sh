# shellcheck shell=bash
# Two hosts on one PostgreSQL database and S3 bucket: "server" runs $OLD, and "upgraded" runs $NEW. The peers run the service of
# services.sh.

declare -A HOST_URLS=() HOST_ENTRIES=()

# start_host NAME: a restarted host keeps its addresses.
start_host() {
    local binary=$NEW url=${HOST_URLS[$1]:-:0} entry=${HOST_ENTRIES[$1]:-:0}
    if [ "$1" = server ]; then binary=$OLD; fi
    start "$1" env "${STORAGE[@]}" "$binary" serve --port "${url##*:}" --peer-port "${entry#*:}" --peers 0 --data-dir "$1"
    HOST_URLS[$1]=$(api_url "$1")
    HOST_ENTRIES[$1]=$(address "$1")
}

# use_host NAME: sends the next requests to that host, once the three peers report to it.
use_host() {
    URL=${HOST_URLS[$1]}
    eventually responds /machines 'map(select(.state == "online" and (.deployments | length) == 2)) | length == 3'
}

# pause_and_hold CONTENT: pushes a candidate, and holds the peer "second" when the canary has passed.
pause_and_hold() {
    echo "$1" >code
    client "$OLD" push code >>client.log
    eventually responds "/files/$(<code.id)/stages" '.state == "paused" and .healthy == 1'
    expect_reloads first
    reports '.hold.confirmed' "$OLD" machines hold "$(machine_id second)"
}

# resume_and_unhold CONTENT
resume_and_unhold() {
    local held
    held=$(machine_id second)
    eventually responds /machines "any(.id == \"$held\" and .hold != null)"
    client "$OLD" rollout resume code >>client.log
    eventually responds "/files/$(<code.id)/stages" '.state == "promoted"'
    reports .complete "$OLD" status alice/code --wait "$TIMEOUT_SECONDS"
    expect_reloads third

    reports '.hold == null' "$OLD" machines unhold "$held"
    eventually contains second-code "$1"
    expect_service "$OLD" "$1" one
    expect_reloads second
    api "/files/$(<code.id)" | cmp - code
}

# hand_over FROM TO: one host alone stores a rollout, its turns and a hold, and the other alone must continue them.
hand_over() {
    stop "$2"
    use_host "$1"
    pause_and_hold "from $1"
    start_host "$2"
    use_host "$2"
    stop "$1"
    resume_and_unhold "from $1"
    start_host "$1"
    use_host "$1"
}

shared_database() {
    start_storage
    "$OLD" cluster init compat --data-dir server >cluster.log
    start_host server
    # shellcheck disable=SC2034 # read by harness.sh
    SERVER=$OLD URL=${HOST_URLS[server]} ENTRY=${HOST_ENTRIES[server]}
    enrol "$NEW" upgraded api
    start_host upgraded
    start_service_peers "$OLD" "$NEW"
    client "$OLD" policy code --stages 1,pause,100% --max-parallel 1 --soak 200ms >>client.log

    use_host upgraded
    pause_and_hold 'beside each other'
    use_host server
    resume_and_unhold 'beside each other'

    hand_over upgraded server
    hand_over server upgraded
    stop first second third upgraded server
}
