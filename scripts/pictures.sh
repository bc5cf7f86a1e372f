#!/usr/bin/env bash
# Regenerates the pictures in docs/pictures from a running overlay.
# Needs the packages chromium, chromium-driver and webp, and a binary (make build, or make run).
# It listens on twelve ports from PORT (default 18080).
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/say.sh

target=${CARGO_TARGET_DIR:-target}
binary=${1:-$target/debug/grapevine}
[ -x "$binary" ] || die "$binary not found; pass its path: scripts/pictures.sh BINARY"
# With the features of the other builds, whose dependencies it can then use.
cargo build -q -p dashboard -p grapevine-test-features --example ripple
port=${PORT:-18080}
work=$(mktemp -d)
"$binary" serve --port "$port" --peer-port "$((port + 1))" --peers 0 --data-dir "$work/data" >"$work/log" 2>&1 &
pids=($!)
trap 'kill "${pids[@]}"; wait || true; rm -rf "$work"' EXIT

api=http://127.0.0.1:$port
# until COMMAND...: waits until it succeeds, at most a minute.
until_so() {
    for _ in $(seq 300); do
        if "$@"; then return; fi
        sleep 0.2
    done
    die "timed out waiting for: $*"
}
answers() { curl -sf "$api/ready" >"$work/ready"; }
is_everywhere() { curl -s -H 'X-User-Id: alice' "$api/files?limit=1" | grep -q "\"done\":${#machines[@]},"; }
upload() {
    head -c "$2" /dev/urandom | curl -sf -o "$work/answer" -H 'X-User-Id: alice' -F "uploaded=@-;filename=$1" "$api/files"
    until_so is_everywhere
}

until_so answers
machines=(web-{1..4} api-{1..2} db-{1..2} cache-{1..2} edge-{ams,nyc})
for name in "${machines[@]}"; do
    "$binary" peer --port 0 --peer "127.0.0.1:$((port + 1))" --machine-name "$name" --data-dir "$work/$name" >"$work/$name.log" 2>&1 &
    pids+=($!)
done
say "started ${#machines[@]} peer processes"
upload notes.txt 2000
upload song.ogg 3000000
upload model.onnx 9000000
upload release.tar 400000
curl -sf "$api/recording?format=9" | "$target/debug/examples/ripple" >docs/pictures/ripple.svg

# picture FILE PLACE FLAG...
picture() {
    local file=$1 place=$2
    shift 2
    chromium --headless --no-sandbox --hide-scrollbars --user-data-dir="$work/chromium" --window-size=1280,860 \
        --virtual-time-budget=4000 --screenshot="docs/pictures/$file" "$@" "$api/ui/$place" >"$work/chromium.log" 2>&1 || die "$(cat "$work/chromium.log")"
    say "docs/pictures/$file"
}
latest=$(curl -s -H 'X-User-Id: alice' "$api/files?limit=1" | cut -d '"' -f 4)
picture dashboard.png "#live/$latest"
picture files.png "#files"

# A staged rollout to six more machines, after an aborted one.
mkdir "$work/nginx"
for name in app-{1..6}; do
    cat >"$work/$name.toml" <<EOF
[[peer.deploy]]
name = "ci/web/nginx"
path = "$work/$name-live/current"
check = ["sh", "-c", "if grep -q http4 site.conf; then echo unknown directive http4 >&2; exit 1; fi"]
health = ["test", "-s", "site.conf"]
EOF
    "$binary" peer --config "$work/$name.toml" --port 0 --peer "127.0.0.1:$((port + 1))" --machine-name "$name" \
        --data-dir "$work/$name" >"$work/$name.log" 2>&1 &
    pids+=($!)
done
client() { GRAPEVINE_URL=$api GRAPEVINE_USER=ci "$binary" "$@" >>"$work/client.log" 2>&1; }
# publish MESSAGE LINES FLAG...
publish() {
    printf 'listen 443 ssl;\n%b\nroot /srv/www;\n' "$2" >"$work/nginx/site.conf"
    client push "$work/nginx" --name web/nginx -m "$1" "${@:3}"
}
is_deployed() { [ "$(curl -s "$api/machines?deploys=ci/web/nginx" | grep -o '"state":"online"' | wc -l)" = 6 ]; }
is_in_second_stage() { curl -s "$api/releases" | grep -q '"healthy":1,"trying":2'; }
until_so is_deployed
publish "Serve the site" 'keepalive_timeout 10;' --wait 1m
publish "Keep connections open" 'keepalive_timeout 30;' --wait 3m
client policy web/nginx --stages 1,50%,100% --max-parallel 2 --soak 15s
publish "Enable HTTP/3" 'listen 443 http4;' --wait 1m || true
publish "Enable HTTP/3" 'listen 443 quic reuseport;\nkeepalive_timeout 65;' --detach
until_so is_in_second_stage
picture releases.png "#releases/ci/web/nginx"
picture dark.png "#live" --blink-settings=preferredColorScheme=0

# The demonstration, while it aborts a broken release.
api=http://127.0.0.1:$((port + 10))
"$binary" serve --demo --port "$((port + 10))" --peer-port "$((port + 11))" --data-dir "$work/demo" >"$work/demo.log" 2>&1 &
pids+=($!)
chromedriver --port="$((port + 9))" --allowed-ips=127.0.0.1 >"$work/chromedriver.log" 2>&1 &
pids+=($!)
is_live() { curl -s "$api/releases" | grep -q '"counts":{"live":5}'; }
until_so is_live
python3 scripts/animate.py "http://127.0.0.1:$((port + 9))" "$api/ui/" docs/pictures/abort.webp
say docs/pictures/abort.webp
