#!/usr/bin/env bash
# Cargo's RUSTC_WRAPPER for scripts/pack. It enables `if let` guards for one dependency on compilers before 1.95, which
# stabilised them. That crate's last version without them, 0.2.2, writes modules that crash in the browser.
set -euo pipefail

if [ "${CARGO_CRATE_NAME:-}" = wasm_split_cli_support ] && [[ $("$1" --version) = "rustc 1.9"[1-4].* ]]; then
    RUSTC_BOOTSTRAP=1 exec "$@" '-Zcrate-attr=feature(if_let_guard)'
fi
exec "$@"
