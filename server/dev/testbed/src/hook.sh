#!/bin/sh
# Usage: hook STEP MACHINE. `Hooks` in hooks.rs lists the faults.
# A failing health check runs up to 100 times a second, so the usual paths use only built-in commands.
step=$1
machine=$2
root=${0%/*}
if [ "$machine" = - ]; then
    machine=$(sed -zn '/^--machine-name$/{n;p}' /proc/$PPID/cmdline | tr -d '\0')
fi
read -r page <./page

fail() {
    echo "$1" >&2
    exit 1
}

page_is_new() {
    case $page in *new*) ;; *) return 1 ;; esac
}

health() {
    if [ -e "$root/migrated" ]; then
        case $page in schema*) ;; *) exit 1 ;; esac
    fi
    if [ -e "$root/broken-$machine" ] && [ "$page" != good ]; then exit 1; fi
    while [ -e "$root/hold" ] && page_is_new; do
        : >"$root/held"
        sleep 0.05
    done
    case $page in
        hang*) exec sleep 30 ;;
        bad*) fail "connection refused" ;;
    esac
    if [ -e "$root/sick-$machine" ]; then fail "connection refused"; fi
    if [ -e "$root/crash-$machine" ] && page_is_new; then mkdir "$root/passed-$machine"; fi
}

logged_step() {
    live_page=-
    if [ -e "$root/$machine/live/page" ]; then read -r live_page <"$root/$machine/live/page"; fi
    printf '%s\t%s\t%s\t%s\t%s\n' "$machine" "$step" "$GRAPEVINE_NAME" "$page" "$live_page" >>"$root/hook.log"
    if [ -e "fail-$step" ]; then fail "$step does not like $GRAPEVINE_NAME v$GRAPEVINE_VERSION"; fi
    if [ -e "$root/refuse-$step" ]; then fail "$(cat "$root/refuse-$step")"; fi
    if [ "$step" = reload ]; then reload; fi
    while [ -e "$root/hold-$step" ]; do sleep 0.05; done
}

reload() {
    if [ -e "$root/passed-$machine" ]; then rmdir "$root/passed-$machine"; fi
    if [ -e "$root/reject-$page" ]; then exit 1; fi
    case $page in migration*) : >"$root/sick-$machine" ;; esac
    if [ -e "$root/restart" ] && grep -qx grapevine /proc/$PPID/comm; then kill $PPID; fi
}

case $step in
    health) health ;;
    check | reload | drain | undrain) logged_step ;;
    *) fail "unknown step $step" ;;
esac
