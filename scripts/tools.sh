# shellcheck shell=bash
# Installs tools for this user, and puts them in PATH. Source it after say.sh, in the repository's root.

TOOLS=${XDG_DATA_HOME:-$HOME/.local/share}/grapevine-tools
CONDA_FORGE=https://conda.anaconda.org/conda-forge
CONDA_RUST_VERSION=1.96.0 # its latest
NEXTEST_VERSION=0.9.132
. scripts/prerequisites.sh
PATH=$TOOLS/trunk/bin:$TOOLS/cargo-nextest/bin:$TOOLS/actionlint/bin:$TOOLS/cargo-deny/bin:$UNPACKED/bin:$PATH

# The Python that is unpacked for the tests has no pip.
system_python() { PATH=${PATH//"$UNPACKED/bin:"/} python3 "$@"; }

# download URL SHA256 FILE
download() (
    provide curl || die "downloading $1 needs curl"
    curl -fsSL --connect-timeout 30 -o "$3" "$1" || die "failed to download $1"
    sha256sum --check --status <<<"$2  $3" || die "the download of $1 does not have the SHA-256 checksum $2"
)

# conda_install NAME ARGUMENT...: installs conda-forge packages in $TOOLS/NAME. Fails without micromamba.
conda_install() {
    local prefix=$TOOLS/$1
    [ ! -e "$prefix/.installed" ] || return 0
    have micromamba || return 1
    say "installing $1 from conda-forge"
    micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "${@:2}" >/dev/null && touch "$prefix/.installed"
}

have_std() { compgen -G "$("${RUSTC:-rustc}" --print target-libdir --target "$1")/libstd-*.rlib" >/dev/null; }

# within SECONDS COMMAND...: macOS has no `timeout`, so the command has no limit there.
within() { if have timeout; then timeout "$@"; else "${@:2}"; fi; }

# add_std TARGET: succeeds if the compiler has a standard library for TARGET, or rustup can add one.
add_std() {
    have_std "$1" || {
        [ -z "${WASM_NO_RUSTUP:-}" ] && have rustup && say "rustup target add $1" &&
            within 300 rustup target add "$1" >/dev/null 2>&1 && have_std "$1"
    }
}

# add_conda_component PACKAGE: installs conda-forge's Rust with this component. Fails without micromamba.
add_conda_component() {
    local version=$CONDA_RUST_VERSION
    conda_install rust --no-deps "rust=$version" "rust-std-$(rustc --print host-tuple)=$version" "$1=$version" || return
    compgen -G "$TOOLS/rust/conda-meta/$1-$version-*.json" >/dev/null && return
    say "installing $1 from conda-forge"
    micromamba install -q -y -p "$TOOLS/rust" --override-channels -c conda-forge --no-deps "$1=$version" >/dev/null
}

# with_compiler_for TARGET COMMAND...: runs the command with conda-forge's Rust if the user's lacks TARGET.
# That Rust may be older than Cargo.toml requires, so Cargo needs --ignore-rust-version.
with_compiler_for() {
    if have_std "$1"; then "${@:2}"; return; fi
    PATH=$TOOLS/rust/bin:$PATH RUSTC=$TOOLS/rust/bin/rustc RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/conda-rustc.sh "${@:2}"
}

can_compile_for() { with_compiler_for "$1" have_std "$1" 2>/dev/null; }

# add_target TARGET: provides a compiler for with_compiler_for.
add_target() { can_compile_for "$1" || add_std "$1" || add_conda_component "rust-std-$1"; }

# download_package NAME VERSION BUILD SHA256: unpacks the programs of a package for x86-64 into $TOOLS/NAME.
download_package() (
    local package=$1-$2-$3 work
    provide curl unzip zstd || die "installing $1 needs curl, unzip and zstd"
    mkdir -p "$TOOLS/$1"
    work=$(mktemp -d "$TOOLS/$1/download.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    download "$CONDA_FORGE/linux-64/$package.conda" "$4" "$work/package" || exit
    unzip -p "$work/package" "pkg-$package.tar.zst" | tar --zstd -x -C "$work" bin && mkdir -p "$TOOLS/$1/bin" &&
        mv "$work"/bin/* "$TOOLS/$1/bin/"
)

# install_package NAME VERSION BUILD SHA256: on other platforms, micromamba finds and verifies the package.
install_package() {
    say "installing $1 $2 in $TOOLS/$1"
    if [ "$(uname -sm)" = "Linux x86_64" ]; then
        download_package "$@"
    else
        have micromamba && micromamba create -q -y -p "$TOOLS/$1" --override-channels -c conda-forge "$1=$2" >/dev/null
    fi
}

have_seaweedfs() { [ -x "$TOOLS/seaweedfs/bin/weed" ] || have weed; }

install_seaweedfs() {
    install_package seaweedfs 4.18 hfc2019e_0 9267bfd6eaa3b3c0fd8278f28cca98b8f63c8593b1ab02b309aad26043445288
}

install_actionlint() {
    install_package actionlint 1.7.12 h8bc977c_0 1fff5ee0d83045ef90104ca83f52b4c44feb4ab2036fc7903fe9733f50721209 ||
        die "failed to install actionlint; put it in PATH"
}

install_cargo_deny() {
    install_package cargo-deny 0.19.0 hb17b654_0 2fde7b941f0dbffabd1bbf73bd28bc7f68b122b3aa096fb8da26feca76000ce8 ||
        die "failed to install cargo-deny; put it in PATH"
}

# Also fails if nextest is older than .config/nextest.toml requires.
have_nextest() { have cargo-nextest && cargo-nextest nextest show-config version >/dev/null 2>&1; }

install_nextest() {
    install_package cargo-nextest "$NEXTEST_VERSION" hb17b654_0 a77214b86490ccf69d3f3fe90cdd25fb537d9b55a717b9ba86cc1b7ade0e45a1 ||
        cargo install --locked --root "$TOOLS/cargo-nextest" "cargo-nextest@$NEXTEST_VERSION" ||
        die "failed to install cargo-nextest; put it in PATH"
}
