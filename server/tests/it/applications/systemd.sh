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
    # The stand-in has no clock, so a restart begins the journal again.
    [ "$1" != 0 ] || : >"journal-$unit"
    echo "Starting the application" >>"journal-$unit"
    case $unit:$(cat ../live/page 2>/dev/null) in
        grapevine-*) save active exited 0 "$invocation" ;;
        "$unit:crash $unit")
            cat traceback >>"journal-$unit"
            save failed failed "$1" "$invocation"
            ;;
        *) save active running "$1" "$invocation" ;;
    esac
    [ ! -e "part-$unit" ] || "$0" restart "$(cat "part-$unit")"
}

show() {
    # The first line about a property counts.
    [ ! -e "properties-$unit" ] || cat "properties-$unit"
    [ ! -e "part-$unit" ] || printf '%s\n' "ConsistsOf=$(cat "part-$unit")" "Wants=$(cat "part-$unit")"
    load_state=loaded file_state=enabled
    [ ! -e "disabled-$unit" ] || file_state=disabled
    [ ! -e "missing-$unit" ] || load_state=not-found file_state=
    printf '%s\n' "Id=$unit" "LoadState=$load_state" "ActiveState=$state" "SubState=$substate" \
        "InvocationID=$invocation" "NRestarts=$restarts" "UnitFileState=$file_state" NeedDaemonReload=no \
        "TimeoutStopUSec=1min 30s"
}

change() {
    [ ! -e "missing-$unit" ] || fail "Failed to $verb $unit: Unit $unit not found."
    [ ! -e "denied-$unit" ] || fail "Failed to $verb $unit: Interactive authentication required."
    if [ "$verb" = restart ] && [ -e "unready-$unit" ] && [ "$(cat ../live/page)" = unready ]; then
        save activating start 0 "$invocation"
        exec sleep 600
    fi
    if [ "$verb" = restart ] && [ -e "hung-$unit" ]; then
        save deactivating stop-sigterm 0 "$invocation"
        while [ -e "hung-$unit" ]; do sleep 0.05; done
    fi
    case $verb:$state in
        reset-failed:failed) save inactive dead 0 "$invocation" && return ;;
        reset-failed:*) save "$state" "$substate" 0 "$invocation" && return ;;
        try-restart:inactive | try-restart:failed) return ;;
        restart:* | try-restart:* | reload-or-restart:*) start 0 ;;
        stop:inactive) return ;;
        stop:*) save inactive dead 0 ;;
        crash-and-restart:*)
            cat traceback >>"journal-$unit"
            start $((restarts + 1))
            ;;
        exit-and-restart:*)
            echo "Deactivated successfully." >"success-$invocation"
            start $((restarts + 1))
            ;;
        *) fail "Unknown command verb $verb." ;;
    esac
    echo "$verb ${unit%.service}" >>changes
}

if [ "${0##*/}" = journalctl ]; then
    # Like systemd 252, it takes the oldest lines unless they are reversed.
    order='cat'
    for argument; do
        case $argument in
            --reverse) order=tac ;;
            --unit=*) "$order" "journal-${argument#*=}" ;;
            INVOCATION_ID=*) cat "success-${argument#*=}" ;;
        esac
    done | head -n 200 | sed 's/.*/{"MESSAGE":"&"}/'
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
