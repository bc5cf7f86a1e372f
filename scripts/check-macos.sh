#!/usr/bin/env bash
# Checks, on Linux, that the binary's Rust code compiles for macOS.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh
. scripts/progress.sh

TARGET=aarch64-apple-darwin

add_target "$TARGET" || die "failed to install the standard library for macOS; run 'rustup target add $TARGET', or install micromamba"

# Nothing is linked, so the C libraries need no cross compiler.
export CC_aarch64_apple_darwin=true CXX_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true
# With the packages of `make run`, the check shares that build's macros and build scripts.
with_compiler_for "$TARGET" counted "macOS" cargo check --locked --ignore-rust-version --keep-going \
    --target "$TARGET" --package server --package grapevine-test-features --bin grapevine
