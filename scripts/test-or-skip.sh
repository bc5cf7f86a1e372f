#!/bin/sh
# Runs one test for test-run.sh. If it fails for lack of a prerequisite, appends it to the file $TEST_SKIPPED and succeeds.
[ -n "${NEXTEST_TEST_NAME:-}" ] || exec "$@"

export TEST_MISSING="$TEST_SKIPPED.$$"
rm -f "$TEST_MISSING"
"$@" && exit
status=$?
[ -s "$TEST_MISSING" ] || exit "$status"
printf '%s\t%s\n' "$(cat "$TEST_MISSING")" "$NEXTEST_TEST_NAME" >>"$TEST_SKIPPED"
