# shellcheck shell=bash
# Tests of the static binaries, in roots that contain nothing else. They continue from INSTALLER_TESTS.

# shellcheck disable=SC2034 # read by run.sh
STATIC_TESTS=(
    readme_example_runs_without_a_c_library
    names_and_certificates_are_found_without_a_c_library
    other_cpu_joins_and_deploys_under_qemu
)

is_static() { ! dpkg-deb --field "$PACKAGES"/grapevine_*.deb Depends | grep -q libc6; }

# extract_binary CPU FILE
extract_binary() { tar -xOf "$RELEASE"/grapevine-*-"$1".tar.gz --wildcards '*/bin/grapevine' | install -D /dev/stdin "$2"; }

in_bare() { nsenter --net=/run/netns/bare "${CLEAN_ENV[@]}" "$@"; }

bare_grapevine() { in_bare chroot "$WORK/bare" /grapevine "$@"; }

readme_example_runs_without_a_c_library() {
    local root=$WORK/bare example
    add_host bare 10.0.0.26
    extract_binary "$(uname -m)" "$root/grapevine"
    bare_grapevine serve >"$WORK/bare.log" 2>&1 &
    eventually prints 200 http_status bare 8000/ready
    prints 200 http_status bare 8000/ui/
    prints 200 http_status bare 8000/manual/
    manual_block README.md "The system underneath" 1 | in_bare bash -e
    # The README's last peer, without the two before it.
    example=$(manual_block README.md "The system underneath" 2 | tail -n 1 | sed s/9202/9001/)
    in_bare bash -ec "chroot $root /$example --once"
    cmp README.md "$root/machine-files/alice/README.md"
}

names_and_certificates_are_found_without_a_c_library() {
    local root=$WORK/bare
    bare_grapevine serve --data-dir tls --peers 0 --port 8443 --peer-port 9443 --tls-self-signed \
        --allowed-host listed,short >"$WORK/bare-tls.log" 2>&1 &
    in_bare chroot "$ROOTS/machine" dnsmasq --keep-in-foreground --no-resolv --no-hosts --pid-file --user=root \
        --local=/test/ --host-record=short.corp.test,127.0.0.1 &
    mkdir -p "$root/etc/ssl/certs"
    echo "127.0.0.1 listed" >"$root/etc/hosts"
    printf 'nameserver 127.0.0.1\nsearch other.test corp.test\n' >"$root/etc/resolv.conf"
    eventually cp "$root/tls/tls-ca.crt" "$root/etc/ssl/certs/ca-certificates.crt"
    eventually bare_grapevine ls --user alice --url https://listed:8443
    eventually bare_grapevine ls --user alice --url https://short:8443
}

other_cpu_joins_and_deploys_under_qemu() {
    local root=$WORK/emulated cpu=aarch64
    if [ "$(uname -m)" = aarch64 ]; then cpu=x86_64; fi
    add_host emulated 10.0.0.27
    extract_binary "$cpu" "$root/grapevine"
    cp "/usr/bin/qemu-$cpu-static" "$root/qemu"
    nsenter --net=/run/netns/emulated "${CLEAN_ENV[@]}" GRAPEVINE_INVITATION="$(invitation_in "$(install_line)")" \
        chroot "$root" /qemu /grapevine peer --host 0.0.0.0 --port 9001 --data-dir /data --machine-name emulated \
        --deploy admin/app=/srv/live >"$WORK/emulated.log" 2>&1 &
    eventually is_online emulated
    as_admin main "head -c 5M /dev/urandom >app/large && grapevine push app --wait 1m"
    on main cat /home/admin/app/large | cmp - "$root/srv/live/large"
}
