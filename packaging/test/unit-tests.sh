# shellcheck shell=bash
# Tests of `unit`, `unit-file` and port drains under systemd, and of the installer's options for them. Each test continues from
# the previous one. The machine solo is a server with a peer, from the package; guest is a peer from the tarball.

# shellcheck disable=SC2034 # read by run.sh
UNIT_TESTS=(
    refused_options_install_nothing
    one_option_adds_a_peer_to_the_server
    repeated_with_peer_changes_nothing
    missing_permission_fails_before_the_drain
    permission_covers_only_the_named_units
    missing_nft_fails_before_the_drain
    crash_is_reported_with_its_error
    crash_loop_is_never_promoted
    worker_needs_only_its_unit
    recycling_worker_stays_healthy
    workers_of_a_target_are_watched
    release_of_a_running_invocation_is_kept
    drain_refuses_other_hosts_over_ipv4_and_ipv6
    drain_survives_an_upgrade_and_a_firewall_reload
    drain_returns_after_a_reboot
    package_removal_leaves_no_rule
    delay_holds_requests_over_ipv4_and_ipv6
    tarball_upgrade_keeps_and_uninstall_deletes_the_rules
    removed_service_leaves_no_rule
    root_peer_leaves_the_servers_files_alone
    unit_file_is_installed_and_reverted
    removal_restores_the_earlier_unit_file
    changed_socket_restarts_with_its_service
    server_with_a_peer_is_uninstalled_and_returns
    openrc_server_gets_a_peer
)

SOLO_INSTALL="sudo sh dist/install.sh"
SOLO_ADDRESSES=(10.0.0.91 '[fd00::91]')

on_solo() { as_admin solo "$1"; }

# unit_property UNIT NAME
unit_property() { on solo systemctl show --value --property "$2" "$1"; }

# page_at MACHINE HOST [CURL-OPTION]...: requests the application's page from MACHINE.
page_at() { on "$1" curl --silent --fail --globoff --max-time 30 "${@:3}" "http://$2:8080/page"; }

# without_path PATH COMMAND...: runs a command while solo lacks a file or directory.
without_path() {
    on solo mv "$1" /root/absent
    "${@:2}"
    on solo mv /root/absent "$1"
}

# sample_unit NAME [SETTING]: prints a unit that runs the name's release, and restarts at once.
sample_unit() {
    cat <<END
[Unit]
StartLimitIntervalSec=0
[Service]
User=www-data
WorkingDirectory=/srv/grapevine/$1
ExecStart=/usr/bin/python3 main.py
Restart=always
RestartSec=100ms
${2:-}
[Install]
WantedBy=multi-user.target
END
}

# add_sample_unit MACHINE NAME
add_sample_unit() {
    sample_unit "$2" | append "$1" "/etc/systemd/system/$2.service"
    on "$1" systemctl enable "$2"
}

# declare_sample MACHINE NAME LINE...: adds a service with these lines, which deploys admin/NAME.
declare_sample() {
    printf '%s\n' '[[peer.service]]' "name = \"$2\"" "${@:3}" \
        '[[peer.service.deploy]]' "name = \"admin/$2\"" "path = \"/srv/grapevine/$2\"" | append "$1" "$CONFIG"
    on "$1" systemctl reload grapevine-peer
    eventually on_solo "grep '^admin/$2 ' <(grapevine machines)"
}

remove_sample() {
    on solo sed -i "s/^name = \"$1\"$/&\nremoved = true/" "$CONFIG"
    on solo systemctl reload grapevine-peer
    eventually on solo test ! -L "/srv/grapevine/$1"
}

# push_sample NAME PAGE [STATEMENT]: pushes a web server that first runs the Python statement.
push_sample() {
    on_solo "mkdir -p $1 && echo $2 >$1/page && cat >$1/main.py && grapevine push ./$1 --wait 2m" 2>&1 <<PYTHON | tee "$WORK/report"
import http.server, os, signal, socket, threading

${3:-}
http.server.HTTPServer.address_family = socket.AF_INET6
http.server.ThreadingHTTPServer(("::", 8080), http.server.SimpleHTTPRequestHandler).serve_forever()
PYTHON
}

