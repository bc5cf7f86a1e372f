# shellcheck shell=bash
# Assertions and the test runner.

# Runs functions in order, and shows a function's output only if it fails. `report` bypasses that.
run_tests() {
    local name
    exec 3>&1
    trap '[ $? = 0 ] || show_failure >&3 2>&3' EXIT
    for name in "$@"; do
        say "$name"
        "$name" >"$WORK/test.log" 2>&1
    done
}

report() { say "  $*" >&3; }

show_failure() {
    show_journals
    show_container_logs
    echo "--- output of the failed test"
    cat "$WORK/test.log"
}

# prints EXPECTED COMMAND...: succeeds if the command prints exactly EXPECTED.
prints() {
    local actual
    actual=$("${@:2}") || true
    [ "$actual" = "$1" ] || { echo "'${*:2}' printed '$actual' instead of '$1'" >&2 && return 1; }
}

# exits_with STATUS COMMAND...
exits_with() {
    local status=0
    "${@:2}" || status=$?
    [ "$status" = "$1" ] || die "'${*:2}' exited with status $status instead of $1"
}

eventually() {
    local deadline=$((SECONDS + 60))
    until "$@" 2>"$WORK/attempt.log"; do
        [ "$SECONDS" -lt "$deadline" ] || die "timed out waiting for '$*': $(cat "$WORK/attempt.log")"
        sleep 0.2
    done
}
