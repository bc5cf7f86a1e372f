# shellcheck shell=bash
# Extracts the manual's code blocks, for the tests that run them.

# manual_lines PAGE...: prints each line of each block as "PAGE#HEADING/NUMBER<tab>LINE", without its list item's indentation.
manual_lines() {
    awk '
        /^ *```/ { inside = !inside; indent = index($0, "`"); number += inside; next }
        inside { print FILENAME "#" heading "/" number "\t" substr($0, indent); next }
        /^#+ / { heading = substr($0, index($0, " ") + 1); number = 0 }' "$@"
}

# manual_block PAGE HEADING NUMBER
manual_block() {
    local block
    block=$(manual_lines "$1" | awk -F '\t' -v key="$1#$2/$3" '$1 == key' | cut -f 2-)
    [ -n "$block" ] || die "$1 has no example $3 under '$2'"
    echo "$block"
}