solo_state() { on solo cat "$CONFIG" && property solo server InvocationID && property solo peer InvocationID; }

# Prints the journal's entries about the drain units.
drain_journal() { on solo journalctl --quiet --unit grapevine-drain@8080 --unit grapevine-delay@8080; }

solo_is_drained() {
    local address
    # Status 7 is a refused connection.
    for address in "${SOLO_ADDRESSES[@]}"; do exits_with 7 page_at guest "$address"; done
    for address in 127.0.0.1 '[::1]' "${SOLO_ADDRESSES[@]}"; do page_at solo "$address"; done
}

solo_serves() {
    local address
    for address in "${SOLO_ADDRESSES[@]}"; do prints "$1" page_at guest "$address"; done
}

has_no_drain() {
    on "$1" nft list tables >"$WORK/tables"
    exits_with 1 grep grapevine "$WORK/tables"
    prints "" on "$1" systemctl list-units --all --no-legend 'grapevine-drain@*' 'grapevine-delay@*'
}

has_no_rules_or_permissions() {
    has_no_drain "$1"
    prints "" on "$1" find /etc/polkit-1 /etc/systemd /usr/lib/systemd /usr/local \
        -name '*grapevine*.rules*' -o -name 'grapevine-*@*' -o -name allow-unit.conf
}

refused_options_install_nothing() {
    local install="$SOLO_INSTALL --server --with-peer" value
    boot_bare solo 10.0.0.91
    boot_bare guest 10.0.0.92
    ip -n solo address add fd00::91/64 dev eth0 nodad
    ip -n guest address add fd00::92/64 dev eth0 nodad
    cp -r "$RELEASE" "$WORK/solo/home/admin/dist"

    for value in 0 080 65536 99999999999999999999 http 80,81 '80 81'; do refuses solo "needs one port" "$install --allow-port '$value'"; done
    for value in 'a b' 'a"' $'a\nb' 'web*' ../web -web web@ .service; do refuses solo "one unit" "$install --allow-unit '$value'"; done
    refuses solo "own units" "$install --allow-unit grapevine-server"
    refuses solo "is not a label.*env=prod$" "$install --label web"
    refuses solo "the server's name" "$install --machine-name solo"
    refuses solo "needs --server" "$SOLO_INSTALL --with-peer"
    refuses solo "labels come from the invitation" "$SOLO_INSTALL --server --label role=web"
    refuses solo "add a peer with" "$SOLO_INSTALL --server --allow-unit shop"
    without_path /usr/sbin/nft refuses solo "install the package nftables" "$install --allow-port 8080"
    without_path /usr/bin/pkaction refuses solo "install the package polkitd" "$install --allow-unit shop"
    on solo install -D /dev/stdin /opt/old/pkaction <<<$'#!/bin/sh\necho pkaction version 0.105'
    refuses solo "before 0.106" "$(as_last_step "$install" "env PATH=/opt/old:/usr/bin") --allow-unit shop"
    on solo systemd-run --unit squatter --socket-property ListenStream=9002 sleep 1000
    refuses solo "port 9002 is in use" "$install"
    on solo systemctl stop squatter.socket
    prints "" on solo find /etc /usr/bin /usr/local /var/lib /srv -maxdepth 3 -name '*grapevine*'
}

one_option_adds_a_peer_to_the_server() {
    local line
    line=$(on_solo "$(example start/install.md "Install on one machine" 1)" | client_line)
    on_solo "$line"
    on_solo "grapevine machines --label role=web" | grep -P '^solo-peer\s.*\bonline\b'
    on solo grapevine cluster label solo-peer env=prod
    on solo grapevine cluster members --label env=prod | grep solo-peer
    prints '[]' on solo grapevine cluster invitations --json
    prints enabled property solo peer UnitFileState
    prints "" on solo find /var/lib/grapevine /var/lib/grapevine-peer ! -user grapevine
    exits_with 1 in_sandbox solo peer test -e /var/lib/grapevine/cluster/authority.key
    on solo systemd-analyze verify grapevine-{drain,delay}@8080.service
}

