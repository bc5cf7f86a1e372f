//! Upgrades a fleet of release 0.7.0, which must reload nothing:
//!
//! | Service | Machines | State |
//! |---|---|---|
//! | `site` | `web-1`, `web-2` | Two bare `[[peer.deploy]]` tables have the same `reload`. Only the first has a `drain`. |
//! | `blog` | `web-1`, `web-2` | A rollout is paused, and `web-1` runs the candidate. |
//! | `wiki` | `web-2` | The machine has rejected the latest version. |
//! | `shop` | `web-1`, `web-3` | Both have obeyed `restart --now`. An operator has then drained `web-3`. |
//! | `mail` | `web-3` | Drained too, with a port drain. |
//!
//! The tests see only what an operator sees: commands, symlinks and status. They must hold however that state is stored.

use std::fs;

use grapevine_testbed::process::Process;
use grapevine_testbed::wait::{eventually, eventually_eq};
use reqwest::Method;
use serde_json::Value;

use super::data_dirs::{recover, with_restored_server};
use super::installation::{Installation, Server};
use super::services::{NO_STEPS, changes, steps};
use super::{V0_7, elements, postgres};

const DRAIN_UNIT: &str = "grapevine-delay@2525.service";
const LINKS: [&str; 13] = [
    "srv/web-1/site/app",
    "srv/web-1/site/env",
    "srv/web-2/site/app",
    "srv/web-2/site/env",
    "srv/web-1/blog/app",
    "srv/web-2/blog/app",
    "srv/web-2/wiki/app",
    "srv/web-1/shop/app",
    "srv/web-1/shop/env",
    "srv/web-3/shop/app",
    "srv/web-3/shop/env",
    "srv/web-3/mail/app",
    "srv/web-1/db/password",
];

pub(super) struct Fleet {
    /// Starts with `web-1`.
    pub(super) peers: Vec<Process>,
    pub(super) server: Server,
    pub(super) installation: Installation,
}

impl Fleet {
    /// Starts the server and the three machines, and waits until they report the state in which the release left them.
    pub(super) async fn start(mut installation: Installation) -> Self {
        installation.run_units(["mail.service", DRAIN_UNIT]);
        let (server, peer) = installation.serve_and_deploy().await;
        let mut peers = vec![peer];
        for name in ["web-2", "web-3"] {
            peers.push(installation.start_machine(&server, name).await);
        }

        let fleet = Self { peers, server, installation };
        for name in ["fleet", "db/password", "shop/app", "shop/env", "site/app", "site/env"] {
            fleet.wait_for_machine(name, "web-1", "state", "done").await;
        }
        for name in ["blog/app", "site/app", "site/env"] {
            fleet.wait_for_machine(name, "web-2", "state", "done").await;
        }
        fleet.wait_for_machine("wiki/app", "web-2", "state", "failed").await;
        for name in ["mail/app", "shop/app"] {
            fleet.wait_for_machine(name, "web-3", "drained", true).await;
        }
        fleet
    }

    async fn get(&self, name: &str, route: &str) -> Value {
        self.server.json("alice", &format!("{}/{route}", self.installation.file_route(name))).await
    }

    /// Waits until a field of a machine has `value` in the delivery of `name`.
    async fn wait_for_machine(&self, name: &str, machine: &str, field: &str, value: impl Into<Value>) {
        let value = value.into();
        eventually(&format!("{field} of {name} is {value} on {machine}"), async || {
            elements(&self.get(name, "rollout").await["machines"]).any(|it| it["name"] == machine && it[field] == value)
        })
        .await;
    }

    fn steps(&self, service: &str) -> Vec<String> {
        steps(&self.installation, service)
    }

    fn wait_for_delivery(&self, name: &str) {
        self.installation.run(&format!("status alice/{name} --wait 1m"));
    }

    fn push_page(&self, service: &str, page: &str) {
        fs::create_dir_all(self.installation.path(service)).unwrap();
        fs::write(self.installation.path(service).join("page"), page).unwrap();
        self.installation.run(&format!("push {service} --name {service}/app --detach"));
    }

    async fn put_with_scoped_token(&self, name: &str, content: &'static str) -> u16 {
        let request = self.server.request("scoped", Method::PUT, &format!("/names/{name}")).body(content);
        request.send().await.unwrap().status().as_u16()
    }

    /// Every wait expects `web-4`, which has joined the cluster and never started.
    async fn forget_unreported_machine(&self) {
        self.wait_for_machine("site/app", "web-4", "state", "offline").await;
        self.installation.run("machines forget web-4");
    }

