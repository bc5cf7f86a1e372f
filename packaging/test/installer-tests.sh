# shellcheck shell=bash
# Tests of install.sh, on machines that have no release files of their own. Each test continues from the previous one.

# shellcheck disable=SC2034 # read by run.sh
INSTALLER_TESTS=(
    installer_sets_up_a_server
    printed_line_joins_a_bare_machine
    failed_installation_leaves_nothing
    failed_upgrade_keeps_the_binary
    repeated_line_changes_only_what_it_is_asked_to
    installer_upgrades_a_live_deployment_of_the_last_release
    package_upgrade_keeps_the_export_of_the_last_release
    installer_runs_a_peer_under_openrc
    hardened_machine_joins_with_a_wrapped_invitation
    retired_machine_is_told_at_once
    uninstall_keeps_the_data
    https_is_refused_where_it_does_not_apply
    installed_server_switches_to_https
    ci_job_checks_its_download
    repeated_https_changes_nothing
    earlier_certificate_stays_until_it_is_deleted
    certificate_covers_further_hosts
    checksums_cover_every_release_file
)

CA_FILE=/etc/grapevine/https-ca.crt

# install_line FLAG...: prints the line for a new invitation.
install_line() { on main grapevine cluster invite --address 10.0.0.21:9001 "$@" 2>&1 | grep -o 'curl .*'; }

boot_bare() {
    boot "$1" "$2"
    on "$1" sh -c 'rm /home/admin/grapevine*'
}

is_online() { as_admin main "grapevine machines" | grep -P "^$1\s.*\bonline\b"; }

# refuses MACHINE REASON SCRIPT: the script fails with one line on standard error.
refuses() {
    if as_admin "$1" "$3" 2>"$WORK/refusal"; then die "'$3' succeeded"; fi
    cat "$WORK/refusal"
    prints 1 grep -c '' "$WORK/refusal"
    grep -q "^install.sh: error: .*$2" "$WORK/refusal"
}

# Prints the line with a client's variables in the installer's output.
client_line() { grep -o 'export GRAPEVINE_URL=.*'; }

# as_last_step LINE PREFIX: puts PREFIX before the line's call of the installer.
as_last_step() { echo "${1/sudo sh/sudo $2 sh}"; }

