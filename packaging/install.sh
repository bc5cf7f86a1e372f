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
# The data directory of a peer on the server's machine.
SECOND_DATA=/var/lib/grapevine-peer
DOWNLOADS=/var/lib/grapevine-downloads
# Exists from the first change until the services have restarted, so that the next run completes an interrupted one.
UNFINISHED=/var/lib/grapevine-install.unfinished
DROP_INS=/etc/systemd/system/grapevine-peer.service.d
POLKIT_RULE=/etc/polkit-1/rules.d/50-grapevine-allowed.rules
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
  --server                create a cluster and an admin token, serve the API over HTTPS, and offer the release files
  --https                 with --server: switch an existing server to HTTPS
  --allow-plain-http      with --server: serve the API without HTTPS, because a VPN encrypts the traffic
  --allowed-host HOST     with --server: a further name or address of the server, which HTTPS covers (repeatable)
  --with-peer             with --server: also run a peer on this machine, by default named HOSTNAME-peer
  --label KEY=VALUE       with --with-peer: give that peer a label (repeatable)
  --zone NAME             data centre or availability zone
  --machine-name NAME     name in the cluster (default: the host name)
  --export                export every file to /srv/grapevine
  --config-from OWNER/NAME
                          take deployments from this published directory; its publisher can run commands as the peer
  --allow-unit NAME       let the sandboxed peer restart and stop this systemd unit, and read the journal (repeatable)
  --allow-port N          let the sandboxed peer drain this TCP port (repeatable)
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

# The next four functions leave an error in INVALID, so that a later --help still works.
# What they accept is safe in a polkit rule, in a TOML string and, except for hosts, as an unquoted word.
add_unit() {
    case $1 in
        *.service | *.socket | *.timer | *.path | *.target | *.mount | *.automount | *.swap | *.slice) unit=$1 ;;
        *) unit=$1.service ;;
    esac
    case ${unit%.*} in
        '' | [-.@]* | *@ | *[!A-Za-z0-9:_.@-]*) INVALID="--allow-unit needs the name of one unit, such as shop or worker@1.service" ;;
        grapevine-server | grapevine-peer | grapevine-bridge | grapevine-drain@* | grapevine-delay@*)
            INVALID="--allow-unit does not take Grapevine's own units; for a drain, use --allow-port"
            ;;
    esac
    [ ${#unit} -le 255 ] || INVALID="--allow-unit needs a name of at most 255 characters"
    UNITS="$UNITS $unit"
}

add_port() {
    case $1 in
        0* | *[!0-9]* | ??????*) false ;;
        *) [ "$1" -le 65535 ] ;;
    esac || INVALID="--allow-port needs one port from 1 to 65535"
    DRAIN_UNITS="$DRAIN_UNITS grapevine-drain@$1.service grapevine-delay@$1.service"
}

add_label() {
    case $1 in *[!A-Za-z0-9=,_.-]*) INVALID="--label needs KEY=VALUE, such as role=web" ;; esac
    LABELS=${LABELS:+$LABELS,}$1
}

