#!/usr/bin/env bash
# Installs the tools that the rollout benchmark needs and runs it as root. Arguments go to bench/fleet/rollouts.py.
#
#   NOMAD  use this binary instead of installing Nomad 1.11 from conda-forge
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# Elsewhere, the operator installs the tools, and the benchmark reports any that are missing.
if have apt-get; then apt_install curl iproute2 python3 time >&2; fi
if [ -z "${NOMAD:-}" ]; then
    NOMAD=$TARGET/nomad/bin/nomad
    if [ ! -x "$NOMAD" ]; then
        have micromamba || die "micromamba not found in PATH; install it, or set NOMAD to a Nomad 1.11 binary"
        micromamba create --quiet --yes --prefix "$TARGET/nomad" --override-channels -c conda-forge nomad=1.11 >&2
    fi
fi

# Bytecode caches would leave files in the checkout that only root can delete.
as_root env PYTHONDONTWRITEBYTECODE=1 CARGO_TARGET_DIR="$TARGET" python3 bench/fleet/rollouts.py --nomad "$NOMAD" "$@"
