# shellcheck shell=bash
# Tests of the Debian package and the tarball under systemd. Each test continues from the previous one.

# shellcheck disable=SC2034 # read by run.sh
SERVICE_TESTS=(
    machines_boot
    manual_delivers_a_file_to_three_peers
    package_installs_its_files
    services_run_in_a_sandbox
    crash_restarts_but_invalid_configuration_does_not
    drop_in_allows_a_deployment
    nginx_check_rejects_a_broken_release
    large_file_is_stored_once
    service_writes_to_shared_paths
    crashing_release_is_reverted
    backup_restores_a_lost_server
    tarball_runs_a_peer
    second_role_runs_beside_the_server
    bridge_starts_without_its_broker
    upgrade_restarts_running_services
    removal_keeps_the_data
    installer_adds_https_to_a_manual_installation
    every_example_was_followed
)

PEERS=(web1 web2 web3)
CONFIG=/etc/grapevine/grapevine.toml

# deliver CONTENT MACHINE...: publishes a new version of hello.txt and checks each machine's export.
deliver() {
    local name
    as_admin server "echo $1 | grapevine push - --name hello.txt --wait 1m"
    for name in "${@:2}"; do eventually prints "$1" on "$name" cat /srv/grapevine/ci/hello.txt; done
}

enable_export() { on "$1" sed -i 's/^#export =/export =/' "$CONFIG"; }

invite() { INVITATION=$(invitation_in "$(on server grapevine cluster invite --address 10.0.0.1:9001 "$@")"); }

# in_sandbox MACHINE ROLE COMMAND...: runs a command as root in the mount namespace of a service.
in_sandbox() { on "$1" nsenter --mount --target "$(property "$1" "$2" MainPID)" "${@:3}"; }

machines_boot() {
    boot server 10.0.0.1
    boot web1 10.0.0.2
    boot web2 10.0.0.3
    boot web3 10.0.0.4
}

manual_delivers_a_file_to_three_peers() {
    local name start=$SECONDS
    for name in server "${PEERS[@]}"; do follow "$name" "Install by hand" 1; done
    INVITATION=$(invitation_in "$(follow server "Install by hand" 2)")
    for name in "${PEERS[@]}"; do follow "$name" "Install by hand" 3; done
    as_admin server "echo hello >hello.txt && grapevine push hello.txt --wait 1m"

    for name in "${PEERS[@]}"; do
        prints "" on "$name" ls -A /srv/grapevine
        enable_export "$name"
        on "$name" systemctl restart grapevine-peer
        eventually prints hello as_admin "$name" "cat /srv/grapevine/ci/hello.txt"
    done
    as_admin server "grapevine status hello.txt --wait 1m" | grep '3 of 3 machines done'
    report "from apt install to a file on three peers: $((SECONDS - start)) s"
}

package_installs_its_files() {
    prints "root:grapevine 640" on server stat -c '%U:%G %a' "$CONFIG"
    prints "grapevine:grapevine 700" on server stat -c '%U:%G %a' /var/lib/grapevine
    prints "" on server find /var/lib/grapevine ! -user grapevine
    prints "" on server dpkg --verify grapevine
    prints disabled property server peer UnitFileState
    prints inactive property server peer ActiveState
    on server systemd-analyze verify grapevine-{server,peer,bridge}.service
    on server man grapevine-serve | grep -e --peers
    on server bash -c '. /usr/share/bash-completion/completions/grapevine && complete -p grapevine'
    follow server "Change the configuration" 1
}

services_run_in_a_sandbox() {
    local service name role port status
    for service in "server server 9750" "web1 peer 9751"; do
        read -r name role port <<<"$service"
        eventually prints 200 http_status "$name" "$port/ready"
        prints 200 http_status "$name" "$port/metrics"
        status=$(on "$name" cat "/proc/$(property "$name" "$role" MainPID)/status")
        grep -P '^Seccomp:\t2$' <<<"$status"
        grep -P '^CapBnd:\t0+$' <<<"$status"
        exits_with 1 in_sandbox "$name" "$role" touch /etc/grapevine/written
        exits_with 1 in_sandbox "$name" "$role" test -e /home/admin
    done

    # Replacing an export needs fchown, which the system call filter must allow.
    on web1 chmod 640 /srv/grapevine/ci/hello.txt
    deliver sandboxed "${PEERS[@]}"
    prints 640 on web1 stat -c %a /srv/grapevine/ci/hello.txt
}

