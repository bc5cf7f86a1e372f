# shellcheck shell=bash
# Pushes that are large enough to be prefetched, to two new peers and an old one in one zone. The old peer must then supply a
# newcomer in that zone without the server.

zoned_fleet() {
    local peer
    start_cluster "$NEW" "$NEW"
    for peer in near far; do
        enrol "$NEW" "$peer" peer
        start_peer "$NEW" "$peer" "$ENTRY" --zone edge
    done
    enrol "$OLD" old peer
    start_peer "$OLD" old "$ENTRY" --zone edge
    eventually responds /machines 'map(.state) == ["online", "online", "online", "online"]'
    for _ in 1 2; do
        head -c 6M /dev/urandom >>image
        client "$NEW" push image --wait "$TIMEOUT_SECONDS" >>client.log
        for peer in near far old; do exported "$peer" image; done
    done
    enrol "$NEW" newcomer peer
    stop bridge server near far
    start_peer "$NEW" newcomer "$(address old)" --zone edge
    exported newcomer image
    stop old newcomer
}
