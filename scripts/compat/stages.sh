# shellcheck shell=bash
# A staged rollout of the file "site" beside a release that has no policies. The new peer "first" tries each candidate.
# The old peer "second" exports the file and, in 0.2.0, deploys it; it must take nothing but promoted versions.

# Logs the content of each release that the peer checks or activates to PEER.hooks.
configure_staged_deployment() {
    : >"$1.hooks"
    cat >"$1.toml" <<TOML
[[peer.deploy]]
name = "alice/site"
path = "$1-live"
check = ["sh", "-c", 'echo "check \$(cat "\$GRAPEVINE_PATH")" >>"\$0"', "$PWD/$1.hooks"]
reload = ["sh", "-c", 'echo "reload \$(cat "\$GRAPEVINE_PATH")" >>"\$0"', "$PWD/$1.hooks"]
TOML
}

contains() { [ "$(cat "$1" 2>/dev/null)" = "$2" ]; }
stages_are() { responds "/files/$(<site.id)/stages" ".state == \"$1\"" 2>/dev/null; }

# start_candidate BINARY CONTENT: leaves `push --wait` running, with the rollout paused after the new peer's trial.
start_candidate() {
    echo "$2" >site
    start "push-$2" "$1" push site --url "$URL" --user alice --wait "$TIMEOUT_SECONDS" --accept-legacy
    eventually contains first-live "$2"
    eventually stages_are paused
}

# expect_push CONTENT STATUS
expect_push() {
    local status=0
    wait "${PIDS[push-$1]}" || status=$?
    unset "PIDS[push-$1]"
    [ "$status" = "$2" ] || die "the push of '$1' exited with status $status instead of $2"
}

# expect_old_peer CONTENT...: checks that the old peer has the last CONTENT, and has run commands for no others.
expect_old_peer() {
    local content
    # A later update that has reached the peer shows that it is connected, and has had time to act on the candidate.
    deliver marker first second
    contains second-export/alice/site "${!#}" || die "the old peer exports '$(<second-export/alice/site)', not '${!#}'"
    contains first-export/alice/site "${!#}" || die "the new peer exports '$(<first-export/alice/site)', not '${!#}'"
    if is_legacy; then return; fi
    contains second-live "${!#}" || die "the old peer runs '$(<second-live)', not '${!#}'"
    for content; do printf '%s\n' "check $content" "reload $content"; done | diff - second.hooks ||
        die "the old peer ran commands for other content than: $*"
}

# abort_candidate BINARY CONTENT GOOD...: GOOD is each promoted content so far.
abort_candidate() {
    start_candidate "$1" "$2"
    expect_old_peer "${@:3}"
    # A restarted peer catches up by reconciliation instead of gossip.
    stop second
    start_peer "$OLD" second "$(address first)"
    expect_old_peer "${@:3}"
    client "$NEW" rollout abort site >>client.log
    expect_push "$2" 1
    eventually contains first-live "${!#}"
    expect_old_peer "${@:3}"
}

# promote_candidate BINARY CONTENT GOOD...
promote_candidate() {
    start_candidate "$1" "$2"
    expect_old_peer "${@:3}"
    client "$NEW" rollout resume site >>client.log
    expect_push "$2" 0
    exported second site
    expect_old_peer "${@:3}" "$2"
}

staged_rollout() {
    say "$RELEASE: staged rollout beside an old peer"
    begin stages
    configure_staged_deployment first
    if ! is_legacy; then configure_staged_deployment second; fi
    start_cluster "$NEW" "$NEW" first
    enrol "$OLD" second peer
    start_peer "$OLD" second "$ENTRY"
    eventually responds /machines 'map(.state) == ["online", "online", "online"]'
    echo one >site
    client "$NEW" push site --wait "$TIMEOUT_SECONDS" --accept-legacy >>client.log
    api /files | jq -er '.[0].id' >site.id
    exported second site
    client "$NEW" policy site --stages 1,pause --soak 200ms >>client.log

    abort_candidate "$NEW" aborted one
    promote_candidate "$NEW" two one
    # An old client knows no stages, but its exit status must still tell an abort from a promotion.
    if ! is_legacy; then
        abort_candidate "$OLD" aborted-again one two
        promote_candidate "$OLD" three one two
    fi
    stop first second bridge server
}
