# shellcheck shell=bash
# Builds the last release from the repository's history. Source it after say.sh, in the repository's root.

LAST_RELEASE=0.7.0
LAST_COMMIT=ba0e3226
TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# Its source, and its binary `grapevine`.
LAST_DIR=$TARGET/compat/$LAST_COMMIT

# build_last_release TARGET_DIR
build_last_release() {
    if [ -x "$LAST_DIR/grapevine" ]; then return; fi
    say "building release $LAST_RELEASE ($LAST_COMMIT)"
    mkdir -p "$LAST_DIR"
    # Fresh modification times (-m) keep Cargo from reusing builds of other commits with the same version.
    git archive "$LAST_COMMIT" | tar -xm -C "$LAST_DIR" || die "failed to extract $LAST_COMMIT; try 'git fetch --unshallow'"
    cargo build --locked -p server -p grapevine-test-features --bin grapevine --manifest-path "$LAST_DIR/Cargo.toml" --target-dir "$1"
    cp "$1/debug/grapevine" "$LAST_DIR/grapevine.tmp"
    mv "$LAST_DIR/grapevine.tmp" "$LAST_DIR/grapevine"
}