crash_restarts_but_invalid_configuration_does_not() {
    on web3 systemctl kill --signal KILL grapevine-peer
    eventually prints 1 property web3 peer NRestarts
    eventually prints active property web3 peer ActiveState

    on web3 sed -i 's/^export =/exprot =/' "$CONFIG"
    exits_with 2 on web3 grapevine config check
    exits_with 1 on web3 systemctl restart grapevine-peer
    prints 2 property web3 peer ExecMainStatus
    # A unit that waits to restart is in the state auto-restart.
    prints failed property web3 peer SubState
    on web3 sed -i 's/^exprot =/export =/' "$CONFIG"
    on web3 systemctl start grapevine-peer
}

backup_restores_a_lost_server() {
    follow server "Back up and restore" 1
    follow server "Back up and restore" 2
    prints "" on server find /var/lib/grapevine ! -user grapevine
    eventually prints 200 http_status server 9750/ready
    prints 401 http_status server 8000/files
    prints sandboxed as_admin server "grapevine pull hello.txt restored.txt >&2 && cat restored.txt"
    deliver restored "${PEERS[@]}"
}

tarball_runs_a_peer() {
    boot web4 10.0.0.5
    cp "$RELEASE/install.sh" "$WORK/web4/home/admin"
    # As on another distribution.
    on web4 rm /etc/debian_version
    invite
    on web4 env GRAPEVINE_INVITATION="$INVITATION" sh /home/admin/install.sh --export
    on web4 test -x /usr/local/bin/grapevine
    deliver tarball web4
}

second_role_runs_beside_the_server() {
    invite
    enable_export server
    follow server "Run a second role" 1 2 3
    deliver second server
}

bridge_starts_without_its_broker() {
    boot relay 10.0.0.6
    follow relay "Install by hand" 1
    prints "" on relay find /etc/systemd/system -name 'grapevine-*'
    invite --role bridge
    follow relay "Run a bridge" 1 2 3
    prints 200 http_status relay 9752/health
    prints 503 http_status relay 9752/ready
    on relay grep -z '^GRAPEVINE_AMQP_URL=amqps://' "/proc/$(property relay bridge MainPID)/environ"
}

upgrade_restarts_running_services() {
    local service name role before
    dpkg-deb --raw-extract "$PACKAGES"/grapevine_*.deb "$WORK/next"
    sed -i 's/^Version: .*/&+next/' "$WORK/next/DEBIAN/control"
    dpkg-deb -Znone --build "$WORK/next" "$WORK/next.deb"

    for service in "server server" "web1 peer" "relay bridge"; do
        read -r name role <<<"$service"
        before=$(property "$name" "$role" InvocationID)
        on "$name" sh -c 'rm /home/admin/grapevine_*.deb && cat >/home/admin/grapevine_next.deb' <"$WORK/next.deb"
        follow "$name" "Install by hand" 1
        prints active property "$name" "$role" ActiveState
        [ "$(property "$name" "$role" InvocationID)" != "$before" ] || die "the upgrade did not restart grapevine-$role"
    done
    prints inactive property web1 server ActiveState
    prints "root:grapevine 640" on web1 stat -c '%U:%G %a' "$CONFIG"
    on web1 grep ci/web/nginx "$CONFIG"
    deliver upgraded "${PEERS[@]}"
}

removal_keeps_the_data() {
    local key
    key=$(on web2 sha256sum /var/lib/grapevine/identity.key)
    on web2 apt remove grapevine
    prints inactive property web2 peer ActiveState
    on web2 test ! -e /usr/bin/grapevine
    on web2 test -e "$CONFIG"

    on web2 apt purge grapevine
    on web2 test ! -e /etc/grapevine
    prints /etc/systemd/system/grapevine-peer.service.d on web2 find /etc/systemd/system -name 'grapevine-*'
    prints "$key" on web2 sha256sum /var/lib/grapevine/identity.key
    prints upgraded on web2 cat /srv/grapevine/ci/hello.txt

    follow web2 "Install by hand" 1
    enable_export web2
    on web2 systemctl start grapevine-peer
    deliver reinstalled web2
}

# This server has no user named admin, and offers no release files.
installer_adds_https_to_a_manual_installation() {
    local line
    cp -r "$RELEASE" "$WORK/server/home/admin/dist"
    line=$(as_admin server "sudo sh dist/install.sh --server --https" | client_line)
    grep -F 'token create ci)' <<<"$line"
    as_admin server "$line"
    deliver encrypted "${PEERS[@]}"
    on server apt purge grapevine
    on server test ! -e /etc/grapevine
}
