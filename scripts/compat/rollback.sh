# shellcheck shell=bash
# Upgrades a cluster, uses what the old release lacks, and returns to that release with the steps in operate/upgrades.md.
# The peer "first" deploys web/site at srv/live with shared paths, and the peer "second" only exports.

UPGRADING=$PWD/docs/operate/upgrades.md
RESTORE_STEPS='To 0.2.0 or 0.1.0'

# follow BINARY PAGE HEADING NUMBER [PEER]: runs a block of the manual with this scenario's directories and server.
follow() {
    local block
    block=$(manual_block "${@:2:3}") || exit
    block=$(sed "s/grapevine-data/server/g; s/peer-data/${5:-}/g; s|http://localhost:8000|$URL|" <<<"$block")
    mkdir -p bin
    ln -sf "$1" bin/grapevine
    PATH=$PWD/bin:$PATH GRAPEVINE_URL=$URL GRAPEVINE_USER=alice GRAPEVINE_DATA_DIR=server no_proxy="*" \
        bash -euc "$block" >>manual.log 2>&1 ||
        die "block $4 under '$3' failed: $(tail -n 3 manual.log)"
}

# Uses every key that the manual's table names.
configure_newest() {
    cat >first.toml <<TOML
[peer]
ops-listen = "127.0.0.1:0"
zone = "edge"

[[peer.deploy]]
name = "alice/web/site"
path = "srv/live"
shared = ["uploads", "var/data"]
hard-links = true
reload = ["sh", "-c", 'cat index.html uploads/photo var/data/rows 2>&1 | paste -sd " " >>"\$0"', "$PWD/first.hooks"]
health = ["true"]
drain = ["true"]
undrain = ["true"]
canary = true
TOML
}

# Removes what the manual's table lists for $RELEASE, if it has a row. The table of deployments is the last in the file.
remove_rejected_keys() {
    local key
    grep -q "^| $RELEASE |.*\`" "$UPGRADING" || return 0
    sed -n "/^| Return to |/,/^| $RELEASE |/p" "$UPGRADING" | grep -oP "\`\K[][a-z.][][a-z.-]*(?=\`)" | while read -r key; do
        if [ "$key" = '[[peer.deploy]]' ]; then sed -i '/^\[\[peer.deploy/,$d' first.toml; else sed -i "/^$key =/d" first.toml; fi
    done
}

# publish_site BINARY PAGE [FLAG...]
publish_site() {
    echo "$2" >site/index.html
    client "$1" push site --name web/site --wait "$TIMEOUT_SECONDS" "${@:3}" >>client.log ||
        die "the push of '$2' failed: $(tail -n 1 client.log)"
}

# expect_site PAGE: checks that the live release has the page and the service's data, and has had both since its reload.
expect_site() {
    local expected="$1 photo rows"
    [ "$(cat srv/live/{index.html,uploads/photo,var/data/rows} | paste -sd ' ')" = "$expected" ] ||
        die "the live release does not have '$expected'"
    [ "$(tail -n 1 first.hooks)" = "$expected" ] || die "the last reload saw '$(tail -n 1 first.hooks)'"
    if grep -v ' photo rows$' first.hooks; then die "a reload did not see the shared data"; fi
}

lacks_condition() { responds /ready "all(.conditions[]; .name != \"$1\")" 2>/dev/null; }

upgrade_and_use_new_features() {
    local backup=$OLD
    # Release 0.1.0 has no backup command.
    if is_legacy; then backup=$NEW; fi
    start_cluster "$OLD" "$OLD" first second
    deliver app.conf first second
    deliver deleted.conf first second
    stop first second bridge server
    follow "$backup" "${UPGRADING%/*}/backup.md" "Back up a server" 1
    configure_newest
    start_server "$NEW"
    start_bridge "$NEW"
    start_peer "$NEW" first "$ENTRY"
    start_peer "$NEW" second "$ENTRY"
    eventually responds /machines 'map(.state) == ["online", "online", "online"]'

    deliver app.conf first second
    api "/files/$(<deleted.conf.id)" -X DELETE -H 'If-Match: *'
    # The release has a file in one shared path, and lacks the other's parent.
    mkdir -p site/uploads
    touch site/uploads/.keep
    head -c 10M /dev/urandom >site/large.bin
    publish_site "$NEW" one
    echo photo >srv/live/uploads/photo
    echo rows >srv/live/var/data/rows
    : >first.hooks
    client "$NEW" policy web/site --stages 1 --soak 0 --max-parallel 50% --max-failures 10% >>client.log
    publish_site "$NEW" two
    api /files | jq -er '.[] | select(.filename == "web/site").id' >site.id
    compgen -G 'first/contents/*.layers' >/dev/null || die "the peer has no layered blob"
    compgen -G 'srv/.live.blobs/*/*' >/dev/null || die "the peer has no placed file"
    expect_site two
}

restore_old_server() {
    stop server
    follow "$NEW" "$UPGRADING" "$RESTORE_STEPS" 1
    start_server "$OLD" --peer "$(address second)"
    eventually recovers_site
    eventually lacks_condition catalogue_behind
    eventually lacks_condition bad_contents
}

recovers_site() {
    follow "$OLD" "$UPGRADING" "$RESTORE_STEPS" 2
    responds "/files/$(<site.id)/meta" '.version == 2' 2>/dev/null
}

roll_back() {
    local peer
    say "$RELEASE: rollback from the working tree"
    begin rollback
    upgrade_and_use_new_features

    remove_rejected_keys
    if has_policies; then
        if ! has_turns; then follow "$NEW" "$UPGRADING" "To 0.3.0" 1; fi
        stop server
        start_server "$OLD"
    else
        restore_old_server
        if ! is_legacy; then
            manual_block "$UPGRADING" "$RESTORE_STEPS" 3 | sed 's|uploads data|uploads var/data|' >>first.toml
        fi
    fi
    stop bridge
    start_bridge "$OLD"
    for peer in first second; do
        stop "$peer"
        if [ "$peer" = first ] && ! has_turns; then rm -r srv/.live.blobs; fi
        if ! has_policies; then follow "$OLD" "$UPGRADING" "$RESTORE_STEPS" 4 "$peer"; fi
        start_peer "$OLD" "$peer" "$ENTRY"
    done
    check_rolled_back
    stop first second bridge server
}

check_rolled_back() {
    local peer hash
    api "/files/$(<app.conf.id)" | cmp - app.conf
    responds /files 'all(.filename != "deleted.conf")' || die "a deleted file has returned"
    api "/files/$(<site.id)" >site.tar
    tar -xOf site.tar large.bin | cmp - site/large.bin
    deliver app.conf first second
    if ! is_legacy; then reports '.complete' "$OLD" status alice/web/site --wait "$TIMEOUT_SECONDS"; fi
    if ! has_policies; then
        hash=$(api "/files/$(<site.id)/meta" | jq -er .content_hash)
        for peer in first second; do eventually cmp -s site.tar "$peer/contents/$hash"; done
        if find first second -name '*.layers*' | grep .; then die "layered blobs still take space"; fi
    fi
    expect_site two
    if is_legacy; then return; fi
    # The second push makes the peer delete the last release that the working tree unpacked.
    if has_policies; then publish_site "$OLD" three; else publish_site "$OLD" three --allow-kind-change; fi
    expect_site three
    publish_site "$OLD" four
    expect_site four
}