add_host() {
    case $1 in
        *[!][A-Za-z0-9:,_.-]*) INVALID="--allowed-host needs a name or address, such as grape.example, without https:// or a wildcard" ;;
    esac
    HOSTS=${HOSTS:+$HOSTS,}$1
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
    PLAIN_HTTP=false
    HOSTS=
    WITH_PEER=false
    LABELS=
    UNITS=
    DRAIN_UNITS=
    INVALID=
    case $* in
        *gv1.*) fail "pass the invitation on standard input, in a file or in GRAPEVINE_INVITATION, because sudo logs arguments" 2 ;;
    esac
    while [ $# -gt 0 ]; do
        case $1 in
            --from=* | --invitation-file=* | --zone=* | --machine-name=* | --config-from=* | --label=* | --allow-unit=* | --allow-port=* | --allowed-host=*)
                joined=$1
                shift
                set -- "${joined%%=*}" "${joined#*=}" "$@"
                continue
                ;;
            --from | --invitation-file | --zone | --machine-name | --config-from | --label | --allow-unit | --allow-port | --allowed-host)
                case ${2:-} in '' | --*) fail "$1 needs a value" 2 ;; esac
                case $1 in
                    --from) FROM=${2%/} ;;
                    --invitation-file) INVITATION_FILE=$2 ;;
                    --zone) ZONE=$2 ;;
                    --machine-name) MACHINE_NAME=$2 ;;
                    --config-from) CONFIG_FROM=$2 ;;
                    --label) add_label "$2" ;;
                    --allow-unit) add_unit "$2" ;;
                    --allow-port) add_port "$2" ;;
                    --allowed-host) add_host "$2" ;;
                esac
                shift
                ;;
            --server) ACTION=server ;;
            --with-peer) WITH_PEER=true ;;
            --https) HTTPS=true ;;
            --allow-plain-http) PLAIN_HTTP=true ;;
            --uninstall) ACTION=uninstall ;;
            --export) EXPORTS=true ;;
            --unconfined) UNCONFINED=true CONFINED=false ;;
            --confined) CONFINED=true UNCONFINED=false ;;
            -h | --help) usage && exit ;;
            *) fail "unknown argument $1; see --help" 2 ;;
        esac
        shift
    done
    [ -z "$INVALID" ] || fail "$INVALID" 2
    [ -z "$HOSTS" ] || [ $ACTION = server ] || fail "--allowed-host needs --server" 2
    if $PLAIN_HTTP; then
        [ $ACTION = server ] || fail "--allow-plain-http needs --server" 2
        ! $HTTPS || fail "--allow-plain-http cannot be used with --https" 2
    fi
    if $WITH_PEER; then
        [ $ACTION = server ] || fail "--with-peer needs --server" 2
    elif [ -n "$LABELS" ]; then
        fail "without --with-peer, labels come from the invitation; pass --label to 'grapevine cluster invite'" 2
    fi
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
    [ "$(uname -s)" != Darwin ] || fail "production servers and peers need Linux; see \"macOS\" in reference/installation.md for the client" 2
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

refuse_missing_programs() {
    [ -n "$UNITS$DRAIN_UNITS" ] || return 0
    [ $INIT = systemd ] || fail "--allow-unit and --allow-port need systemd; under OpenRC, use --unconfined with commands for reload and drain" 2
    [ -z "$DRAIN_UNITS" ] || have nft || fail "--allow-port needs the program nft; install the package nftables, and repeat this command" 2
    case $(pkaction --version 2>/dev/null) in
        '') fail "--allow-unit and --allow-port need polkit; install the package polkitd or polkit, or use --unconfined in their place" 2 ;;
        *' 0.10'[0-5]) fail "polkit before 0.106 ignores the rule of --allow-unit and --allow-port; upgrade it, or use --unconfined in their place" 2 ;;
    esac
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
        fail "Grapevine $old is installed, which is newer than $VERSION; operate/upgrades.md explains how to go back" 2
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

# Sets PEER_DATA.
locate_peer() { if [ "$(setting peer data-dir)" = $SECOND_DATA ]; then PEER_DATA=$SECOND_DATA; else PEER_DATA=$DATA; fi; }

has_second_role() { [ "$table" = serve ] && [ $PEER_DATA = $SECOND_DATA ]; }

# membership ROLE: prints the cluster's status as JSON.
membership() {
    if [ "$1" = peer ] && has_second_role; then set -- --data-dir $SECOND_DATA; else set --; fi
    administer cluster status --json "$@" 2>/dev/null
}

# Prints nothing before the peer has joined.
peer_id() { membership peer | sed -n 's/.*"machine":"\([0-9a-f]*\)".*/\1/p'; }

has_own_certificate() {
    [ -n "$(setting serve tls-cert)" ] || grep -qs '^[[:space:]]*GRAPEVINE_TLS_CERT=.' "${CONFIG%/*}/grapevine.env"
}