repeated_with_peer_changes_nothing() {
    local before members
    before=$(solo_state)
    members=$(on solo grapevine cluster members | wc -l)
    on_solo "$(example start/install.md "Install on one machine" 1)"
    on_solo "$SOLO_INSTALL --server --with-peer --label tier=front"
    on_solo "$SOLO_INSTALL"
    prints "$before" solo_state
    on solo grapevine cluster members | prints "$members" wc -l
    on solo grapevine cluster members --label tier=front | grep solo-peer
}

missing_permission_fails_before_the_drain() {
    add_sample_unit solo shop
    declare_sample solo shop 'unit = "shop"' 'health = "http://127.0.0.1:8080/page"' 'drain = { port = 8080 }'
    exits_with 1 push_sample shop denied
    grep -E -e '--allow-(unit shop|port 8080)' "$WORK/report"
    on_solo "$SOLO_INSTALL --allow-port 8080"
    exits_with 1 push_sample shop still-denied
    grep -e '--allow-unit shop' "$WORK/report"
    prints "" drain_journal
    prints inactive unit_property shop ActiveState

    follow solo "Allow units and ports" 1
    push_sample shop allowed
    solo_serves allowed
    prints grapevine property solo peer User
    has_no_drain solo

    # The same for a service that runs.
    on solo sed -i '/"shop.service"/d' /etc/polkit-1/rules.d/50-grapevine-allowed.rules
    push_fails_before_the_drain '--allow-unit shop'
    on_solo "$SOLO_INSTALL --allow-unit shop"
    on solo sed -i '/@8080/d' /etc/polkit-1/rules.d/50-grapevine-allowed.rules
    push_fails_before_the_drain '--allow-port 8080'
    on_solo "$SOLO_INSTALL --allow-port 8080"
}

# push_fails_before_the_drain REMEDY
push_fails_before_the_drain() {
    local before
    before=$(drain_journal && unit_property shop InvocationID)
    exits_with 1 push_sample shop "refused-$EPOCHREALTIME"
    grep -e "$1" "$WORK/report"
    prints "$before" echo "$(drain_journal && unit_property shop InvocationID)"
    solo_serves allowed
}

# is_denied USER ARGUMENT...: polkit refuses that call of systemctl.
is_denied() {
    if on solo runuser -u "$1" -- systemctl --no-ask-password "${@:2}" 2>"$WORK/refusal"; then die "$1 may ${*:2}"; fi
    grep -iE 'authentication required|access denied' "$WORK/refusal"
}

permission_covers_only_the_named_units() {
    local before
    before=$(solo_state)
    on_solo "$SOLO_INSTALL --allow-unit worker.service --allow-unit=steady"
    prints "$before" solo_state
    on solo runuser -u grapevine -- systemctl --no-ask-password reset-failed shop
    is_denied grapevine restart nginx
    is_denied grapevine start grapevine-drain@8081
    is_denied grapevine disable shop
    is_denied grapevine set-property shop CPUWeight=1
    is_denied www-data restart shop
}

missing_nft_fails_before_the_drain() {
    without_path /usr/sbin/nft push_fails_before_the_drain nftables
    push_sample shop good
}

# first_logged_ms UNIT PATTERN: prints the time of the first matching entry in solo's journal.
first_logged_ms() {
    on solo journalctl --quiet --output short-unix --unit "$1" --grep "$2" | sed -n 's/^\([0-9]*\)\.\([0-9]\{3\}\).*/\1\2/p' | sort -n | sed -n 1p
}

crash_is_reported_with_its_error() {
    local crashed noticed
    exits_with 1 push_sample shop crashing 'import payments'
    grep "shop.service has crashed: ModuleNotFoundError: No module named 'payments'" "$WORK/report"
    crashed=$(first_logged_ms shop payments)
    noticed=$(first_logged_ms grapevine-peer 'has crashed')
    report "from the crash to its detection: $((noticed - crashed)) ms"
    [ $((noticed - crashed)) -le 2000 ]
    solo_serves good
}

