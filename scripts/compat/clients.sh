# shellcheck shell=bash
# The client's commands against a server of the other release. It uses the service of services.sh.

# prints PATTERN BINARY COMMAND...: checks a successful command's text, which may need other requests than its JSON.
prints() {
    client "${@:2}" >output.log || die "'${*:3}' exited with status $?: $(tail -n 1 client.log)"
    grep -qE -- "$1" output.log || die "the output of '${*:3}' does not match '$1': $(cat output.log)"
}

# streamed NAME FILTER: checks the JSON lines that process NAME has printed, as an array.
streamed() { jq -es "$2" "$1.log" >/dev/null 2>&1; }

# client_commands SERVER OTHER: only the client runs OTHER.
client_commands() {
    local other=$2 operator id machine
    operator=$(operator_of "$1" "$2")
    start_service "$1" "$1" "$1"
    id=$(<code.id)
    machine=$(machine_id second)
    start watch "$other" watch "$URL" --json
    start watch-fleet "$other" watch "$URL" --json --fleet
    eventually test -s watch.log -a -s watch-fleet.log

    echo two >code
    prints 'code' "$other" push code --dry-run
    prints 'code v2: 4 of 4' "$other" push code -m Second --wait "$TIMEOUT_SECONDS"
    expect_service "$other" two one
    expect_reloads first second third
    eventually streamed watch "any(.[] | tostring; contains(\"$id\"))"
    eventually streamed watch-fleet "any(.[] | tostring; contains(\"$id\"))"

    prints online "$other" machines
    reports 'length == 4 and all(.state == "online" and .legacy == false)' "$other" machines
    prints 'code' "$other" status
    reports 'length == 2' "$other" status
    prints 'code v2: 4 of 4' "$other" status alice/code
    reports '.complete and .version == 2 and .counts.legacy == 0' "$other" status alice/code
    prints healthy "$other" status --service shop
    reports '[.machines[].state] == ["live", "live", "live"]' "$other" status --service shop
    prints code "$other" trace code
    prints settings "$other" ls
    prints Second "$operator" history code
    prints Second "$operator" history shop
    prints '^\+two' "$other" diff code 1 2
    prints 'max-parallel' "$other" policy code
    client "$other" pull code pulled --version 1 >>client.log
    contains pulled one || die "pull wrote '$(<pulled)' instead of version 1"

    # The second rollback finds that version 2 has been left.
    operate "$other" rollback code --from 2
    operate "$other" rollback code --from 2
    reports 'map(.version) == [3, 2, 1]' "$operator" history code
    expect_service "$other" one one
    expect_reloads first second third

    operate "$operator" restart shop
    expect_reloads first second third

    prints held "$other" machines hold "$machine"
    prints 'not held' "$other" machines unhold "$machine"
    stop second
    eventually responds /machines 'map(select(.state == "online")) | length == 3'
    client "$other" machines forget "$machine" >>client.log
    reports 'length == 3' "$other" machines

    # A warning of either process would be a line that is not JSON.
    stop watch watch-fleet
    streamed watch 'length > 1' || die "watch --json has printed something else than events"
    streamed watch-fleet 'length > 1' || die "watch --json --fleet has printed something else than events"
    stop first third bridge server
}