allows_plain_http() { [ "$(setting serve allow-plain-http)" = true ]; }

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
    if [ $table = serve ] && ! $WITH_PEER && ! has_second_role && { [ -n "$CONFIG_FROM$UNITS$DRAIN_UNITS" ] || $UNCONFINED; }; then
        fail "--config-from, --unconfined and --allow-* are for peers, and this machine is a server; add a peer with --server --with-peer" 2
    fi
    case $ACTION-$WAS_ROLE-${INVITATION:+invited} in
        server-peer-* | server-bridge-*) fail "this machine is already a $WAS_ROLE in a cluster" 2 ;;
        install-server-invited)
            fail "this machine is a server, with its keys and files in $DATA; run the line elsewhere, or add a peer with --server --with-peer" 2
            ;;
        install--)
            [ -n "$RUNNING" ] || fail "pass --invitation-file to join a cluster (sudo drops GRAPEVINE_INVITATION), or --server to create one" 2
            ;;
        server--* | install--invited)
            if [ -n "$RUNNING" ] || [ -e $DATA/grapevine.db ]; then
                fail "this machine has run Grapevine outside a cluster; operate/security.md explains how to create or join one" 2
            fi
            [ "$(setting "" data-dir)$(setting $table data-dir)" = $DATA ] ||
                fail "$CONFIG has another data-dir than $DATA; create or join the cluster as in operate/systemd.md" 2
            ;;
    esac
}

# refuse_busy_ports TABLE: joining would use up the invitation for a service that cannot start.
refuse_busy_ports() {
    for key in port peer-port ops-listen; do
        port=$(setting "$1" $key | sed 's/.*://')
        case $port in '' | *[!0-9]*) continue ;; esac
        # The columns are the local address and port, the remote ones, and the state, which is 0A for a listener.
        if grep -qsE "^ *[0-9]+: [0-9A-F]+:$(printf %04X "$port") [0-9A-F:]+ 0A " /proc/net/tcp /proc/net/tcp6; then
            fail "port $port is in use; stop the program that listens there, or change $key under [$1] in $CONFIG" 2
        fi
    done
}

# Gives the peer a data directory, a port and a name that differ from the server's.
configure_second_role() {
    if has_second_role; then return; fi
    [ -z "$(setting peer data-dir)" ] || fail "--with-peer uses $SECOND_DATA, but $CONFIG has another data-dir under [peer]; leave out one of them" 2
    configure peer data-dir $SECOND_DATA
    locate_peer
    first=$(setting serve peer-port)
    local_peers=$(setting serve peers)
    case $(setting peer port) in
        '' | "${first:-9001}") configure peer port $((${first:-9001} + ${local_peers:-5} + 1)) bare ;;
    esac
    [ -n "$(setting peer machine-name)" ] || configure peer machine-name "$(uname -n)-peer"
}

name_machine() {
    if has_second_role; then
        # The server is a member under its host name, and `cluster label` refuses a name that two members have.
        case $MACHINE_NAME in
            "$(uname -n)" | "$(setting serve machine-name)") fail "$MACHINE_NAME is the server's name; give its peer another --machine-name" 2 ;;
        esac
        configure peer machine-name "$MACHINE_NAME"
    else
        configure $table machine-name "$MACHINE_NAME"
    fi
}

# Appends to the configured hosts, because the first is the server's name in links.
allow_hosts() {
    if grep -qs '^[[:space:]]*GRAPEVINE_ALLOWED_HOST=.' "${CONFIG%/*}/grapevine.env"; then
        fail "GRAPEVINE_ALLOWED_HOST in ${CONFIG%/*}/grapevine.env would override --allowed-host; add $HOSTS there" 2
    fi
    known=$(setting serve allowed-host | tr -d ' \t')
    case $known in
        \[*\]) known=$(say "$known" | sed 's/^.//; s/.$//') ;;
        \[*) fail "--allowed-host can only extend a list on one line; add $HOSTS to allowed-host in $CONFIG" 2 ;;
    esac
    list=$(say "$known,$HOSTS" | tr , '\n' | awk 'NF && !seen[tolower($0)]++ { printf "%s\"%s\"", (count++ ? ", " : ""), $0 }')
    configure serve allowed-host "[$list]" bare
}

check_labels() {
    printf '[cluster.invite]\nlabel = ["%s"]\n' "$LABELS" >"$WORK/labels"
    "$NEW" config check "$WORK/labels" >"$WORK/log" 2>&1 || fail "$(sed -n 's/ (from .*//; s/.*\[cluster.invite\]: //p' "$WORK/log")" 2
}