# Each release passes `health` between its crashes.
crash_loop_is_never_promoted() {
    local lifetime
    for lifetime in 1 2 4 7; do
        exits_with 1 push_sample shop looping "threading.Timer($lifetime, os._exit, [1]).start()"
        grep "shop.service has crashed" "$WORK/report"
        grep "aborted" "$WORK/report"
        solo_serves good
    done
    push_sample shop good
}

worker_needs_only_its_unit() {
    add_sample_unit solo worker
    declare_sample solo worker 'unit = "worker"'
    push_sample worker one 'signal.pause()'
    exits_with 1 push_sample worker two 'raise RuntimeError("the queue is missing")'
    grep "the queue is missing" "$WORK/report"
    grep "aborted" "$WORK/report"
    prints one on solo cat "/proc/$(unit_property worker MainPID)/cwd/page"
    push_sample worker three 'signal.pause()'
    on solo systemctl stop worker
    eventually on_solo "grep 'worker.service is inactive' <(grapevine status --service worker)"
    on_solo "grapevine restart worker --wait 2m"
    prints active unit_property worker ActiveState
}

recycling_worker_stays_healthy() {
    local since
    since=$(date +@%s)
    # The first exit is within the soak.
    on_solo "grapevine policy worker --soak 15s"
    push_sample worker recycling 'threading.Event().wait(11); raise SystemExit'
    until [ "$(unit_property worker NRestarts)" -ge 3 ]; do on_solo "grapevine status --service worker"; done
    exits_with 1 on solo journalctl --quiet --since "$since" --unit grapevine-peer --grep 'worker.service has crashed'
    exits_with 1 push_sample worker exiting 'raise SystemExit'
    grep "worker.service has crashed" "$WORK/report"
    on_solo "grapevine policy worker --soak 1s"
    push_sample worker four 'signal.pause()'
}

workers_of_a_target_are_watched() {
    local notify='socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", os.environ["NOTIFY_SOCKET"])'
    on_solo "$SOLO_INSTALL --allow-unit jobs.target --allow-unit jobs@1"
    printf '%s\n' '[Install]' WantedBy=multi-user.target | append solo /etc/systemd/system/jobs.target
    on solo systemctl enable jobs.target
    declare_sample solo jobs 'unit = "jobs.target"' 'timeout = "5s"' 'policy = { soak = "3s" }'
    push_sample jobs one 'signal.pause()'
    grep "jobs.target has no process" "$WORK/report"
    on_solo "grapevine status --service jobs" | grep "no check on 1 of 1"

    # systemd's default start limit must not keep the revert from starting.
    sample_unit jobs Type=notify | sed 's/^StartLimit.*/PartOf=jobs.target\nAfter=jobs.target/; s/multi-user/jobs/' |
        append solo /etc/systemd/system/jobs@.service
    on solo systemctl enable jobs@1
    push_sample jobs two "$notify; signal.pause()"
    exits_with 1 grep "has no process" "$WORK/report"
    # With After=, the target's restart does not wait for its worker.
    exits_with 1 push_sample jobs unready 'signal.pause()'
    grep "jobs@1.service has Type=notify" "$WORK/report"
    exits_with 1 push_sample jobs three "$notify; raise RuntimeError('the queue is missing')"
    grep "jobs@1.service has crashed: RuntimeError: the queue is missing" "$WORK/report"
    on_solo "grapevine rollback jobs --wait 1m && grapevine status --service jobs --wait 1m" | grep "healthy on 1 of 1"
    prints two on solo cat "/proc/$(unit_property jobs@1 MainPID)/cwd/page"
    remove_sample jobs
}

# The reload restarts nothing, and the sandbox hides the process from the peer.
release_of_a_running_invocation_is_kept() {
    local page running
    add_sample_unit solo steady
    declare_sample solo steady 'unit = "steady"' 'reload = ["systemctl", "start", "steady"]'
    push_sample steady one 'signal.pause()'
    on_solo "grapevine policy steady --stages 100% --soak 1s"
    running=$(on solo readlink "/proc/$(unit_property steady MainPID)/cwd")
    for page in two three; do push_sample steady "$page" 'signal.pause()'; done
    on solo systemctl restart grapevine-peer
    on_solo "grapevine status --service steady --wait 1m"
    for page in four five; do push_sample steady "$page" 'signal.pause()'; done
    prints one on solo cat "$running/page"
    on solo systemctl restart steady
    push_sample steady six 'signal.pause()'
    eventually on solo test ! -e "$running"
}

