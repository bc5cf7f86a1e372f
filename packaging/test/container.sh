# shellcheck shell=bash
# A stand-in for a container engine: applies the Containerfile's last stage to a Debian root and runs it in a chroot.
# Supports ENV without quotes, and ENTRYPOINT and HEALTHCHECK as JSON arrays without spaces or commas in an element.

IMAGE=$WORK/image
IMAGE_ENV=()

last_stage() {
    sed '/^#/d; /^$/d' packaging/Containerfile | sed ':join; /\\$/ { N; s/\\\n//; b join }' | tac | sed '/^FROM /,$d' | tac
}

json_words() { sed 's/^[^[]*\[//; s/[]",]//g' <<<"$1"; }

# copy_from_build PATH MODE TARGET: the build stage does not run here, so the tarball's PATH stands in for its output.
copy_from_build() {
    tar -xOf "$PACKAGES"/grapevine-*.tar.gz --wildcards "*/$1" | install -D -m "$2" /dev/stdin "$IMAGE$3"
}

build_image() {
    local instruction arguments words
    say "applying the Containerfile's last stage"
    overlay "$ROOTS/minimal" "$IMAGE"
    while read -r instruction arguments; do
        read -ra words <<<"$arguments"
        case "$instruction $arguments" in
            "RUN "*) provision "$IMAGE" "$arguments" </dev/null ;;
            "COPY --from=build "*/release/grapevine" "*) copy_from_build bin/grapevine 755 "${words[2]}" ;;
            "COPY --from=build /src/THIRD-PARTY-NOTICES.gz "*)
                copy_from_build share/doc/grapevine/THIRD-PARTY-NOTICES.gz 644 "${words[2]}"
                ;;
            "COPY "*) install -D -m 644 "${words[0]}" "$IMAGE${words[1]}" ;;
            "ENV "*) IMAGE_ENV+=("${words[@]}") ;;
            "USER "*) IMAGE_USER=$arguments ;;
            "VOLUME "*) IMAGE_VOLUME=$arguments ;;
            "HEALTHCHECK "*) read -ra IMAGE_HEALTHCHECK <<<"$(json_words "$arguments")" ;;
            "ENTRYPOINT "*) read -ra IMAGE_ENTRYPOINT <<<"$(json_words "$arguments")" ;;
            "EXPOSE "* | "CMD "*) ;;
            *) die "packaging/test/container.sh does not support the instruction $instruction" ;;
        esac
    done < <(last_stage)
}

# create_container NAME ADDRESS: creates a read-only root with a /tmp, and copies the volume to $WORK/NAME.volume.
create_container() {
    local root=$WORK/$1
    add_host "$1" "$2"
    cp -a "$IMAGE$IMAGE_VOLUME" "$root.volume"
    mkdir "$root"
    mount --bind -o ro "$IMAGE" "$root"
    mount --bind "$root.volume" "$root$IMAGE_VOLUME"
    mount -t tmpfs tmpfs "$root/tmp"
}

# in_container NAME [VARIABLE=VALUE]... COMMAND...: runs a command as PID 1, with the image's user and environment.
# FS_GROUP adds a supplementary group.
in_container() {
    nsenter --net="/run/netns/$1" "${CLEAN_ENV[@]}" "${IMAGE_ENV[@]}" \
        unshare --pid --fork --root "$WORK/$1" --mount-proc \
        setpriv --reuid "${IMAGE_USER%:*}" --regid "${IMAGE_USER#*:}" --groups "${FS_GROUP:-${IMAGE_USER#*:}}" \
        --no-new-privs --bounding-set -all env "${@:2}"
}

run_container() { in_container "$1" "${IMAGE_ENTRYPOINT[@]}" "${@:2}"; }

is_healthy() { in_container "$1" "${IMAGE_HEALTHCHECK[@]}"; }

# The background job of each running container.
declare -A CONTAINERS=()

# start_container NAME ARGUMENT...
start_container() {
    run_container "$@" >>"$WORK/$1.container-log" 2>&1 &
    CONTAINERS[$1]=$!
    eventually is_healthy "$1"
}

# Sends SIGTERM to the container's PID 1, and returns its exit status.
stop_container() {
    local pid
    for pid in $(ip netns pids "$1"); do
        if grep -qE '^NSpid:.*\s1$' "/proc/$pid/status"; then kill -TERM "$pid"; fi
    done
    eventually prints "" ip netns pids "$1"
    wait "${CONTAINERS[$1]}"
}

show_container_logs() {
    local name
    for name in "${!CONTAINERS[@]}"; do
        echo "--- log of $name"
        tail -n 15 "$WORK/$name.container-log"
    done
}
