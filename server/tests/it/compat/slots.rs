//! Upgrades a fleet of release 0.6.0. `web-1` runs three services, and shares each with one other machine:
//!
//! | Service | State |
//! |---|---|
//! | `shop` | Its two names were released as a set. `web-1` has then been restarted, while `web-2` was stopped. |
//! | `api` | `web-3` is a failed holder: a rollback has broken it, and so has its revert. `web-1` waits. |
//! | `mail` | `web-4` is drained by an operator, with a port drain. |

use std::fs;

use grapevine_testbed::process::Process;
use grapevine_testbed::wait::{eventually, eventually_eq};

use super::data_dirs::{recover, with_restored_server};
use super::installation::{Installation, Server};
use super::services::{NO_STEPS, assert_took_turns, changes, steps};
use super::{V0_6, postgres};

const DRAIN_UNIT: &str = "grapevine-drain@2525.service";

struct Fleet {
    peers: Vec<Process>,
    server: Server,
    installation: Installation,
}

impl Fleet {
    /// Starts the server and `web-1`.
    async fn start(mut installation: Installation) -> Self {
        installation.run_units(["mail.service", DRAIN_UNIT]);
        let (server, peer) = installation.serve_and_deploy().await;
        Self { peers: vec![peer], server, installation }
    }

    async fn start_others(&mut self) {
        for name in ["web-2", "web-3", "web-4"] {
            self.peers.push(self.installation.start_machine(&self.server, name).await);
        }
    }

    fn steps(&self, service: &str) -> Vec<String> {
        steps(&self.installation, service)
    }

    fn wait_for_service(&self, service: &str) {
        self.installation.run(&format!("status --service {service} --wait 1m"));
    }

    async fn wait_for_status(&self, service: &str, text: &str) {
        let status = || self.installation.command().args(["status", "--service", service]).output().unwrap().stdout;
        eventually(&format!("the status has {text:?}"), async || String::from_utf8_lossy(&status()).contains(text))
            .await;
    }

    fn push_page(&self, service: &str, page: &str) {
        fs::create_dir(self.installation.path(service)).unwrap();
        fs::write(self.installation.path(service).join("page"), page).unwrap();
        self.installation.run(&format!("push {service} --name {service}/app --detach"));
    }

    fn assert_live(&self, machines: [&str; 2], file: &str, content: &str) {
        for machine in machines {
            assert_eq!(self.installation.read(&format!("srv/{machine}/{file}")), content, "{machine}/{file}");
        }
    }

    /// Only the machine that has missed the restart makes it up. A rollback of one member then returns the whole set.
    async fn finish_restart_and_roll_back_the_set(&self) {
        eventually_eq(|| self.steps("shop"), changes(&["web-2"])).await;
        self.wait_for_service("shop");

        self.installation.run("rollback shop/env --wait 1m --min 1");
        self.wait_for_service("shop");
        assert_took_turns(&self.steps("shop")[3..], ["web-1", "web-2"]);
        self.assert_live(["web-1", "web-2"], "shop/app/page", "version 1\n");
        self.assert_live(["web-1", "web-2"], "shop/env", "version 1\n");
    }

    /// The fix goes to the machine that is out of service first.
    async fn fix_failed_holder(&self) {
        self.wait_for_status("api", "waiting for web-3 (failed)").await;
        assert_eq!(self.steps("api"), NO_STEPS);
        assert!(self.installation.path("srv/web-3/api/drained").exists());

        fs::write(self.installation.path("srv/web-3/api/cures"), "fixed").unwrap();
        self.push_page("api", "fixed");
        self.wait_for_service("api");
        let steps = self.steps("api");
        assert!(
            steps
                .ends_with(&[["web-3 reload", "web-3 undrain"].map(String::from).into(), changes(&["web-1"])].concat()),
            "{steps:?}"
        );
        self.assert_live(["web-1", "web-3"], "api/app/page", "fixed");
    }

    /// The port stays closed, and the other machine stays in service, until the operator ends the drain.
    async fn end_drain(&self) {
        self.push_page("mail", "new");
        self.wait_for_status("mail", "web-4 (drained)").await;
        assert_eq!(self.steps("mail"), NO_STEPS);
        let unit_changes = self.installation.read("systemd/changes");
        assert!(!unit_changes.contains("stop") && !unit_changes.contains("mail"), "{unit_changes}");

        self.installation.run("machines undrain web-4 --wait 1m");
        self.wait_for_service("mail");
        assert!(self.installation.read(&format!("systemd/{DRAIN_UNIT}")).starts_with("inactive"));
        self.assert_live(["web-1", "web-4"], "mail/app/page", "new");
    }
}

async fn open_and_continue(installation: Installation, is_restored: bool) {
    let mut fleet = Fleet::start(installation).await;
    fleet.installation.assert_served_whole(&fleet.server).await;
    fleet.start_others().await;
    if is_restored {
        recover(&fleet.server).await;
    }
    fleet.finish_restart_and_roll_back_the_set().await;
    fleet.fix_failed_holder().await;
    fleet.end_drain().await;
}

/// Only the server's records say that `web-3` and `web-4` are out of service.
async fn wait_for_absent_holders(installation: Installation) {
    let fleet = Fleet::start(installation).await;
    for (service, holder) in [("api", "web-3"), ("mail", "web-4")] {
        fleet.installation.run(&format!("restart {service} --detach"));
        fleet.wait_for_status(service, &format!("hold {holder}")).await;
        assert_eq!(fleet.steps(service), NO_STEPS);
    }

    fleet.installation.run("machines hold web-4");
    eventually_eq(|| fleet.steps("mail"), changes(&["web-1"])).await;
    assert_eq!(fleet.steps("api"), NO_STEPS);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn data_directories_open_whole_and_take_further_versions() {
        open_and_continue(Installation::of(V0_6), false).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn backup_opens_whole() {
        open_and_continue(with_restored_server(V0_6), true).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_dump_opens_whole() {
        open_and_continue(postgres::load(V0_6), false).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn server_remembers_the_slots_of_absent_machines() {
        wait_for_absent_holders(Installation::of(V0_6)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_dump_remembers_the_slots_of_absent_machines() {
        wait_for_absent_holders(postgres::load(V0_6)).await;
    }
}
