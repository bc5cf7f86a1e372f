#!/usr/bin/env bash
# Installs the tools that the fleet benchmark needs and runs it as root. Arguments go to bench/fleet/rows.py.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh

PACKAGES=(curl iproute2 linux-perf openssh-client openssh-server python3 python3-libtorrent python3-pip rsync syncthing time)

# Elsewhere, the operator installs the tools, and the benchmark reports any that are missing.
if have apt-get; then apt_install "${PACKAGES[@]}" >&2; fi

# Bytecode caches would leave files in the checkout that only root can delete.
as_root env PYTHONDONTWRITEBYTECODE=1 CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}" python3 bench/fleet/rows.py "$@"
