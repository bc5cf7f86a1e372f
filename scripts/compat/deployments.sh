# shellcheck shell=bash
# Publishing by name, and deployments. The directory "site" is the only name deployed.

# configure_deployment PEER: deploys the site at PEER-live, and logs each command to PEER.hooks.
configure_deployment() {
    : >"$1.hooks"
    cat >"$1.toml" <<TOML
[peer]
ops-listen = "127.0.0.1:0"

[[peer.deploy]]
name = "alice/site"
path = "$1-live"
check = ["sh", "-c", 'echo "check \$GRAPEVINE_VERSION" >>"\$0"; test ! -e broken', "$PWD/$1.hooks"]
reload = ["sh", "-c", '''echo "reload \$GRAPEVINE_VERSION" >>"\$0"
    if [ -e "\$1" ]; then echo down >>"\$1"; sleep 0.5; echo up >>"\$1"; fi''', "$PWD/$1.hooks", "$PWD/slow-reloads"]
TOML
}

# client BINARY COMMAND...
client() (
    # The upgrade step that keeps a script of the last release from waiting.
    if [ "$1" = "$NEW" ]; then export GRAPEVINE_DETACH=true; fi
    "$@" --url "$URL" --user alice 2>>client.log
)

# operator_of SERVER OTHER: prints the binary for history, restart and drain, whose client must not be newer than the server.
operator_of() { if [ "$1" = "$NEW" ]; then echo "$2"; else echo "$1"; fi; }

# reports FILTER BINARY COMMAND...: checks a successful command's JSON output with a jq filter.
reports() {
    client "${@:2}" --json >output.json || die "'${*:3}' exited with status $?"
    jq -e "$1" output.json >/dev/null || die "the output of '${*:3}' does not satisfy $1"
}

# push_site BINARY VERSION: changes one page and waits until every machine has the new version.
push_site() {
    mkdir -p site
    echo "version $2" >site/index.html
    reports ".changed and .version == $2 and .wait.complete" "$1" push site --wait "$TIMEOUT_SECONDS"
}

# Runs a command, and prints how many bytes it and its children wrote to files and sockets.
written_bytes() (
    local shell=$BASHPID
    "$@"
    grep -oP '^wchar: \K\d+' "/proc/$shell/io"
)

# expect_live PEER DIRECTORY HOOKS: checks the live release and every command so far. A failed check is retried, so
# consecutive repeats of a check count once.
expect_live() {
    local hooks
    diff -r "$2" "$1-live/" || die "$1 does not have $2 live"
    hooks=$(awk '!(/^check/ && $0 == last); { last = $0 }' "$1.hooks" | paste -sd,)
    [ "$hooks" = "$3" ] || die "$1 ran '$hooks' instead of '$3'"
}

# publish_and_deploy SERVER OTHER: the server runs one binary; its bridge, client and peer run the other.
publish_and_deploy() {
    local other=$2 hooks='check 1,reload 1' status=0 next=4
    configure_deployment first
    start_cluster "$1" "$other" first
    eventually responds /machines 'map(.state) == ["online", "online"]'

    # Content of 1 MiB or more is pushed as a delta.
    mkdir site
    head -c 3000000 /dev/urandom >site/large.bin
    written_bytes push_site "$other" 1 >written
    (($(<written) > 3000000)) || die "the first push wrote only $(<written) bytes"
    expect_live first site "$hooks"
    cp -r site version-1
    reports '(.changed | not) and .version == 1' "$other" push site
    written_bytes push_site "$other" 2 >written
    (($(<written) < 1000000)) || die "a delta push wrote $(<written) bytes"
    hooks+=',check 2,reload 2'
    expect_live first site "$hooks"
    cp -r site version-2

    touch site/broken
    client "$other" push site --wait "$TIMEOUT_SECONDS" --json >output.json || status=$?
    [ "$status" = 1 ] || die "a rejected push exited with status $status instead of 1"
    jq -e '.wait.counts.failed == 1' output.json >/dev/null || die "a rejected push reported no failed machine"
    expect_live first version-2 "$hooks,check 3"

    # An upgraded peer has the default policy for this table, so the rejected content has become no version.
    if [ "$other" = "$NEW" ]; then next=3; else hooks+=',check 3'; fi
    reports ".version == $next" "$other" rollback site --to 1
    reports ".complete and .version == $next" "$other" status alice/site --wait "$TIMEOUT_SECONDS"
    expect_live first version-1 "$hooks,check $next,reload $next"

    client "$other" pull site pulled --version 2 >>client.log
    diff -r version-2 pulled
    reports "map(.version) | sort == [range(1; $next + 1)]" "$other" history site
    reports 'map(.filename) == ["site"]' "$other" ls
    reports 'map(.state) == ["online", "online"]' "$other" machines
    client "$other" push site/index.html --name spare >>client.log
    client "$other" rm spare >>client.log
    api '/names/site?force=true' -X DELETE
    reports '. == []' "$other" ls
    stop first bridge server
}

# ops PEER PATH: queries the peer's operations listener.
ops() {
    local address
    address=$(grep -s -m1 -oP '\[Ops\].*?\K127\.0\.0\.1:\d+' "$1.log") &&
        curl -fs --noproxy '*' --max-time "$TIMEOUT_SECONDS" "http://$address$2"
}

# A peer becomes ready only after it has reconciled its deployments, so any command of a restart has run by then.
is_ready() { ops "$1" /ready >/dev/null; }

# rolling_upgrade PROCESS...: upgrades a cluster in this order. Files arrive after every step, and the live release stays untouched.
rolling_upgrade() {
    local process peer
    for peer in first second; do configure_deployment "$peer"; done
    start_cluster "$OLD" "$OLD" first second
    eventually responds /machines 'map(.state) == ["online", "online", "online"]'
    mkdir site
    head -c 10M /dev/urandom >site/large.bin
    push_site "$OLD" 1
    stat -c '%N %i' {first,second}-live >links

    for process; do
        upgrade "$process"
        deliver app.conf first second
        reports '.complete and .done == 3' "$OLD" status alice/site --wait "$TIMEOUT_SECONDS"
        for peer in first second; do
            eventually is_ready "$peer"
            expect_live "$peer" site 'check 1,reload 1'
        done
        stat -c '%N %i' {first,second}-live | diff links - || die "upgrading $process replaced a live release"
    done

    push_site "$OLD" 2
    for peer in first second; do expect_live "$peer" site 'check 1,reload 1,check 2,reload 2'; done
    stop first second bridge server
}

# An old peer downloads a large file from a new peer, which has it only in its release.
serve_placed_file() {
    start_cluster "$NEW" "$NEW"
    enrol "$NEW" first peer
    start_peer "$NEW" first "$ENTRY" --deploy '{name = "alice/model", path = "live", hard-links = true}'
    eventually responds /machines 'map(.state) == ["online", "online"]'
    head -c 10M /dev/urandom >model
    client "$NEW" push model --wait "$TIMEOUT_SECONDS" >>client.log
    [ -n "$(find .live.blobs -type f -size 10M)" ] || die "the peer has no placed file"
    enrol "$OLD" old peer
    stop bridge server
    start_peer "$OLD" old "$(address first)"
    exported old model
    stop old first
}
