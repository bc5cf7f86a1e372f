#!/usr/bin/env bash
# Compares `grapevine backup` with `cp -a` on a server that is receiving uploads.
#
#   scripts/bench-backup.sh BINARY [FILES] [KIB] [RUNS]
set -euo pipefail

binary=$(realpath "$1") files=${2:-20000} kib=${3:-4} runs=${4:-5}
work=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"

"$binary" cluster init >/dev/null
"$binary" serve --peers 0 --port 0 --peer-port 0 2>server.log &
pids+=($!)
until url=$(grep -om1 'http://[0-9.:]*' server.log); do sleep 0.1; done

# Prints a curl configuration with one upload of distinct content for each number in a range.
uploads() {
    local padding number
    padding=$(head -c $((kib * 768)) /dev/urandom | base64 -w0)
    for number in $(seq "$1" "$2"); do
        echo "$number${padding:${#number}}" >"source/$number"
        printf 'url = %s/files\nheader = "X-User-Id: bench"\nform = uploaded=@source/%s\n' "$url" "$number"
        printf 'output = /dev/null\nwrite-out = "%%{http_code}\\n"\nsilent\nnext\n'
    done | sed '$d'
}

seconds() {
    local TIMEFORMAT=%R
    sync
    { time "$@" >/dev/null 2>&1; } 2>&1
}

# A live directory changes during the copy, so cp may report vanished files.
copy() { cp -a grapevine-data "$1" || true; }
copy_and_sync() { copy "$1" && sync -f "$1"; }

mkdir source
uploads 1 "$files" >initial.curl
uploads $((files + 1)) $((files + 6000)) >load.curl
curl --no-progress-meter --parallel --parallel-max 16 --config initial.curl >statuses
stdbuf -oL curl --rate 50/s --config load.curl >>statuses &
pids+=($!)

echo "run  cp -a  cp -a and sync  backup  repeated backup  (seconds)"
for run in $(seq "$runs"); do
    plain=$(seconds copy "plain-$run")
    synced=$(seconds copy_and_sync "synced-$run")
    first=$(seconds "$binary" backup "backup-$run")
    repeated=$(seconds "$binary" backup "backup-$run")
    echo "$run  $plain  $synced  $first  $repeated"
done
kill "${pids[1]}" || { echo "error: the upload load ended early; use fewer runs" >&2 && exit 1; }
"$binary" backup --verify "backup-$runs"
echo "uploads: $(grep -c . statuses), failed: $(grep -cv '^201$' statuses || true)"
