# shellcheck shell=bash
# Pushes that are large enough to be prefetched, to two new peers in a zone and an old peer. Before 0.3.0, a peer has
# no zone and ignores the announcements. The old peer must then supply a newcomer in that zone without the server.

zoned_fleet() {
    say "$RELEASE: prefetching and zones beside an old peer"
    begin zones
    start_cluster "$NEW" "$NEW"
    local peer zone=()
    if has_policies; then zone=(--zone edge); fi
    for peer in near far; do
        enrol "$NEW" "$peer" peer
        start_peer "$NEW" "$peer" "$ENTRY" --zone edge
    done
    enrol "$OLD" old peer
    start_peer "$OLD" old "$ENTRY" "${zone[@]}"
    eventually responds /machines 'map(.state) == ["online", "online", "online", "online"]'
    for _ in 1 2; do
        head -c 6M /dev/urandom >>image
        client "$NEW" push image --wait "$TIMEOUT_SECONDS" --accept-legacy >>client.log
        for peer in near far old; do exported "$peer" image; done
    done
    # A 0.1.0 peer forwards no signatures, so a newcomer cannot trust what it learns only from that peer.
    if is_legacy; then
        stop old near far bridge server
        return
    fi
    enrol "$NEW" newcomer peer
    stop bridge server near far
    start_peer "$NEW" newcomer "$(address old)" --zone edge
    exported newcomer image
    stop old newcomer
}
