#!/usr/bin/env bash
# Builds static binaries, and packages them in target/dist. Installs the cross compiler if it is missing.
#
#   scripts/dist.sh [CPU...]   default: x86_64 aarch64. One of them must be this machine's.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh
# shellcheck source=/dev/null
. scripts/tools.sh
# shellcheck source=/dev/null
. scripts/progress.sh

TARGET_DIR=${CARGO_TARGET_DIR:-target}
REQUIREMENTS=scripts/dist-requirements.txt
ZIG=$TOOLS/zig

have_zig() { cmp -s "$REQUIREMENTS" "$ZIG/installed.txt" && "$ZIG/bin/python" -m ziglang version >/dev/null 2>&1; }

install_zig() {
    system_python -c 'import ensurepip' 2>/dev/null || { have apt-get && apt_install python3-venv; } ||
        die "python3 with the venv module not found in PATH; install it"
    system_python -m venv --clear "$ZIG" &&
        "$ZIG/bin/python" -m pip install --quiet --disable-pip-version-check --require-hashes --requirement "$REQUIREMENTS" &&
        cp "$REQUIREMENTS" "$ZIG/installed.txt"
}

# build TARGET
build() (
    local command=(counted "$1" cargo-zigbuild rustc --locked --release --package server --bin grapevine --target "$1")
    export PATH=$ZIG/bin:$PATH GRAPEVINE_DASHBOARD_DIR=$TARGET_DIR/web-release
    # Backtraces need the symbol table, which Zig would strip along with the debug information.
    export TARGET_CFLAGS=-g0
    local keep_symbols=-Cstrip=none
    if add_std "$1"; then "${command[@]}" -- "$keep_symbols"; return; fi
    add_conda_component rust-src || die "rustup cannot add $1; install micromamba to build it with conda-forge's Rust"
    # A standard library that is built here has no start files, so Zig supplies those of its musl.
    RUSTC_BOOTSTRAP=1 with_compiler_for "$1" \
        "${command[@]}" --ignore-rust-version -Zbuild-std -- "$keep_symbols" -Clink-self-contained=no
)

[ $# -gt 0 ] || set -- x86_64 aarch64
have_zig || stage "install Zig" install_zig
scripts/wasm-setup.sh
stage "optimised dashboard" scripts/web-build.sh "$TARGET_DIR/web-release"
binaries=()
for cpu; do
    stage "binary for $cpu" build "$cpu-unknown-linux-musl"
    binaries+=(--binary "$TARGET_DIR/$cpu-unknown-linux-musl/release/grapevine")
done
scripts/package.sh --out "$TARGET_DIR/dist" "${binaries[@]}"
