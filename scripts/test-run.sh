#!/usr/bin/env bash
# Runs nextest with these arguments, shows its progress, and ends with the skipped tests and the totals. Each filter before
# the first option must match a test.
#
# Rust's test harness cannot skip a test that has started. A test that lacks a prerequisite therefore records it and fails,
# and test-or-skip.sh hides that failure from nextest. This script then counts the test as skipped. In CI it stays a failure.
#
# TEST_UNBUILT is the number of slow tests that nextest cannot count, because they were not compiled.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh
. scripts/progress.sh

# One line per test that was skipped when it last ran: what it needs, a tab, and its name.
SKIPPED=${CARGO_TARGET_DIR:-target}/skipped-tests.txt
LOG=${CARGO_TARGET_DIR:-target}/tests.log
# The tests share one PostgreSQL server, whose connections suffice for this many.
MAX_CORES=8

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The limits in the file are for two cores.
scaled_config() {
    local cores line
    cores=$(nproc 2>/dev/null || echo 2)
    cores=$((cores < MAX_CORES ? cores : MAX_CORES))
    while IFS= read -r line; do
        if [[ $line =~ ^(.*-threads\ =\ )([0-9]+)(.*)$ ]]; then
            line=${BASH_REMATCH[1]}$(((BASH_REMATCH[2] * cores + 1) / 2))${BASH_REMATCH[3]}
        fi
        printf '%s\n' "$line"
    done <.config/nextest.toml
}

# Turns the lines of passed tests into progress, and withholds nextest's counts. Those include skipped tests among the passed
# ones, and call a test skipped if a filter has left it out.
follow() {
    local line
    local passed='^ +(PASS|LEAK) \[[ 0-9.s]+\] \( *([0-9]+)/([0-9]+)\)'
    local summary='^ +Summary \[[ 0-9.s]+\] ([0-9]+)(/([0-9]+))? tests? run: ([0-9]+) passed'
    local noise='^(────|info: using target runner| +Nextest run ID| +Starting [0-9]+ test|\(hint: use .--no-tests)'
    # After Ctrl+C, nextest still has to stop the tests and report.
    trap '' INT
    while IFS= read -r line; do
        if [[ $line =~ $passed ]]; then
            echo "${BASH_REMATCH[2]} of ${BASH_REMATCH[3]}" >"$GRAPEVINE_STAGES/tests"
        elif [[ $line =~ $summary ]]; then
            echo "${BASH_REMATCH[3]:-${BASH_REMATCH[1]}} ${BASH_REMATCH[1]} ${BASH_REMATCH[4]}" >"$work/totals"
        elif ! [[ $line =~ $noise ]]; then
            printf '%s%s\n' "$CLEAR" "$line"
        fi
    done
    rm -f "$GRAPEVINE_STAGES/tests"
}

list_skipped() {
    local need name previous=
    while IFS=$'\t' read -r need name; do
        [ "$need" = "$previous" ] || printf '\nSkipped, because they need %s:\n' "$need"
        printf '    %s\n' "$name"
        previous=$need
    done < <(sort "$TEST_SKIPPED")
    [ -z "$previous" ] || printf '\nTo install the missing packages and run these tests as root: make test-skipped\n\n'
}

# A filtered or interrupted run keeps the records of the tests that it did not pass.
remember_skipped() {
    touch "$SKIPPED"
    awk 'FILENAME == ARGV[1] { if ($1 == "PASS") passed[$NF]; next } !($NF in passed)' "$LOG" "$SKIPPED" |
        sort -u -o "$SKIPPED" - "$TEST_SKIPPED"
}

correct_log() {
    awk 'FILENAME == ARGV[1] { skipped[$NF]; next } $1 == "PASS" && $NF in skipped { sub("PASS", "SKIP") } $1 != "Summary"' \
        "$TEST_SKIPPED" "$LOG" >"$work/log"
    cat "$work/log" >"$LOG"
}

require_matches() {
    local filter
    for filter; do
        [[ $filter != -* ]] || break
        awk -v filter="$filter" '$1 ~ /^(PASS|LEAK|SKIP)$/ && index($NF, filter) { found = 1 } END { exit !found }' "$LOG" ||
            die "no test's name contains '$filter'"
    done
}

scaled_config >"$work/nextest.toml"
options=(--color never --config-file "$work/nextest.toml")
export TEST_SKIPPED=$work/skipped
: >"$TEST_SKIPPED"
[ "${CI:-false}" != false ] || options+=(--config "target.'cfg(unix)'.runner = ['scripts/test-or-skip.sh']")

say "tests: started"
mkdir -p "${SKIPPED%/*}"
status=0
# Tests run make and these scripts too, and must not inherit this run's variables.
env -u ARGS -u MAKEFLAGS -u MAKELEVEL -u GRAPEVINE_STAGES -u TEST_UNBUILT PATH="$PATH:/usr/sbin:/sbin" \
    cargo-nextest nextest run "${options[@]}" "$@" 2>&1 | tee -i "$LOG" | follow || status=$?
say "tests: finished in $SECONDS s"
correct_log
remember_skipped
list_skipped
[ -s "$work/totals" ] || exit "$status"

read -r selected finished succeeded <"$work/totals"
skipped=$(wc -l <"$TEST_SKIPPED")
interrupted=$(awk '$1 == "SIGINT" && !seen[$(NF - 1), $NF]++' "$LOG" | wc -l)
finished=$((finished - interrupted))
[ "$finished" = "$selected" ] || echo "$((selected - finished)) of $selected tests did not finish"
echo "tests: $((succeeded - skipped)) passed, $((finished - succeeded)) failed, $skipped skipped"
if [ -n "${TEST_UNBUILT:-}" ]; then
    filtered=$(sed -nE 's/^ +Starting .* ([0-9]+) tests? .*via profile.default.default-filter.*/\1/p' "$LOG")
    echo "$((${filtered:-0} + TEST_UNBUILT)) slow tests were left out; to run them: make test-slow"
fi
if [ "$status" = 0 ] || [ "$selected" = 0 ]; then require_matches "$@"; fi
exit "$status"