installer_sets_up_a_server() {
    local output
    boot_bare main 10.0.0.21
    cp -r "$RELEASE"/* "$WORK/main/home/admin"
    # The tutorial's server has the default, which is HTTPS.
    output=$(as_admin main "sudo sh install.sh --server --allow-plain-http")
    as_admin main "$(grep 'export GRAPEVINE_TOKEN=' <<<"$output")"
    prints 401 http_status main 8000/files
    prints 200 http_status main 8000/install/install.sh
    prints "" on main find /var/lib/grapevine ! -user grapevine
}

printed_line_joins_a_bare_machine() {
    local line start elapsed_ms
    boot_bare fresh1 10.0.0.22
    line=$(as_admin main "sudo grapevine cluster invite --address 10.0.0.21:9001 --label role=web --uses 20" 2>&1 | grep -o 'curl .*')
    start=$(date +%s%3N)
    as_admin fresh1 "$line --export"
    is_online fresh1
    as_admin main "echo hello | grapevine push - --name hello.txt --wait 15s"
    prints hello on fresh1 cat /srv/grapevine/admin/hello.txt
    elapsed_ms=$(($(date +%s%3N) - start))
    report "from the line to a delivered file: $elapsed_ms ms"
    # A debug build takes longer to unpack.
    if is_static; then [ "$elapsed_ms" -le 15000 ]; fi
    prints enabled property fresh1 peer UnitFileState
    on fresh1 journalctl --quiet --grep 'COMMAND=.*install.sh'
    exits_with 1 on fresh1 journalctl --quiet --grep 'gv1\.'
    exits_with 1 on fresh1 grep -rF gv1. /etc/grapevine /var/log
}

failed_installation_leaves_nothing() {
    local line expired
    boot_bare fresh2 10.0.0.23
    expired=$(install_line --expires 1s)
    line=$(install_line)
    on fresh2 install -D /dev/stdin /opt/riscv/uname <<<$'#!/bin/sh\necho riscv64'
    refuses fresh2 "no build for the CPU riscv64" "$(as_last_step "$line" "env PATH=/opt/riscv:/usr/bin")"
    refuses fresh2 "failed to get grapevine_" "$line --from http://10.0.0.21:1"
    refuses fresh2 "wrong checksum" "echo damaged >$(basename "$PACKAGES"/*.deb) && $line --from ."
    refuses fresh2 "a zone has" "$line --zone 'eu west'"
    refuses fresh2 "zone needs a value" "$line --zone --export"
    refuses fresh2 "pass --invitation-file" "sudo sh install.sh --from http://10.0.0.21:8000/install"
    refuses fresh2 "failed to join the cluster" "${line/$(invitation_in "$line")/$(invitation_in "$(install_line_to 10.0.0.21:1)")}"
    refuses fresh2 "expired" "$expired"
    on fresh2 systemd-run --unit squatter --socket-property ListenStream=9001 sleep 1000
    refuses fresh2 "port 9001 is in use" "$line"
    on fresh2 systemctl stop squatter.socket
    prints "" on fresh2 find /etc /usr/bin /usr/local /var/lib /srv -maxdepth 3 -name 'grapevine*'
    exits_with 1 on fresh2 id grapevine

    # The next run completes one that fails after it has joined.
    on fresh2 install -D /dev/stdin /opt/failing/dpkg <<<$'#!/bin/sh\n[ "$1" = --force-confold ] && exit 2\nexec /usr/bin/dpkg "$@"'
    refuses fresh2 "failed to install" "$(as_last_step "$line" "env PATH=/opt/failing:/usr/bin") --machine-name 'db 1'"

    # As from cloud-init, with a file that was saved on Windows.
    printf '\xef\xbb\xbfgrapevine cluster join %s\r\n' "$(invitation_in "$line")" | append fresh2 /root/invitation
    on fresh2 sh /home/admin/install.sh --from http://10.0.0.21:8000/install --invitation-file /root/invitation \
        --zone EU-1 --machine-name 'db 1'
    is_online 'db 1' | grep eu-1
    as_admin main "grapevine status hello.txt --wait 30s"
    prints "" on fresh2 ls /srv/grapevine
    prints "root:grapevine 640" on fresh2 stat -c '%U:%G %a' "$CONFIG"
}

install_line_to() { on main grapevine cluster invite --address "$1" 2>/dev/null; }

failed_upgrade_keeps_the_binary() {
    local before
    before=$(property fresh2 peer InvocationID)
    refuses fresh2 "wrong checksum" "sudo sh install.sh"
    refuses fresh2 "pass --from" "rm grapevine_*.deb && sudo sh install.sh"
    on fresh2 grapevine --version
    prints "$before" property fresh2 peer InvocationID
}

repeated_line_changes_only_what_it_is_asked_to() {
    local line before
    line=$(install_line)
    before=$(property fresh1 peer InvocationID)
    as_admin fresh1 "$line" | grep "keeps its labels"
    prints "$before" property fresh1 peer InvocationID
    on fresh1 sed -i 's/$/\r/' "$CONFIG"
    as_admin fresh1 "$line --zone us-1"
    is_online fresh1 | grep us-1
    on fresh1 grep '^export = "/srv/grapevine"' "$CONFIG"
    refuses main "is a server" "cd /tmp && $line"
    on main touch /var/lib/grapevine-downloads/{notes.txt,grapevine_0.3.0_amd64.deb}
    as_admin main "sudo sh install.sh --server" | { ! grep GRAPEVINE_TOKEN; }
    on main test -e /var/lib/grapevine-downloads/notes.txt
    on main test ! -e /var/lib/grapevine-downloads/grapevine_0.3.0_amd64.deb
    as_admin main "sudo dpkg --purge grapevine && sudo sh install.sh --server --allow-plain-http"
    prints 200 http_status main 8000/install/install.sh
    eventually is_online fresh1
    eventually is_online 'db 1'
    as_admin main "grapevine machines"
}

# deploy_daemon MACHINE: adds a deployment whose reload starts a process, which is then a child of the peer's service.
deploy_daemon() {
    append "$1" "$CONFIG" <<'END'
[[peer.deploy]]
name = "admin/app"
path = "/srv/grapevine/app"
reload = ["sh", "-c", "sleep 1000 </dev/null >/dev/null 2>&1 & echo $! >>/srv/grapevine/app.pids"]
END
}

daemon_is_undisturbed() {
    prints 1 on "$1" grep -c . /srv/grapevine/app.pids
    on "$1" test -d "/proc/$(on "$1" cat /srv/grapevine/app.pids)"
}

installer_upgrades_a_live_deployment_of_the_last_release() {
    local configuration
    boot_bare fresh3 10.0.0.24
    cp "$LAST_PACKAGE" "$WORK/fresh3/root/old.deb"
    on fresh3 dpkg --install /root/old.deb
    on fresh3 grapevine cluster join "$(invitation_in "$(install_line)")"
    deploy_daemon fresh3
    on fresh3 systemctl enable --now grapevine-peer
    eventually is_online fresh3
    as_admin main "mkdir app && echo one >app/page && grapevine push app --wait 1m"
    configuration=$(on fresh3 cat "$CONFIG")

    as_admin fresh3 "$(install_line)"
    is_online fresh3 | grep -F "$(on main grapevine --version | cut -d ' ' -f 2)"
    as_admin main "grapevine status app --wait 1m"
    daemon_is_undisturbed fresh3
    prints "$configuration" on fresh3 cat "$CONFIG"
    as_admin main "echo two >app/page && grapevine push app --wait 1m"
    prints two on fresh3 cat /srv/grapevine/app/page
}

# dpkg would replace a conffile that nobody has edited.
package_upgrade_keeps_the_export_of_the_last_release() {
    boot untouched 10.0.0.29
    cp "$LAST_PACKAGE" "$WORK/untouched/root/old.deb"
    on untouched dpkg --install /root/old.deb
    on untouched sh -c 'dpkg --install /home/admin/grapevine_*.deb'
    on untouched grep '^export = "/srv/grapevine"' "$CONFIG"
    on untouched dpkg --purge grapevine
    on untouched test ! -e /etc/grapevine
}

# The machine has BusyBox's tools and no curl, like Alpine.
installer_runs_a_peer_under_openrc() {
    local install
    boot_openrc fresh4 10.0.0.25
    on fresh4 wget -O /root/install.sh http://10.0.0.21:8000/install/install.sh
    install=(busybox sh /root/install.sh --from http://10.0.0.21:8000/install)
    on fresh4 env GRAPEVINE_INVITATION="$(invitation_in "$(install_line)")" "${install[@]}"
    is_online fresh4
    on fresh4 test -L /etc/runlevels/default/grapevine-peer
    deploy_daemon fresh4
    on fresh4 rc-service grapevine-peer restart
    eventually prints two on fresh4 cat /srv/grapevine/app/page
    as_admin main "grapevine status app --wait 1m"
    prints grapevine on fresh4 stat -c %U /srv/grapevine/app.pids

    # Another binary makes it an upgrade.
    on fresh4 sh -c 'cd /usr/local/bin && cp grapevine old && echo >>old && mv old grapevine'
    on fresh4 "${install[@]}" | grep Installed
    on fresh4 sh -c '! ls -l /proc/*/exe | grep "grapevine (deleted)"'
    as_admin main "grapevine status app --wait 1m"
    daemon_is_undisturbed fresh4
    on fresh4 "${install[@]}" --uninstall
    prints "" on fresh4 find /usr/local /etc/init.d /etc/runlevels -name '*grapevine*'
    on fresh4 test -e /var/lib/grapevine/identity.key
    eventually as_admin main "grapevine machines forget fresh4"
}

