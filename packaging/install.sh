#!/bin/sh
# Installs or upgrades Grapevine, joins a cluster and starts the service. scripts/package.sh fills in the two values below.
set -eu
umask 022
export LC_ALL=C PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

VERSION=@VERSION@
CHECKSUMS='
@CHECKSUMS@
'

CONFIG=/etc/grapevine/grapevine.toml
# A copy of the HTTPS CA's certificate, because only the service can enter the data directory.
CA_FILE=/etc/grapevine/https-ca.crt
DATA=/var/lib/grapevine
DOWNLOADS=/var/lib/grapevine-downloads
# Exists from the first change until the services have restarted, so that the next run completes an interrupted one.
UNFINISHED=/var/lib/grapevine-install.unfinished
DROP_IN=/etc/systemd/system/grapevine-peer.service.d/unconfined.conf
OPENRC_SETTINGS=/etc/conf.d/grapevine-peer
ROLES='server peer bridge'
# How long to wait for another dpkg, and for the server to list the machine.
PATIENCE_S=60
# How long to retry a download while the server is busy with other machines.
BUSY_S=900

usage() {
    cat <<END
Installs or upgrades Grapevine $VERSION. Run it as root.

Usage: sh install.sh [OPTION]...

  --from URL|DIR          where the release files are (default: this script's directory)
  --invitation-file FILE  join with the invitation in FILE, or - for standard input (default: \$GRAPEVINE_INVITATION)
  --server                create a cluster and an admin token, and offer the release files to new machines
  --https                 with --server: serve the API over HTTPS, and print the variables that a client needs
  --zone NAME             data centre or availability zone
  --machine-name NAME     name in the cluster (default: the host name)
  --export                export every file to /srv/grapevine
  --config-from OWNER/NAME
                          take deployments from this published directory; its publisher can run commands as the peer
  --unconfined            run the peer and its commands as root, without the sandbox
  --confined              undo --unconfined
  --uninstall             remove the program, and keep the configuration and the data
END
}

say() { printf '%s\n' "$*"; }
have() { command -v "$1" >/dev/null 2>&1; }

# fail MESSAGE [STATUS]
fail() {
    printf 'install.sh: error: %s\n' "$1" >&2
    exit "${2:-1}"
}

# attempt PURPOSE COMMAND...: runs a command quietly. If it fails, so does the script, with the command's last line.
attempt() {
    purpose=$1
    shift
    "$@" >"$WORK/log" 2>&1 </dev/null || fail "failed to $purpose: $(grep . "$WORK/log" | tail -n 1 |
        sed "s/^grapevine: error: //; s|$WORK/config|${CONFIG##*/}|; s/ (from GRAPEVINE_CLUSTER_INVITATION)//")"
}

parse_arguments() {
    FROM=$(dirname "$0")
    INVITATION=${GRAPEVINE_INVITATION:-}
    INVITATION_FILE=
    ZONE=
    MACHINE_NAME=
    CONFIG_FROM=
    UNCONFINED=false
    CONFINED=false
    ACTION=install
    EXPORTS=false
    HTTPS=false
    case $* in
        *gv1.*) fail "pass the invitation on standard input, in a file or in GRAPEVINE_INVITATION, because sudo logs arguments" 2 ;;
    esac
    while [ $# -gt 0 ]; do
        case $1 in
            --from=* | --invitation-file=* | --zone=* | --machine-name=* | --config-from=*)
                joined=$1
                shift
                set -- "${joined%%=*}" "${joined#*=}" "$@"
                continue
                ;;
            --from | --invitation-file | --zone | --machine-name | --config-from)
                case ${2:-} in '' | --*) fail "$1 needs a value" 2 ;; esac
                case $1 in
                    --from) FROM=${2%/} ;;
                    --invitation-file) INVITATION_FILE=$2 ;;
                    --zone) ZONE=$2 ;;
                    --machine-name) MACHINE_NAME=$2 ;;
                    --config-from) CONFIG_FROM=$2 ;;
                esac
                shift
                ;;
            --server) ACTION=server ;;
            --https) HTTPS=true ;;
            --uninstall) ACTION=uninstall ;;
            --export) EXPORTS=true ;;
            --unconfined) UNCONFINED=true CONFINED=false ;;
            --confined) CONFINED=true UNCONFINED=false ;;
            -h | --help) usage && exit ;;
            --label | --label=*) fail "labels come from the invitation; pass --label to 'grapevine cluster invite'" 2 ;;
            *) fail "unknown argument $1; see --help" 2 ;;
        esac
        shift
    done
    case $ZONE$MACHINE_NAME$CONFIG_FROM in
        *[\"\\[:cntrl:]]*) fail "a zone or name cannot contain quotes, backslashes or control characters" 2 ;;
    esac
    # The commands below must read the service's configuration, not the caller's.
    for variable in $(env | sed -n 's/^\(GRAPEVINE_[A-Z0-9_]*\)=.*/\1/p'); do unset "$variable"; done
}

