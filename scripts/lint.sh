#!/usr/bin/env bash
# Checks formatting and runs the linters, installing them if needed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh
. scripts/tools.sh
. scripts/manual.sh

WASM_NO_OPT=1 scripts/wasm-setup.sh
have shellcheck || { have apt-get && apt_install shellcheck; } || die "shellcheck not found in PATH; install it"

# The scripts of release 0.1.0 are exempt. Every other script is checked.
scripts=(packaging/debian/{postinst,prerm,postrm} packaging/install.sh packaging/openrc/grapevine packaging/test/*.sh scripts/compat/*.sh)
scripts+=(server/dev/testbed/src/hook.sh scripts/no-services/intercept.sh server/tests/it/applications/systemd.sh packaging/example/static/build.sh)
for script in scripts/*.sh; do
    case $(basename "$script" .sh) in
        build | fuzz | pictures | progress | say | test | test-setup | wasm-setup | web-build) ;;
        *) scripts+=("$script") ;;
    esac
done

VENV=${CARGO_TARGET_DIR:-target}/python-lint
REQUIREMENTS=bench/fleet/requirements-lint.txt

install_python_linters() {
    system_python -c 'import ensurepip' 2>/dev/null || { have apt-get && apt_install python3-venv; } ||
        die "python3 with the venv module not found in PATH; install it"
    system_python -m venv --clear "$VENV" &&
        "$VENV/bin/python" -m pip install --quiet --disable-pip-version-check --requirement "$REQUIREMENTS" &&
        cp "$REQUIREMENTS" "$VENV/installed.txt"
}

# A cached environment can outlive the interpreter that it links to.
have_python_linters() {
    cmp -s "$REQUIREMENTS" "$VENV/installed.txt" && "$VENV/bin/python" -m mypy --version >/dev/null 2>&1
}

# The second run of mypy has no types for Django or the generated client, which are not installed.
check_python() {
    local sources=(bench/fleet scripts/*.py packaging/test/*.py) django=packaging/example/django/orders
    local mypy=("$VENV/bin/python" -m mypy --strict --config-file bench/fleet/pyproject.toml --cache-dir "$VENV/cache")
    local client=server/tests/it/openapi/client.py
    "$VENV/bin/ruff" check --quiet --no-cache --config bench/fleet/pyproject.toml "${sources[@]}" "$django" "$client" &&
        "$VENV/bin/ruff" format --check --quiet --no-cache --config bench/fleet/pyproject.toml "${sources[@]}" "$django" "$client" &&
        "${mypy[@]}" "${sources[@]}" &&
        "${mypy[@]}" --ignore-missing-imports --allow-subclassing-any "$django" "$client"
}

check_format() {
    cargo fmt --all --check &&
        cargo fmt --manifest-path scripts/pack/Cargo.toml --check &&
        cargo fmt --manifest-path shared/fuzz/Cargo.toml --check
}

check_workflows() { actionlint .github/workflows/*.yml && manual_block docs/guides/ci.md "Push from GitHub Actions" 1 | actionlint -; }

stage "rustfmt" check_format
stage "shellcheck" shellcheck --external-sources "${scripts[@]}"
have actionlint || install_actionlint
stage "actionlint" check_workflows
have_python_linters || stage "install ruff and mypy" install_python_linters
stage "ruff and mypy" check_python
stage "features" scripts/check-features.sh
stage "clippy" cargo clippy --workspace --exclude web --all-targets -- -D warnings
# The profile shares compiled macros with the dashboard of the tests. Without debug assertions, the code is that of a release.
stage "clippy (WASM)" with_compiler_for wasm32-unknown-unknown \
    cargo clippy --ignore-rust-version -p web --target wasm32-unknown-unknown --profile wasm-quick \
    --config profile.wasm-quick.package.web.debug-assertions=false --lib --bins -- -D warnings
stage "clippy (bundler)" cargo clippy --release --manifest-path scripts/pack/Cargo.toml \
    --target-dir "${CARGO_TARGET_DIR:-target}/pack" -- -D warnings
