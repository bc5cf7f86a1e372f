//! The tutorial's fleet without systemd: three machines that run the service `shop`, and an operator's shell.

use std::process::Command;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::leftovers::end_with_test;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::{timers_divided_by, write_script};
use grapevine_testbed::wait::eventually;
use serde_json::json;

use crate::manual::guide::Step;

pub(super) const MACHINES: [&str; 3] = ["web-1", "web-2", "web-3"];

/// Takes a step and a machine, whose file `loaded` has each page that its service has started with.
///
/// A process that has `hung` answers no check until it is restarted.
const STEP: &str = r#"#!/bin/sh
cd "$(dirname "$0")/$2"
case $1 in
    reload) rm -f hung; cat live/page >>loaded ;;
    health) [ ! -e hung ] || exec sleep 600; [ ! -e broken ] && [ ! -e ../outage ] ;;
esac
"#;

pub(super) struct Operator {
    pub(super) fleet: Fleet,
    pub(super) workspace: Workspace,
    pub(super) peers: Vec<Node>,
}

impl Operator {
    /// Makes the page `good` live as v1, and `bad` as v2.
    pub(super) async fn start() -> Self {
        let operator = Self::with_artifacts(&[("shop", "live")]).await;
        operator.push("good");
        operator.push("bad");
        operator
    }

    /// Starts the machines of a service that deploys each `(name, path)`, and publishes nothing.
    pub(super) async fn with_artifacts(artifacts: &[(&str, &str)]) -> Self {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        write_script(workspace.path("step"), STEP);

        let mut peers = Vec::new();
        for machine in MACHINES {
            let command = |step| json!([workspace.path("step"), step, machine]);
            let dir = workspace.path(machine);
            let deployments = artifacts.iter().map(|(name, path)| format!("alice/{name}={}", dir.join(path).display()));
            let deployment = json!(deployments.collect::<Vec<_>>());
            let config = format!("{machine}/peer.toml");
            workspace.write(
                &config,
                format!(
                    "[[peer.service]]\nname = 'shop'\ndeploy = {deployment}\ntimeout = '3s'\npolicy = {{ soak = '0s' }}\n\
                     reload = {}\nhealth = {}\n",
                    command("reload"),
                    command("health")
                ),
            );
            let peer = fleet.new_machine(machine).variables([timers_divided_by(10)]);
            peers.push(peer.config(&workspace.path(&config)).start().await);
        }
        fleet.wait_for_machines(|all| all.iter().filter(|it| !it.deployments.is_empty()).count() == 3).await;
        Self { fleet, workspace, peers }
    }

    pub(super) fn push(&self, page: &str) {
        self.workspace.write("shop/page", format!("{page}\n"));
        self.workspace.run("push shop --wait 1m");
    }

    pub(super) fn shell(&self, script: &str) -> Command {
        let model = self.workspace.command("ls");
        let prelude =
            format!("set -e; grapevine() {{ {} \"$@\"; }}; sudo() {{ \"$@\"; }}", json!(model.get_program().to_str()));
        let mut shell = Command::new("bash");
        end_with_test(&mut shell).arg("-c").arg(format!("{prelude}\n{script}")).current_dir(self.workspace.path(""));
        shell.envs(model.get_envs().filter_map(|(name, value)| Some((name, value?)))).env_remove("RUST_LOG");
        shell
    }

    #[track_caller]
    pub(super) fn enter(&self, script: &str) -> Outcome {
        let outcome = Outcome::from(self.shell(script).output().unwrap());
        assert_eq!(outcome.status, Some(0), "{script}{outcome:#?}");
        outcome
    }

    /// Runs a guide's step, in which the tutorial's `admin` stands for this user, and asserts that it prints what the page says.
    #[track_caller]
    pub(super) fn follow(&self, step: &Step) {
        let Outcome { stdout, stderr, .. } = self.enter(&step.script);
        step.assert_printed(&format!("{stdout}{stderr}").replace("alice/", "admin/"));
    }

    pub(super) async fn wait_for_status(&self, text: &str) {
        let status = || Outcome::from(self.workspace.command("status --service shop").output().unwrap()).stdout;
        eventually(&format!("the status has {text:?}"), async || status().contains(text)).await;
    }

    pub(super) async fn hang(&self) {
        for machine in MACHINES {
            self.workspace.write(&format!("{machine}/hung"), "");
        }
        self.wait_for_status("3 not responding").await;
    }

    /// Returns the pages that each machine's service has started with since the last call.
    pub(super) fn take_starts(&self) -> [String; 3] {
        MACHINES.map(|machine| {
            let path = format!("{machine}/loaded");
            let pages = self.workspace.read(&path);
            self.workspace.write(&path, "");
            pages.lines().collect::<Vec<_>>().join(" ")
        })
    }
}
