#!/usr/bin/env bash
# Builds the release files, and tests them and the container image's contents as root.
#
#   scripts/test-package.sh [--binary FILE]...   test these binaries instead of those of scripts/dist.sh
#
# GRAPEVINE_LAST_PACKAGE names the Debian package of release 0.7.0, which is otherwise built.
# GRAPEVINE_TEST_PARTS selects parts of packaging/test/run.sh, such as "django node".
set -euo pipefail
scripts=$(dirname "${BASH_SOURCE[0]}")
if [ $# = 0 ]; then "$scripts/dist.sh"; else "$scripts/package.sh" "$@"; fi
last_package=${GRAPEVINE_LAST_PACKAGE:+$(realpath "$GRAPEVINE_LAST_PACKAGE")}
cd "$scripts/.."
# shellcheck source=/dev/null
. scripts/say.sh
# shellcheck source=/dev/null
. scripts/old-releases.sh

grep -qx ID=debian /etc/os-release || die "the package test needs Debian"
apt_install debootstrap iproute2 python3-venv qemu-user-static

if [ -z "$last_package" ]; then
    build_last_release "$TARGET/compat/target"
    strip -o "$LAST_DIR/stripped" "$LAST_DIR/grapevine"
    compgen -G "$LAST_DIR/package/*.deb" >/dev/null ||
        CARGO_TARGET_DIR=$LAST_DIR "$LAST_DIR/scripts/package.sh" --binary "$LAST_DIR/stripped"
    last_package=$(echo "$LAST_DIR"/package/*.deb)
fi

if docker compose version >/dev/null 2>&1; then
    stage "Compose file" docker compose --file packaging/compose.yaml config --quiet
else
    say "skipped the Compose file: 'docker compose' not found"
fi

read -ra parts <<<"${GRAPEVINE_TEST_PARTS:-}"
as_root env GRAPEVINE_BEGAN="$GRAPEVINE_BEGAN" GRAPEVINE_TEST_ROOTS="${GRAPEVINE_TEST_ROOTS:-}" \
    packaging/test/isolate.sh packaging/test/run.sh "$TARGET/$([ $# = 0 ] && echo dist || echo package)" "$last_package" "${parts[@]}"