# Prints the first invitation that is not commented out. One that reaches the end of its line may continue on the next.
find_invitation() {
    tr -cd '\t\n -~' | awk '
        /^[ \t]*#/ { next }
        !found && !match($0, /gv1\./) { next }
        found && !/^[ \t>]*[_-]*[A-Za-z0-9][A-Za-z0-9_-]*(["\047]|[ \t]*([|\\]|$))/ { exit }
        {
            rest = found ? $0 : substr($0, RSTART + 4)
            sub(/^[ \t>]*/, "", rest)
            match(rest, /^[A-Za-z0-9_=-]*/)
            found = (found ? found : "gv1.") substr(rest, 1, RLENGTH)
            if (substr(rest, RLENGTH + 1) !~ /^[ \t\\]*$/) exit
        }
        END { print found }'
}

# Accepts the whole command that `cluster invite` prints, and a file with a byte order mark or CRLF.
read_invitation() {
    case $INVITATION_FILE in
        '') [ -n "$INVITATION" ] || return 0 ;;
        -) INVITATION=$(tr -d '\000') ;;
        *) INVITATION=$({ tr -d '\000' <"$INVITATION_FILE"; } 2>/dev/null) || fail "failed to read $INVITATION_FILE" 2 ;;
    esac
    INVITATION=$(say "$INVITATION" | find_invitation)
    [ -n "$INVITATION" ] || fail "found no invitation; it begins with gv1. and comes from 'grapevine cluster invite'" 2
    [ "$ACTION" != server ] || fail "--server creates a new cluster, so it takes no invitation" 2
}

is_packaged() { dpkg-query -W -f '${Status}' grapevine 2>/dev/null | grep -q ' ok installed'; }

# Sets INIT, and the FORMAT and PREFIX of the installation. An existing one keeps its format.
inspect_machine() {
    [ "$(id -u)" = 0 ] || fail "run this script as root" 2
    if [ -d /run/systemd/system ]; then
        INIT=systemd
    elif have openrc-run && [ -d /run/openrc ]; then
        INIT=openrc
    else
        fail "neither systemd nor OpenRC is running; unpack the tarball and start 'grapevine peer' yourself" 2
    fi
    FORMAT=tarball
    PREFIX=/usr/local
    if is_packaged || { [ ! -e /usr/local/bin/grapevine ] && [ $INIT = systemd ] && [ -e /etc/debian_version ]; }; then
        FORMAT=deb
        PREFIX=/usr
    fi
    INSTALLED=$PREFIX/bin/grapevine
}

use_tarball() {
    FILE=grapevine-$VERSION-linux-$cpu.tar.gz
    FORMAT=tarball
    PREFIX=/usr/local
    INSTALLED=$PREFIX/bin/grapevine
}

# dpkg runs a package's scripts from /var/lib, which hardened machines mount noexec.
can_run_dpkg() { say '#!/bin/sh' >"$WORK/probe" && chmod +x "$WORK/probe" && "$WORK/probe" 2>/dev/null; }

choose_file() {
    cpu=$(uname -m)
    if [ $FORMAT = deb ] && ! can_run_dpkg; then
        ! is_packaged || fail "dpkg cannot upgrade the package while /var is mounted noexec; remount it with exec first" 2
        use_tarball
    fi
    case $FORMAT-$cpu in
        deb-x86_64 | deb-aarch64) FILE=grapevine_${VERSION}_$(dpkg --print-architecture).deb ;;
        *) FILE=grapevine-$VERSION-linux-$cpu.tar.gz ;;
    esac
    # A 32-bit system on a 64-bit kernel cannot install the package, but runs the static binary.
    if [ -z "$(checksum "$FILE")" ] && ! is_packaged; then use_tarball; fi
    [ -n "$(checksum "$FILE")" ] || fail "Grapevine $VERSION has no build for the CPU $cpu" 2
}

