# shellcheck shell=bash
# A private network: one namespace per host, joined by a bridge that has no route to the outside.

create_network() {
    # Keeps the namespaces' names out of the host's /run/netns.
    mount -t tmpfs tmpfs /run
    ip netns add switch
    ip -n switch link add name switch up type bridge
}

# add_host NAME ADDRESS
add_host() {
    ip netns add "$1"
    ip -n switch link add name "$1" up master switch type veth peer name eth0 netns "$1"
    ip -n "$1" address add "$2/24" dev eth0
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
}

# http_status HOST PORT/PATH: prints the status of a request to the host's loopback address.
http_status() {
    nsenter --net="/run/netns/$1" "${CLEAN_ENV[@]}" chroot "$ROOTS/machine" \
        curl --silent --max-time 10 --output /dev/null --write-out '%{http_code}' "http://127.0.0.1:$2"
}
