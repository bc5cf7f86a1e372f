//! Upgrades a fleet of release 0.5.0 whose declared services are each in another state:
//!
//! | Service | State |
//! |---|---|
//! | `shop` | Settled on `web-1` and `web-3`, with three names, shared data and a spare |
//! | `api` | In a rollback. `web-3` has died in its turn while it drained, and `web-1` waits. |
//! | `mail` | In a rollback. `web-3` has died after its reload, while it undrained. |
//! | `blog` | In a rollout. `web-1` was stopped in its soak, and `web-2` waits. |
//! | `wiki` | In a halted rollback, which has failed on `web-2`. `web-1` waits. |
//!
//! The tests see only what an operator sees: commands, symlinks and status. They must hold however that state is stored.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use grapevine_base::log_lines::LISTENING;
use grapevine_testbed::process::{Process, timers_divided_by};
use grapevine_testbed::wait::eventually;
use serde_json::Value;

use super::data_dirs::{recover, with_restored_server};
use super::installation::{Installation, Server, logged_address, wait_until_ready};
use super::{V0_5, elements, postgres};

/// The symlinks that nothing may change until an operator acts.
const LINKS: [&str; 15] = [
    "srv/web-1/shop/app",
    "srv/web-1/shop/env",
    "srv/web-1/shop/key",
    "srv/web-3/shop/app",
    "srv/web-3/shop/env",
    "srv/web-3/shop/key",
    "srv/web-1/api/app",
    "srv/web-3/api/app",
    "srv/web-3/mail/app",
    "srv/web-3/mail/env",
    "srv/web-1/blog/app",
    "srv/web-1/blog/env",
    "srv/web-2/blog/app",
    "srv/web-1/wiki/app",
    "srv/web-2/wiki/app",
];
pub(super) const NO_STEPS: [&str; 0] = [];

struct Fleet {
    peers: Vec<Process>,
    server: Server,
    installation: Installation,
}

/// Returns the commands that a service has run on all machines, in order, as `MACHINE STEP`. `health` is not logged.
pub(super) fn steps(installation: &Installation, service: &str) -> Vec<String> {
    installation.hooks().iter().filter_map(|line| Some(line.strip_prefix(service)?.trim().to_owned())).collect()
}

/// Returns the steps with which `machines` change, one after the other.
pub(super) fn changes(machines: &[&str]) -> Vec<String> {
    machines.iter().flat_map(|machine| ["drain", "reload", "undrain"].map(|step| format!("{machine} {step}"))).collect()
}

/// Asserts that two machines have each changed once, in either order but not together.
pub(super) fn assert_took_turns(steps: &[String], [one, other]: [&str; 2]) {
    let steps: Vec<_> = steps.iter().filter(|step| !step.ends_with("check")).cloned().collect();
    assert!(steps == changes(&[one, other]) || steps == changes(&[other, one]), "{steps:?}");
}

impl Fleet {
    /// Starts everything but `web-3`.
    async fn start(installation: Installation) -> Self {
        let mut fleet = Self { peers: Vec::new(), server: installation.serve(), installation };
        fleet.start_machine("web-2").await;
        fleet.wait_for_state("wiki/app", "web-2", "failed").await;
        fleet.peers.push(fleet.installation.deploy(&fleet.server).await);
        fleet
    }

    async fn start_machine(&mut self, name: &str) {
        self.peers.push(self.installation.start_machine(&self.server, name).await);
    }

    fn steps(&self, service: &str) -> Vec<String> {
        steps(&self.installation, service)
    }

    fn wait_for_delivery(&self, name: &str) {
        self.installation.run(&format!("status alice/{name} --wait 1m"));
    }

    async fn get(&self, name: &str, route: &str) -> Value {
        self.server.json("alice", &format!("{}/{route}", self.installation.file_route(name))).await
    }

    async fn wait_for_state(&self, name: &str, machine: &str, state: &str) {
        eventually(&format!("{name} is {state} on {machine}"), async || {
            let delivery = self.get(name, "rollout").await;
            elements(&delivery["machines"]).any(|it| it["name"] == machine && it["state"] == state)
        })
        .await;
    }

