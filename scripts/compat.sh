#!/usr/bin/env bash
# Runs the last release with the working tree on loopback: in mixed overlays, through upgrades, as client and server, and as two
# hosts of one database. Starts private RabbitMQ, PostgreSQL and SeaweedFS servers.
#
#   GRAPEVINE_COMPAT_OLD_BINARY  use this binary instead of building the last release
#   GRAPEVINE_COMPAT_NEW_BINARY  use this binary instead of building the working tree
#   GRAPEVINE_COMPAT_ONLY        run only the scenarios whose names match this regular expression, such as 'hosts|clients-new'
set -euo pipefail
OLD=${GRAPEVINE_COMPAT_OLD_BINARY:+$(realpath "$GRAPEVINE_COMPAT_OLD_BINARY")}
NEW=${GRAPEVINE_COMPAT_NEW_BINARY:+$(realpath "$GRAPEVINE_COMPAT_NEW_BINARY")}
ONLY=${GRAPEVINE_COMPAT_ONLY:-.}
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh
. scripts/tools.sh
. scripts/old-releases.sh
. scripts/compat/harness.sh
. scripts/compat/backends.sh
. scripts/compat/overlay.sh
. scripts/compat/deployments.sh
. scripts/compat/rollouts.sh
. scripts/compat/turns.sh
. scripts/compat/services.sh
. scripts/compat/slots.sh
. scripts/compat/patches.sh
. scripts/compat/confidential.sh
. scripts/compat/zones.sh
. scripts/compat/clients.sh
. scripts/compat/hosts.sh

# mixed NAME FUNCTION [ARGUMENT...]: runs a scenario with each binary as the server. Its last arguments are SERVER and OTHER.
mixed() {
    scenario "$1-new-server" "${@:2}" "$NEW" "$OLD"
    scenario "$1-old-server" "${@:2}" "$OLD" "$NEW"
}

run_scenarios() {
    mixed open-overlay mixed_overlay open
    mixed cluster-overlay mixed_overlay cluster
    mixed clients client_commands
    mixed deployments publish_and_deploy
    mixed rollouts mixed_rollouts
    mixed turns holds_and_turns
    mixed fleet-configuration fleet_configuration
    mixed services mixed_service
    mixed slots sets_restarts_and_drains
    mixed patches patched_download
    mixed confidential confidential_name
    scenario zones zoned_fleet
    scenario placed-file serve_placed_file

    scenario upgrade-server-first rolling_upgrade server bridge first second
    scenario upgrade-peers-first rolling_upgrade first second bridge server
    scenario upgrade-in-rollout-server-first upgrade_during_rollout resume server first
    scenario upgrade-in-rollout-peers-first upgrade_during_rollout abort first server
    scenario upgrade-in-turn-server-first upgrade_during_turn
    scenario upgrade-in-soak-peers-first upgrade_during_soak
    scenario hosts shared_database
}

[ $# = 0 ] || die "scripts/compat.sh takes no arguments; it always runs release $LAST_RELEASE"
provide curl jq rabbitmq-server postgres || die "install curl, jq, RabbitMQ and PostgreSQL first"
have_seaweedfs || install_seaweedfs || die "failed to install SeaweedFS; put weed in PATH"
if [ -z "$OLD" ]; then
    # A shared target directory reuses the dependencies that have the same profile. That is safe only if Cargo can tell the two workspaces
    # apart by version, and if the next build restores debug/grapevine.
    if [ -n "$NEW" ] || grep -qxF "version = \"$LAST_RELEASE\"" Cargo.toml; then
        build_last_release "$LAST_DIR/target"
    else
        build_last_release "$TARGET"
    fi
    OLD=$LAST_DIR/grapevine
fi
[ "$("$OLD" --version)" = "grapevine $LAST_RELEASE" ] || die "$OLD is not release $LAST_RELEASE"
if [ -z "$NEW" ]; then
    say "building the working tree"
    cargo build -p server -p grapevine-test-features --bin grapevine --target-dir "$TARGET"
    NEW=$TARGET/debug/grapevine
fi

# The caller's settings must not point the test processes at a real deployment.
for variable in RUST_LOG "${!GRAPEVINE_@}" "${!RABBITMQ_@}" "${!AWS_@}" "${!PG@}"; do export -n "${variable?}"; done
WORK=$(mktemp -d -t grapevine-compat.XXXXXX)
trap clean_up EXIT
cd "$WORK"
say "starting a private RabbitMQ node"
start_rabbitmq
run_scenarios
((SCENARIOS > 0)) || die "no scenario matches '$ONLY'"
say "$("$NEW" --version) interoperates with release $LAST_RELEASE in $SCENARIOS scenarios"
