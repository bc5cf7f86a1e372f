# shellcheck shell=bash
# Follows guides/upgrade-the-fleet.md on machines that run the tutorial's shop. Each test continues from the previous one.

# shellcheck disable=SC2034 # read by run.sh
UPGRADE_TESTS=(
    upgrade_is_set_up_without_a_restart
    failed_installer_stops_the_upgrade_at_one_machine
    installer_that_fails_after_the_restart_stops_it_too
    peer_that_does_not_start_stops_the_upgrade
    repeated_push_upgrades_every_machine
    rollback_fails_and_downgrades_nothing
)

UPGRADE_GUIDE=guides/upgrade-the-fleet.md
UPGRADED=(up1 up2 up3)
THIS_VERSION=
NEXT_VERSION=
SHOP_INVOCATIONS=

on_upgraded() {
    local name
    for name in "${UPGRADED[@]}"; do on "$name" "$@" || return; done
}

# Prints the releases of the running peers, as the server knows them, in order.
peer_versions() { as_admin updater "grapevine machines" | grep -P '^up\d\s+online' | grep -oP '\s\K\d+\.\d+\.\d+(?=\s)' | sort | xargs; }

installed_count() { on_upgraded grapevine --version | { grep -cF "$1" || true; }; }

upgrade_fleet() { as_admin updater "$(example $UPGRADE_GUIDE "Upgrade Grapevine on a whole fleet" 1)"; }

shop_is_undisturbed() {
    prints "$SHOP_INVOCATIONS" on_upgraded systemctl show --property InvocationID shop
    as_admin updater "grapevine status --service shop --wait 1m"
}

# build_next_release DIR: writes a package and an installer like this release's, whose version has the same length and is higher.
build_next_release() {
    local root=$WORK/next-package checksum start
    THIS_VERSION=$(dpkg-deb --field "$PACKAGES"/grapevine_*.deb Version)
    NEXT_VERSION=9${THIS_VERSION:1}
    dpkg-deb --raw-extract "$PACKAGES"/grapevine_*.deb "$root"

    # Optimised code copies a short string in words, so only the version's first four bytes stay together.
    start=${THIS_VERSION:0:4}
    LC_ALL=C sed -i "s/${start//./\\.}/${NEXT_VERSION:0:4}/g" "$root/usr/bin/grapevine" "$root/DEBIAN/control"

    mkdir "$1"
    dpkg-deb -Zgzip -z1 --build "$root" "$1"
    checksum=$(cd "$1" && sha256sum -- *.deb)
    sed -E "s/^VERSION=.*/VERSION=$NEXT_VERSION/; /^[0-9a-f]{64}  /d; /^CHECKSUMS=/a $checksum" "$RELEASE/install.sh" >"$1/install.sh"
}

upgrade_is_set_up_without_a_restart() {
    local line number peers
    boot_app_server updater 10.0.0.140 "sudo sh dist/install.sh --server"
    line=$(on updater grapevine cluster invite --address 10.0.0.140:9001 --label role=web --uses 3 2>&1 | grep -o 'curl .*')
    for number in 1 2 3; do
        boot_bare "up$number" "10.0.0.14$number"
        as_admin "up$number" "$line --config-from admin/fleet --unconfined"
    done
    as_admin updater "cp -r dist/example/fleet . && grapevine push ./fleet && grapevine push dist/example/shop"
    SHOP_INVOCATIONS=$(on_upgraded systemctl show --property InvocationID shop)
    peers=$(on_upgraded systemctl show --property InvocationID grapevine-peer)

    example $UPGRADE_GUIDE "Set it up once" 1 | as_admin updater "cat >fleet/upgrade.toml"
    example $UPGRADE_GUIDE "Set it up once" 2 | as_admin updater "cat >upgrade-grapevine.service"
    as_admin updater "$(example $UPGRADE_GUIDE "Set it up once" 3)"
    on_upgraded journalctl --unit upgrade-grapevine --grep 'is already installed'
    on_upgraded systemctl is-enabled upgrade-grapevine
    prints "$peers" on_upgraded systemctl show --property InvocationID grapevine-peer

    on updater rm -r /home/admin/dist
    build_next_release "$WORK/updater/home/admin/next"
    on updater mv /home/admin/next /home/admin/dist
}