hardened_machine_joins_with_a_wrapped_invitation() {
    local line
    boot_bare fresh5 10.0.0.26
    on fresh5 sh -c 'mount --bind /var /var && mount -o remount,bind,noexec /var'
    FLEET_LINE=$(install_line --uses 3)
    line="sudo sh install.sh --from http://10.0.0.21:8000/install"
    { echo "# $(install_line_to 10.0.0.21:1)" && invitation_in "$FLEET_LINE" | fold -w 40; } | append fresh5 /root/invitation
    as_admin fresh5 "curl -fsSO http://10.0.0.21:8000/install/install.sh && $line --invitation-file /root/invitation"
    is_online fresh5
    prints "" on fresh5 find /usr /usr/local -maxdepth 1 -name 'grapevine-install*'

    # Otherwise systemd could restart the peer while the installer still unpacks.
    on fresh5 install -D -m 644 /dev/stdin /run/systemd/system/grapevine-peer.service.d/slow.conf <<<$'[Service]\nRestartSec=1h'
    on fresh5 systemctl daemon-reload
    on fresh5 systemctl kill --signal KILL grapevine-peer
    eventually prints auto-restart property fresh5 peer SubState
    as_admin fresh5 "$line" | grep Restarted
    is_online fresh5
    on fresh5 rm -r /run/systemd/system/grapevine-peer.service.d
    on fresh5 systemctl daemon-reload
}