checksum() { say "$CHECKSUMS" | awk -v file="$1" '$2 == file { print $1 }'; }

# download URL FILE: checksums authenticate what is downloaded, so a self-signed certificate is good enough.
download() {
    if have curl; then
        curl -fsSLk --connect-timeout 10 --speed-limit 1 --speed-time 30 -o "$2" "$1"
    elif wget --version 2>/dev/null | grep -q GNU; then
        wget --no-check-certificate --timeout 30 --tries 1 -O "$2" "$1"
    else
        # Some builds of BusyBox crash on the option for a timeout.
        wget --no-check-certificate -O "$2" "$1"
    fi
}

download_patiently() {
    deadline=$(($(date +%s) + BUSY_S))
    until download "$@" 2>"$WORK/download.log"; do
        if ! grep -qE '(error:|ERROR|HTTP/1\.[01]) 503' "$WORK/download.log" || [ "$(date +%s)" -ge "$deadline" ]; then
            cat "$WORK/download.log"
            return 1
        fi
        sleep 2
    done
}

copy_from_source() {
    case $FROM in
        http://* | https://*) download_patiently "$FROM/$1" "$WORK/$1" ;;
        *) cp -- "$FROM/$1" "$WORK/$1" || { say "it is not in $FROM; pass --from, as in the line of 'grapevine cluster invite'" && false; } ;;
    esac
}

verify() {
    [ "$(sha256sum <"$WORK/$1")" = "$(checksum "$1")  -" ] || fail "$1 has the wrong checksum; nothing was installed"
}

# Sets NEW to the verified binary, which is not installed yet.
unpack() {
    attempt "get $FILE" copy_from_source "$FILE"
    verify "$FILE"
    # Unlike /var and /tmp, the prefix must allow programs to run.
    ROOT=$(mkdir -p $PREFIX && mktemp -d $PREFIX/grapevine-install.XXXXXX)
    if [ $FORMAT = deb ]; then
        attempt "unpack $FILE" dpkg-deb --extract "$WORK/$FILE" "$ROOT"
        UNPACKED=$ROOT/usr
    else
        attempt "unpack $FILE" tar -xzf "$WORK/$FILE" -C "$ROOT"
        UNPACKED=$ROOT/${FILE%.tar.gz}
    fi
    NEW=$UNPACKED/bin/grapevine
    attempt "run the new binary" "$NEW" --version
    old=$("$INSTALLED" --version 2>/dev/null | awk '{ print $2 }')
    if [ "$(printf '%s\n' "$old" "$VERSION" | sort -t . -k 1,1n -k 2,2n -k 3,3n | tail -n 1)" != "$VERSION" ]; then
        fail "Grapevine $old is installed, which is newer than $VERSION; UPGRADING.md explains how to go back" 2
    fi
}