drain_refuses_other_hosts_over_ipv4_and_ipv6() {
    local request
    # A request that ends only after the rule is in place.
    on guest bash -c 'exec 4<>/dev/tcp/fd00::91/8080
        until [ -e /root/finish ]; do sleep 0.1; done
        printf "GET /page HTTP/1.0\r\n\r\n" >&4
        cat <&4' >"$WORK/open-request" &
    request=$!
    eventually on solo sh -c 'ss -Htn sport = :8080 | grep fd00::92'
    on_solo "grapevine machines drain solo-peer --detach"
    eventually on solo nft list table inet grapevine_drain_8080
    if on_solo "grapevine machines drain solo-peer --wait 2s"; then die "the drain did not wait for the open connection"; fi
    on guest touch /root/finish
    wait "$request"
    grep -x good "$WORK/open-request"
    on_solo "grapevine machines drain solo-peer --wait 15s"
    solo_is_drained
}

# upgrade_keeps_the_drain MACHINE UNIT INSTALLER: another binary makes the installation an upgrade.
upgrade_keeps_the_drain() {
    local before
    before=$(on "$1" systemctl show --property InvocationID,ActiveState "$2" && on "$1" sh -c 'cat /etc/polkit-1/rules.d/*')
    # shellcheck disable=SC2016 # expanded on the machine
    on "$1" sh -c 'binary=$(command -v grapevine) && cp $binary $binary.old && echo >>$binary.old && mv $binary.old $binary'
    as_admin "$1" "$3" | grep Installed
    prints "$before" on "$1" sh -c "systemctl show --property InvocationID,ActiveState $2 && cat /etc/polkit-1/rules.d/*"
    on "$1" nft list tables | grep grapevine
}

drain_survives_an_upgrade_and_a_firewall_reload() {
    local flush
    upgrade_keeps_the_drain solo grapevine-drain@8080 "$SOLO_INSTALL"
    solo_is_drained
    on solo systemctl start nftables
    for flush in "systemctl reload nftables" "systemctl restart nftables" "nft flush ruleset"; do
        on_solo "sudo $flush"
        eventually on solo nft list table inet grapevine_drain_8080
        solo_is_drained
    done
}

reboot_solo() {
    on solo systemctl --no-block poweroff || true
    eventually grep -qx 'populated 0' "$CGROUP/solo/cgroup.events"
    find "$CGROUP/solo" -type d -delete
    mkdir "$CGROUP/solo"
    # The network namespace outlives the machine, whereas a kernel forgets its rules.
    nsenter --net=/run/netns/solo chroot "$WORK/solo" /usr/sbin/nft flush ruleset
    (
        echo "$BASHPID" >"$CGROUP/solo/cgroup.procs"
        exec nsenter --net=/run/netns/solo unshare --mount --pid --uts --ipc --cgroup --fork packaging/test/boot.sh "$WORK/solo"
    ) >"$WORK/solo.console" 2>&1 &
    eventually grep -q . "$CGROUP/solo/init.scope/cgroup.procs"
    MACHINES["solo"]=$(sort -n "$CGROUP/solo/init.scope/cgroup.procs" | sed -n 1p)
    eventually on solo systemctl is-active --quiet multi-user.target
}

drain_returns_after_a_reboot() {
    on solo systemctl enable nftables
    reboot_solo
    eventually on solo nft list table inet grapevine_drain_8080
    eventually page_at solo 127.0.0.1
    solo_is_drained
}

package_removal_leaves_no_rule() {
    on solo apt-get remove grapevine
    has_no_rules_or_permissions solo
    solo_serves good
    on_solo "$SOLO_INSTALL --allow-unit shop --allow-unit worker --allow-unit steady --allow-port 8080"
    eventually on solo nft list table inet grapevine_drain_8080
    on_solo "grapevine machines undrain solo-peer --wait 1m"
    has_no_drain solo
    solo_serves good
}

