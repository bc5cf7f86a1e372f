#!/usr/bin/env bash
# Cargo's RUSTC_WORKSPACE_WRAPPER for conda-forge's Rust. It enables the library functions that Grapevine uses, and that
# were not yet stable in that version.
set -euo pipefail

RUSTC_BOOTSTRAP=1 exec "$@" --allow unused-features '-Zcrate-attr=feature(bool_to_result,result_option_map_or_default)'
