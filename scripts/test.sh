#!/usr/bin/env bash
# What `make test` does: sets up what the tests need, builds and runs them. Arguments go to nextest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh

[ "$(uname -s)" = Linux ] || die "the tests need Linux; scripts/test-quick-start.sh runs the README's commands here"
require_rust
read -ra selection <<<"$(scripts/test-targets.sh "$@")"
case " ${selection[*]} " in
    *" --workspace "* | *" --package=server "*"--test=it "* | *" --test=store "*) stage "test set-up" scripts/test-setup.sh ;;
    *) stage "test set-up" scripts/test-setup.sh --runner ;;
esac
# Only the server's tests need the dashboard.
case " ${selection[*]} " in
    *" --workspace "* | *" --package=server "*) stage "build" scripts/build.sh --tests "${selection[@]}" ;;
    *) WASM_NO_OPT=1 scripts/wasm-setup.sh ;;
esac
exec scripts/test-run.sh "${selection[@]}" "$@"