delay_holds_requests_over_ipv4_and_ipv6() {
    local line request requests=()
    # As on another distribution.
    on guest rm /etc/debian_version
    line=$(on solo grapevine cluster invite --address 10.0.0.91:9001 2>&1 | grep -o 'curl .*')
    as_admin guest "$line --allow-unit kiosk --allow-port 8080"
    add_sample_unit guest kiosk
    declare_sample guest kiosk 'unit = "kiosk"' 'health = "http://[::1]:8080/page"' 'drain = { port = 8080, delay = true }'
    push_sample kiosk delayed
    on_solo "grapevine machines drain guest --wait 1m"
    page_at guest 127.0.0.1
    page_at guest '[::1]'
    for request in "solo 10.0.0.92" "solo [fd00::92]" "guest 127.0.0.2"; do
        # Status 28 is a timeout.
        exits_with 28 page_at "${request% *}" "${request#* }" --max-time 0.5
        prints delayed page_at "${request% *}" "${request#* }" &
        requests+=($!)
    done
    on_solo "grapevine machines undrain guest --wait 1m"
    for request in "${requests[@]}"; do wait "$request"; done
}

tarball_upgrade_keeps_and_uninstall_deletes_the_rules() {
    on guest test -e /usr/local/lib/systemd/system/grapevine-drain@.service
    on_solo "grapevine machines drain guest --wait 1m"
    upgrade_keeps_the_drain guest grapevine-delay@8080 "sudo sh install.sh --from https://10.0.0.91:8000/install"
    as_admin guest "sudo sh install.sh --uninstall"
    has_no_rules_or_permissions guest
    prints delayed page_at solo 10.0.0.92
    on solo grapevine cluster retire guest
    eventually on_solo "! grapevine machines | grep guest"
}

removed_service_leaves_no_rule() {
    remove_sample shop
    prints inactive unit_property shop ActiveState
    eventually prints inactive unit_property grapevine-drain@8080 ActiveState
    has_no_drain solo
    sample_unit shop | on solo cmp - /etc/systemd/system/shop.service
}

root_peer_leaves_the_servers_files_alone() {
    on_solo "$SOLO_INSTALL --server --with-peer --unconfined"
    on solo systemctl reload grapevine-peer
    prints root property solo peer User
    prints root on solo stat -c %U /var/lib/grapevine-peer
    prints "" on solo find /var/lib/grapevine ! -user grapevine
}

# push_unit_files PAGE SETTING: pushes blog with its unit and a timer.
push_unit_files() {
    sample_unit blog "$2" | on_solo "mkdir -p blog/units && cat >blog/units/blog.service"
    printf '%s\n' '[Timer]' OnActiveSec=1d '[Install]' WantedBy=timers.target | on_solo "cat >blog/units/blog.timer"
    push_sample blog "$1"
}

unit_file_is_installed_and_reverted() {
    local file=/etc/systemd/system/blog.service
    sample_unit blog Environment=FROM=operator | append solo "$file"
    declare_sample solo blog 'unit = "blog"' 'unit-file = ["units/blog.service", "units/blog.timer"]' \
        'health = "http://127.0.0.1:8080/page"' 'drain = { port = 8080 }'
    push_unit_files one Environment=FROM=one
    solo_serves one
    on solo head -n 1 "$file" | grep '^#.*Grapevine'
    prints enabled unit_property blog UnitFileState
    prints active unit_property blog.timer ActiveState

    exits_with 1 push_unit_files two ExecStartPre=/bin/false
    solo_serves one
    prints FROM=one unit_property blog Environment
    prints no unit_property blog NeedDaemonReload
    push_unit_files three Environment=FROM=three
    on solo grep -z FROM=three "/proc/$(unit_property blog MainPID)/environ"
    on_solo "grapevine rollback blog --wait 2m"
    on solo grep -z FROM=one "/proc/$(unit_property blog MainPID)/environ"
    sample_unit blog Environment=FROM=operator | on solo cmp - "$file.before-grapevine"
}

