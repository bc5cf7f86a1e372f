# shellcheck shell=bash
# Runs the shell examples of the manual's page about the package.

MANUAL=docs/SERVICE.md

# Prints each line of each `sh` block as "HEADING/NUMBER<tab>LINE", without the indentation of its list item.
manual_lines() {
    awk '
        /^ *```sh$/ { indent = index($0, "`"); number++; inside = 1; next }
        /^ *```$/ { inside = 0 }
        inside { print heading "/" number "\t" substr($0, indent); next }
        /^#+ / { heading = substr($0, index($0, " ") + 1); number = 0 }' "$MANUAL"
}

# follow MACHINE HEADING NUMBER...: runs the numbered blocks of a section. INVITATION replaces the placeholder.
follow() {
    local number block
    for number in "${@:3}"; do
        block=$(manual_lines | awk -F '\t' -v key="$2/$number" '$1 == key' | cut -f 2-)
        [ -n "$block" ] || die "$MANUAL has no example $number under '$2'"
        echo "$2/$number" >>"$WORK/followed"
        as_admin "$1" "${block//gv1.…/${INVITATION:-}}"
    done
}

# Prints the invitation in the output of `cluster invite`.
invitation_in() { grep -o 'gv1\.[^[:space:]]*' <<<"$1"; }

every_example_was_followed() {
    prints "" comm -23 <(manual_lines | cut -f 1 | sort -u) <(sort -u "$WORK/followed")
}