# Writes $WORK/config. An existing configuration changes only as the options ask.
prepare_configuration() {
    if [ -e $CONFIG ]; then
        cp $CONFIG "$WORK/config"
    else
        cp "$UNPACKED/share/grapevine/grapevine.toml" "$WORK/config"
    fi
    WAS_ROLE=$(member_role)
    table=peer
    if [ "$ACTION" = server ] || [ "$WAS_ROLE" = server ]; then table=serve; fi
    locate_peer
    refuse_conflicts
    if $WITH_PEER; then configure_second_role; fi
    [ -z "$LABELS" ] || check_labels
    if $PLAIN_HTTP; then configure serve allow-plain-http true bare; fi
    if [ "$ACTION" = server ] && { [ -z "$WAS_ROLE" ] || [ ! -e $CONFIG ]; }; then
        configure serve host 0.0.0.0
        configure serve downloads $DOWNLOADS
        has_own_certificate || allows_plain_http || HTTPS=true
    fi
    if $HTTPS && ! uses_https; then configure serve tls-self-signed true bare; fi
    # A repeated run prints the client's variables too.
    if [ "$ACTION" = server ] && [ "$(setting serve tls-self-signed)" = true ]; then HTTPS=true; fi
    [ -z "$HOSTS" ] || allow_hosts
    [ -z "$ZONE" ] || configure $table zone "$ZONE"
    zone=$(setting serve zone)
    if has_second_role && { [ -n "$ZONE" ] || { $WITH_PEER && [ -z "$(setting peer zone)" ]; }; }; then configure peer zone "$zone"; fi
    [ -z "$MACHINE_NAME" ] || name_machine
    [ -z "$CONFIG_FROM" ] || configure peer config-from "$CONFIG_FROM"
    if $EXPORTS && [ -z "$(setting peer export)" ]; then configure peer export /srv/grapevine; fi
    attempt "check the configuration" administer config check
    [ -n "$WAS_ROLE$RUNNING" ] || refuse_busy_ports $table
    if $WITH_PEER && [ -z "$(peer_id)" ]; then
        refuse_busy_ports peer
    elif $WITH_PEER && [ -z "$WAS_ROLE" ]; then
        fail "the peer in $SECOND_DATA belongs to an earlier cluster; restore that server's data, or move the directory aside" 2
    fi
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

join_with_invitation() { GRAPEVINE_CLUSTER_INVITATION=$INVITATION "$NEW" cluster join --config "$WORK/config" "$@"; }

# Joins before anything is installed, so that a refused invitation leaves nothing behind.
join() {
    [ -e $DATA ] || DISCARD=$DATA
    [ -z "$INVITATION" ] || attempt "join the cluster" join_with_invitation ${MACHINE_NAME:+"--machine-name=$MACHINE_NAME"}
    DISCARD=
    if [ -n "$INVITATION" ] && [ -n "$WAS_ROLE" ]; then
        say "This machine is already a member, and keeps its labels. To add one, run 'sudo grapevine cluster label' on the server."
    fi
    [ ! -e $DATA ] || [ -n "$WAS_ROLE" ] || [ -n "$RUNNING" ] || say chown >>$UNFINISHED
    # A new cluster requires signatures, without which the peer would refuse to start.
    [ "$ACTION-$WAS_ROLE" != server- ] || return 0
    if [ -n "$CONFIG_FROM" ] && ! administer cluster status --json 2>/dev/null | grep -q '"signatures_required":true'; then
        fail "--config-from needs a cluster that requires signatures; operate/security.md explains how to require them" 2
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

# install_drop_in FILE: adds it to the peer's unit.
install_drop_in() {
    if cmp -s "$1" "$DROP_INS/${1##*/}"; then return; fi
    touch $UNFINISHED
    mkdir -p $DROP_INS
    cp "$1" $DROP_INS
    systemctl daemon-reload
}

separate_peer() {
    if is_unconfined; then owner=root; else owner=grapevine; fi
    [ -e $SECOND_DATA ] || install -d -o $owner -g $owner -m 700 $SECOND_DATA
    [ $INIT != systemd ] || install_drop_in "$UNPACKED/share/grapevine/beside-server.conf"
}

# Adds to the units that earlier runs have allowed.
allow_units() {
    earlier=$(sed -n 's/^ *"\([A-Za-z0-9:_.@-]*\)",$/\1/p' $POLKIT_RULE 2>/dev/null) || true
    mkdir -p "${POLKIT_RULE%/*}"
    cat >$POLKIT_RULE.new <<END
// Written by Grapevine's install.sh for --allow-unit and --allow-port. To withdraw a permission, delete the unit's line.
polkit.addRule(function (action, subject) {
    var units = [
$(for unit in $earlier $UNITS $DRAIN_UNITS; do printf '        "%s",\n' "$unit"; done | sort -u)
    ];
    var verbs = ["start", "stop", "restart", "try-restart", "reload", "reload-or-restart", "reset-failed"];
    if (subject.user == "grapevine" && action.id == "org.freedesktop.systemd1.manage-units" &&
        units.indexOf(action.lookup("unit")) >= 0 && verbs.indexOf(action.lookup("verb")) >= 0) {
        return polkit.Result.YES;
    }
});
END
    # polkit loads a rule as soon as it changes.
    mv -f $POLKIT_RULE.new $POLKIT_RULE
    if [ -n "$UNITS" ]; then
        printf '%s\n' "# Lets the peer report why a unit has crashed. From install.sh --allow-unit." \
            '[Service]' SupplementaryGroups=systemd-journal >"$WORK/allow-unit.conf"
        install_drop_in "$WORK/allow-unit.conf"
    fi
    say "Allowed the peer to manage$UNITS$DRAIN_UNITS."
}

# systemd gives the data directory to the service's user when that starts.
unconfine() {
    if [ $INIT = systemd ]; then
        install_drop_in "$UNPACKED/share/grapevine/unconfined.conf"
    elif ! grep -qsx command_user=root:root $OPENRC_SETTINGS; then
        touch $UNFINISHED
        control stop peer >/dev/null 2>&1 || true
        chown -R root:root $PEER_DATA
        mkdir -p /etc/conf.d
        printf '\ncommand_user=root:root\n' >>$OPENRC_SETTINGS
    fi
}

is_unconfined() { [ -e $DROP_INS/unconfined.conf ] || grep -qsx command_user=root:root $OPENRC_SETTINGS; }

sets_owners() { grep -qsE '^ *"[ug]id": [0-9]' $PEER_DATA/deployments.json; }

refuse_privileged_deployments() {
    outside=$(sed -n 's/^ *"path": "\(.*\)",$/\1/p' $PEER_DATA/deployments.json 2>/dev/null | grep -vE "^(/srv/grapevine|$PEER_DATA)/" | head -n 1)
    [ -z "$outside" ] || fail "a confined peer cannot deploy to $outside; first move it to /srv/grapevine, or remove it" 2
    ! sets_owners || fail "a confined peer cannot set a deployment's owner or group; first remove those keys" 2
}

# Gives the peer's user what the peer has written as root. The data of other users stays theirs.
confine() {
    control stop peer >/dev/null 2>&1 || true
    [ ! -e $PEER_DATA ] || chown -R grapevine:grapevine $PEER_DATA
    # BusyBox has no --from.
    [ ! -e /srv/grapevine ] || sets_owners || chown -hR --from=root grapevine /srv/grapevine 2>/dev/null ||
        find /srv/grapevine -user root -exec chown -h grapevine {} +
    rm -f $DROP_INS/unconfined.conf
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
    if has_second_role && { $WITH_PEER || $UNCONFINED; }; then separate_peer; fi
    # Left by an installation whose configuration was deleted. It would hide this peer's data.
    if [ $table-$PEER_DATA = peer-$DATA ] && rm $DROP_INS/beside-server.conf 2>/dev/null; then systemctl daemon-reload; fi
    [ -z "$UNITS$DRAIN_UNITS" ] || allow_units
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

# local_host KEY: prints the host at which this machine reaches one of the server's listeners.
local_host() {
    host=$(setting serve "$1")
    case $host in
        '' | 0.0.0.0) host=127.0.0.1 ;;
        ::) host='[::1]' ;;
        *:*) host="[$host]" ;;
    esac
    say "$host"
}

