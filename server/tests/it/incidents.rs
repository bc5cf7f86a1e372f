//! The commands of an operator in an outage: each is safe to repeat, and can be hurried.

use std::fs;
use std::process::{Command, Stdio};

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::process::write_script;
use grapevine_testbed::wait::{eventually, wait_for_content};
use serde_json::json;
use shared::wire::fleet::MachineState;

pub(crate) mod operations;

const MACHINES: [&str; 2] = ["web-1", "web-2"];

/// Takes a step and a machine. A reload lasts for as long as the file `slow` exists, and the file `sick` fails the health check.
const STEP: &str = r#"#!/bin/sh
root=$(dirname "$0")
case $1 in
    reload) echo "$2" >>"$root/reloads"; while [ -e "$root/slow" ]; do sleep 0.05; done ;;
    check) ! grep -q broken page ;;
    health) ! [ -e "$root/sick" ] ;;
esac
"#;

/// Runs its arguments on a terminal, at which Enter is pressed.
const TERMINAL: &str = "import os, subprocess, sys
keyboard, terminal = os.openpty()
os.write(keyboard, b'\\n')
status = subprocess.call(sys.argv[1:], stdin=terminal, stderr=terminal)
print(os.read(keyboard, 4096).decode())
sys.exit(status)";

/// The service `shop` on two machines, which change one at a time.
struct Shop {
    workspace: Workspace,
    peers: Vec<Node>,
}

impl Shop {
    /// `names` has the name that each machine deploys.
    async fn start(fleet: &Fleet, names: [&[&str]; 2]) -> Self {
        Self::start_with(fleet, names, &[]).await
    }

    async fn start_with(fleet: &Fleet, names: [&[&str]; 2], variables: &[(String, String)]) -> Self {
        let workspace = Workspace::new(fleet);
        write_script(workspace.path("step"), STEP);

        let mut peers = Vec::new();
        for (machine, names) in MACHINES.into_iter().zip(names) {
            let command = |step| json!([workspace.path("step"), step, machine]);
            let table = |name: &&str| {
                let path = json!(workspace.path(&format!("{machine}/{name}")));
                format!("[[peer.service.deploy]]\nname = 'alice/{name}'\npath = {path}\ncheck = {}\n", command("check"))
            };
            let service = format!(
                "[[peer.service]]\nname = 'shop'\ntimeout = '1h'\npolicy = {{ max-parallel = 1, soak = '0s' }}\n\
                 reload = {}\nhealth = {}\n{}",
                command("reload"),
                command("health"),
                names.iter().map(table).collect::<String>()
            );
            let config = format!("{machine}.toml");
            workspace.write(&config, service);
            let machine = fleet.new_machine(machine).config(&workspace.path(&config));
            peers.push(machine.variables(variables.to_vec()).start().await);
        }
        fleet.wait_for_machines(|all| all.iter().filter(|it| !it.deployments.is_empty()).count() == 2).await;
        Self { workspace, peers }
    }

    fn push(&self, name: &str, page: &str) {
        self.workspace.write(&format!("{name}/page"), page);
        self.workspace.run(&format!("push {name}"));
    }

    #[track_caller]
    fn expect(&self, status: i32, args: &str, text: &str) {
        let Outcome { stdout, stderr, .. } = self.workspace.expect(status, args);
        assert!(stdout.contains(text) || stderr.contains(text), "{args} lacks {text:?}:\n{stdout}{stderr}");
    }

    fn latest(&self) -> u64 {
        self.workspace.json::<Vec<VersionOut>>("history code")[0].file.version
    }

    fn pages(&self) -> [String; 2] {
        MACHINES.map(|machine| self.workspace.read(&format!("{machine}/code/page")))
    }

    async fn wait_for_pages(&self, page: &str) {
        for machine in MACHINES {
            wait_for_content(&self.workspace.path(&format!("{machine}/code/page")), page).await;
        }
    }

    fn block_reloads(&self) {
        self.workspace.write("reloads", "");
        self.workspace.write("slow", "");
    }

    async fn wait_for_reloads(&self, count: usize) {
        let reloads = || self.workspace.read("reloads").lines().count();
        eventually(&format!("{count} reloads have begun"), async || reloads() == count).await;
    }

    fn unblock_reloads(&self) {
        fs::remove_file(self.workspace.path("slow")).unwrap();
    }

    fn press_enter_at(&self, args: &str) -> Outcome {
        let model = self.workspace.command(args);
        let mut command = Command::new(program("python3"));
        command.args(["-c", TERMINAL]).arg(model.get_program()).args(model.get_args()).stdin(Stdio::null());
        command.envs(model.get_envs().filter_map(|(name, value)| Some((name, value?)))).env_remove("RUST_LOG");
        command.output().unwrap().into()
    }
}

