#!/usr/bin/env bash
# What `make test` does: sets up what the tests need, builds and runs them. Arguments go to nextest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh

stage "test set-up" scripts/test-setup.sh
stage "build" scripts/build.sh --tests
stage "tests" cargo-nextest nextest run --workspace --exclude web "$@"
