# shellcheck shell=bash
# Machines: each boots systemd in its own root and namespaces, and has the packages in the home of the user admin.

# The PID of each machine's systemd.
declare -A MACHINES=()

# boot NAME ADDRESS
boot() {
    local name=$1 root=$WORK/$1
    add_host "$name" "$2"
    overlay "$ROOTS/machine" "$root"
    echo "$name" >"$root/etc/hostname"
    echo "127.0.0.1 localhost $name" >"$root/etc/hosts"
    cp "$PACKAGES"/grapevine_*.deb "$PACKAGES"/grapevine-*.tar.gz "$root/home/admin"
    mkdir "$CGROUP/$name"
    (
        echo "$BASHPID" >"$CGROUP/$name/cgroup.procs"
        exec nsenter --net="/run/netns/$name" unshare --mount --pid --uts --ipc --cgroup --fork packaging/test/boot.sh "$root"
    ) >"$WORK/$name.console" 2>&1 &
    eventually grep -q . "$CGROUP/$name/init.scope/cgroup.procs"
    MACHINES[$name]=$(sort -n "$CGROUP/$name/init.scope/cgroup.procs" | sed -n 1p)
    eventually on "$name" systemctl is-active --quiet multi-user.target
}

# boot_openrc NAME ADDRESS: its PID 1 only reaps orphans.
boot_openrc() {
    local name=$1 root=$WORK/$1
    add_host "$name" "$2"
    overlay "$ROOTS/openrc" "$root"
    mkdir "$CGROUP/$name"
    (
        echo "$BASHPID" >"$CGROUP/$name/cgroup.procs"
        exec nsenter --net="/run/netns/$name" unshare --mount --pid --uts --ipc --cgroup --fork packaging/test/boot.sh "$root" \
            /bin/bash -c "mkdir /run/openrc; touch /run/openrc/softlevel; while :; do sleep 1000; done"
    ) >"$WORK/$name.console" 2>&1 &
    eventually test -e "$root/run/openrc/softlevel"
    MACHINES[$name]=$(sort -n "$CGROUP/$name/cgroup.procs" | sed -n 2p)
    on "$name" hostname "$name"
}

# on MACHINE COMMAND...: runs a command as root.
on() { nsenter --target "${MACHINES[$1]}" --all "${CLEAN_ENV[@]}" "${@:2}"; }

# as_admin MACHINE SCRIPT: runs a script in the home of a user with sudo. Exported variables carry over to the next script.
as_admin() {
    on "$1" setpriv --reuid admin --regid admin --init-groups env --chdir /home/admin HOME=/home/admin bash -c "
        if [ -e .variables ]; then . ./.variables; fi
        trap 'export -n PWD OLDPWD; export -p >~/.variables' EXIT
        set -euo pipefail
        $2"
}

# property MACHINE ROLE NAME: prints a property of the unit grapevine-ROLE.
property() { on "$1" systemctl show --value --property "$3" "grapevine-$2"; }

show_journals() {
    local name
    for name in "${!MACHINES[@]}"; do
        echo "--- journal of $name"
        on "$name" journalctl --no-pager --quiet --lines 10 --unit 'grapevine-*' || true
    done
}
