# shellcheck shell=bash
# A changed chunk travels as a patch against the previous version.

received_bytes() { ops "$1" /metrics | grep -oP '^grapevine_transfer_received_bytes_total \K\d+'; }

# patched_download SERVER OTHER: the server, which is the only source, runs one binary; the client and the peer run
# the other.
patched_download() {
    local other=$2 whole patched
    printf '%s\n' '[peer]' 'ops-listen = "127.0.0.1:0"' >first.toml
    start_cluster "$1" "$other" first
    eventually responds /machines 'map(.state) == ["online", "online"]'

    head -c 6M /dev/urandom | base64 -w 4000 | sed 's/^/1/' >image
    reports '.wait.complete' "$other" push image --wait "$TIMEOUT_SECONDS"
    exported first image
    whole=$(received_bytes first)

    # One byte changes in every block of 4 KiB, so only patches can save anything.
    sed -i 's/^1/2/' image
    reports '.version == 2 and .wait.complete' "$other" push image --wait "$TIMEOUT_SECONDS"
    exported first image
    patched=$(($(received_bytes first) - whole))
    ((patched > 0 && patched < whole / 10)) || die "the second version took $patched bytes, and the first $whole"

    # The data moves, as that of a renamed file does.
    { tail -n +1001 image && head -n 1000 image; } | sed 's/^2/3/' >moved
    mv moved image
    reports '.version == 3 and .wait.complete' "$other" push image --wait "$TIMEOUT_SECONDS"
    exported first image
    stop first bridge server
}
