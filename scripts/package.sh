#!/usr/bin/env bash
# Builds a tarball and a Debian package for each binary, with SHA256SUMS, install.sh and the examples.
#
#   scripts/package.sh                  build the release binary and package it
#   scripts/package.sh --binary FILE    package an existing binary (repeatable). One must run on this machine.
#   scripts/package.sh --out DIR        write to DIR instead of target/package
set -euo pipefail
umask 022
BINARIES=()
OUT=
while [ $# -ge 2 ]; do
    case $1 in
        --binary) BINARIES+=("$(realpath -m -- "$2")") ;;
        --out) OUT=$(realpath -m -- "$2") ;;
        *) break ;;
    esac
    shift 2
done
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh
[ $# = 0 ] || die "usage: scripts/package.sh [--binary FILE]... [--out DIR]"

TARGET_DIR=${CARGO_TARGET_DIR:-target}
OUT=${OUT:-$TARGET_DIR/package}

# cpu_of FILE: reads the machine field of an ELF header. Only the CPUs of scripts/dist.sh can differ from this machine's.
cpu_of() {
    case $(od -An -j 18 -N 2 -t x1 "$1") in
        " 3e 00") echo x86_64 ;;
        " b7 00") echo aarch64 ;;
        *) uname -m ;;
    esac
}

debian_architecture() {
    case $CPU in
        x86_64) echo amd64 ;;
        aarch64) echo arm64 ;;
        *) dpkg --print-architecture ;;
    esac
}

# stage_prefix DIR: installs the files that both formats share, with DIR in place of /usr or /usr/local.
stage_prefix() {
    local prefix=$1 doc=$1/share/doc/grapevine
    install -D -m 755 "$BINARY" "$prefix/bin/grapevine"
    install -D -m 644 -t "$prefix/lib/systemd/system" packaging/systemd/*.service
    install -D -m 644 packaging/systemd/grapevine.sysusers "$prefix/lib/sysusers.d/grapevine.conf"
    install -D -m 644 -t "$prefix/share/grapevine" packaging/grapevine.toml packaging/systemd/*.conf
    install -D -m 644 -t "$prefix/share/grapevine/monitoring" packaging/monitoring/{alerts.yml,grafana.json}
    find docs -type f -exec install -D -m 644 {} "$doc/{}" \;
    install -m 644 -t "$doc" README.md CHANGELOG.md
    install -m 644 LICENSE "$doc/copyright"
    install -m 644 -t "$doc" "$WORK/THIRD-PARTY-NOTICES.gz"

    mkdir -p "$prefix"/share/{man/man1,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
    "$NATIVE" man "$prefix/share/man/man1"
    gzip -9n "$prefix"/share/man/man1/*.1
    "$NATIVE" completions bash >"$prefix/share/bash-completion/completions/grapevine"
    "$NATIVE" completions zsh >"$prefix/share/zsh/site-functions/_grapevine"
    "$NATIVE" completions fish >"$prefix/share/fish/vendor_completions.d/grapevine.fish"
}

build_tarball() {
    local name
    name=grapevine-$VERSION-linux-$CPU
    stage_prefix "$WORK/$name"
    install -m 644 packaging/openrc/grapevine "$WORK/$name/share/grapevine/openrc"
    sed -i 's|=/usr/bin/grapevine |=/usr/local/bin/grapevine |' "$WORK/$name"/lib/systemd/system/*.service
    tar --create --gzip --sort=name --owner=0 --group=0 --numeric-owner --file "$WORK/$name.tar.gz" -C "$WORK" "$name"
    mv "$WORK/$name.tar.gz" "$OUT"
    say "built $OUT/$name.tar.gz"
}

# library_dependencies FILE: prints the Depends entries for its shared libraries, each followed by a comma.
# dpkg-shlibdeps requires a debian/control file.
library_dependencies() (
    readelf --program-headers "$1" | grep -q INTERP || exit 0
    cd "$WORK" && mkdir -p debian && touch debian/control &&
        dpkg-shlibdeps -O "$1" | sed -n 's/^shlibs:Depends=\(.*\)/\1, /p'
)

debian_changelog() {
    printf 'grapevine (%s) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- %s  %s\n' \
        "$VERSION" "$(sed -n 's/^Maintainer: //p' packaging/debian/control)" "$(date -Rur CHANGELOG.md)"
}

build_deb() {
    local root=$WORK/deb-$CPU architecture libraries size_kib name
    architecture=$(debian_architecture)
    name=grapevine_${VERSION}_$architecture.deb

    stage_prefix "$root/usr"
    mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
    debian_changelog | gzip -9n >"$root/usr/share/doc/grapevine/changelog.gz"
    install -d "$root/etc/grapevine"
    install -D -m 644 packaging/debian/lintian-overrides "$root/usr/share/lintian/overrides/grapevine"
    size_kib=$(du -sk --apparent-size "$root" | cut -f 1)

    install -D -m 755 -t "$root/DEBIAN" packaging/debian/{postinst,prerm,postrm}
    libraries=$(library_dependencies "$root/usr/bin/grapevine")
    sed "s/@VERSION@/$VERSION/; s/@ARCHITECTURE@/$architecture/; s/@SIZE@/$size_kib/; s/@LIBRARIES@/$libraries/" \
        packaging/debian/control >"$root/DEBIAN/control"
    (cd "$root" && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
    # Older releases of Debian cannot read Ubuntu's default compression.
    dpkg-deb -Zgzip --root-owner-group --build "$root" "$WORK/$name" >/dev/null
    mv "$WORK/$name" "$OUT"
    say "built $OUT/$name"
}

if have dpkg && ! have dpkg-shlibdeps; then die "dpkg-shlibdeps not found in PATH; install the package dpkg-dev"; fi
if [ ${#BINARIES[@]} = 0 ]; then
    scripts/build.sh
    BINARIES=("$(realpath "$TARGET_DIR/release/grapevine")")
fi
NATIVE=
for BINARY in "${BINARIES[@]}"; do
    [ -f "$BINARY" ] || die "$BINARY not found"
    if [ "$(cpu_of "$BINARY")" = "$(uname -m)" ]; then NATIVE=$BINARY; fi
done
[ -n "$NATIVE" ] || die "one binary must be for this machine's CPU, because it writes the man pages"
VERSION=$("$NATIVE" --version | awk '$1 == "grapevine" { print $2 }') || true
[ -n "$VERSION" ] || die "failed to read Grapevine's version from $NATIVE"

WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
scripts/notices.sh | gzip -9n >"$WORK/THIRD-PARTY-NOTICES.gz"
mkdir -p "$OUT"
rm -f "$OUT"/grapevine_*.deb "$OUT"/grapevine-*.tar.gz
for BINARY in "${BINARIES[@]}"; do
    CPU=$(cpu_of "$BINARY")
    build_tarball
    if have dpkg; then build_deb; else say "skipped the Debian package: dpkg not found in PATH"; fi
done
(cd "$OUT" && sha256sum -- grapevine[-_]*) >"$WORK/checksums"
sed -e "s/@VERSION@/$VERSION/" -e "/^@CHECKSUMS@$/ { r $WORK/checksums" -e 'd; }' packaging/install.sh >"$OUT/install.sh"
say "built $OUT/install.sh"
rm -rf "$OUT/example"
cp -R --no-preserve=mode packaging/example "$OUT"
# A download cannot be a directory.
tar --create --gzip --sort=name --owner=0 --group=0 --numeric-owner --file "$OUT/example.tar.gz" -C "$OUT" example
(cd "$OUT" && sha256sum -- example.tar.gz grapevine[-_]* install.sh >SHA256SUMS)
