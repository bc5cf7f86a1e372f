#!/usr/bin/env bash
# Runs the checks that need a build of their own. It continues after a failure, and ends with the parts that failed.
#
#   scripts/release-check.sh [PART...]   default: all parts
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh

# .github/workflows/release-check.yml has a job for each part.
PARTS=(deny advisories macos dashboard compat packages)

run_part() {
    case $1 in
        deny) scripts/check-dependencies.sh bans licenses sources ;;
        advisories) scripts/check-dependencies.sh advisories ;;
        macos) scripts/check-macos.sh ;;
        dashboard) scripts/test-dashboard.sh ;;
        compat) scripts/compat.sh ;;
        packages) scripts/test-package.sh ;;
    esac
}

if [ $# = 0 ]; then set -- "${PARTS[@]}"; fi
for part; do
    [[ " ${PARTS[*]} " = *" $part "* ]] || die "unknown part '$part'; choose from: ${PARTS[*]}"
done

failed=()
for part; do
    (stage "$part" run_part "$part") || failed+=("$part")
done
[ ${#failed[@]} = 0 ] || die "${#failed[@]} of $# parts failed; to run them again: make release-check PARTS='${failed[*]}'"
say "passed: $*"
