# shellcheck shell=bash
# Tests of the container image's contents. Each test continues from the previous one.

# shellcheck disable=SC2034 # read by run.sh
IMAGE_TESTS=(
    image_refuses_unauthenticated_listeners
    image_includes_licence_notices
    image_delivers_a_file
    image_accepts_fs_group_volumes
)

VOLUME_GROUP=2000

# Changes a container's volume as Kubernetes does for fsGroup, each time that it mounts the volume.
apply_fs_group() {
    local volume=$WORK/$1.volume
    chgrp -R "$VOLUME_GROUP" "$volume"
    chmod -R ug+rw "$volume"
    find "$volume" -type d -exec chmod ug+x,g+s {} +
}

start_server_container() { start_container depot serve --peers 0 --no-experiments; }

# start_peer_container NAME
start_peer_container() {
    start_container "$1" peer --port 9001 --machine-name "$1" --export "$IMAGE_VOLUME/files" --invitation "$INVITATION"
    eventually prints 200 http_status "$1" 9750/ready
}

# deliver_to CONTENT CONTAINER...
deliver_to() {
    local name
    echo "$1" | run_container depot push - --name note.txt --token "$TOKEN" --wait 1m
    for name in "${@:2}"; do eventually prints "$1" cat "$WORK/$name.volume/files/ci/note.txt"; done
}

image_refuses_unauthenticated_listeners() {
    create_container depot 10.0.0.101
    prints 10001 in_container depot id -u
    exits_with 2 run_container depot peer --port 9001
    exits_with 7 is_healthy depot

    create_container open 10.0.0.109
    start_container open serve --peers 0
    eventually prints 200 http_status open 9750/ready
    prints 403 in_container depot curl --silent --output /dev/null --write-out '%{http_code}' http://10.0.0.109:8000/files
    exits_with 7 in_container depot curl --silent http://10.0.0.109:9001
    stop_container open
}

image_includes_licence_notices() {
    local doc=/usr/share/doc/grapevine library
    in_container depot cat "$doc/copyright" | cmp - LICENSE
    # One library of the server, and one of the dashboard.
    for library in tokio leptos; do
        in_container depot zgrep "^==== $library v" "$doc/THIRD-PARTY-NOTICES.gz"
    done
}

image_delivers_a_file() {
    run_container depot cluster init office
    run_container depot user add ci --role admin
    TOKEN=$(run_container depot token create ci)
    start_server_container
    eventually prints 200 http_status depot 9750/ready
    INVITATION=$(invitation_in "$(run_container depot cluster invite --address 10.0.0.101:9001 --uses 2)")
    create_container edge1 10.0.0.102
    start_peer_container edge1
    deliver_to one edge1
    stop_container edge1
    stop_container depot
}

image_accepts_fs_group_volumes() {
    local name FS_GROUP=$VOLUME_GROUP
    # A new persistent volume belongs to root. The other two volumes already hold keys.
    create_container edge2 10.0.0.103
    chown 0:0 "$WORK/edge2.volume"
    chmod 755 "$WORK/edge2.volume"
    mkdir -m 700 "$WORK/edge2.volume/lost+found"
    for name in depot edge1 edge2; do apply_fs_group "$name"; done

    TOKEN=$(run_container depot token create ci)
    start_server_container
    eventually prints 200 http_status depot 9750/ready
    start_peer_container edge1
    start_peer_container edge2
    deliver_to two edge1 edge2

    stop_container edge2
    apply_fs_group edge2
    start_peer_container edge2
    deliver_to three edge1 edge2
}
