#!/usr/bin/env bash
# Boots systemd, or the command after $1, in the root $1, as PID 1 of new namespaces. See https://systemd.io/CONTAINER_INTERFACE.
set -euo pipefail
[ $$ = 1 ] || { echo "error: run this script with make test-package" >&2 && exit 1; }
cd "$1"
shift

# Read-only kernel settings and a private /dev keep the machine from configuring the host.
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

pivot_root . mnt
umount --lazy /mnt
mount --make-rshared /
exec setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-audit_read \
    env -i container=grapevine-test "${@:-/sbin/init}"
