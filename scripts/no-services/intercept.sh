#!/bin/sh
# Stands in for the programs with which a Debian package starts and enables its services. apt_install puts this directory
# first in the PATH of one run of dpkg, so that an interruption leaves no setting behind.
program=${0##*/}
PATH=/usr/sbin:/usr/bin:/sbin:/bin

# The service is recorded as disabled. Without a record, the package's next upgrade would enable it.
case "$program $*" in
    "deb-systemd-helper enable "*) shift && exec "$program" update-state "$@" ;;
    "deb-systemd-helper --user enable "*) shift 2 && exec "$program" --user update-state "$@" ;;
    "update-rc.d "*" defaults"*) exec "$program" "$1" defaults-disabled ;;
    "deb-systemd-helper "* | "update-rc.d "*) exec "$program" "$@" ;;
esac
