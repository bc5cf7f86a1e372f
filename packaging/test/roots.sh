# shellcheck shell=bash
# Debian root file systems: $ROOTS/minimal for the image, and $ROOTS/machine and $ROOTS/openrc, which can boot.

ROOTS=${GRAPEVINE_TEST_ROOTS:-$WORK/roots}
# A clean environment keeps the caller's GRAPEVINE_ variables out of the tests.
CLEAN_ENV=(env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive)
MACHINE_PACKAGES="ca-certificates curl dbus dnsmasq-base haproxy iproute2 man-db nftables nginx-light nodejs"
MACHINE_PACKAGES+=" openssh-server polkitd python3 python3-pip python3-venv sudo systemd systemd-sysv"

# provision ROOT SCRIPT: runs a shell script in ROOT, on the host's network.
provision() {
    "${CLEAN_ENV[@]}" http_proxy="${http_proxy:-}" chroot "$1" sh -ec "$2" >"$WORK/provision.log" 2>&1 ||
        die "failed to provision $1: $(tail "$WORK/provision.log")"
}

create_roots() {
    local suite
    if grep -qsxF "$MACHINE_PACKAGES" "$ROOTS/complete"; then return; fi
    # The host's release, because a binary from `make build` needs the host's C library.
    suite=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    say "creating Debian $suite roots"
    mkdir -p "$ROOTS"
    rm -rf --one-file-system "$ROOTS/complete" "$ROOTS/minimal" "$ROOTS/machine" "$ROOTS/openrc"
    debootstrap --variant=minbase "$suite" "$ROOTS/minimal" >"$WORK/debootstrap.log" 2>&1 ||
        die "debootstrap failed: $(tail "$WORK/debootstrap.log")"

    cp -a "$ROOTS/minimal" "$ROOTS/machine"
    provision "$ROOTS/machine" '
        printf "#!/bin/sh\nexit 101\n" >/usr/sbin/policy-rc.d
        chmod +x /usr/sbin/policy-rc.d
        apt-get install --yes --no-install-recommends '"$MACHINE_PACKAGES"'
        rm /usr/sbin/policy-rc.d
        systemctl disable haproxy nftables nginx ssh
        : >/etc/machine-id
        useradd --create-home admin
        echo "admin ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/admin
        echo "APT::Get::Assume-Yes true;" >/etc/apt/apt.conf.d/assume-yes'

    cp -a "$ROOTS/minimal" "$ROOTS/openrc"
    # shellcheck disable=SC2016 # expanded in the root
    provision "$ROOTS/openrc" '
        apt-get install --yes --no-install-recommends busybox-static openrc
        rm -f /etc/runlevels/*/*
        echo rc_provide=net >>/etc/rc.conf
        for tool in awk cat cmp cp date dirname grep head id mktemp mv sed sha256sum sleep sort stat tail tar tr wget; do
            ln -s /bin/busybox "/usr/local/sbin/$tool"
        done'
    echo "$MACHINE_PACKAGES" >"$ROOTS/complete"
}

# overlay LOWER TARGET: mounts a writable copy of LOWER at TARGET.
overlay() {
    mkdir -p "$2" "$2.upper" "$2.work"
    mount -t overlay overlay -o "lowerdir=$1,upperdir=$2.upper,workdir=$2.work" "$2"
}