# The start of an awk program. It sets `table` to the current one, and `matches` on the line of `key`.
# shellcheck disable=SC2016
TOML='FNR == 1 { table = "" }
    /^[ \t]*\[/ { table = $0; gsub(/[][ \t\r]|#.*/, "", table) }
    { matches = table == wanted && $0 ~ "^[ \t]*" key "[ \t]*=" }'

# setting TABLE KEY: prints a value of the new configuration. The top level is the table "".
setting() {
    awk -v wanted="$1" -v key="$2" "$TOML"'
        matches { sub(/^[^=]*=[ \t]*/, ""); gsub(/["\047\r]|[ \t]*#.*/, ""); print }' "$WORK/config"
}

# configure TABLE KEY [TEXT [bare]]: sets a key in the new configuration, to a string unless bare. Without TEXT, comments it out.
configure() {
    awk -v wanted="$1" -v key="$2" -v text="${3:-}" -v bare="${4:-}" "$TOML"'
        BEGIN { line = key " = " (bare ? text : "\"" text "\"") }
        NR == FNR { if (table == wanted && !start) start = FNR; if (matches) at = FNR; next }
        FNR == at { print (text == "" ? "#" $0 : line); next }
        { print }
        FNR == start && !at && text != "" { print line }
        END { if (!start && text != "") print "[" wanted "]\n" line }' "$WORK/config" "$WORK/config" >"$WORK/config.new"
    mv "$WORK/config.new" "$WORK/config"
}

# administer ARGUMENT...: runs the new binary on the service's data directory.
administer() { "$NEW" "$@" --config "$WORK/config"; }

member_role() { administer cluster status --json 2>/dev/null | sed -n 's/.*"role":"\([a-z]*\)".*/\1/p' | sed 's/^api$/server/'; }

has_own_certificate() {
    [ -n "$(setting serve tls-cert)" ] || grep -qs '^[[:space:]]*GRAPEVINE_TLS_CERT=.' "${CONFIG%/*}/grapevine.env"
}

uses_https() { [ "$(setting serve tls-self-signed)" = true ] || has_own_certificate; }

refuse_https() {
    case $ACTION-$WAS_ROLE-${INVITATION:+invited} in
        *-peer-* | *-bridge-* | install--invited) fail "--https is for the server's API; peers and bridges already encrypt their connections" 2 ;;
        install-*) fail "--https needs --server" 2 ;;
    esac
    ! has_own_certificate || fail "--https cannot be used with tls-cert; leave out --https, or remove tls-cert and tls-key from ${CONFIG%/*}" 2
}

refuse_conflicts() {
    if $HTTPS; then refuse_https; fi
    if [ $table = serve ] && { [ -n "$CONFIG_FROM" ] || $UNCONFINED; }; then
        fail "--config-from and --unconfined are for peers, and this machine is a server" 2
    fi
    case $ACTION-$WAS_ROLE-${INVITATION:+invited} in
        server-peer-* | server-bridge-*) fail "this machine is already a $WAS_ROLE in a cluster" 2 ;;
        install-server-invited)
            fail "this machine is a server, with its keys and files in $DATA; run the line elsewhere, or add a peer as in SERVICE.md" 2
            ;;
        install--)
            [ -n "$RUNNING" ] || fail "pass --invitation-file to join a cluster (sudo drops GRAPEVINE_INVITATION), or --server to create one" 2
            ;;
        server--* | install--invited)
            if [ -n "$RUNNING" ] || [ -e $DATA/grapevine.db ]; then
                fail "this machine has run Grapevine outside a cluster; SECURITY.md explains how to create or join one" 2
            fi
            [ "$(setting "" data-dir)$(setting $table data-dir)" = $DATA ] ||
                fail "$CONFIG has another data-dir than $DATA; create or join the cluster as in SERVICE.md" 2
            ;;
    esac
}

# Joining would use up the invitation for a service that cannot start.
refuse_busy_ports() {
    [ -z "$WAS_ROLE$RUNNING" ] || return 0
    for key in port peer-port ops-listen; do
        port=$(setting $table $key | sed 's/.*://')
        case $port in '' | *[!0-9]*) continue ;; esac
        # The columns are the local address and port, the remote ones, and the state, which is 0A for a listener.
        if grep -qsE "^ *[0-9]+: [0-9A-F]+:$(printf %04X "$port") [0-9A-F:]+ 0A " /proc/net/tcp /proc/net/tcp6; then
            fail "port $port is in use; stop the program that listens there, or change $key under [$table] in $CONFIG" 2
        fi
    done
}

# Writes $WORK/config. An existing configuration changes only as the options ask.
prepare_configuration() {
    if [ -e $CONFIG ]; then
        cp $CONFIG "$WORK/config"
    else
        cp "$UNPACKED/share/grapevine/grapevine.toml" "$WORK/config"
        configure peer export
    fi
    WAS_ROLE=$(member_role)
    table=peer
    if [ "$ACTION" = server ] || [ "$WAS_ROLE" = server ]; then table=serve; fi
    refuse_conflicts
    OPENS_API=false
    if [ "$ACTION" = server ] && { [ -z "$WAS_ROLE" ] || [ ! -e $CONFIG ]; }; then
        OPENS_API=true
        configure serve host 0.0.0.0
        configure serve downloads $DOWNLOADS
    fi
    if $HTTPS && ! uses_https; then configure serve tls-self-signed true bare; fi
    [ -z "$ZONE" ] || configure $table zone "$ZONE"
    [ -z "$MACHINE_NAME" ] || configure $table machine-name "$MACHINE_NAME"
    [ -z "$CONFIG_FROM" ] || configure peer config-from "$CONFIG_FROM"
    if $EXPORTS && [ -z "$(setting peer export)" ]; then configure peer export /srv/grapevine; fi
    attempt "check the configuration" administer config check
    refuse_busy_ports
    if $CONFINED && is_unconfined; then refuse_privileged_deployments; fi
}

