#!/usr/bin/env bash
# Tests the packages in the directory $1. Runs under isolate.sh, from the repository's root.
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

PACKAGES=$1

create_roots
build_image
create_network

run_tests "${SERVICE_TESTS[@]}" "${IMAGE_TESTS[@]}"
say "all package tests passed"
