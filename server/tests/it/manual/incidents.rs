//! Follows each section of operate/incidents.md on three machines, and compares what the commands print with the page.

use std::fs;
use std::process::Command;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::leftovers::end_with_test;
use grapevine_testbed::node::Node;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::{timers_divided_by, write_script};
use grapevine_testbed::wait::eventually;
use serde_json::json;

use crate::manual::root;

const MACHINES: [&str; 3] = ["web-1", "web-2", "web-3"];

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

/// Returns the blocks of a section.
fn blocks<const N: usize>(heading: &str) -> [String; N] {
    let page = fs::read_to_string(root().join("docs/operate/incidents.md")).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let fenced = section.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1.to_owned());
    fenced.collect::<Vec<_>>().try_into().expect("every block needs a test")
}

#[track_caller]
fn assert_printed(Outcome { stdout, stderr, .. }: &Outcome, block: &str) {
    for line in block.lines() {
        assert!(stdout.contains(line) || stderr.contains(line), "{line:?} is not in:\n{stdout}{stderr}");
    }
}

struct Operator {
    fleet: Fleet,
    workspace: Workspace,
    peers: Vec<Node>,
}

impl Operator {
    /// Makes the page `good` live as v1, and `bad` as v2.
    async fn start() -> Self {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        write_script(workspace.path("step"), STEP);

        let mut peers = Vec::new();
        for machine in MACHINES {
            let command = |step| json!([workspace.path("step"), step, machine]);
            let deployment = json!(format!("alice/shop={}", workspace.path(&format!("{machine}/live")).display()));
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

        let operator = Self { fleet, workspace, peers };
        operator.push("good");
        operator.push("bad");
        operator
    }

    fn push(&self, page: &str) {
        self.workspace.write("shop/page", format!("{page}\n"));
        self.workspace.run("push shop --wait 1m");
    }

    fn shell(&self, script: &str) -> Command {
        let model = self.workspace.command("ls");
        let prelude =
            format!("set -e; grapevine() {{ {} \"$@\"; }}; sudo() {{ \"$@\"; }}", json!(model.get_program().to_str()));
        let mut shell = Command::new("bash");
        end_with_test(&mut shell).arg("-c").arg(format!("{prelude}\n{script}")).current_dir(self.workspace.path(""));
        shell.envs(model.get_envs().filter_map(|(name, value)| Some((name, value?)))).env_remove("RUST_LOG");
        shell
    }

    #[track_caller]
    fn enter(&self, script: &str) -> Outcome {
        let outcome = Outcome::from(self.shell(script).output().unwrap());
        assert_eq!(outcome.status, Some(0), "{script}{outcome:#?}");
        outcome
    }

    async fn wait_for_status(&self, text: &str) {
        let status = || Outcome::from(self.workspace.command("status --service shop").output().unwrap()).stdout;
        eventually(&format!("the status has {text:?}"), async || status().contains(text)).await;
    }

    async fn hang(&self) {
        for machine in MACHINES {
            self.workspace.write(&format!("{machine}/hung"), "");
        }
        self.wait_for_status("3 not responding").await;
    }

    /// Returns the pages that each machine's service has started with since the last call.
    fn take_starts(&self) -> [String; 3] {
        MACHINES.map(|machine| {
            let path = format!("{machine}/loaded");
            let pages = self.workspace.read(&path);
            self.workspace.write(&path, "");
            pages.lines().collect::<Vec<_>>().join(" ")
        })
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn bad_release_and_hung_fleet_take_one_command_each() {
        require(&["jq"]);
        let operator = Operator::start().await;
        let [rollback, rolled_back, job] = blocks("A release is bad");
        assert_printed(&operator.enter(&rollback), &rolled_back);
        assert_eq!(operator.take_starts(), ["good bad good"; 3]);

        operator.workspace.write("shop/page", "worse\n");
        write_script(operator.workspace.path("smoke-test"), "#!/bin/sh\nexit 1\n");
        let run_job = |script: &str| assert_eq!(operator.shell(script).output().unwrap().status.code(), Some(1));
        run_job(&job);
        run_job(job.split_once('\n').unwrap().1);
        operator.workspace.write("shop/page", "good\n");
        run_job(&job);
        assert_eq!(operator.take_starts(), ["worse good"; 3]);

        let [rollback, rolled_back, restart, restarted] = blocks("The fleet hangs");
        operator.push("hanging");
        operator.hang().await;
        assert_printed(&operator.enter(&rollback), &rolled_back);
        operator.hang().await;
        assert_printed(&operator.enter(&restart), &restarted);
        assert_eq!(operator.take_starts(), ["hanging good good"; 3]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn broken_machine_outage_and_dead_machine_end_as_described() {
        let mut operator = Operator::start().await;
        let [blocked, hold, confirmation, unhold] = blocks("A change is blocked");
        operator.workspace.write("web-1/broken", "");
        operator.wait_for_status("1 unhealthy").await;
        operator.take_starts();
        operator.workspace.run("restart shop");
        operator.wait_for_status(blocked.trim()).await;
        operator.workspace.expect(1, "rollback shop --wait 1m");

        assert_printed(&operator.enter(&hold), &confirmation);
        operator.workspace.run("status shop --wait 1m");
        fs::remove_file(operator.workspace.path("web-1/broken")).unwrap();
        operator.enter(&unhold);
        operator.workspace.run("status --service shop --wait 1m");
        assert_eq!(operator.workspace.read("web-1/live/page"), "good\n");

        let [wait, healthy] = blocks("A dependency is down");
        operator.take_starts();
        operator.workspace.write("outage", "");
        operator.wait_for_status("3 unhealthy").await;
        fs::remove_file(operator.workspace.path("outage")).unwrap();
        assert_printed(&operator.enter(&wait), &healthy);
        assert_eq!(operator.take_starts(), [""; 3]);

        let [waiting, forget] = blocks("A machine is dead");
        operator.peers[2].kill();
        operator.wait_for_status("offline").await;
        assert_printed(&operator.workspace.expect(3, "rollback shop --to 2 --wait 5s"), &waiting);
        operator.enter(&forget);
        operator.workspace.run("status shop --wait 1m");
        operator.peers[2].restart();
        operator.wait_for_status(healthy.trim()).await;
        operator.workspace.run("status --service shop --wait 1m");
        assert_eq!(operator.take_starts(), ["bad"; 3]);
    }

    /// The package tests run this under systemd.
    #[tokio::test(flavor = "multi_thread")]
    async fn release_that_is_linked_by_hand_stays_when_the_server_returns() {
        let mut operator = Operator::start().await;
        let [find, relink, rollback, start] = blocks("The server is down");
        operator.fleet.server.kill();
        operator.take_starts();

        let relink = relink.strip_prefix("sudo systemctl stop grapevine-peer\n").unwrap();
        for (number, machine) in MACHINES.into_iter().enumerate() {
            operator.peers[number].stop();
            let systemctl = format!("systemctl() {{ [ \"$*\" = 'restart shop' ]; ./step reload {machine}; }}\n");
            let relink =
                format!("{find}{relink}").replace("/srv/shop", operator.workspace.path(machine).to_str().unwrap());
            operator.enter(&format!("{systemctl}{relink}"));
        }
        assert_eq!(operator.take_starts(), ["good"; 3]);

        operator.fleet.server.restart();
        operator.enter(&rollback);
        assert_eq!(start, "sudo systemctl start grapevine-peer\n");
        operator.peers.iter_mut().for_each(Node::restart);
        operator.workspace.run("status --service shop --wait 1m");
        let starts = operator.take_starts();
        assert!(starts.iter().all(|pages| !pages.contains("bad")), "{starts:?}");
    }
}
