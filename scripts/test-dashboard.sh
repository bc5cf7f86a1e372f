#!/usr/bin/env bash
# Builds the optimised dashboard, and tests its size and its lazily loaded modules. `make test` uses a quicker build.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh

export GRAPEVINE_DASHBOARD_DIR=${CARGO_TARGET_DIR:-target}/web-release
stage "browser set-up" scripts/test-setup.sh --browser
scripts/wasm-setup.sh
stage "optimised dashboard" scripts/web-build.sh "$GRAPEVINE_DASHBOARD_DIR"
stage "dashboard tests" cargo test --workspace --exclude web --no-default-features --test it browser::optimised -- --ignored