api_url() {
    host=$(local_host host)
    port=$(setting serve port)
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
    say "To cover a DNS name or an address behind NAT, repeat this command with --allowed-host HOST."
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
        if membership "$1" | grep -q '"revoked":true'; then
            if [ "$1" = peer ] && has_second_role; then
                fail "the peer was revoked; stop grapevine-peer, run 'sudo grapevine cluster leave --data-dir $SECOND_DATA', and use --with-peer again"
            fi
            fail "this machine was revoked; stop grapevine-$1, run 'sudo grapevine cluster leave', and use a new invitation"
        fi
        control is-running "$1" || fail "grapevine-$1 has stopped; see $(log_of "$1")"
        [ "$(date +%s)" -lt "$deadline" ] || fail "grapevine-$1 is installed and running, but not $4; see $(log_of "$1")"
        sleep 0.2 2>/dev/null || sleep 1
    done
    say "grapevine-$1 is $4."
}

start_and_enable() {
    control start "$1" >/dev/null 2>&1 || fail "grapevine-$1 failed to start; see $(log_of "$1")"
    attempt "enable grapevine-$1" control enable "$1"
    RUNNING="$RUNNING $1"
}

# Needs the running server.
enrol_second_role() {
    if [ -z "$(peer_id)" ]; then
        port=$(setting serve peer-port)
        name=$(setting peer machine-name)
        attempt "invite the peer" administer cluster invite --address "$(local_host peer-host):${port:-9001}" \
            --role peer --uses 1 --expires 5m ${LABELS:+"--label=$LABELS"}
        INVITATION=$(grep -o 'gv1\.[A-Za-z0-9_=-]*' "$WORK/log" | sed -n 1p)
        attempt "enrol the peer" join_with_invitation --data-dir $SECOND_DATA ${name:+"--machine-name=$name"}
        say "This machine's peer has joined${name:+ as $name}."
    elif [ -n "$LABELS" ]; then
        attempt "label the peer" administer cluster label "$(peer_id)" "$LABELS"
    fi
}

