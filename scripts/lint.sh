#!/usr/bin/env bash
# Checks formatting and runs the linters, installing them if needed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh

WASM_NO_OPT=1 scripts/wasm-setup.sh
have shellcheck || { have apt-get && apt_install shellcheck; } || die "shellcheck not found in PATH; install it"

# The scripts of release 0.1.0 are exempt. Every other script is checked.
scripts=()
for script in scripts/*.sh; do
    case $(basename "$script" .sh) in
        build | fuzz | pictures | progress | say | test | test-setup | wasm-setup | web-build) ;;
        *) scripts+=("$script") ;;
    esac
done

check_format() {
    cargo fmt --all --check &&
        cargo fmt --manifest-path scripts/pack/Cargo.toml --check &&
        cargo fmt --manifest-path shared/fuzz/Cargo.toml --check
}

stage "rustfmt" check_format
stage "shellcheck" shellcheck --external-sources "${scripts[@]}"
stage "clippy" cargo clippy --workspace --exclude web --all-targets -- -D warnings
# The release profile shares compiled macros with the dashboard build.
stage "clippy (WASM)" cargo clippy -p web --target wasm32-unknown-unknown --profile wasm-release \
    --lib --bins --test released_paths -- -D warnings
stage "clippy (bundler)" cargo clippy --release --manifest-path scripts/pack/Cargo.toml \
    --target-dir "${CARGO_TARGET_DIR:-target}/pack" -- -D warnings
