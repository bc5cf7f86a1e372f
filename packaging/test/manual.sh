# shellcheck shell=bash
# Runs the manual's examples that need installed machines: all of some pages, and those on other pages that involve systemd.

# example PAGE HEADING NUMBER: prints a block of a page in docs, and records that it was tested.
example() {
    echo "docs/$1#$2/$3" >>"$WORK/followed"
    manual_block "docs/$1" "$2" "$3"
}

# follow MACHINE HEADING NUMBER...: runs the numbered blocks of a section of operate/systemd.md. INVITATION replaces the placeholder.
follow() {
    local number block
    for number in "${@:3}"; do
        block=$(example operate/systemd.md "$2" "$number") || exit
        as_admin "$1" "${block//gv1.…/${INVITATION:-}}"
    done
}

# shows PAGE HEADING NUMBER FILE: FILE has each line of that block of output. An ellipsis stands for any text.
shows() {
    local block line
    block=$(example "$1" "$2" "$3") || exit
    while read -r line; do
        # The order of the machines varies.
        grep -qxP "\Q$(sed -E 's/…/\\E.*\\Q/g; s/shop[0-9]/shop\\E\\d\\Q/' <<<"$line")\E" "$4" || die "$1 shows '$line', which was not printed"
    done <<<"$block"
}

# Prints the invitation in the output of `cluster invite`.
invitation_in() { grep -o 'gv1\.[^[:space:]]*' <<<"$1"; }

every_example_was_followed() {
    local required='^docs/(start/tutorial|operate/systemd|guides/(fleet-configuration|balancers|node|django|caddy|static-site|migrations|environments|rotate-a-secret|pin|upgrade-the-fleet))\.md#|\t.*(systemctl|journalctl|\[Service\])'
    if [ "${PARTS[*]}" != "${ALL_PARTS[*]}" ]; then
        report "skipped, because it needs all parts"
        return
    fi
    prints "" comm -23 <(manual_lines README.md docs/*/*.md | grep -P "$required" | cut -f 1 | sort -u) <(sort -u "$WORK/followed")
}