removal_restores_the_earlier_unit_file() {
    remove_sample blog
    eventually prints /etc/systemd/system/blog.service on solo find /etc/systemd/system -name '*blog*'
    sample_unit blog Environment=FROM=operator | on solo cmp - /etc/systemd/system/blog.service
    prints inactive unit_property blog ActiveState
    prints inactive unit_property blog.timer ActiveState
    eventually prints inactive unit_property grapevine-drain@8080 ActiveState
    has_no_drain solo
}

# push_socket PAGE ADDRESS: pushes wiki, whose socket listens on that address.
push_socket() {
    sample_unit wiki | on_solo "mkdir -p wiki && cat >wiki/wiki.service"
    printf '%s\n' '[Socket]' "ListenStream=$2" '[Install]' WantedBy=sockets.target | on_solo "cat >wiki/wiki.socket"
    push_sample wiki "$1" 'server = http.server.HTTPServer(None, http.server.SimpleHTTPRequestHandler, False)
server.socket = socket.socket(fileno=3)
server.serve_forever()'
}

changed_socket_restarts_with_its_service() {
    declare_sample solo wiki 'unit = "wiki"' 'unit-file = ["wiki.service", "wiki.socket"]' \
        'health = "http://127.0.0.1:8080/page"' 'timeout = "5s"' 'policy = { soak = "1s" }'
    push_socket one 127.0.0.1:8080
    push_socket two 8080
    solo_serves two
    # `health` fails on the wrong port, and the socket itself at the foreign address.
    exits_with 1 push_socket three 8081
    eventually solo_serves two
    exits_with 1 push_socket four 192.0.2.1:8080
    grep "wiki.socket failed to start" "$WORK/report"
    eventually solo_serves two
    push_socket five 8080
    solo_serves five
    remove_sample wiki
}

server_with_a_peer_is_uninstalled_and_returns() {
    local key
    key=$(on solo sha256sum /var/lib/grapevine-peer/identity.key)
    on solo systemctl start grapevine-drain@8080 grapevine-delay@8081
    on_solo "$SOLO_INSTALL --uninstall"
    has_no_rules_or_permissions solo
    prints "" on solo find /var/lib/grapevine /var/lib/grapevine-peer ! -user grapevine
    on solo dpkg --purge grapevine
    prints "" on solo find /etc/systemd/system -name 'grapevine-*'
    without_path /var/lib/grapevine refuses solo "an earlier cluster" "$SOLO_INSTALL --server --with-peer"

    # The option also adds the peer to a running server.
    on_solo "$SOLO_INSTALL --server --https && $SOLO_INSTALL --server --with-peer"
    on_solo "grapevine machines" | grep -P '^solo-peer\s.*\bonline\b'
    prints "$key" on solo sha256sum /var/lib/grapevine-peer/identity.key

    on solo systemctl stop grapevine-peer
    on solo grapevine cluster retire solo-peer
    eventually on_solo "! grapevine machines | grep solo-peer"
    refuses solo "cluster leave --data-dir /var/lib/grapevine-peer" "$SOLO_INSTALL --server --with-peer"
    on solo systemctl stop grapevine-peer
    on solo grapevine cluster leave --data-dir /var/lib/grapevine-peer
    on_solo "$SOLO_INSTALL --server --with-peer"
    on solo grapevine cluster label solo-peer role=db
}

openrc_server_gets_a_peer() {
    local install=(busybox sh /root/dist/install.sh --server --with-peer)
    boot_openrc tiny 10.0.0.93
    cp -r "$RELEASE" "$WORK/tiny/root/dist"
    exits_with 2 on tiny "${install[@]}" --allow-port 8080 2>&1 | grep "need systemd"
    on tiny "${install[@]}" --unconfined --config-from admin/fleet --machine-name front --zone eu --label a=1 --label b=2
    on tiny grapevine cluster members --label a=1 --label b=2 | grep front
    prints 2 on tiny grep -c '^zone = "eu"' "$CONFIG"
    prints "" on tiny find /var/lib/grapevine ! -user grapevine
    on tiny "${install[@]}" --confined
    prints "" on tiny find /var/lib/grapevine-peer ! -user grapevine
}
