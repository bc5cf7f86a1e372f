#!/usr/bin/env bash
# Builds the packages, and tests them and the container image's contents as root. Arguments go to scripts/package.sh.
set -euo pipefail
"$(dirname "${BASH_SOURCE[0]}")/package.sh" "$@"
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh

grep -qx ID=debian /etc/os-release || die "the package test needs Debian"
apt_install debootstrap iproute2

if docker compose version >/dev/null 2>&1; then
    stage "Compose file" docker compose --file packaging/compose.yaml config --quiet
elif have docker-compose; then
    stage "Compose file" docker-compose --file packaging/compose.yaml config --quiet
else
    say "skipped the Compose file: Docker Compose not found in PATH"
fi

as_root env GRAPEVINE_BEGAN="$GRAPEVINE_BEGAN" GRAPEVINE_TEST_ROOTS="${GRAPEVINE_TEST_ROOTS:-}" \
    packaging/test/isolate.sh packaging/test/run.sh "${CARGO_TARGET_DIR:-target}/package"
