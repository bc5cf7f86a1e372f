#!/usr/bin/env bash
# What `make test` does: sets up what the tests need, builds and runs them, and sums up.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh

OUT=${CARGO_TARGET_DIR:-target}
LOG=$OUT/test.log

stage "test set-up" scripts/test-setup.sh
stage "build" scripts/build.sh --tests
mkdir -p "$OUT"
# One after the other and through a pipe; the last lines of each are what cargo prints.
stage "tests" cargo test --workspace --exclude web --no-fail-fast 2>&1 | tee "$LOG"
passed=$(sed -n 's/^test result: ok\. \([0-9]*\) passed.*/\1/p' "$LOG" | awk '{ n += $1 } END { print n + 0 }')
say "all $passed tests passed"
