#!/usr/bin/env bash
# Tests the release files in the directory $1. $2 is the last release's package. Runs under isolate.sh, from the repository's root.
# GRAPEVINE_TEST_ROOTS names a directory in which to keep the Debian roots between runs.
set -euo pipefail
umask 022
. scripts/say.sh
. scripts/manual.sh
[ $$ = 1 ] || die "run this script with make test-package"
. packaging/test/checks.sh
. packaging/test/roots.sh
. packaging/test/network.sh
. packaging/test/machine.sh
. packaging/test/manual.sh
. packaging/test/container.sh
. packaging/test/service-tests.sh
. packaging/test/deployment-tests.sh
. packaging/test/image-tests.sh
. packaging/test/installer-tests.sh
. packaging/test/tutorial-tests.sh
. packaging/test/fleet-tests.sh
. packaging/test/shop-tests.sh
. packaging/test/static-tests.sh

RELEASE=$1
LAST_PACKAGE=$2
# The files for this machine's CPU.
PACKAGES=$WORK/packages
mkdir "$PACKAGES"
cp "$RELEASE"/grapevine_*_"$(dpkg --print-architecture)".deb "$RELEASE"/grapevine-*-"$(uname -m)".tar.gz "$PACKAGES"

create_roots
build_image
create_network

if ! is_static; then
    [ "$(basename "$RELEASE")" != dist ] || die "make dist has built a binary that is not static"
    say "skipped the tests of static binaries"
    STATIC_TESTS=()
fi
run_tests "${INSTALLER_TESTS[@]}" "${STATIC_TESTS[@]}" "${TUTORIAL_TESTS[@]}" "${FLEET_TESTS[@]}" "${SHOP_TESTS[@]}" \
    "${SERVICE_TESTS[@]}" "${IMAGE_TESTS[@]}"
say "all package tests passed"