pub(crate) async fn repeated_rollback_never_restores_the_bad_release_unasked(fleet: &Fleet) {
    let shop = Shop::start(fleet, [&["code"]; 2]).await;
    shop.push("code", "good");
    shop.push("code", "bad");

    shop.block_reloads();
    shop.expect(0, "rollback code --detach", "rolling code back from v2 to v1 (used by shop)");
    shop.wait_for_reloads(1).await;
    shop.expect(3, "rollback code --wait 1s", "already being rolled back from v2 to v1");
    shop.expect(0, "rollback code --now --detach", "already being rolled back from v2 to v1");
    shop.wait_for_pages("good").await;
    shop.unblock_reloads();
    shop.expect(0, "rollback code --from 2", "code v3");

    for command in ["rollback code", "rollback code --now", "rollback code --yes", "rollback code --from 2"] {
        shop.expect(0, command, "already rolled back from v2 to v1, as v3, so nothing has changed");
    }
    shop.workspace.write("code/page", "bad");
    shop.workspace.refuses("push code", "--again");
    assert_eq!((shop.latest(), shop.pages()), (3, ["good"; 2].map(str::to_owned)));
    shop.expect(0, "push code --again", "code v4: 2 of 2 machines done");

    // The hotfix and the rollback both get the number 5.
    shop.workspace.write("code/page", "broken hotfix");
    shop.expect(1, "push code", "aborted");
    shop.expect(0, "rollback code", "stay on v4; to leave v4 too, run `grapevine rollback code --from op-");
    shop.expect(0, "rollback code", "already discarded");
    shop.expect(0, "rollback code --from 4", "code v5");
    assert_eq!(shop.pages(), ["good"; 2]);

    shop.push("code", "next");
    shop.expect(0, "rollback code --from 4 --now", "has changed again since");
    shop.push("code", "last");
    shop.expect(2, "rollback code --from 6", "has changed since v6");
    shop.expect(2, "rollback shop", "run `grapevine rollback code`");

    // The previous version is one that a machine has rejected.
    shop.workspace.write("code/page", "broken");
    shop.expect(1, "push code --now", "failed");
    shop.push("code", "fix");
    shop.expect(2, "rollback code", "--to 7` for the last good one, v7, or `grapevine rollback code --to 8`");
    let declined = shop.press_enter_at("rollback code");
    assert!(declined.status == Some(1) && declined.stdout.contains("content of v7? [y/N]"), "{declined:?}");
    assert_eq!(shop.latest(), 9);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_rollback_continues_the_first() {
    repeated_rollback_never_restores_the_bad_release_unasked(&Fleet::open(0, &[])).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn hurried_discard_stays_on_the_latest_version() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, [&["code"]; 2]).await;
        shop.push("code", "old");
        shop.push("code", "good");
        shop.workspace.run("policy code --stages 100%,pause --max-parallel 1 --soak 0");
        shop.workspace.write("code/page", "bad");
        shop.expect(3, "push code", "paused");

        shop.block_reloads();
        shop.expect(0, "rollback code --detach", "discarding the candidate v3");
        shop.wait_for_reloads(1).await;
        shop.expect(0, "rollback code --now --detach", "already discarded");
        shop.wait_for_pages("good").await;
        assert_eq!(shop.latest(), 2);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hurried_rollback_of_one_member_hurries_its_set() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, [&["code", "env"]; 2]).await;
        shop.push("env", "good");
        shop.push("code", "good");
        for name in ["code", "env"] {
            shop.workspace.write(&format!("{name}/page"), "bad");
        }
        shop.workspace.run("push code --with env=env --wait 1m");

        shop.block_reloads();
        shop.expect(0, "rollback code --detach", "alice/env also returns to v1");
        shop.wait_for_reloads(1).await;
        shop.expect(0, "rollback env --now --detach", "env is already being rolled back");
        shop.wait_for_pages("good").await;
        assert_eq!(shop.latest(), 3);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hurried_restart_continues_the_first() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, [&["code"]; 2]).await;
        shop.push("code", "good");

        shop.block_reloads();
        let first = shop.workspace.run("restart shop --detach");
        shop.wait_for_reloads(1).await;
        let status = || Outcome::from(shop.workspace.command("status --service shop --json").output().unwrap()).stdout;
        eventually("the other machine waits", async || status().contains("\"reason\"")).await;
        assert_eq!(shop.workspace.run("restart shop --now --detach"), first);
        shop.wait_for_reloads(2).await;
        assert_eq!(shop.workspace.run("restart shop --now --detach"), first);
        shop.unblock_reloads();
        shop.workspace.run("status --service shop --wait 1m");
        assert_eq!(shop.workspace.read("reloads").lines().count(), 2);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn canary_that_stops_cleanly_in_its_soak_blocks_no_later_release() {
        let fleet = Fleet::open(0, &[]);
        let mut shop = Shop::start(&fleet, [&["code"]; 2]).await;
        shop.push("code", "one");
        shop.workspace.run("policy code --stages 1,100% --max-parallel 1 --soak 1h");
        shop.workspace.write("code/page", "two");
        shop.workspace.run("push code --detach");

        let id = shop.workspace.json::<Vec<VersionOut>>("history code").remove(0).file.id;
        let is_soaking = |it: &ReleaseOut| it.machines.iter().any(|machine| machine.soak_ends_at.is_some());
        fleet.wait_for(&format!("/files/{id}/release"), is_soaking).await;
        let canary = shop.pages().iter().position(|page| page == "two").unwrap();
        shop.peers[canary].stop();

        shop.workspace.run("policy code --soak 0");
        shop.workspace.write("code/page", "three");
        shop.workspace.run("push code --min 1 --wait 30s");
        assert_eq!(shop.pages()[1 - canary], "three");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn drain_that_times_out_says_how_to_withdraw_it() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, [&["code"]; 2]).await;
        shop.push("code", "good");
        shop.workspace.run("machines drain web-1 --wait 1m");

        let Outcome { status, stderr, .. } =
            shop.workspace.command("machines drain web-2 --wait 1s").output().unwrap().into();
        assert!(status != Some(0) && stderr.contains("run `grapevine machines undrain web-2`"), "{stderr}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restart_needs_a_name_on_every_machine() {
        let fleet = Fleet::open(0, &[]);
        let shop = Shop::start(&fleet, [&["staging"], &["production"]]).await;
        shop.push("staging", "one");
        shop.push("production", "one");
        let groups = "(alice/production on web-2; alice/staging on web-1)";
        for command in ["push staging", "status --service shop --wait 1m", "restart shop --wait 1m"] {
            shop.expect(0, command, groups);
        }

        let manage = |args: &str| shop.workspace.run(&format!("{args} --data-dir {}", fleet.server.dir().display()));
        manage("user add alice --role admin");
        let tokens = ["staging", "staging --scope production"]
            .map(|scope| manage(&format!("token create alice --scope {scope}")));
        let restart = |token: &str| -> Outcome {
            shop.workspace
                .command("restart shop --detach")
                .env("GRAPEVINE_TOKEN", token.trim())
                .output()
                .unwrap()
                .into()
        };
        eventually("the restart is refused", async || restart(&tokens[0]).stderr.contains("its own name")).await;
        assert_eq!(restart(&tokens[1]).status, Some(0));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn staging_that_blocks_production_is_held_and_renamed() {
        let fleet = Fleet::open(0, &[]);
        let mut shop = Shop::start(&fleet, [&["staging"], &["code"]]).await;
        shop.push("staging", "one");
        shop.push("code", "one");
        shop.workspace.run("machines drain web-1 --wait 1m");
        shop.workspace.write("code/page", "two");
        shop.workspace.run("push code --detach");
        let status = || Outcome::from(shop.workspace.command("status code").output().unwrap()).stdout;
        eventually("the wait advises a rename", async || status().contains("hold it and rename its service")).await;

        shop.workspace.run("machines hold web-1");
        shop.workspace.run("status code --wait 1m");
        shop.workspace.write("web-1.toml", shop.workspace.read("web-1.toml").replace("'shop'", "'trial'"));
        shop.peers[0].stop();
        shop.peers[0].restart();
        fleet.wait_for_machines(|all| all.iter().flat_map(|it| &it.services).any(|it| it.name == "trial")).await;
        shop.workspace.run("machines unhold web-1");
        shop.push("code", "three");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn holder_that_the_roster_has_lost_can_be_held_and_forgotten() {
        for remedy in ["hold", "forget"] {
            let mut fleet = Fleet::open(0, &[]);
            let mut shop = Shop::start(&fleet, [&["code"]; 2]).await;
            shop.push("code", "one");
            shop.workspace.run("machines drain web-2 --wait 1m");
            let id = fleet.machines().await.into_iter().find(|it| it.name == "web-2").unwrap().id;

            shop.peers[1].stop();
            fleet.server.stop();
            let files = fs::read_dir(fleet.server.dir()).unwrap().map(|entry| entry.unwrap().path());
            let roster = files.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("fleet."));
            assert_ne!(roster.map(|path| fs::remove_file(path).unwrap()).count(), 0);
            fleet.server.restart();
            fleet.wait_for_machine("web-1", MachineState::Online).await;
            fleet.wait_for_machine(&id.short(), MachineState::Offline).await;

            shop.workspace.write("code/page", "two");
            shop.expect(3, "push code --wait 3s", &format!("`grapevine machines {remedy} {}`", id.short()));
            shop.workspace.run(&format!("machines {remedy} {}", id.short()));
            shop.workspace.run("status code --wait 1m");
            assert_eq!(shop.pages(), ["two", "one"]);
        }
    }
}