# A server offers the files for every CPU that the source has.
collect_downloads() {
    [ "$(setting serve downloads)" = $DOWNLOADS ] || return 0
    grep -qF "$(checksum "$FILE")" "$0" 2>/dev/null || fail "save install.sh as a file before you run it on a server" 2
    mkdir "$WORK/downloads"
    for name in $(say "$CHECKSUMS" | awk '{ print $2 }'); do
        if [ -e "$WORK/$name" ] || copy_from_source "$name" >/dev/null 2>&1; then
            verify "$name"
            ln "$WORK/$name" "$WORK/downloads/$name"
        else
            say "Warning: failed to get $name, so this server cannot offer it."
        fi
    done
    cat "$0" >"$WORK/downloads/install.sh"
    (cd "$WORK/downloads" && sha256sum -- *) >"$WORK/SHA256SUMS"
    mv "$WORK/SHA256SUMS" "$WORK/downloads"
    chmod 644 "$WORK/downloads"/*
}

join_with_invitation() {
    GRAPEVINE_CLUSTER_INVITATION=$INVITATION "$NEW" cluster join --config "$WORK/config" ${MACHINE_NAME:+"--machine-name=$MACHINE_NAME"}
}

# Joins before anything is installed, so that a refused invitation leaves nothing behind.
join() {
    [ -e $DATA ] || DISCARD=$DATA
    [ -z "$INVITATION" ] || attempt "join the cluster" join_with_invitation
    DISCARD=
    if [ -n "$INVITATION" ] && [ -n "$WAS_ROLE" ]; then
        say "This machine is already a member, and keeps its labels. To add one, run 'sudo grapevine cluster label' on the server."
    fi
    [ ! -e $DATA ] || [ -n "$WAS_ROLE" ] || [ -n "$RUNNING" ] || say chown >>$UNFINISHED
    # The peer would refuse to start.
    if [ -n "$CONFIG_FROM" ] && ! administer cluster status --json 2>/dev/null | grep -q '"signatures_required":true'; then
        fail "--config-from needs a cluster that requires signatures; SECURITY.md explains how to require them" 2
    fi
}

install_package() {
    deadline=$(($(date +%s) + PATIENCE_S))
    # On a first boot, another process often holds the lock.
    until DEBIAN_FRONTEND=noninteractive dpkg --force-confold --install "$WORK/$FILE" 2>"$WORK/dpkg.log"; do
        if ! grep -q 'lock' "$WORK/dpkg.log" || [ "$(date +%s)" -ge "$deadline" ]; then
            head -n 2 "$WORK/dpkg.log" | tr '\n' ' '
            return 1
        fi
        sleep 1
    done
}

create_user() {
    if id grapevine; then
        return
    elif have useradd; then
        useradd --system --user-group --home-dir $DATA --shell /sbin/nologin grapevine
    else
        addgroup -S grapevine && adduser -S -D -H -h $DATA -s /sbin/nologin -G grapevine grapevine
    fi
}

# One by one, because some distributions make directories under /usr/local symlinks.
copy_files() {
    for file in $(cd "$UNPACKED" && find lib share -type f); do
        mkdir -p "$PREFIX/${file%/*}" && cp "$UNPACKED/$file" "$PREFIX/$file" || return
    done
}

install_tarball() {
    attempt "create the user grapevine" create_user
    mkdir -p $PREFIX/bin
    attempt "copy the files to $PREFIX" copy_files
    [ -e $DATA ] || install -d -o grapevine -g grapevine -m 700 $DATA
    [ -e /srv/grapevine ] || install -d -o grapevine -g grapevine -m 755 /srv/grapevine
    if [ $INIT = systemd ]; then
        systemctl daemon-reload
    else
        for role in $ROLES; do install -m 755 "$UNPACKED/share/grapevine/openrc" "/etc/init.d/grapevine-$role"; done
    fi
    # Last, so that the next run repeats an installation that was interrupted.
    attempt "copy the binary to $PREFIX/bin" cp "$NEW" "$INSTALLED.new"
    mv -f "$INSTALLED.new" "$INSTALLED"
}

# control is-running|enable|disable|start|restart|stop ROLE
control() {
    case $INIT-$1 in
        systemd-is-running) systemctl is-active --quiet "grapevine-$2" ;;
        systemd-*) systemctl "$1" "grapevine-$2" ;;
        openrc-is-running) rc-service "grapevine-$2" status >/dev/null 2>&1 ;;
        openrc-enable) rc-update add "grapevine-$2" default ;;
        openrc-disable) rc-update del "grapevine-$2" default ;;
        openrc-*) rc-service "grapevine-$2" "$1" ;;
    esac
}

# Unlike is-running, this includes a service that systemd is about to start again.
is_started() { control is-running "$1" || { [ $INIT = systemd ] && [ "$(control is-active "$1")" = activating ]; }; }

is_complete() { cmp -s "$NEW" "$INSTALLED" && [ -e $CONFIG ] && [ ! -e $UNFINISHED ] && { [ $FORMAT = tarball ] || is_packaged; }; }

install_program() {
    if is_complete; then
        say "Grapevine $VERSION is already installed."
        return
    fi
    touch $UNFINISHED
    # Before the package, whose own configuration exports every file.
    if [ ! -e $CONFIG ]; then
        say chgrp >>$UNFINISHED
        mkdir -p "${CONFIG%/*}"
        (umask 027 && cat "$WORK/config" >$CONFIG)
    fi
    if [ $FORMAT = deb ]; then attempt "install $FILE" install_package; else install_tarball; fi
    if grep -q chgrp $UNFINISHED; then chgrp grapevine $CONFIG; fi
    # Root has created it by joining.
    if grep -q chown $UNFINISHED; then chown -R grapevine:grapevine $DATA; fi
    # The package has restarted its services.
    [ $FORMAT = tarball ] || rm $UNFINISHED
    say "Installed Grapevine $VERSION in $PREFIX."
}

# systemd gives the data directory to the service's user when that starts.
unconfine() {
    if [ $INIT = systemd ]; then
        cmp -s "$UNPACKED/share/grapevine/unconfined.conf" $DROP_IN && return
        touch $UNFINISHED
        mkdir -p "${DROP_IN%/*}"
        cp "$UNPACKED/share/grapevine/unconfined.conf" $DROP_IN
        systemctl daemon-reload
    elif ! grep -qsx command_user=root:root $OPENRC_SETTINGS; then
        touch $UNFINISHED
        control stop peer >/dev/null 2>&1 || true
        chown -R root:root $DATA
        mkdir -p /etc/conf.d
        printf '\ncommand_user=root:root\n' >>$OPENRC_SETTINGS
    fi
}

is_unconfined() { [ -e $DROP_IN ] || grep -qsx command_user=root:root $OPENRC_SETTINGS; }

sets_owners() { grep -qsE '^ *"[ug]id": [0-9]' $DATA/deployments.json; }

refuse_privileged_deployments() {
    outside=$(sed -n 's/^ *"path": "\(.*\)",$/\1/p' $DATA/deployments.json 2>/dev/null | grep -vE "^(/srv/grapevine|$DATA)/" | head -n 1)
    [ -z "$outside" ] || fail "a confined peer cannot deploy to $outside; first move it to /srv/grapevine, or remove it" 2
    ! sets_owners || fail "a confined peer cannot set a deployment's owner or group; first remove those keys" 2
}

# Gives the peer's user what the peer has written as root. The data of other users stays theirs.
confine() {
    control stop peer >/dev/null 2>&1 || true
    chown -R grapevine:grapevine $DATA
    # BusyBox has no --from.
    [ ! -e /srv/grapevine ] || sets_owners || chown -hR --from=root grapevine /srv/grapevine 2>/dev/null ||
        find /srv/grapevine -user root -exec chown -h grapevine {} +
    rm -f $DROP_IN
    if [ $INIT = systemd ]; then systemctl daemon-reload; else sed -i '/^command_user=root:root$/d' $OPENRC_SETTINGS; fi
}

server_data() { { setting serve data-dir && setting "" data-dir && say $DATA; } | sed -n 1p; }

# After the program, because the old one may not know every setting.
install_settings() {
    if [ -e "$WORK/downloads" ]; then
        mkdir -p $DOWNLOADS
        mv -f "$WORK/downloads"/* $DOWNLOADS
        # Removes only the files of other releases.
        for old in "$DOWNLOADS"/grapevine-[0-9]*-linux-*.tar.gz "$DOWNLOADS"/grapevine_[0-9]*.deb; do
            [ -n "$(checksum "${old##*/}")" ] || rm -f "$old"
        done
    fi
    if ! cmp -s "$WORK/config" $CONFIG; then
        touch $UNFINISHED
        cat "$WORK/config" >$CONFIG
    fi
    # The server issues a missing certificate when it starts.
    if $HTTPS && [ ! -e "$(server_data)/tls.crt" ]; then touch $UNFINISHED; fi
    if $UNCONFINED; then unconfine; fi
    if $CONFINED && is_unconfined; then touch $UNFINISHED && confine; fi
    for role in $RUNNING; do
        if [ ! -e $UNFINISHED ] && control is-running "$role"; then continue; fi
        if control restart "$role" >/dev/null 2>&1; then say "Restarted grapevine-$role."; fi
        control is-running "$role" || fail "grapevine-$role failed to restart; see $(log_of "$role")"
    done
    rm -f $UNFINISHED
}

