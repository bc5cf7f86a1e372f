#!/usr/bin/env bash
# Runs `make run` and the README's commands, for systems that cannot run `make test`. Like a reader, it needs a fresh
# clone and the default ports, and leaves grapevine-data and my-site behind.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/manual.sh

READY_S=120
export PATH=$PWD/target/debug:$PATH

# check HEADING NUMBER TEXT...: runs an example of the README, whose output must contain each text.
check() {
    local commands output text
    commands=$(manual_block README.md "$1" "$2")
    output=$(bash -ec "$commands" 2>&1) || die "example $2 under '$1' failed: $output"
    echo "$output"
    for text in "${@:3}"; do
        [[ $output = *"$text"* ]] || die "example $2 under '$1' did not print '$text'"
    done
}

scripts/build.sh --quick
set -m # a process group, so that the server ends with make
make run </dev/null &
demonstration=$!
set +m
trap 'kill -- "-$demonstration" 2>/dev/null || true' EXIT

deadline=$((SECONDS + READY_S))
for machine in web-{1..5}; do
    until curl -fsL -m 5 -o /dev/null "localhost:8000/demo/$machine"; do
        [ $SECONDS -lt $deadline ] || die "$machine served no site within $READY_S s"
        sleep 1
    done
done
curl -fsS -o /dev/null localhost:8000/ui/

check "Quick start" 2 "aborted" "exit status 1" "<h1>My release</h1>"
check "The system underneath" 1 "201 Created"
check "The system underneath" 3
say "the README's commands work"
