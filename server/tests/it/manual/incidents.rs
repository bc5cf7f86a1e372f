//! Follows each section of operate/incidents.md on three machines, and compares what the commands print with the page.

use std::fs;

use grapevine_testbed::client::Outcome;
use grapevine_testbed::node::Node;

use crate::manual::operator::{MACHINES, Operator};
use crate::manual::root;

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

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn bad_release_and_hung_fleet_take_one_command_each() {
        let operator = Operator::start().await;
        let [rollback, rolled_back] = blocks("A release is bad");
        assert_printed(&operator.enter(&rollback), &rolled_back);
        assert_printed(&operator.enter(&rollback), "nothing has changed");
        assert_eq!(operator.take_starts(), ["good bad good"; 3]);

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
        operator.workspace.run("restart shop --detach");
        operator.wait_for_status(blocked.trim()).await;
        operator.workspace.expect(1, "rollback shop --wait 1m");

        assert_printed(&operator.enter(&hold), &confirmation.replace("admin", "alice"));
        operator.workspace.run("status shop --version 3 --wait 1m");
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
            operator.enter(&format!("{systemctl}{relink}{relink}"));
        }
        assert_eq!(operator.take_starts(), ["good good"; 3], "each machine has had the commands twice");

        operator.fleet.server.restart();
        operator.enter(&rollback.repeat(2));
        assert_eq!(start, "sudo systemctl start grapevine-peer\n");
        operator.peers.iter_mut().for_each(Node::restart);
        operator.workspace.run("status --service shop --wait 1m");
        let starts = operator.take_starts();
        assert!(starts.iter().all(|pages| !pages.contains("bad")), "{starts:?}");
    }
}
