#!/usr/bin/env bash
# Installs what the tests need besides Rust into the tools directory, without root. It continues if a program cannot be
# installed, because `make test` skips the tests that need it.
#
#   scripts/test-setup.sh                the test runner, the browser, SeaweedFS, openapi-python-client and the programs
#                                        of prerequisites.txt
#   scripts/test-setup.sh --runner       only what the library tests need
#   scripts/test-setup.sh --browser      only Chromium, its driver and axe-core
#   scripts/test-setup.sh --compiler     only a C++ compiler for libFuzzer, which needs root
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh

# Where the tests look for it: CARGO_TARGET_TMPDIR.
AXE=${CARGO_TARGET_DIR:-target}/tmp/axe
AXE_VERSION=4.14.2
AXE_SHA256=e371a5d1ea99627ab4c1a55c4bcea983e309887f5e86d91472c28a56c84f4d5c

have_axe() { [ -e "$AXE/axe.min.js" ] && [ "$(cat "$AXE/version" 2>/dev/null)" = "$AXE_VERSION" ]; }

install_axe() {
    local registry
    registry=$(npm config get registry 2>/dev/null) || registry=https://registry.npmjs.org
    mkdir -p "$AXE"
    download "${registry%/}/axe-core/-/axe-core-$AXE_VERSION.tgz" "$AXE_SHA256" "$AXE/package.tgz" &&
        tar -xzf "$AXE/package.tgz" -C "$AXE" --strip-components=1 package/axe.min.js &&
        echo "$AXE_VERSION" >"$AXE/version"
}

GENERATOR=${CARGO_TARGET_DIR:-target}/tmp/openapi-python-client
GENERATOR_REQUIREMENTS=scripts/test-requirements.txt

# A cached environment can outlive the interpreter that it links to.
have_generator() {
    cmp -s "$GENERATOR_REQUIREMENTS" "$GENERATOR/installed.txt" && "$GENERATOR/bin/python" -c 'import attrs' 2>/dev/null
}

install_generator() {
    say "installing openapi-python-client in $GENERATOR"
    system_python -m venv --clear "$GENERATOR" &&
        "$GENERATOR/bin/python" -m pip install --quiet --disable-pip-version-check --no-deps --only-binary :all: \
            --requirement "$GENERATOR_REQUIREMENTS" &&
        cp "$GENERATOR_REQUIREMENTS" "$GENERATOR/installed.txt"
}

try_to_provide() { provide "$@" || say "continuing without $(missing_names "$@")"; }
provide_axe() { have_axe || install_axe || say "continuing without axe-core"; }

case ${1:-} in
    "")
        try_to_provide
        provide_axe
        have_generator || install_generator ||
            say "continuing without openapi-python-client, which needs Python 3.11 or later with the venv module"
        have_seaweedfs || install_seaweedfs || say "continuing without SeaweedFS"
        have_nextest || install_nextest
        ;;
    --runner)
        try_to_provide git
        have_nextest || install_nextest
        ;;
    --browser)
        try_to_provide chromedriver
        provide_axe
        ;;
    --compiler) have c++ || { have apt-get && apt_install g++; } || die "fuzzing needs a C++ compiler named c++ in PATH" ;;
    *) die "unknown argument '$1' (see the top of $0)" ;;
esac