    /// Asserts that `machines` are undrained, and have the content of `version` in a service's `file`.
    fn assert_serving(&self, machines: &[&str], service: &str, file: &str, version: u32) {
        for machine in machines {
            let dir = format!("srv/{machine}/{service}");
            assert_eq!(self.installation.read(&format!("{dir}/{file}")), format!("version {version}\n"), "{dir}");
            assert!(!self.installation.path(&dir).join("drained").exists(), "{dir} is drained");
        }
    }

    /// Lets `web-3` end the commands in which it died.
    async fn finish_turns(&self) {
        assert_eq!(self.installation.read("srv/web-1/api/env"), "version 2\n");
        for stall in ["srv/web-3/api/stall-drain", "srv/web-3/mail/stall-undrain"] {
            fs::remove_file(self.installation.path(stall)).unwrap();
        }

        self.wait_for_state("api/env", "web-3", "done").await;
        self.wait_for_state("api/env", "web-1", "done").await;
        // `web-3` is back before `web-1` drains. It may return on its former release, and then needs another turn.
        match self.steps("api").as_slice() {
            [first, rest @ ..] if first == "web-3 undrain" => assert_took_turns(rest, ["web-1", "web-3"]),
            steps => assert_eq!(steps, changes(&["web-3", "web-1"])),
        }
        self.assert_serving(&["web-1", "web-3"], "api", "env", 1);

        self.wait_for_state("mail/env", "web-3", "done").await;
        assert_eq!(self.steps("mail"), ["web-3 undrain"]);
        self.assert_serving(&["web-3"], "mail", "env", 1);
    }

    /// The canary keeps the candidate, and the rollout is paused only because no server was running.
    async fn finish_rollout(&self) {
        eventually("web-1 has passed its soak", async || {
            let stages = self.get("blog/app", "stages").await;
            stages["state"] == "paused" && stages["healthy"] == 1
        })
        .await;
        assert_eq!(self.steps("blog"), NO_STEPS);

        self.installation.run("rollout resume blog/app");
        self.wait_for_delivery("blog/app");
        assert_eq!(self.steps("blog"), changes(&["web-2"]));
        self.assert_serving(&["web-1", "web-2"], "blog", "app/page", 2);
    }

    /// Neither machine tries the rejected version, and an ordinary push ends the halt.
    async fn fix_halted_rollback(&self) {
        self.wait_for_state("wiki/app", "web-2", "failed").await;
        self.wait_for_state("wiki/app", "web-1", "pending").await;
        assert_eq!(self.steps("wiki"), NO_STEPS);
        self.assert_serving(&["web-1", "web-2"], "wiki", "app/page", 2);

        self.push_page("wiki", 4);
        assert_took_turns(&self.steps("wiki"), ["web-1", "web-2"]);
        self.assert_serving(&["web-1", "web-2"], "wiki", "app/page", 4);
    }

    /// The next release is complete, whatever it has taken from the spare.
    fn update_settled_service(&self) {
        for name in ["fleet", "shop/app", "shop/env", "shop/key"] {
            self.wait_for_delivery(name);
        }
        assert_eq!(self.steps("shop"), NO_STEPS);

        self.push_page("shop", 3);
        assert_took_turns(&self.steps("shop"), ["web-1", "web-3"]);
        self.assert_serving(&["web-1", "web-3"], "shop", "app/page", 3);
        for number in 0..60 {
            let asset = self.installation.read(&format!("srv/web-1/shop/app/assets/{number}"));
            assert_eq!(asset, format!("asset {number}\n"));
        }
        assert_eq!(self.installation.read("srv/web-1/shop/app/uploads/photo.txt"), "written by the service\n");
    }

    fn push_page(&self, service: &str, version: u32) {
        self.installation.run(&format!("pull {service}/app {service}"));
        fs::write(self.installation.path(service).join("page"), format!("version {version}\n")).unwrap();
        self.installation.run(&format!("push {service} --name {service}/app --wait 1m"));
    }
}

fn spare(installation: &Installation) -> PathBuf {
    fs::canonicalize(installation.path("srv/web-1/shop/app")).unwrap().with_extension("next")
}