needs_token() { [ "$(setting serve downloads)" = $DOWNLOADS ] && ! administer token list 2>/dev/null | grep -q .; }

create_token() {
    TOKEN=$(administer token create admin 2>/dev/null) || fail "failed to create a token; run 'grapevine token create admin'"
}

# Each step is skipped if an earlier run has done it.
create_cluster() {
    [ -n "$WAS_ROLE" ] || attempt "create the cluster" administer cluster init
    needs_token || return 0
    administer user list 2>/dev/null | grep -q '^admin ' || attempt "add the user admin" administer user add admin --role admin
    # describe_client creates the token, so that a failed start cannot lose it.
    if $HTTPS; then return; fi
    create_token
    say "Save this token of the user admin, which is shown only once:"
    say "  export GRAPEVINE_TOKEN=$TOKEN"
}

publish_ca() {
    data=$(server_data)
    deadline=$(($(date +%s) + PATIENCE_S))
    # OpenRC does not wait for the server.
    until [ -s "$data/tls.crt" ]; do
        [ "$(date +%s)" -lt "$deadline" ] || fail "grapevine-server has not created $data/tls.crt; see $(log_of server)"
        sleep 1
    done
    trusted=$data/tls-ca.crt
    if [ ! -e "$trusted" ]; then
        trusted=$data/tls.crt
        say "The server keeps the certificate of an earlier release, which clients trust directly and which it cannot renew for them."
        say "To switch to a CA, delete $trusted, repeat this command, and give clients the new $CA_FILE."
    fi
    # The service's user controls that file, so root publishes nothing from it but certificates.
    sed -n '/^-----BEGIN CERTIFICATE-----/,/^-----END CERTIFICATE-----/p' "$trusted" >"$WORK/ca"
    [ -s "$WORK/ca" ] || fail "$trusted has no certificate; delete $data/tls.crt and repeat this command"
    attempt "copy $trusted to $CA_FILE" install -m 644 "$WORK/ca" $CA_FILE
}

