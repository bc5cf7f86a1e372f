# shellcheck shell=bash
# Builds earlier releases from the repository's history. Source it after say.sh, in the repository's root.

declare -A COMMITS=([0.1.0]=69d4f65 [0.2.0]=6dc944c [0.3.0]=bfbb146 [0.4.0]=a5ca5f4 [0.5.0]=6ca63b6 [0.6.0]=161d799)
TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# release_binary RELEASE: prints the path of its binary, which is beside its source.
release_binary() { echo "$TARGET/compat/${COMMITS[$1]}/grapevine"; }

# build_release RELEASE TARGET_DIR
build_release() {
    local commit=${COMMITS[$1]} target=$2
    local dir=$TARGET/compat/$commit
    if [ -x "$dir/grapevine" ]; then return; fi
    say "building release $1 ($commit)"
    mkdir -p "$dir"
    # Fresh modification times (-m) keep Cargo from reusing builds of other commits with the same version.
    git archive "$commit" | tar -xm -C "$dir" || die "failed to extract $commit; try 'git fetch --unshallow'"
    cargo build --locked --workspace --exclude web --manifest-path "$dir/Cargo.toml" --target-dir "$target"
    cp "$target/debug/grapevine" "$dir/grapevine.tmp"
    mv "$dir/grapevine.tmp" "$dir/grapevine"
}