retired_machine_is_told_at_once() {
    local start
    on fresh5 systemctl stop grapevine-peer
    as_admin main "sudo grapevine cluster retire fresh5"
    eventually as_admin main "! grapevine machines | grep fresh5"
    start=$SECONDS
    refuses fresh5 "was revoked" "$FLEET_LINE"
    [ $((SECONDS - start)) -lt 30 ]
    as_admin fresh5 "sudo systemctl stop grapevine-peer && sudo /usr/local/bin/grapevine cluster leave && $FLEET_LINE"
    as_admin fresh5 "sudo sh install.sh --uninstall" | grep "cluster retire"
    as_admin main "sudo grapevine cluster retire fresh5"
}

uninstall_keeps_the_data() {
    local key
    key=$(on fresh1 sha256sum /var/lib/grapevine/identity.key)
    as_admin fresh1 "sudo sh install.sh --uninstall"
    on fresh1 test ! -e /usr/bin/grapevine
    prints "" on fresh1 find /etc/systemd/system -name 'grapevine-*'
    prints hello on fresh1 cat /srv/grapevine/admin/hello.txt
    as_admin fresh1 "sudo sh install.sh --from http://10.0.0.21:8000/install"
    is_online fresh1
    prints "$key" on fresh1 sha256sum /var/lib/grapevine/identity.key
}

https_is_refused_where_it_does_not_apply() {
    local before
    before=$(on main cat "$CONFIG" && property main server InvocationID)
    refuses fresh1 "https is for the server" "$(install_line) --https"
    refuses fresh1 "https is for the server" "sudo sh install.sh --from http://10.0.0.21:8000/install --server --https"
    refuses main "https needs --server" "sudo sh install.sh --https"
    on main sed -i 's/^#tls-cert/tls-cert/; s/^#tls-key/tls-key/' "$CONFIG"
    refuses main "cannot be used with tls-cert" "sudo sh install.sh --server --https"
    on main sed -i 's/^tls-/#&/' "$CONFIG"
    echo GRAPEVINE_TLS_CERT=/etc/grapevine/tls.crt | append main /etc/grapevine/grapevine.env
    refuses main "cannot be used with tls-cert" "sudo sh install.sh --server --https"
    on main rm /etc/grapevine/grapevine.env
    [ "$before" = "$(on main cat "$CONFIG" && property main server InvocationID)" ]
}