api_url() {
    host=$(setting serve host)
    port=$(setting serve port)
    case $host in
        '' | 0.0.0.0) host=127.0.0.1 ;;
        ::) host='[::1]' ;;
        *:*) host="[$host]" ;;
    esac
    # A shell would expand the brackets of an IPv6 address.
    case $host in \[*) say "'https://$host:${port:-8000}'" ;; *) say "https://$host:${port:-8000}" ;; esac
}

# Prints one line to paste. The server cannot show an existing token, so the line then creates another.
describe_client() {
    publish_ca
    administrator=$(administer user list 2>/dev/null | awk '$2 == "admin" && $1 ~ /^[A-Za-z0-9_.@-]+$/ && (!name || $1 == "admin") { name = $1 }
        END { print name }')
    if needs_token; then
        create_token
        say "Paste this line to use the API as the user admin. Save the token, which is shown only once:"
    elif [ -n "$administrator" ]; then
        TOKEN="\$(sudo $INSTALLED token create $administrator)"
        say "Paste this line to use the API as the user $administrator, with a new token:"
    else
        TOKEN=
        say "Paste this line to use the API:"
    fi
    say "  export GRAPEVINE_URL=$(api_url) ${TOKEN:+GRAPEVINE_TOKEN=$TOKEN }GRAPEVINE_CA_FILE=$CA_FILE"
    say "A client on another machine needs a copy of that file, and this server's address in the URL."
}

log_of() { if [ $INIT = systemd ]; then say "'journalctl -u grapevine-$1'"; else say "/var/log/grapevine-$1.log"; fi; }

# await ROLE TABLE METRIC STATE: waits until a metric of the service is above zero, which shows STATE.
await() {
    address=$(setting "$2" ops-listen | sed 's/^0\.0\.0\.0:/127.0.0.1:/; s/^\[::\]:/[::1]:/')
    if [ -z "$address" ]; then
        say "grapevine-$1 is running. It has no ops-listen, so this script cannot tell whether it is $4."
        return
    fi
    deadline=$(($(date +%s) + PATIENCE_S))
    until (unset http_proxy all_proxy ALL_PROXY && download "http://$address/metrics" -) 2>/dev/null | grep -q "^$3 [1-9]"; do
        if administer cluster status --json 2>/dev/null | grep -q '"revoked":true'; then
            fail "this machine was revoked; stop grapevine-$1, run 'sudo grapevine cluster leave', and use a new invitation"
        fi
        control is-running "$1" || fail "grapevine-$1 has stopped; see $(log_of "$1")"
        [ "$(date +%s)" -lt "$deadline" ] || fail "grapevine-$1 is installed and running, but not $4; see $(log_of "$1")"
        sleep 0.2 2>/dev/null || sleep 1
    done
    say "grapevine-$1 is $4."
}

# An upgrade leaves a stopped service stopped.
start_service() {
    role=$(member_role)
    [ -n "$role" ] || return 0
    if [ "$role-$WAS_ROLE" = bridge- ]; then
        say "Joined as a bridge. SERVICE.md explains how to configure and start it."
        return
    fi
    if [ -n "$INVITATION" ] || [ "$ACTION" = server ] || ! $WAS_INSTALLED; then
        control start "$role" >/dev/null 2>&1 || fail "grapevine-$role failed to start; see $(log_of "$role")"
        attempt "enable grapevine-$role" control enable "$role"
        RUNNING="$RUNNING $role"
    fi
    case $role-$RUNNING in
        peer-*peer*) await peer peer grapevine_peer_servers "listed by the server" ;;
        server-*server*)
            await server serve grapevine_ready ready
            if $HTTPS; then describe_client; fi
            say "Add machines with: sudo $INSTALLED cluster invite --uses 10"
            ;;
    esac
}