    /// The token is alice's, and limited to `site/*`.
    async fn assert_token_keeps_its_scope(&self) {
        assert_eq!(self.server.get("scoped", "/names/site/env").await.text().await.unwrap(), "version 1\n");
        assert_eq!(self.server.get("scoped", "/names/shop/env").await.status(), 403);
        assert_eq!(self.server.get("scoped", &self.installation.file_route("db/password")).await.status(), 404);
        for name in ["shop/env", "new"] {
            assert_eq!(self.put_with_scoped_token(name, "refused").await, 403, "{name}");
        }
    }

    /// The canary keeps the candidate.
    async fn finish_rollout(&self) {
        let stages = self.get("blog/app", "stages").await;
        assert!(stages["state"] == "paused" && stages["healthy"] == 1, "{stages}");
        assert_eq!(self.steps("blog"), NO_STEPS);

        self.installation.run("rollout resume blog/app");
        self.wait_for_delivery("blog/app");
        assert_eq!(self.steps("blog"), changes(&["web-2"]));
        for machine in ["web-1", "web-2"] {
            assert_eq!(self.installation.read(&format!("srv/{machine}/blog/app/page")), "version 2\n");
        }
    }

    /// Neither machine repeats the restart. A peer that starts while it is drained may repeat its `drain`.
    fn end_drain(&self) {
        assert!(self.installation.path("srv/web-3/shop/drained").exists());
        assert!(self.installation.read(&format!("systemd/{DRAIN_UNIT}")).starts_with("active"));

        self.installation.run("machines undrain web-3 --wait 1m");
        for service in ["mail", "shop"] {
            self.installation.run(&format!("status --service {service} --wait 1m"));
        }
        let steps = self.steps("shop");
        assert_eq!(steps.iter().skip_while(|step| *step == "web-3 drain").collect::<Vec<_>>(), ["web-3 undrain"]);
        assert!(self.installation.read(&format!("systemd/{DRAIN_UNIT}")).starts_with("inactive"));
        let unit_changes = self.installation.read("systemd/changes");
        assert!(!unit_changes.contains("mail"), "{unit_changes}");
    }

    /// The tables share a turn, and get the default policy. They change together within one drain, and each runs its own `reload`.
    async fn change_bare_tables(&self) {
        assert_eq!(self.steps("site"), NO_STEPS);

        // The hold lets both versions arrive before either is deployed.
        self.installation.run("machines hold web-1");
        self.push_page("site", "version 3\n");
        self.wait_for_delivery("site/app");
        assert_eq!(self.put_with_scoped_token("site/env", "version 2\n").await, 202);
        self.wait_for_delivery("site/env");
        assert_eq!(self.steps("site"), changes(&["web-2", "web-2"]));
        for name in ["site/app", "site/env"] {
            self.wait_for_machine(name, "web-1", "held_bytes", self.get(name, "meta").await["size_bytes"].clone())
                .await;
        }

        self.installation.run("machines unhold web-1");
        let together = ["web-1 drain", "web-1 reload", "web-1 reload", "web-1 undrain"].map(String::from);
        eventually_eq(|| self.steps("site").split_off(6), together.to_vec()).await;
        assert_eq!(self.installation.read("srv/web-1/site/app/page"), "version 3\n");
        assert_eq!(self.installation.read("srv/web-1/site/env"), "version 2\n");
    }

    /// The machine has not tried the rejected version again, and takes the next one.
    fn replace_rejected_version(&self) {
        assert_eq!(self.steps("wiki"), NO_STEPS);
        assert_eq!(self.installation.read("srv/web-2/wiki/app/page"), "version 1\n");

        self.push_page("wiki", "fixed");
        self.wait_for_delivery("wiki/app");
        assert_eq!(self.steps("wiki"), changes(&["web-2"]));
        assert_eq!(self.installation.read("srv/web-2/wiki/app/page"), "fixed");
    }
}

async fn open_and_continue(installation: Installation, is_restored: bool) {
    let before = installation.live_releases(LINKS);
    let fleet = Fleet::start(installation).await;
    fleet.installation.assert_served_whole(&fleet.server).await;
    if is_restored {
        recover(&fleet.server).await;
    }
    fleet.forget_unreported_machine().await;
    fleet.assert_token_keeps_its_scope().await;
    fleet.end_drain();
    assert_eq!(fleet.installation.live_releases(LINKS), before);

    // Each of these checks all commands of its service, so a needless one has had time to run.
    fleet.finish_rollout().await;
    fleet.change_bare_tables().await;
    fleet.replace_rejected_version();
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directories_open_whole_and_reload_nothing() {
    open_and_continue(Installation::of(V0_7), false).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn backup_opens_whole_and_reloads_nothing() {
        open_and_continue(with_restored_server(V0_7), true).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_dump_opens_whole_and_reloads_nothing() {
        open_and_continue(postgres::load(V0_7), false).await;
    }
}
