#!/usr/bin/env bash
# Checks that the product compiles without its `released` modules, which exist only for other programs.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
WASM_NO_OPT=1 scripts/wasm-setup.sh
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR
copy=$CARGO_TARGET_DIR/without-released

rm -rf "$copy"
mkdir -p "$copy"
tar --create --exclude=fixtures --exclude=fuzz .cargo CHANGELOG.md Cargo.* dashboard demo docs packaging server shared web | tar -xC "$copy"
grep -rlZE --include='*.rs' '^(mod released;|pub use crate::released::)' "$copy" |
    xargs -0 sed -i -z -E 's/\nmod released;//; s/#\[doc\(hidden\)\]\npub use crate::released::[^;]*;//g'
# With another version, Cargo shares the dependencies but never mistakes these builds for the checkout's.
sed -i -E 's/^(version = "[0-9.]+)"/\1-without-released"/' "$copy/Cargo.toml"

# Cargo runs in the checkout, because rustup chooses the toolchain by the working directory.
check() { cargo check --quiet --manifest-path "$copy/Cargo.toml" "$@"; }
# The second package gives the dependencies the features that clippy has checked them with.
check -p server -p grapevine-test-features --bin grapevine
check -p web --target wasm32-unknown-unknown --profile wasm-quick \
    --config profile.wasm-quick.package.web.debug-assertions=false