uninstall() {
    [ -e "$INSTALLED" ] || { say "Grapevine is not installed." && return; }
    for role in $ROLES; do
        control stop "$role" >/dev/null 2>&1 || true
        control disable "$role" >/dev/null 2>&1 || true
    done
    # The next installation must choose --unconfined again.
    if is_unconfined; then confine; fi
    if [ $FORMAT = deb ]; then
        attempt "remove the package" dpkg --remove grapevine
    else
        (cd $PREFIX && rm -rf bin/grapevine lib/systemd/system/grapevine-*.service lib/sysusers.d/grapevine.conf share/grapevine \
            share/doc/grapevine share/man/man1/grapevine*.1.gz share/bash-completion/completions/grapevine \
            share/zsh/site-functions/_grapevine share/fish/vendor_completions.d/grapevine.fish)
        for role in $ROLES; do rm -f "/etc/init.d/grapevine-$role"; done
        [ $INIT != systemd ] || systemctl daemon-reload
    fi
    say "Removed Grapevine. Kept $CONFIG, $DATA and the deployed and exported files."
    [ ! -e $DOWNLOADS ] || say "Kept the release files in $DOWNLOADS."
    say "If this machine was a peer, run 'sudo grapevine cluster retire NAME' on the server, so that deliveries stop waiting for it."
}

main() {
    parse_arguments "$@"
    read_invitation
    inspect_machine
    DISCARD=
    ROOT=
    WORK=$(mktemp -d /var/lib/grapevine-install.XXXXXX)
    trap 'rm -rf "$WORK" $ROOT $DISCARD' EXIT
    trap 'exit 1' HUP INT TERM
    if [ "$ACTION" = uninstall ]; then
        uninstall
        return
    fi
    have curl || have wget || fail "this script needs curl or wget" 2
    choose_file
    WAS_INSTALLED=false
    [ ! -e "$INSTALLED" ] || [ -e $UNFINISHED ] || WAS_INSTALLED=true
    RUNNING=$(for role in $ROLES; do if is_started "$role"; then say "$role"; fi; done)
    unpack
    prepare_configuration
    collect_downloads
    join
    install_program
    install_settings
    if [ "$ACTION" = server ]; then create_cluster; fi
    if $OPENS_API && ! uses_https; then
        say "The API listens on all addresses. Set up HTTPS, as with --https, before you send a token over a network."
    fi
    start_service
}

main "$@"
