#!/usr/bin/env bash
# web-build.sh: builds the dashboard; the one place that knows how.
#
#   scripts/web-build.sh [--dev] [OUT]    OUT: where it goes; web/dist unless given
#   scripts/web-build.sh --quick [OUT]    like --dev, but lightly optimised; used by `make run` and `make test`
#   scripts/web-build.sh --compile        only the modules, and
#   scripts/web-build.sh --tool           only the tool that packs them; for a first build, that does both at once
#
# cargo -> scripts/pack -> wasm-opt (not with --dev) -> OUT with index.html, style.css, icon.svg, the first load's scripts
# and module (start.js, web.js, web_bg.wasm); not with --dev, a module for each part that the page fetches when it is first shown
# (split_*.wasm, chunk_*.wasm; web/src/lazy_modules.rs) and what fetches them (parts.js), and each of them compressed, too (.br, .gz),
# as the server sends them.
# Without --dev all names but index.html's carry a hash of the whole build (web-0123456789abcdef.js), so that a browser may
# keep them for ever (server/hub/api/src/routes/ui.rs lets it) and yet never shows an old page, nor parts of two.
# OUT is replaced as a whole once everything is built, so half a build is never seen. Where nothing changed since the
# last time, it does nothing. Needs what scripts/wasm-setup.sh sets up.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh
. scripts/progress.sh
TARGET=wasm32-unknown-unknown
PROFILE=wasm-release
TOOL_PROFILE=release
ONLY=
case "${1:-}" in
    --dev) PROFILE=wasm-dev; TOOL_PROFILE=watch; shift ;;
    --quick) PROFILE=wasm-quick; shift ;;
esac
case "${1:-}" in
    --compile | --tool) ONLY=${1#--}; shift ;;
esac
OUT=${1:-web/dist}
TARGET_DIR=${CARGO_TARGET_DIR:-target}

need() { have "$1" || die "$1 not found in PATH. Run scripts/wasm-setup.sh first."; }
size() { wc -c <"$1" | tr -d ' '; }
if have sha256sum; then SHA256=(sha256sum); else SHA256=(shasum -a 256); fi

# Runs sed in place on files of the new build. GNU and BSD sed agree on -i only if it has a suffix.
edit() {
    sed -i.unedited "$@"
    rm "$new"/*.unedited
}

# Everything that the result follows from, as one line.
fingerprint() {
    {
        echo "$PROFILE"
        with_compiler_for "$TARGET" rustc -V
        if [ "$PROFILE" = wasm-release ]; then wasm-opt --version; fi
        find web demo shared/src shared/Cargo.toml shared/control scripts/web-build.sh scripts/pack Cargo.toml Cargo.lock \
            -path web/dist -prune -o -type f -print0 |
            LC_ALL=C sort -z | xargs -0 "${SHA256[@]}"
    } | "${SHA256[@]}" | cut -d ' ' -f 1
}

# Gives each file of the new build but the page itself the hash of them all as a part of its name, and names it so in the
# others. What a name and a colon stand for is the name that a module has for it, which stays.
hash_names() {
    local hash name hashed
    hash=$(cat "$new"/* | "${SHA256[@]}" | cut -c 1-16)
    for name in $(cd "$new" && ls | grep -Fxv index.html); do
        hashed=${name%.*}-$hash.${name##*.}
        edit -E "s#([\"'/])${name//./[.]}([\"'])([^:]|\$)#\\1$hashed\\2\\3#g" "$new"/*.{html,js}
        mv "$new/$name" "$new/$hashed"
    done
}

compile() {
    say "compiling the dashboard ($PROFILE)"
    # By relocations it can be told which code is whose.
    local flags=()
    [ "$PROFILE" != wasm-release ] || flags=(-Clink-arg=--emit-relocs)
    with_compiler_for "$TARGET" counted "dashboard" \
        cargo rustc --locked --ignore-rust-version --package web --bin web --target "$TARGET" --profile "$PROFILE" -- ${flags[@]+"${flags[@]}"}
}

tool() {
    local features=()
    [ "$PROFILE" = wasm-release ] || features=(--no-default-features)
    counted "bundler" cargo build --locked --profile "$TOOL_PROFILE" --manifest-path scripts/pack/Cargo.toml \
        --target-dir "$TARGET_DIR/pack" ${features[@]+"${features[@]}"}
}

need cargo
can_compile_for "$TARGET" ||
    die "the dashboard needs the $TARGET target; run 'rustup target add $TARGET', or 'make setup' in a checkout"
case $ONLY in compile | tool) "$ONLY"; exit ;; esac
[ "$PROFILE" != wasm-release ] || { need wasm-opt && need gzip; }
print=$(fingerprint)
if [ -f "$OUT/index.html" ] && [ "$(cat "$OUT/.built-from" 2>/dev/null)" = "$print" ]; then
    say "the dashboard is up to date"
    exit 0
fi

compile
tool

mkdir -p "$OUT"
new=$(mktemp -d "${OUT%/}.new.XXXXXX")
trap 'rm -rf "$new"' EXIT
case $PROFILE in wasm-release) packed=release ;; *) packed=dev ;; esac
"$TARGET_DIR/pack/$TOOL_PROFILE/pack" bind "$packed" "$TARGET_DIR/$TARGET/$PROFILE/web.wasm" "$new"
cp web/ui/{index.html,start.js,icon.svg} "$new/"
# In cascade order: later files override earlier ones.
cat web/ui/styles/{base,shell,controls,tables,graph,status,files,machines,releases,lab}.css >"$new/style.css"
if [ "$PROFILE" = wasm-release ]; then
    say "optimising and compressing the dashboard"
    for module in "$new"/*.wasm; do
        # The second pass saves about 1 kB of the first load, and putting similar functions together 6 kB after compression.
        # It warns of names that it doesn't know, which aren't kept.
        wasm-opt --quiet -Oz -Oz --reorder-functions-by-name --strip-debug --strip-producers "$module" -o "$new/opt" 2> >(grep -v "unknown name subsection" >&2)
        mv "$new/opt" "$module"
    done
    edit '/href="web\.js"/{p;s/web\.js/parts.js/;}' "$new/index.html"
    edit 's/^ *//; /^\/\*.*\*\/$/d; /^$/d' "$new/style.css"
    hash_names
    "$TARGET_DIR/pack/release/pack" compress "$new"/*
    gzip -9nk "$new"/*.{html,css,js,svg,wasm}
elif [ "$PROFILE" = wasm-quick ]; then
    hash_names
    gzip -1nk "$new"/*.wasm
fi
printf '%s\n' "$print" >"$new/.built-from"
chmod 755 "$new"

rm -rf "$OUT"
mv "$new" "$OUT"
trap - EXIT
say "built the dashboard: $(cat "$OUT"/*.wasm | wc -c | tr -d ' ') bytes of WASM, $(size "$OUT"/web_bg*.wasm) in the first load"
