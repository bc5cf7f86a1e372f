#!/bin/sh
# Stands in for systemctl and journalctl, in the directory `bin` of a workspace. shop.rs describes its behaviour.
set -eu
PATH=/usr/bin:/bin
cd "${0%/*}/../systemd"

fail() {
    echo "$1" >&2
    exit 1
}

load() {
    state=inactive substate=dead restarts=0 invocation=
    [ ! -e "$unit" ] || read -r state substate restarts invocation <"$unit"
}

# save STATE SUBSTATE RESTARTS INVOCATION
save() {
    echo "$*" >"new-$$"
    mv "new-$$" "$unit"
}

# start RESTARTS
start() {
    invocation=$(tr -d - </proc/sys/kernel/random/uuid)
    echo "Starting the application" >"journal-$invocation"
    case $unit:$(cat ../live/page 2>/dev/null) in
        grapevine-*) save active exited 0 "$invocation" ;;
        "$unit:crash $unit")
            cat traceback >>"journal-$invocation"
            save failed failed "$1" "$invocation"
            ;;
        *) save active running "$1" "$invocation" ;;
    esac
}

show() {
    load_state=loaded file_state=enabled
    [ ! -e "disabled-$unit" ] || file_state=disabled
    [ ! -e "missing-$unit" ] || load_state=not-found file_state=
    printf '%s\n' "Id=$unit" "LoadState=$load_state" "ActiveState=$state" "SubState=$substate" \
        "InvocationID=$invocation" "NRestarts=$restarts" "UnitFileState=$file_state" NeedDaemonReload=no
}

change() {
    [ ! -e "missing-$unit" ] || fail "Failed to $verb $unit: Unit $unit not found."
    [ ! -e "denied-$unit" ] || fail "Failed to $verb $unit: Interactive authentication required."
    case $verb:$state in
        reset-failed:failed) save inactive dead 0 "$invocation" && return ;;
        reset-failed:*) save "$state" "$substate" 0 "$invocation" && return ;;
        try-restart:inactive | try-restart:failed) return ;;
        restart:* | try-restart:* | reload-or-restart:*) start 0 ;;
        stop:inactive) return ;;
        stop:*) save inactive dead 0 ;;
        crash-and-restart:*)
            cat traceback >>"journal-$invocation"
            start $((restarts + 1))
            ;;
        *) fail "Unknown command verb $verb." ;;
    esac
    echo "$verb ${unit%.service}" >>changes
}

if [ "${0##*/}" = journalctl ]; then
    for argument; do
        case $argument in _SYSTEMD_INVOCATION_ID=*) cat "journal-${argument#*=}" ;; esac
    done
    exit
fi

[ ! -e not-booted ] || fail "System has not been booted with systemd as init system (PID 1). Can't operate.
Failed to connect to bus: Host is down"
verb=
for unit; do
    case $verb:$unit in
        *:-*) ;;
        :*) verb=$unit ;;
        show:*) load && show ;;
        *) load && change ;;
    esac
done