async fn open_and_continue(installation: Installation, is_restored: bool) {
    let before = installation.live_releases(LINKS);
    let spare = spare(&installation);
    assert!(spare.join("assets/0").exists());

    let mut fleet = Fleet::start(installation).await;
    fleet.installation.assert_served_whole(&fleet.server).await;
    fleet.start_machine("web-3").await;
    if is_restored {
        recover(&fleet.server).await;
    }
    fleet.finish_turns().await;
    assert_eq!(fleet.installation.live_releases(LINKS), before);

    // These come last, so that a needless command has had time to run.
    fleet.fix_halted_rollback().await;
    assert!(spare.exists(), "the spare was discarded");
    fleet.update_settled_service();
    eventually("the spare is used up", async || !spare.exists()).await;
    assert_eq!(fleet.steps("blog"), NO_STEPS);
}

/// Only the server's records say that `web-3` is drained, and that the rollback has failed on `web-2`.
async fn wait_for_absent_machines(mut installation: Installation) {
    let (server, peer) = installation.serve_and_deploy().await;
    let fleet = Fleet { peers: vec![peer], server, installation };

    // `web-3` runs this service too, so a turn in it shows that the server no longer waits for `web-3` to reconnect.
    fleet.installation.run("rollback shop/env --to 1 --detach");
    fleet.wait_for_state("shop/env", "web-1", "done").await;
    assert_eq!(fleet.steps("shop"), changes(&["web-1"]));
    assert_eq!(fleet.steps("api"), NO_STEPS);

    fleet.installation.run("machines forget web-3");
    fleet.wait_for_state("api/env", "web-1", "done").await;
    assert_eq!(fleet.steps("api"), changes(&["web-1"]));
    fleet.assert_serving(&["web-1"], "api", "env", 1);
    assert_eq!(fleet.steps("wiki"), NO_STEPS);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn data_directories_open_whole_and_take_further_versions() {
        open_and_continue(Installation::of(V0_5), false).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn backup_opens_whole() {
        open_and_continue(with_restored_server(V0_5), true).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_dump_opens_whole() {
        open_and_continue(postgres::load(V0_5), false).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn server_remembers_the_turn_and_the_halt_of_absent_machines() {
        wait_for_absent_machines(Installation::of(V0_5)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_dump_remembers_the_turn_and_the_halt_of_absent_machines() {
        wait_for_absent_machines(postgres::load(V0_5)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn soak_continues_to_a_promotion() {
        Fleet::start(Installation::of(V0_5)).await.finish_rollout().await;
        Fleet::start(postgres::load(V0_5)).await.finish_rollout().await;

        let mut restored = Fleet::start(with_restored_server(V0_5)).await;
        restored.start_machine("web-3").await;
        recover(&restored.server).await;
        restored.finish_rollout().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn candidate_that_fails_in_its_soak_reverts_to_the_retained_release() {
        let fleet = Fleet::start(Installation::of(V0_5)).await;
        fs::write(fleet.installation.path("srv/web-1/blog/broken"), "version 2\n").unwrap();
        eventually("the rollout is aborted, and web-1 is back", async || {
            let stages = fleet.get("blog/app", "stages").await;
            stages["state"] == "aborted" && stages["settled"] == true
        })
        .await;
        assert_eq!(fleet.steps("blog"), changes(&["web-1"]));
        fleet.assert_serving(&["web-1", "web-2"], "blog", "app/page", 1);
    }

    /// Only the machines' own records say that the rollback is rejected and halted, and that `mail` is drained.
    #[tokio::test(flavor = "multi_thread")]
    async fn machines_remember_their_state_without_a_server() {
        let mut installation = Installation::of(V0_5);
        // A machine of release 0.5.0 that knows of no halt waits up to two minutes for a server, which becomes 1.2 seconds.
        installation.variables.push(timers_divided_by(100));
        fs::remove_file(installation.path("srv/web-3/mail/stall-undrain")).unwrap();

        // The second start reads what the first has stored.
        for _ in 0..2 {
            let first = installation.start("peer --config web-2.toml");
            let flags = format!("--peer {} --ops-listen 127.0.0.1:0", logged_address(&first, LISTENING));
            let others =
                ["peer", "web-3"].map(|name| installation.start(&format!("peer --config {name}.toml {flags}")));
            wait_until_ready(&others[0]).await;
            eventually("mail is undrained", async || !installation.path("srv/web-3/mail/drained").exists()).await;
            tokio::time::sleep(Duration::from_secs(3)).await;

            assert_eq!(steps(&installation, "shop"), NO_STEPS);
            assert_eq!(steps(&installation, "wiki"), NO_STEPS);
            assert_eq!(steps(&installation, "mail"), ["web-3 undrain"]);
        }
    }
}
