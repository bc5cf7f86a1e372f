# shellcheck shell=bash
# Tests of the manual's deployments under the packaged peer. SERVICE_TESTS has their order.

# append MACHINE FILE: appends standard input to a file.
append() { on "$1" tee --append "$2"; }

start_nginx() {
    on "$1" sed -i 's|^http {|&\ninclude /etc/nginx/live/*.conf;|' /etc/nginx/nginx.conf
    on "$1" systemctl start nginx
}

# push_nginx DIRECTIVES [FLAG]
push_nginx() {
    as_admin server "mkdir -p nginx
        echo 'server { listen 8080; $1; }' >nginx/site.conf
        grapevine push nginx --name web/nginx --wait 1m ${2:-}"
}

drop_in_allows_a_deployment() {
    start_nginx web1
    push_nginx 'return 201'
    follow web1 "Deployments" 1
    on web1 systemctl reload grapevine-peer
    eventually as_admin server "grep 'Read-only file system' <(grapevine status ci/web/nginx)"

    follow web1 "Deployments" 2 3 4
    eventually prints 201 http_status web1 8080/
    eventually as_admin server "grapevine status ci/web/nginx"
    # The third release makes the peer delete the first, which it does not own.
    push_nginx 'return 202'
    push_nginx 'return 204'
    eventually prints 204 http_status web1 8080/
    prints root:www-data on web1 stat -c %U:%G /etc/nginx/live/site.conf
    eventually prints 2 on web1 sh -c 'find /etc/nginx/.live.releases -name site.conf | wc -l'
}

# web1 has the deployment from operate/systemd.md, and web3 gets the one from guides/deploy-files.md.
nginx_check_rejects_a_broken_release() {
    local name load
    start_nginx web3
    on web1 cat /usr/local/bin/check-nginx | on web3 install /dev/stdin /usr/local/bin/check-nginx
    example guides/deploy-files.md "Check and reload" 1 | append web3 "$CONFIG"
    follow web3 "Deployments" 2 3 4
    eventually prints 204 http_status web3 8080/

    until [ -e "$WORK/reloaded" ]; do http_status web3 8080/ || true; echo; done >"$WORK/nginx-statuses" &
    load=$!
    exits_with 1 push_nginx 'retrun 500' | tee "$WORK/report"
    grep 'failed: check: .*unknown directive "retrun"' "$WORK/report"
    grep 'aborted; all 3 machines are on v3' "$WORK/report"
    # The first failure ends a staged rollout, so only a release without stages is sure to reach both checks.
    exits_with 1 push_nginx 'retrun 501' --now
    for name in web1 web3; do
        as_admin server "grep '$name.* check: .*unknown directive \"retrun\"' <(grapevine status ci/web/nginx)"
        prints 204 http_status "$name" 8080/
    done
    # The check has to open this log and this privileged port before nginx has them.
    push_nginx 'listen 81; access_log /var/log/nginx/site.log; return 200'
    for name in web1 web3; do eventually prints 200 http_status "$name" 81/; done
    # Neither the rejection nor the reload fails a request.
    eventually grep -x 200 "$WORK/nginx-statuses"
    touch "$WORK/reloaded"
    wait "$load"
    prints $'200\n204' sort -u "$WORK/nginx-statuses"
}

# The unit's sandbox puts the data directory and the deployment on different mounts.
large_file_is_stored_once() {
    local version sum used_mib
    echo 'hard-links = true' | append web1 "$CONFIG"
    on web1 systemctl restart grapevine-peer
    as_admin server "head -c 32M /dev/urandom >nginx/model"
    for version in 1 2 3; do
        # The last version leaves the file unchanged.
        if [ "$version" = 2 ]; then as_admin server "echo more >>nginx/model"; fi
        push_nginx "return 20$version"
        sum=$(as_admin server "sha256sum <nginx/model")
        prints "$sum" on web1 sh -c 'sha256sum </etc/nginx/live/model'
        prints root:www-data on web1 stat -c %U:%G /etc/nginx/live/model
        used_mib=$(on web1 du -smc /etc/nginx/live/ /var/lib/grapevine | tail -n 1 | cut -f 1)
        ((used_mib < 40)) || die "version $version takes $used_mib MiB"
    done
    eventually prints 1 on web1 sh -c 'find /etc/nginx -size +31M -printf "%i\n" | sort -u | wc -l'
}

