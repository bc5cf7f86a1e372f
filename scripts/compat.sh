#!/usr/bin/env bash
# Runs each earlier release with the working tree on loopback: in mixed overlays, and through an upgrade and a rollback.
# Needs curl, jq and RabbitMQ; starts a private RabbitMQ node.
#
# Usage: scripts/compat.sh [RELEASE...]    (default: every release)
#
#   GRAPEVINE_COMPAT_BINARY_0_1_0  use this binary instead of building release 0.1.0; formerly GRAPEVINE_COMPAT_BINARY
#   GRAPEVINE_COMPAT_BINARY_0_2_0  use this binary instead of building release 0.2.0
#   GRAPEVINE_COMPAT_BINARY_0_3_0  use this binary instead of building release 0.3.0
#   GRAPEVINE_COMPAT_BINARY_0_4_0  use this binary instead of building release 0.4.0
#   GRAPEVINE_COMPAT_BINARY_0_5_0  use this binary instead of building release 0.5.0
#   GRAPEVINE_COMPAT_BINARY_0_6_0  use this binary instead of building release 0.6.0
#   GRAPEVINE_COMPAT_NEW_BINARY    use this binary instead of building the working tree
set -euo pipefail
declare -A BINARIES=(
    [0.1.0]=${GRAPEVINE_COMPAT_BINARY_0_1_0:-${GRAPEVINE_COMPAT_BINARY:-}}
    [0.2.0]=${GRAPEVINE_COMPAT_BINARY_0_2_0:-}
    [0.3.0]=${GRAPEVINE_COMPAT_BINARY_0_3_0:-}
    [0.4.0]=${GRAPEVINE_COMPAT_BINARY_0_4_0:-}
    [0.5.0]=${GRAPEVINE_COMPAT_BINARY_0_5_0:-}
    [0.6.0]=${GRAPEVINE_COMPAT_BINARY_0_6_0:-}
    [new]=${GRAPEVINE_COMPAT_NEW_BINARY:-}
)
for name in "${!BINARIES[@]}"; do BINARIES[$name]=${BINARIES[$name]:+$(realpath "${BINARIES[$name]}")}; done
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/say.sh
. scripts/tools.sh
. scripts/manual.sh
. scripts/old-releases.sh
. scripts/compat/harness.sh
. scripts/compat/overlay.sh
. scripts/compat/legacy.sh
. scripts/compat/deployments.sh
. scripts/compat/stages.sh
. scripts/compat/rollouts.sh
. scripts/compat/turns.sh
. scripts/compat/services.sh
. scripts/compat/slots.sh
. scripts/compat/patches.sh
. scripts/compat/confidential.sh
. scripts/compat/zones.sh
. scripts/compat/rollback.sh

NEW=${BINARIES[new]}

# provide_release RELEASE
provide_release() {
    local target=$TARGET
    BINARIES[$1]=$(release_binary "$1")
    # A shared target directory reuses the dependencies that have the same profile. That is safe only if Cargo can tell the two workspaces
    # apart by version, and if the next build restores debug/grapevine.
    if [ -n "$NEW" ] || grep -qxF "version = \"$1\"" Cargo.toml; then target=$(dirname "${BINARIES[$1]}")/target; fi
    build_release "$1" "$target"
}

# Runs the scenarios for $RELEASE, whose binary is $OLD.
run_scenarios() {
    local mode
    for mode in open cluster; do
        mixed_overlay "$mode" new "$NEW" "$OLD"
        mixed_overlay "$mode" old "$OLD" "$NEW"
    done
    if is_legacy; then
        begin upgrade
        rolling_upgrade true
        require_signatures
        join_enforcing_cluster
    else
        publish_and_deploy new "$NEW" "$OLD"
        publish_and_deploy old "$OLD" "$NEW"
        upgrade_with_deployment
        service_under_an_old_server
    fi
    if has_policies; then
        mixed_rollouts new "$NEW" "$OLD"
        mixed_rollouts old "$OLD" "$NEW"
        upgrade_during_rollout resume server first
        upgrade_during_rollout abort first server
        confidential_name new "$NEW" "$OLD"
        confidential_name old "$OLD" "$NEW"
    else
        staged_rollout
        confidential_name new "$NEW" "$NEW"
    fi
    if has_turns; then
        holds_and_turns new "$NEW" "$OLD"
        holds_and_turns old "$OLD" "$NEW"
        fleet_configuration new "$NEW" "$OLD"
        fleet_configuration old "$OLD" "$NEW"
    fi
    if has_services; then
        mixed_service new "$NEW" "$OLD"
        mixed_service old "$OLD" "$NEW"
        switch_during_soak upgrade "$OLD" "$NEW"
        switch_during_soak downgrade "$NEW" "$OLD"
        switch_during_turn upgrade "$OLD" "$NEW"
        switch_during_turn downgrade "$NEW" "$OLD"
        patched_download new "$NEW" "$OLD"
        patched_download old "$OLD" "$NEW"
    fi
    if has_slots; then
        sets_restarts_and_drains new "$NEW" "$OLD"
        sets_restarts_and_drains old "$OLD" "$NEW"
    fi
    zoned_fleet
    serve_placed_file
    roll_back
}

if [ $# = 0 ]; then set -- 0.1.0 0.2.0 0.3.0 0.4.0 0.5.0 0.6.0; fi
provide curl jq rabbitmq-server || die "install curl, jq and RabbitMQ first"
for RELEASE; do
    [ -n "${COMMITS[$RELEASE]:-}" ] || die "unknown release $RELEASE; choose from ${!COMMITS[*]}"
    [ -n "${BINARIES[$RELEASE]}" ] || provide_release "$RELEASE"
    OLD=${BINARIES[$RELEASE]}
    [ "$("$OLD" --version)" = "grapevine $RELEASE" ] || die "$OLD is not release $RELEASE"
done
if [ -z "$NEW" ]; then
    say "building the working tree"
    cargo build -p server -p grapevine-test-features --bin grapevine --target-dir "$TARGET"
    NEW=$TARGET/debug/grapevine
fi

# The caller's settings must not point the test processes at a real deployment.
for variable in RUST_LOG "${!GRAPEVINE_@}" "${!RABBITMQ_@}"; do export -n "${variable?}"; done
WORK=$(mktemp -d -t grapevine-compat.XXXXXX)
trap clean_up EXIT
cd "$WORK"
say "starting a private RabbitMQ node"
start_rabbitmq
for RELEASE; do
    OLD=${BINARIES[$RELEASE]}
    run_scenarios
    say "$("$NEW" --version) interoperates with release $RELEASE"
done
