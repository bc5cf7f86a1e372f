# shellcheck shell=bash
# Finds the programs of prerequisites.txt, and unpacks the missing ones from the distribution's packages. Unpacking needs
# no root and runs no package's script, so it creates no user, service or setting. tools.sh sources this file.

UNPACKED=$TOOLS/unpacked
# PostgreSQL refuses to run as root, and other users cannot enter root's home directory.
UNPACKED_FOR_ROOT=/var/cache/grapevine-tools
# Dependencies that are not unpacked. The C library must match the system's loader, and no test needs the others.
OMITTED=(libc6 adduser chromium debconf dpkg init-system-helpers libjs-moment-timezone locales logrotate perl postgresql-common)

# find_program NAME: prints its path. server/dev/testbed/src/prerequisites.rs searches the same directories.
find_program() {
    PATH=$UNPACKED/bin:/usr/lib/rabbitmq/bin:$(printf '%s:' /usr/lib/postgresql/*/bin)$PATH:/usr/sbin:/sbin type -P "$1"
}

have_programs() {
    local program
    for program; do
        case $program in
            chromium-headless-shell) have "$program" || have chromium || have chromium-browser || have google-chrome || have google-chrome-stable ;;
            *) find_program "$program" >/dev/null ;;
        esac || return 1
    done
}

# missing_prerequisites [PROGRAM...]: prints the lines of prerequisites.txt that this machine lacks, for these or all programs.
missing_prerequisites() {
    local list rest programs wanted
    wanted=$(IFS='|' && echo "${*:-.*}")
    while read -r list rest; do
        IFS=, read -ra programs <<<"$list"
        if [[ ,$list, =~ ,($wanted), ]] && ! have_programs "${programs[@]}"; then echo "$list $rest"; fi
    done < <(grep -v '^#' scripts/prerequisites.txt)
}

missing_names() { missing_prerequisites "$@" | sed 's/[, ].*//' | xargs; }

# private_apt PROGRAM ARGUMENT...: runs apt with the system's sources, and with its own lists, cache and package database.
private_apt() { "$1" -qq -c "$UNPACKED/apt/config" "${@:2}"; }

# The database lists only OMITTED, so the unpacked programs keep working whichever packages the system gains or loses.
prepare_apt() {
    local dir=$UNPACKED/apt
    mkdir -p "$dir/lists/partial" "$dir/archives/partial"
    cat >"$dir/config" <<EOF
Dir::State "$dir"; Dir::State::lists "$dir/lists"; Dir::State::status "$dir/status"; Dir::Log "$dir";
Dir::Cache "$dir"; Dir::Cache::archives "$dir/archives"; Dir::Cache::pkgcache "pkgcache.bin"; Dir::Cache::srcpkgcache "sources.bin";
APT::Install-Recommends "false"; APT::Sandbox::User "$(id -un)"; Acquire::Languages "none"; Debug::NoLocking "true";
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
EOF
    : >"$dir/status"
    # A program without a package, such as Chromium on Ubuntu, brings every run here. Unreachable sources are left out.
    if [ -z "$(find "$dir/updated" -mmin -60 2>/dev/null)" ]; then private_apt apt-get update --error-on=any && touch "$dir/updated"; fi

    private_apt apt-cache --no-all-versions show "${OMITTED[@]}" 2>/dev/null |
        sed -nE 's/^Package: .*/\n&\nStatus: hold ok installed/p; /^(Version|Architecture|Multi-Arch|Provides):/p' >"$dir/status.new"
    mv "$dir/status.new" "$dir/status"
}

# Unlike `install --download-only`, `download` also copies the packages of a local mirror.
download_archives() {
    rm -f "$UNPACKED"/apt/archives/*.deb # an interrupted run may have left half of one
    private_apt apt-get --simulate install "$@" | sed -n 's/^Inst \([^ ]*\).*/\1/p' |
        (cd "$UNPACKED/apt/archives" && mapfile -t packages && private_apt apt-get download "${packages[@]}")
}

unpack_archives() {
    local root archive link target
    root=$(realpath "$UNPACKED/root")
    for archive in "$UNPACKED"/apt/archives/*.deb; do dpkg-deb --extract "$archive" "$root" || return 1; done

    while IFS= read -r link; do
        target=$root$(readlink "$link")
        if [ -e "$target" ]; then ln -sfn "$target" "$link"; fi
    done < <(find "$root" -type l -lname '/*')

    # These files name the directories of an installed package.
    if [ -e "$root/usr/lib/erlang/bin/erl" ]; then
        # shellcheck disable=SC2016
        sed -i 's|ROOTDIR="\?/usr/lib/erlang"\?|ROOTDIR=$ERL_ROOTDIR|' "$root/usr/lib/erlang/bin/erl"
    fi
    if [ -e "$root/usr/bin/faketime" ]; then
        # Spaces keep the length of the string, and separate entries in LD_PRELOAD.
        # shellcheck disable=SC2016
        LC_ALL=C sed -i 's|/usr/$LIB/faketime/|                   |g' "$root/usr/bin/faketime"
    fi
    if [ -e "$root/etc/fonts/fonts.conf" ]; then
        sed -i 's|<dir>/usr/share/fonts</dir>|<dir prefix="relative">../../usr/share/fonts</dir>|' "$root/etc/fonts/fonts.conf"
    fi
}

# launcher PROGRAM: prints a script that runs the unpacked program with its libraries and data.
# shellcheck disable=SC2016
launcher() {
    local root path libraries name=
    root=$(realpath "$UNPACKED/root")
    path=$(printf '%s:' "$root"/{usr/lib/{chromium,rabbitmq/bin,postgresql/*/bin},usr/bin,usr/sbin,bin,sbin})
    path=$(PATH=${path%:} type -P "$1") || return 1
    libraries=$(printf '%s:' "$root"/{usr/,}lib/*-linux-gnu*{,/faketime,/pulseaudio,/systemd} "$root"/usr/lib{,/chromium})

    printf '#!/bin/bash\nroot=%q\nexport LD_LIBRARY_PATH=%q\n' "$root" "${libraries%:}"
    case $1 in
        chromium-headless-shell) echo 'export FONTCONFIG_PATH=$root/etc/fonts' ;;
        rabbitmq*) echo 'export ERL_ROOTDIR=$root/usr/lib/erlang PATH=$root/usr/lib/erlang/bin:$PATH' ;;
        git) echo 'export GIT_EXEC_PATH=$root/usr/lib/git-core GIT_TEMPLATE_DIR=$root/usr/share/git-core/templates' ;;
        systemd-analyze) echo 'export SYSTEMD_UNIT_PATH=$root/usr/lib/systemd/system:$root/lib/systemd/system:' ;;
        python3)
            echo 'export PYTHONHOME=$root/usr'
            # A virtual environment links to the name under which Python runs, which must be this script.
            name='-a "$0" '
            ;;
    esac
    printf 'exec %s%q "$@"\n' "$name" "$path"
}

# add_launchers PROGRAM...: adds all of them if the first one runs, and otherwise none.
add_launchers() {
    local new=$UNPACKED/apt/launchers program flag=--version
    rm -rf "$new" && mkdir -p "$new" "$UNPACKED/bin"
    for program; do launcher "$program" >"$new/$program" && chmod 755 "$new/$program" || return 1; done

    case $1 in
        haproxy | nginx | unzip) flag=-v ;;
        ip | mkfs.xfs) flag=-V ;;
        openssl) flag=version ;;
    esac
    HOME=$new "$new/$1" "$flag" </dev/null >/dev/null 2>&1 && mv "$new"/* "$UNPACKED/bin/"
}

# unpack_missing [PROGRAM...]: a program counts as present once its launcher exists, so an interrupted run is repeated.
unpack_missing() (
    local list debian packages programs available=() wanted=()
    umask 022
    mkdir -p "$TOOLS"
    if [ "$(id -u)" = 0 ] && [ ! -e "$UNPACKED" ]; then mkdir -p "$UNPACKED_FOR_ROOT" && ln -sfn "$UNPACKED_FOR_ROOT" "$UNPACKED"; fi
    mkdir -p "$UNPACKED/root" || return 1
    # Checkouts share the directory.
    exec 9>"$UNPACKED/lock" && flock 9 || return 1

    say "looking for packages of $(missing_names "$@")"
    prepare_apt
    while read -r list debian _; do
        IFS=, read -ra packages <<<"$debian"
        if private_apt apt-get --simulate install "${packages[@]}" </dev/null >/dev/null 2>&1; then
            available+=("$list")
            wanted+=("${packages[@]}")
        fi
    done < <(missing_prerequisites "$@")
    [ ${#wanted[@]} -gt 0 ] || return 0

    say "unpacking ${wanted[*]} into $UNPACKED"
    download_archives "${wanted[@]}" && unpack_archives || return 1
    for list in "${available[@]}"; do
        IFS=, read -ra programs <<<"$list"
        add_launchers "${programs[@]}" || say "${programs[0]} does not run from $UNPACKED"
    done
    rm -f "$UNPACKED"/apt/{archives/*.deb,*.bin}
)

# provide [PROGRAM...]: unpacks these or all programs where they are missing. Fails if one is still missing.
provide() {
    [ -n "$(missing_prerequisites "$@")" ] || return 0
    if have apt-get && have dpkg-deb; then unpack_missing "$@" || say "failed to unpack the missing programs"; fi
    hash -r
    [ -z "$(missing_prerequisites "$@")" ]
}
