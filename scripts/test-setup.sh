#!/usr/bin/env bash
# What the tests need beside Rust: a RabbitMQ server and nginx (the tests start their own), Chromium with its driver, axe-core
# (which finds what keeps people from using the page; into the target folder), and a C++ compiler for libFuzzer. Safe to
# run again and again.
#
#   scripts/test-setup.sh                everything but the compiler
#   scripts/test-setup.sh --compiler     the compiler only
#   scripts/test-setup.sh --browser      Chromium and its driver only
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh

RABBITMQ=/usr/lib/rabbitmq/bin/rabbitmq-server
# Debian asks it before a package starts its service; 101 forbids.
GUARD=/usr/sbin/policy-rc.d

# Where the tests look for it: CARGO_TARGET_TMPDIR.
AXE=${CARGO_TARGET_DIR:-target}/tmp/axe
AXE_VERSION=4.14.1

have_axe() { [ "$(cat "$AXE/version" 2>/dev/null)" = "$AXE_VERSION" ]; }

install_axe() {
    have npm || { have apt-get && apt_install nodejs npm; } || die "failed to install axe-core: npm not found in PATH"
    say "npm install axe-core@$AXE_VERSION"
    mkdir -p "$AXE"
    npm install --silent --no-audit --no-fund --no-save --prefix "$AXE" "axe-core@$AXE_VERSION" >/dev/null ||
        die "npm could not install axe-core@$AXE_VERSION"
    echo "$AXE_VERSION" >"$AXE/version"
}

have_rabbitmq() { [ -x "$RABBITMQ" ]; }
have_nginx() { have nginx || [ -x /usr/sbin/nginx ]; } # not in everybody's PATH
have_haproxy() { have haproxy || [ -x /usr/sbin/haproxy ]; }
have_browser() { have chromium && have chromedriver; }
# Optional: the browser tests start much faster with it.
can_install_headless_shell() { ! have chromium-headless-shell && have apt-cache && apt-cache show chromium-headless-shell >/dev/null 2>&1; }
have_network_tools() { (PATH=$PATH:/usr/sbin && have ip && have nft); }
have_compiler() { have c++; }
have_all() { have_rabbitmq && have_nginx && have_haproxy && have_browser && have faketime; }

restore_guard() {
    as_root rm -f "$GUARD"
    if [ -e "$GUARD.before-grapevine" ]; then as_root mv "$GUARD.before-grapevine" "$GUARD"; fi
}

forbids_start() {
    local answer=0
    if [ -x "$GUARD" ]; then "$GUARD" "$1" start >/dev/null 2>&1 || answer=$?; fi
    [ "$answer" = 101 ]
}

# Installs a package without what it would start now and after each boot (a broker on port 5672, a web server on 80):
# nobody asked for that.
install_quietly() {
    local package=$1
    if ! forbids_start "$package"; then
        trap restore_guard EXIT
        if [ -e "$GUARD" ]; then as_root mv "$GUARD" "$GUARD.before-grapevine"; fi
        printf '#!/bin/sh\nexit 101\n' | as_root tee "$GUARD" >/dev/null
        as_root chmod 755 "$GUARD"
    fi
    apt_install "$package"
    if have systemctl; then as_root systemctl disable --quiet "$package" 2>/dev/null || true; fi
}

have_postgres() { have initdb || compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null; }

install_postgres() {
    # Otherwise the package creates a database cluster that starts at boot.
    as_root mkdir -p /etc/postgresql-common/createcluster.d
    echo 'create_main_cluster = false' | as_root tee /etc/postgresql-common/createcluster.d/grapevine.conf >/dev/null
    install_quietly postgresql
    as_root rm /etc/postgresql-common/createcluster.d/grapevine.conf
}

if [ "${1:-}" = --compiler ]; then
    have_compiler || { have apt-get && apt_install g++; } || die "fuzzing needs a C++ compiler named c++ in PATH"
    exit
fi
if [ "${1:-}" = --browser ]; then
    have_browser || { have apt-get && apt_install chromium chromium-driver; } || die "the test needs chromium and chromedriver in PATH"
    exit
fi
have_axe || install_axe
have python3 || { have apt-get && apt_install python3; } || die "the deployment tests need python3 in PATH"
have sqlite3 || { have apt-get && apt_install sqlite3; } || die "the tests need sqlite3 in PATH"
have_network_tools || { have apt-get && apt_install iproute2 nftables; } || die "the tests need ip (iproute2) and nft (nftables)"
have prometheus && have promtool || { have apt-get && install_quietly prometheus; } || die "the tests need prometheus and promtool"
have systemd-analyze || { have apt-get && install_quietly systemd; } || die "the tests need systemd-analyze"
have strace || { have apt-get && apt_install strace; } || die "the tests need strace"
have bindfs || { have apt-get && apt_install bindfs; } || die "the tests need bindfs"
have mkfs.btrfs || [ -x /usr/sbin/mkfs.btrfs ] || { have apt-get && apt_install btrfs-progs; } || die "the tests need mkfs.btrfs"
have mkfs.xfs || [ -x /usr/sbin/mkfs.xfs ] || { have apt-get && apt_install xfsprogs; } || die "the tests need mkfs.xfs"
have git || { have apt-get && apt_install git; } || die "the tests need git"
have_postgres || { have apt-get && install_postgres; } || die "the tests need PostgreSQL 13 or later: initdb, postgres and psql"
have pgbouncer || [ -x /usr/sbin/pgbouncer ] || { have apt-get && install_quietly pgbouncer; } || die "the tests need pgbouncer"
have_seaweedfs || install_seaweedfs
have_nextest || install_nextest
if ! have_all; then
    have apt-get || die "the tests need RabbitMQ (with $RABBITMQ), nginx, HAProxy, faketime, and chromium and chromedriver of one version in
       PATH. Install them with your distribution's package manager."
    have_rabbitmq || install_quietly rabbitmq-server
    have_nginx || install_quietly nginx
    have_haproxy || install_quietly haproxy
    have_browser || apt_install chromium chromium-driver
    have faketime || apt_install faketime
    have_all || die "$RABBITMQ, nginx, HAProxy, faketime, chromium or chromedriver is still missing after installation"
fi
if can_install_headless_shell; then
    (apt_install chromium-headless-shell chromium chromium-driver) || say "continuing with the full Chromium"
fi
say "RabbitMQ, PostgreSQL, SeaweedFS, nginx, HAProxy, Chromium, ChromeDriver, axe-core and nextest are installed"
