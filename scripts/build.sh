#!/usr/bin/env bash
# Builds the dashboard and then the server, which has it inside. Installs what is missing for that.
#
#   scripts/build.sh           the binary that runs the fastest: target/release/grapevine (or where CARGO_TARGET_DIR is)
#   scripts/build.sh --quick   the one that is built the soonest, and that the tests run: target/debug/grapevine
#   scripts/build.sh --tests ARG...   that one and the tests that these arguments of Cargo select, not run
#
# The first time, three things are done side by side: compiling the dashboard, building the tools that pack it, and, with
# what the other two leave of the CPU, the server's dependencies. The server itself comes last: it has the dashboard inside.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/progress.sh
TARGET_DIR=${CARGO_TARGET_DIR:-target}
require_rust

case "${1:-}" in
    "") what="$TARGET_DIR/release/grapevine" server=(cargo build -p server --release) ;;
    --quick) what="$TARGET_DIR/debug/grapevine" server=(cargo build -p server -p grapevine-test-features --bin grapevine) ;;
    --tests) what="tests" server=(cargo build "${@:2}") ;;
    *) die "unknown argument '$1' (see the top of $0)" ;;
esac
if [ $# = 0 ]; then
    web=()
    export GRAPEVINE_DASHBOARD_DIR=$TARGET_DIR/web-release
else
    web=(--quick)
    GRAPEVINE_DASHBOARD_DIR=web/dist
    export -n GRAPEVINE_DASHBOARD_DIR # the default for debug builds; setting it would make `cargo test` rebuild
    export WASM_NO_OPT=1
fi

dashboard() {
    scripts/web-build.sh ${web[@]+"${web[@]}"} "$GRAPEVINE_DASHBOARD_DIR"
}

first_dashboard() {
    scripts/web-build.sh ${web[@]+"${web[@]}"} --tool &
    local tools=$!
    scripts/wasm-setup.sh
    scripts/web-build.sh ${web[@]+"${web[@]}"} --compile
    wait "$tools"
    dashboard
}

# Builds everything but the `server` package, whose build script fails on a missing dashboard directory.
dependencies() {
    GRAPEVINE_DASHBOARD_DIR=/nonexistent counted "server" nice "${server[@]}" --keep-going >/dev/null || true
}

first_build() {
    say "first build: compiling the dashboard and the server libraries in parallel (several minutes)"
    scripts/wasm-setup.sh --packages # here, because a question for a password needs the foreground
    set -m # a process group of its own for what runs beside, so that Ctrl+C can end all of it
    first_dashboard &
    local beside=$!
    trap 'kill -- -'"$beside"' 2>/dev/null || true' EXIT
    dependencies
    say "finished the server libraries"
    wait "$beside" || die "failed to build the dashboard (see above)"
    trap - EXIT
}

if [ -e "$GRAPEVINE_DASHBOARD_DIR/.built-from" ] && scripts/wasm-setup.sh --check >/dev/null; then dashboard; else first_build; fi
say "building $what"
counted "server" "${server[@]}"
say "built $what"