installed_server_switches_to_https() {
    local line
    line=$(as_admin main "sudo sh install.sh --server --https" | client_line)
    as_admin main "unset GRAPEVINE_TOKEN && $line"
    eventually is_online fresh1
    prints "root 644" on main stat -c '%U %a' "$CA_FILE"
    on main cmp "$CA_FILE" /var/lib/grapevine/tls-ca.crt
    on main cat "$CA_FILE" | on fresh1 curl -fsS --cacert /dev/stdin https://10.0.0.21:8000/health
    install_line | grep -F 'curl -fsSkO https://10.0.0.21:8000/'
    as_admin fresh1 "$(install_line)"
}

ci_job_checks_its_download() {
    local step variables
    step=$(example guides/ci.md "Push from GitHub Actions" 1 | sed -n '/run: |/,/working-directory/ s/^          //p')
    variables="GRAPEVINE_URL=https://10.0.0.21:8000 SERVER_CA='$(on main cat "$CA_FILE")'"
    as_admin fresh1 "mkdir job && cd job && $variables bash -ec '$step' && bin/grapevine --version"
}

https_state() { on main cat "$CONFIG" "$CA_FILE" && property main server InvocationID && on main grapevine token list | wc -l; }

repeated_https_changes_nothing() {
    local before
    before=$(https_state)
    as_admin main "sudo sh install.sh --server --https" | client_line
    as_admin main "sudo sh install.sh --server"
    prints "$before" https_state

    # A client's earlier copy of the CA file verifies a new certificate.
    on main cp "$CA_FILE" /home/admin/earlier.crt
    on main rm /var/lib/grapevine/tls.crt
    as_admin main "sudo sh install.sh --server --https" | grep Restarted
    as_admin main "grapevine ls --ca-file earlier.crt && curl -fsS --cacert earlier.crt https://10.0.0.21:8000/health"
    eventually is_online fresh1
}

# Up to release 0.4.0, the certificate signed itself.
earlier_certificate_stays_until_it_is_deleted() {
    on main sh -ec 'cd /var/lib/grapevine
        rm tls-ca.*
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt -subj /CN=Grapevine \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1
        systemctl restart grapevine-server'
    as_admin main "sudo sh install.sh --server --https" | grep "To switch to a CA, delete /var/lib/grapevine/tls.crt"
    on main cmp "$CA_FILE" /var/lib/grapevine/tls.crt
    eventually is_online fresh1

    as_admin main "sudo rm /var/lib/grapevine/tls.crt && sudo sh install.sh --server --https"
    on main cmp "$CA_FILE" /var/lib/grapevine/tls-ca.crt
    eventually is_online fresh1
}

certificate_covers_further_hosts() {
    local host
    refuses main "allowed-host needs --server" "sudo sh install.sh --allowed-host grape.example"
    refuses main "without https://" "sudo sh install.sh --server --allowed-host https://grape.example"
    as_admin main "sudo sh install.sh --server --https --allowed-host grape.example"
    as_admin main "sudo sh install.sh --server --allowed-host=192.0.2.7 --allowed-host grape.example"
    prints 'allowed-host = ["grape.example", "192.0.2.7"]' on main grep ^allowed-host "$CONFIG"
    for host in grape.example 192.0.2.7; do
        on main curl -fsS --cacert "$CA_FILE" --connect-to ::127.0.0.1: "https://$host:8000/health"
    done
}

checksums_cover_every_release_file() {
    (cd "$RELEASE" && sha256sum --check SHA256SUMS)
    diff <(find "$RELEASE/" -maxdepth 1 -type f ! -name SHA256SUMS -printf '%f\n' | sort) <(awk '{ print $2 }' "$RELEASE/SHA256SUMS" | sort)
    tar -tzf "$RELEASE/example.tar.gz" example/fleet/shop.toml
}
