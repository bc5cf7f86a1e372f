#!/usr/bin/env bash
# Checks that the product, its tests and the dashboard's bundler compile with the oldest Rust that Cargo.toml allows.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh
. scripts/progress.sh

WASM=wasm32-unknown-unknown
version=$(oldest_rust)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}/oldest-rust")

rustup_compiler() { RUSTUP_AUTO_INSTALL=0 rustup which --toolchain "$version" rustc 2>/dev/null; }

if [ -z "${WASM_NO_RUSTUP:-}" ] && have rustup; then
    rustup toolchain install "$version" --profile minimal --target "$WASM" --no-self-update || true
fi
if ! RUSTC=$(rustup_compiler); then
    conda_install "rust-$version" --no-deps "rust=$version" "rust-std-$(rustc --print host-tuple)=$version" "rust-std-$WASM=$version" ||
        die "failed to install Rust $version; that needs rustup or micromamba"
    RUSTC=$TOOLS/rust-$version/bin/rustc
fi
export RUSTC PATH=${RUSTC%/*}:$PATH CARGO_TARGET_DIR=$target CARGO_INCREMENTAL=0
# An empty page, because another build may be replacing web/dist meanwhile.
export GRAPEVINE_DASHBOARD_DIR=$CARGO_TARGET_DIR/dashboard
mkdir -p "$GRAPEVINE_DASHBOARD_DIR" && touch "$GRAPEVINE_DASHBOARD_DIR/index.html"

say "checking with $("$RUSTC" --version)"
# Nothing is linked, so optimising the C libraries would be wasted.
CFLAGS=-O0 counted "server" cargo check --locked --workspace --exclude web --all-targets --keep-going
counted "dashboard" cargo check --locked --package web --target "$WASM"
RUSTC_WRAPPER=$PWD/scripts/bundler-rustc.sh counted "bundler" cargo check --locked --manifest-path scripts/pack/Cargo.toml