# install_application NAME: sets up a unit on web2 that a `reload` command restarts. The peer gets no capabilities.
install_application() {
    on web2 useradd --system "$1"
    on web2 install -d -o grapevine "/srv/$1"
    append web2 "/etc/systemd/system/$1.service" <<UNIT
[Unit]
StartLimitIntervalSec=0

[Service]
Restart=on-failure
RestartSec=5
User=$1
WorkingDirectory=/srv/$1/live
ExecStart=/srv/$1/live/.venv/bin/python -m $1
UNIT
    on web2 mkdir -p /etc/systemd/system/grapevine-peer.service.d
    printf '%s\n' '[Service]' "ReadWritePaths=/srv/$1" "SupplementaryGroups=$1 systemd-journal" |
        append web2 "/etc/systemd/system/grapevine-peer.service.d/$1.conf"
    as_admin web2 "$(example operate/systemd.md "Deployments" 3 | sed "s/50-grapevine/50-$1/; s/nginx/$1/; s/reload/restart/")"
    follow web2 "Deployments" 4
    prints "" property web2 peer AmbientCapabilities
    eventually prints 200 http_status web2 9751/health
}

# The release supplies the directory "uploads" and the file "settings.ini", and lacks "data" and "shop.db".
service_writes_to_shared_paths() {
    local push="grapevine push ./shop --wait" version path written=(uploads/new uploads/avatars/{default,new} data/new settings.ini shop.db)
    as_admin server "mkdir -p shop/uploads/avatars
        touch shop/uploads/avatars/default shop/settings.ini
        python3 -m venv --without-pip shop/.venv"
    as_admin server "cat >shop/shop.py" <<PYTHON
import pathlib, signal

if __name__ == "__main__":
    for path in "${written[*]}".split():
        with open(path, "a") as file:
            file.write(pathlib.Path("version").read_text())
    signal.pause()
PYTHON
    {
        printf '%s\n' '[[peer.deploy]]' 'name = "ci/shop"' 'path = "/srv/shop/live"' 'reload = ["systemctl", "restart", "shop"]'
        example guides/define-a-service.md "Keep data across releases" 1 | sed 's/^shared = \[/&"settings.ini", "shop.db", /'
    } | append web2 "$CONFIG"
    install_application shop

    # The third release makes the peer delete the first.
    for version in 1 2 3; do
        as_admin server "echo $version >shop/version && $push"
        for path in "${written[@]}"; do eventually prints "$(seq "$version")" on web2 cat "/srv/shop/live/$path"; done
    done
    prints shop on web2 stat -c %U /srv/shop/.live.shared/data/new
    prints "" on web2 find /srv/shop/.live.shared -mindepth 1 '(' ! -group shop -o -perm -o=w ')'
    eventually prints 2 on web2 sh -c 'find /srv/shop/.live.releases -name shop.py | wc -l'
    as_admin server "$push --exclude /uploads"
}

# push_application STATEMENT: pushes a web server that first runs the Python statement.
push_application() {
    as_admin server "cat >site/site_app.py && grapevine push site --name web/site --wait 2m" <<PYTHON
import http.server, os, sys

$1
print("drained:", os.path.exists("/srv/site/drained"), flush=True)
http.server.HTTPServer(("127.0.0.1", 8080), http.server.SimpleHTTPRequestHandler).serve_forever()
PYTHON
}

# A deployment without `unit`, whose own `health` reads the journal.
crashing_release_is_reverted() {
    as_admin server "mkdir site && touch site/healthz && python3 -m venv --without-pip site/.venv"
    # With the drain, the revert comes within the 10 seconds of systemd's default start limit.
    append web2 "$CONFIG" <<'TOML'
[[peer.deploy]]
name = "ci/web/site"
path = "/srv/site/live"
reload = ["systemctl", "restart", "site"]
drain = ["sh", "-c", "touch /srv/site/drained && sleep 2"]
undrain = ["sh", "-c", "rm -f /srv/site/drained && sleep 1"]
health = ["sh", "-c", "curl -fsS http://127.0.0.1:8080/healthz || { journalctl -u site -n 10 -o cat; exit 1; }"]
timeout = "5s"
TOML
    install_application site
    # Python has its own module "site".
    on web2 sed -i 's/-m site$/-m site_app/' /etc/systemd/system/site.service
    on web2 systemctl daemon-reload
    push_application pass

    # Starts the limit's interval with the crashing release.
    on web2 systemctl reset-failed site
    exits_with 1 push_application 'sys.exit("failed to open the database")' | tee "$WORK/report"
    exits_with 1 grep 'may be down' "$WORK/report"
    grep 'failed to open the database' "$WORK/report"
    prints 200 http_status web2 8080/healthz
    eventually on web2 test ! -e /srv/site/drained
    prints $'drained: True\ndrained: True' on web2 journalctl --unit site --output cat --grep drained
    push_application pass
}
