#!/usr/bin/env bash
# Sets up what the tests need, builds them and runs them.
#
#   scripts/test.sh                           the tests outside `slow` modules
#   scripts/test.sh --slow                    the others
#   scripts/test.sh [FILTER...] [OPTION...]   tests of both kinds whose names contain a filter; the options are nextest's
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh

[ "$(uname -s)" = Linux ] || die "the tests need Linux; scripts/test-quick-start.sh runs the README's commands here"
require_rust

# The views' tests need a native build of Leptos. With the other tests, that would change the `dashboard` crate under them.
VIEWS=(--package=dashboard --package=grapevine-test-features --lib)

# Downloads the servers while the compiler works.
prepare() {
    local setup=(scripts/test-setup.sh) downloads
    case " $* " in
        *" --workspace "* | *" --package=server "*"--test=it "* | *" --test=store "*) ;;
        *) setup+=(--runner) ;;
    esac
    set -m # its own process group, so that Ctrl+C can end all of it
    stage "test set-up" "${setup[@]}" </dev/null &
    downloads=$!
    set +m
    trap 'kill -- -'"$downloads"' 2>/dev/null || true' EXIT

    # Only the server's tests need the dashboard.
    case " $* " in
        *" --workspace "* | *" --package=server "*) stage "build" scripts/build.sh --tests "$@" ;;
        *) WASM_NO_OPT=1 scripts/wasm-setup.sh ;;
    esac
    wait "$downloads"
    trap - EXIT
}

case "$*" in
    "")
        read -ra selection <<<"$(scripts/test-targets.sh)"
        prepare "${selection[@]}"
        TEST_UNBUILT=$(grep -rh '#\[test\]' web/model/src/views* | wc -l) exec scripts/test-run.sh "${selection[@]}"
        ;;
    --slow)
        read -ra selection <<<"$(scripts/test-targets.sh)"
        prepare "${selection[@]}"
        views=0
        scripts/test-run.sh --ignore-default-filter "${VIEWS[@]}" views:: || views=$?
        scripts/test-run.sh --profile slow "${selection[@]}"
        [ "$views" = 0 ] || die "the tests of the dashboard's views, which ran first, have failed; see above"
        ;;
    *)
        filters=()
        while [ $# -gt 0 ] && [[ $1 != -* ]]; do
            [[ $1 =~ ^[[:alnum:]_:]+$ ]] || die "'$1' cannot be part of a test's name; use a filter such as deployments::crashes"
            filters+=("$1")
            shift
        done
        read -ra selection <<<"$(scripts/test-targets.sh "${filters[@]}" "$@")"
        prepare "${selection[@]}"
        exec scripts/test-run.sh "${filters[@]}" --ignore-default-filter "${selection[@]}" "$@"
        ;;
esac
