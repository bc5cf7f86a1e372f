#!/usr/bin/env bash
# Runs a command as PID 1 of new PID and mount namespaces, with a temporary directory in WORK and a cgroup in CGROUP.
# When the command exits or this script is interrupted, the kernel removes every process, mount and network that it made.
set -euo pipefail
# shellcheck source=/dev/null
. "$(dirname "${BASH_SOURCE[0]}")/../../scripts/say.sh"

hierarchy=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || die "the package test needs cgroup v2"
export CGROUP WORK
CGROUP=$hierarchy$(sed -n 's/^0:://p' /proc/self/cgroup)/grapevine-test.$$

clean_up() {
    # shellcheck disable=SC2046 # no job or one
    { kill -KILL $(jobs -pr) && wait; } 2>/dev/null || true
    if [ -d "$CGROUP" ]; then
        for _ in {1..300}; do
            if grep -qx 'populated 0' "$CGROUP/cgroup.events"; then break; fi
            sleep 0.1
        done
        find "$CGROUP" -type d -delete
    fi
    rm -rf --one-file-system "$WORK"
}

WORK=$(mktemp -d /var/tmp/grapevine-test.XXXXXX)
trap clean_up EXIT
mkdir "$CGROUP"
(
    echo "$BASHPID" >"$CGROUP/cgroup.procs"
    exec unshare --mount --pid --mount-proc --kill-child "$@"
) &
wait $!
