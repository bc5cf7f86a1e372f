#!/usr/bin/env bash
# Checks that `make run` and the tests give each dependency the same features, so that neither compiles it again.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

features() { cargo tree --locked --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u; }

different=$(comm -23 <(features -p server -p grapevine-test-features -e normal,build) <(features --workspace --exclude web))
if [ -n "$different" ]; then
    printf 'error: the tests add features to these packages; add the dev-dependency that does so to server/dev/test-features:\n%s\n' "$different" >&2
    exit 1
fi
