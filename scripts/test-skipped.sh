#!/usr/bin/env bash
# Installs the packages that could not be unpacked, and runs the tests that `make test` has skipped. Both need root.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
[ -s "$TARGET/skipped-tests.txt" ] || { say "make test has skipped no tests" && exit; }
[ "$(id -u)" = 0 ] || have sudo || die "the skipped tests need root, and there is no sudo; run make test-skipped as root"
mapfile -t tests < <(cut -f 2 "$TARGET/skipped-tests.txt")

install_packages() {
    local programs debian fedora arch names packages=()
    while read -r programs debian fedora arch; do
        if have apt-get && IFS=, read -ra names <<<"$debian" && private_apt apt-get --simulate install "${names[@]}" >/dev/null 2>&1; then
            packages+=("${names[@]}")
        elif have dnf && IFS=, read -ra names <<<"$fedora"; then
            packages+=("${names[@]}")
        elif have pacman && [ "$arch" != - ]; then
            packages+=("$arch")
        else
            say "no package found for ${programs//,/, }; install them in PATH"
        fi
    done < <(missing_prerequisites)
    [ ${#packages[@]} -gt 0 ] || return 0

    if have apt-get; then
        apt_install "${packages[@]}"
    elif have pacman; then
        say "installing ${packages[*]}"
        as_root pacman --sync --needed --noconfirm "${packages[@]}"
    else
        say "installing ${packages[*]}"
        as_root dnf install --assumeyes --setopt=install_weak_deps=False "${packages[@]}"
    fi
}

scripts/test-setup.sh
install_packages

# Root runs only the finished test programs. Running Cargo as root would leave files that the user cannot replace.
read -ra selection <<<"$(scripts/test-targets.sh)"
scripts/build.sh --tests "${selection[@]}"
mkdir -p "$TARGET/nextest/default"
cargo metadata --format-version 1 --filter-platform "$(rustc --print host-tuple)" >"$TARGET/nextest/cargo.json"
cargo-nextest nextest list "${selection[@]}" --list-type binaries-only --message-format json >"$TARGET/nextest/binaries.json"

# One call, because sudo may forget the password before the tests end. With CI set, a test that still cannot run fails.
# shellcheck disable=SC2016
as_root env CI=true PATH="$PATH" RUSTUP_HOME="${RUSTUP_HOME:-$HOME/.rustup}" XDG_DATA_HOME="${TOOLS%/*}" CARGO_TARGET_DIR="$TARGET" \
    bash -c 'trap "chown -Rh --from=0 $0 \"\$CARGO_TARGET_DIR\"" EXIT; scripts/test-run.sh "$@"' "$(id -u):$(id -g)" \
    --ignore-default-filter --cargo-metadata "$TARGET/nextest/cargo.json" --binaries-metadata "$TARGET/nextest/binaries.json" -- --exact "${tests[@]}"
