//! How machines enter and leave the roster, and what survives a server restart.

use std::process::Command;

use grapevine_control::wire::machine::MachineOut;
use grapevine_testbed::fleet::{FailingHook, Fleet, cluster_command, states};
use grapevine_testbed::node::Node;
use grapevine_testbed::process::Process;
use reqwest::{Method, StatusCode};
use shared::ids::PeerId;
use shared::wire::fleet::MachineState::{Offline, Online, Stopped};
use shared::wire::fleet::{MachineState, RolloutState};

use crate::support::roster::wait_until_saved;

fn roster(machines: &[MachineOut]) -> Vec<(&str, MachineState)> {
    machines.iter().map(|machine| (machine.name.as_str(), machine.state)).collect()
}

async fn forget(fleet: &Fleet, id: PeerId) -> StatusCode {
    let path = format!("/machines/{}", serde_json::json!(id).as_str().unwrap());
    fleet.request(Method::DELETE, &path).send().await.unwrap().status()
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_does_not_replace_the_original() {
    let fleet = Fleet::cluster(0, &[]);
    let (dir, copy) = (fleet.enrol(&[]), tempfile::tempdir().unwrap());
    assert!(Command::new("cp").arg("-aT").args([dir.path(), copy.path()]).status().unwrap().success());
    let original = Node::peer(dir, "original", &[]);
    original.process().wait_for_log("[P2P] connected");
    fleet.wait_for_machine("original", Online).await;

    let mut clone = Node::peer(copy, "clone", &[]);
    clone.process().wait_for_log("duplicate peer identity");
    assert_eq!(roster(&fleet.machines().await), [("original", Online)]);
    clone.stop();
    let file = fleet.upload("a", b"1").await;
    let rollout = fleet.wait_for_rollout(&file, |rollout| rollout.complete).await;
    assert_eq!(states(&rollout), [("original", RolloutState::Done)]);
    assert_eq!(fleet.machines().await[0].addr.unwrap().to_string(), original.addr);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn roster_and_rollouts_survive_a_server_crash_and_restart() {
        use RolloutState::{Done, Failed};

        let (mut fleet, hook) = (Fleet::cluster(0, &[]), FailingHook::new("bad config"));
        let mut peers = fleet.peers(4).await;
        let _broken = fleet.peer("broken", &hook.flags());
        let first = fleet.upload("first", b"1").await;
        let before = fleet.wait_for_rollout(&first, |rollout| rollout.done == 4).await;
        peers[1].kill();
        peers[2].stop();
        peers[3].stop();
        let second = fleet.upload("second", b"2").await;
        fleet.wait_for_rollout(&second, |rollout| (rollout.done, rollout.counts.offline) == (1, 3)).await;
        // Forgetting is durable on return, so everything before it is on disk too.
        assert!(forget(&fleet, fleet.wait_for_machine("web-04", Stopped).await.id).await.is_success());

        for end in [Node::kill, |node: &mut Node| drop(node.stop())] {
            end(&mut fleet.server);
            fleet.server.restart();
            assert_eq!(
                fleet.rollout(&second).await.expected,
                4,
                "the roster must be complete before machines reconnect"
            );
            let expected = [("broken", Online), ("web-01", Online), ("web-02", Offline), ("web-03", Stopped)];
            fleet.wait_for_machines(|machines| roster(machines) == expected).await;
            let expected = [("broken", Failed), ("web-01", Done), ("web-02", Done), ("web-03", Done)];
            let after = fleet.wait_for_states(&first, &expected).await;
            assert!(after.machines[0].error.as_ref().unwrap().contains("bad config"), "{after:#?}");
            assert_eq!(after.machines[2].done_ms.unwrap(), before.machines[2].done_ms.unwrap());
            let offline = RolloutState::Offline;
            let expected = [("broken", Failed), ("web-02", offline), ("web-03", offline), ("web-01", Done)];
            fleet.wait_for_states(&second, &expected).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn machines_are_expected_from_enrolment_until_forgotten_or_revoked() {
        let mut fleet = Fleet::cluster(0, &[]);
        let mut peers = fleet.peers(3).await;
        let id = fleet.wait_for_machine("web-02", Online).await.id;
        assert_eq!(forget(&fleet, id).await, StatusCode::CONFLICT);
        peers[1].kill();
        let _never_started = [fleet.enrol(&["--role", "bridge"]), fleet.enrol(&[])];
        let file = fleet.upload("a", b"1").await;
        let rollout = fleet.wait_for_rollout(&file, |rollout| (rollout.done, rollout.counts.offline) == (2, 2)).await;
        assert_eq!((rollout.expected, rollout.complete), (4, false));

        let never_started = rollout.machines.iter().find(|machine| machine.last_seen.is_none()).unwrap();
        for id in [id, never_started.id] {
            assert_eq!(forget(&fleet, id).await, StatusCode::NO_CONTENT);
            assert_eq!(forget(&fleet, id).await, StatusCode::NOT_FOUND);
        }
        assert!(fleet.rollout(&file).await.complete);

        wait_until_saved(&fleet, "web-03").await;
        cluster_command(fleet.server.dir(), &["revoke", "web-03"]);
        fleet.wait_for_machines(|machines| roster(machines) == [("web-01", Online)]).await;
        fleet.server.stop();
        fleet.server.restart();
        // A forgotten machine returns when it reports again. The revoked one is still running, but stays out.
        peers[1].restart();
        fleet.wait_for_states(&file, &[("web-01", RolloutState::Done), ("web-02", RolloutState::Done)]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_ephemeral_machines_expire() {
        let [cluster, open] = [Fleet::cluster, Fleet::open].map(|start| start(0, &["--machine-expiry", "1s"]));
        let member = Node::peer(cluster.enrol(&["--ephemeral"]), "spot", &[]);
        let diskless = Process::start(&["peer", "--port", "0", "--machine-name", "spot", "--peer", &open.server.addr]);
        for (fleet, ephemeral) in [(&cluster, member.process()), (&open, &diskless)] {
            // The server reads the member registry periodically, so the flag can follow the first report.
            fleet.wait_for_machines(|machines| roster(machines) == [("spot", Online)] && machines[0].ephemeral).await;
            fleet.peers(1).await[0].kill();
            fleet.wait_for_machine("web-01", Offline).await;
            ephemeral.signal(rustix::process::Signal::KILL);
            fleet.wait_for_machines(|machines| roster(machines) == [("web-01", Offline)]).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn machines_report_to_every_server() {
        let first = Fleet::cluster(0, &[]);
        let mut early = first.peer("early", &[]);
        let second = first.second_server();
        let _late = first.peer("late", &[]);
        for (server, name) in [(&first, "a"), (&second, "b")] {
            let file = server.upload(name, name.as_bytes()).await;
            server.wait_for_states(&file, &[("early", RolloutState::Done), ("late", RolloutState::Done)]).await;
        }
        early.stop();
        for server in [&first, &second] {
            server.wait_for_machines(|machines| roster(machines) == [("early", Stopped), ("late", Online)]).await;
        }
    }
}
