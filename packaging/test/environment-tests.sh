# shellcheck shell=bash
# Follows the guides to staging and production, to rotating a secret and to pinning. Each test continues from the previous one.

# shellcheck disable=SC2034 # read by run.sh
ENVIRONMENT_TESTS=(
    environments_share_the_code_and_not_the_settings
    rotated_secret_reaches_only_production
    held_machine_keeps_its_code_and_its_secret
    pinned_group_stays_behind_and_gets_settings
    rollback_of_the_code_keeps_the_secret
)

at_desk() { as_admin desk "cd dist/example; $1"; }

# desk_step PAGE HEADING NUMBER: runs a block of a guide.
desk_step() {
    local block
    block=$(example "$1" "$2" "$3") || exit
    at_desk "${block//10.0.0.1:/10.0.0.130:}"
}

# desk_step_prints PAGE HEADING NUMBER: runs a block, and compares its output with the next one.
desk_step_prints() {
    desk_step "$@" | tee "$WORK/report"
    shows "$1" "$2" $(($3 + 1)) "$WORK/report"
}

# join_environment NUMBER LINE: the guides call the machine envN shopN, which is the name of another part's host.
join_environment() {
    boot_bare "env$1" "10.0.0.13$1"
    as_admin "env$1" "$2 --config-from admin/fleet --unconfined --machine-name shop$1"
}

# runs MACHINE PAGE PASSWORD: the shop's process serves that page, and has that password.
runs() {
    prints "$2" on "$1" curl --silent http://127.0.0.1:8080/
    prints "DB_PASSWORD=$3" on "$1" sh -c "xargs -0 -n 1 <'/proc/$(on "$1" systemctl show --value --property MainPID shop)/environ' | grep ^DB_"
}

environments_share_the_code_and_not_the_settings() {
    local lines
    boot_app_server desk 10.0.0.130 "sudo sh dist/install.sh --server"
    lines=$(desk_step guides/environments.md "Keep settings for staging and production" 1 2>&1 | grep -o 'curl .*')
    join_environment 1 "$(sed -n 1p <<<"$lines")"
    join_environment 2 "$(sed -n 2p <<<"$lines")"
    join_environment 3 "$(sed -n 2p <<<"$lines")"

    example guides/environments.md "Define a service for each environment" 1 | at_desk "cat >fleet/shop.toml"
    desk_step guides/environments.md "Define a service for each environment" 2
    desk_step guides/environments.md "Push the settings" 1
    desk_step_prints guides/environments.md "Push the code to staging, and promote it" 1
    runs env1 "version 1" test
    runs env2 "version 1" first
    runs env3 "version 1" first
}

rotated_secret_reaches_only_production() {
    local staging
    staging=$(on env1 systemctl show --property InvocationID shop)
    desk_step_prints guides/rotate-a-secret.md "Rotate a secret" 1
    desk_step_prints guides/rotate-a-secret.md "Revoke the old credential" 1
    runs env2 "version 1" second
    runs env3 "version 1" second
    prints "$staging" on env1 systemctl show --property InvocationID shop
    on env2 grep -rq DB_PASSWORD=second /var/lib/grapevine
    exits_with 1 on env1 grep -rE 'DB_PASSWORD=(first|second)' /var/lib/grapevine /srv
}

held_machine_keeps_its_code_and_its_secret() {
    desk_step_prints guides/pin.md "Pin machines to an older version" 1
    at_desk "echo DB_PASSWORD=third >prod.env && grapevine push prod.env --name prod/shop.env"
    runs env2 "version 2" third
    runs env3 "version 1" second
    desk_step guides/rotate-a-secret.md "Revoke the old credential" 1 | grep '^runs: v3 on 1, v2 on 1'

    desk_step_prints guides/pin.md "Pin machines to an older version" 3
    runs env3 "version 2" third
}

pinned_group_stays_behind_and_gets_settings() {
    join_environment 4 "$(on desk grapevine cluster invite --address 10.0.0.130:9001 --label env=pinned 2>&1 | grep -o 'curl .*')"
    desk_step_prints guides/pin.md "Pin a group for longer" 1
    runs env4 "version 1" third

    at_desk "echo 'version 3' >shop/page && grapevine push ./shop --name prod/shop"
    at_desk "echo DB_PASSWORD=fourth >prod.env && grapevine push prod.env --name pinned/shop.env"
    runs env2 "version 3" third
    runs env4 "version 1" fourth
    at_desk "grapevine promote prod/shop pinned/shop --version 2"
    runs env4 "version 2" fourth
}

rollback_of_the_code_keeps_the_secret() {
    local name
    at_desk "grapevine rollback prod/shop --to 1"
    runs env2 "version 1" third
    for name in env1 env2 env3 env4; do on "$name" systemctl stop grapevine-peer shop; done
    on desk systemctl stop grapevine-server
}