# break_dpkg COMMAND: on every machine, an installation of the next release runs the command instead, and then fails.
break_dpkg() {
    local name
    for name in "${UPGRADED[@]}"; do
        on "$name" install /dev/stdin /usr/local/sbin/dpkg <<END
#!/bin/sh
case \$* in
    *--install*_${NEXT_VERSION}_*) $1; echo 'No space left on device' >&2; exit 2 ;;
esac
exec /usr/bin/dpkg "\$@"
END
    done
}

failed_installer_stops_the_upgrade_at_one_machine() {
    break_dpkg true
    exits_with 1 upgrade_fleet | tee "$WORK/report"
    shows $UPGRADE_GUIDE "If an installer fails" 1 "$WORK/report"
    on_upgraded journalctl --unit upgrade-grapevine | prints 1 grep -c 'No space left on device'
    prints 0 installed_count "$NEXT_VERSION"
    eventually as_admin updater "grep 'healthy on 3 of 3' <(grapevine status --service grapevine)"
    shop_is_undisturbed
}

# The new peer did not start the installer, and must still notice its failure.
installer_that_fails_after_the_restart_stops_it_too() {
    # shellcheck disable=SC2016 # expanded on the machine
    break_dpkg '/usr/bin/dpkg "$@"'
    exits_with 1 upgrade_fleet | tee "$WORK/report"
    prints 1 grep -cP ': up\d failed: ' "$WORK/report"
    prints "$THIS_VERSION $THIS_VERSION $NEXT_VERSION" peer_versions
    eventually as_admin updater "grep 'which is newer than' <(grapevine status --service grapevine)"
    shop_is_undisturbed
    on_upgraded rm /usr/local/sbin/dpkg
}

# The machine that has failed goes first, and passes. The next one loses its peer.
peer_that_does_not_start_stops_the_upgrade() {
    local name drop_in=/etc/systemd/system/grapevine-peer.service.d/broken.conf
    for name in "${UPGRADED[@]}"; do
        if on "$name" grapevine --version | grep -F "$THIS_VERSION"; then
            printf '[Service]\nExecStartPre=sh -c "grapevine --version | grep -F %s"\n' "$THIS_VERSION" | append "$name" $drop_in
        fi
    done
    on_upgraded systemctl daemon-reload
    exits_with 1 upgrade_fleet | tee "$WORK/report"
    prints 1 grep -cP ': up\d failed: it stopped reporting' "$WORK/report"
    prints 2 installed_count "$NEXT_VERSION"

    on_upgraded sh -c "rm -f $drop_in && systemctl daemon-reload && systemctl start grapevine-peer"
    eventually prints "$THIS_VERSION $NEXT_VERSION $NEXT_VERSION" peer_versions
    shop_is_undisturbed
}

repeated_push_upgrades_every_machine() {
    upgrade_fleet | tee "$WORK/report"
    shows $UPGRADE_GUIDE "Upgrade Grapevine on a whole fleet" 2 "$WORK/report"
    prints "$NEXT_VERSION $NEXT_VERSION $NEXT_VERSION" peer_versions
    as_admin updater "grapevine status --service grapevine"
    shop_is_undisturbed
}

rollback_fails_and_downgrades_nothing() {
    exits_with 1 as_admin updater "grapevine rollback grapevine --to 1" | tee "$WORK/report"
    grep 'which is newer than' "$WORK/report"
    prints 3 installed_count "$NEXT_VERSION"
    shop_is_undisturbed
    on_upgraded systemctl stop grapevine-peer shop upgrade-grapevine
    on updater systemctl stop grapevine-server
}
