#!/usr/bin/env bash
# Runs these checks of cargo-deny on the product's dependencies. `advisories` downloads the RustSec database from GitHub.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh

have cargo-deny || install_cargo_deny
cargo-deny --locked --workspace check "$@"