start_second_role() {
    if $WITH_PEER; then enrol_second_role; fi
    if $WITH_PEER || { ! $WAS_INSTALLED && [ -n "$(peer_id)" ]; }; then start_and_enable peer; fi
    case $RUNNING in *peer*) await peer peer grapevine_peer_servers "listed by the server" ;; esac
}

# An upgrade leaves a stopped service stopped.
start_service() {
    role=$(member_role)
    [ -n "$role" ] || return 0
    if [ "$role-$WAS_ROLE" = bridge- ]; then
        say "Joined as a bridge. operate/systemd.md explains how to configure and start it."
        return
    fi
    if [ -n "$INVITATION" ] || [ "$ACTION" = server ] || ! $WAS_INSTALLED; then
        start_and_enable "$role"
    fi
    case $role-$RUNNING in
        peer-*peer*) await peer peer grapevine_peer_servers "listed by the server" ;;
        server-*server*)
            await server serve grapevine_ready ready
            if has_second_role; then start_second_role; fi
            if $HTTPS; then describe_client; fi
            if [ "$(setting serve host)" = 0.0.0.0 ] && ! uses_https && ! allows_plain_http && [ -z "$(setting serve trusted-proxy)" ]; then
                say "Without HTTPS, the API refuses other machines. Run this script with --server and --https or --allow-plain-http."
            fi
            say "Add machines with: sudo $INSTALLED cluster invite --uses 10"
            ;;
    esac
}

# The package's prerm and postrm do the same. Stopping a drain unit deletes its firewall rule.
remove_rules() {
    attempt "end the port drains" systemctl stop 'grapevine-drain@*.service' 'grapevine-delay@*.service'
    systemctl reset-failed 'grapevine-drain@*.service' 'grapevine-delay@*.service' || true
    rm -f $POLKIT_RULE $DROP_INS/allow-unit.conf
    rmdir $DROP_INS 2>/dev/null || true
}

uninstall() {
    [ -e "$INSTALLED" ] || { say "Grapevine is not installed." && return; }
    for role in $ROLES; do
        control stop "$role" >/dev/null 2>&1 || true
        control disable "$role" >/dev/null 2>&1 || true
    done
    cat $CONFIG >"$WORK/config" 2>/dev/null || true
    locate_peer
    # The next installation must choose --unconfined again.
    if is_unconfined; then confine; fi
    [ $INIT != systemd ] || remove_rules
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
    [ ! -e $SECOND_DATA ] || say "Kept the peer's data in $SECOND_DATA."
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
    refuse_missing_programs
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
    start_service
}

main "$@"
