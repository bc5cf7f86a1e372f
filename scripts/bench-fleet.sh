#!/usr/bin/env bash
# Installs the tools that the fleet benchmark needs and runs it as root. Arguments go to bench/fleet/rows.py.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh

PACKAGES=(curl iproute2 openssh-client openssh-server python3 python3-libtorrent python3-pip rsync syncthing time)
# Debian runs this before a package starts its service. Status 101 forbids the start.
POLICY=/usr/sbin/policy-rc.d

is_installed() { dpkg-query -W -f '${Status}' "$1" 2>/dev/null | grep -q 'ok installed'; }

restore_policy() {
    as_root rm -f "$POLICY"
    if [ -e "$POLICY.before-grapevine" ]; then as_root mv "$POLICY.before-grapevine" "$POLICY"; fi
}

# A subshell, so that the policy is restored before the benchmark starts.
install_without_services() (
    status=0
    if [ -x "$POLICY" ]; then "$POLICY" rsync start >/dev/null 2>&1 || status=$?; fi
    if [ "$status" != 101 ]; then
        if [ -e "$POLICY" ]; then as_root mv "$POLICY" "$POLICY.before-grapevine"; fi
        trap restore_policy EXIT
        printf '#!/bin/sh\nexit 101\n' | as_root tee "$POLICY" >/dev/null
        as_root chmod 755 "$POLICY"
    fi
    apt_install "$@"
    if have systemctl; then
        for package in "$@"; do
            units=("$package")
            if [ "$package" = openssh-server ]; then units=(ssh.service ssh.socket); fi
            for unit in "${units[@]}"; do as_root systemctl disable --quiet "$unit" 2>/dev/null || true; done
        done
    fi
)

# Elsewhere, the operator installs the tools, and the benchmark reports any that are missing.
if have apt-get; then
    missing=()
    for package in "${PACKAGES[@]}"; do is_installed "$package" || missing+=("$package"); done
    if [ ${#missing[@]} -gt 0 ]; then install_without_services "${missing[@]}" >&2; fi
fi

# Bytecode caches would leave files in the checkout that only root can delete.
as_root env PYTHONDONTWRITEBYTECODE=1 CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}" python3 bench/fleet/rows.py "$@"
