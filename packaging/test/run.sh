#!/usr/bin/env bash
# Tests the release files in the directory $1. $2 is the last release's package. Runs under isolate.sh, from the repository's root.
# Further arguments select parts, in order. `static` continues from `installer`, and `fleet` and `incident` from `tutorial`.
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
. packaging/test/incident-tests.sh
. packaging/test/shop-tests.sh
. packaging/test/static-tests.sh
. packaging/test/unit-tests.sh
. packaging/test/example-tests.sh
. packaging/test/environment-tests.sh
. packaging/test/upgrade-tests.sh

RELEASE=$1
LAST_PACKAGE=$2
# The part NAME consists of the functions in NAME_TESTS.
ALL_PARTS=(installer static tutorial incident fleet shop unit django caddy site node environment upgrade service image)
PARTS=("${@:3}")
[ ${#PARTS[@]} -gt 0 ] || PARTS=("${ALL_PARTS[@]}")
for part in "${PARTS[@]}"; do
    [[ " ${ALL_PARTS[*]} " == *" $part "* ]] || die "the package test has no part '$part'; choose from: ${ALL_PARTS[*]}"
done

is_selected() { [[ " ${PARTS[*]} " == *" $1 "* ]]; }

# The files for this machine's CPU.
PACKAGES=$WORK/packages
mkdir "$PACKAGES"
cp "$RELEASE"/grapevine_*_"$(dpkg --print-architecture)".deb "$RELEASE"/grapevine-*-"$(uname -m)".tar.gz "$PACKAGES"

create_roots
if is_selected image; then build_image; fi
if is_selected django; then download_wheels; fi
if is_selected django || is_selected caddy || is_selected site; then download_caddy; fi
create_network

if ! is_static; then
    [ "$(basename "$RELEASE")" != dist ] || die "make dist has built a binary that is not static"
    say "skipped the tests of static binaries"
    # shellcheck disable=SC2034 # read by name below
    STATIC_TESTS=()
fi
tests=()
for part in "${PARTS[@]}"; do
    list="${part^^}_TESTS[@]"
    tests+=("${!list}")
done
run_tests "${tests[@]}"
say "package tests passed: ${PARTS[*]}"
