//! Rollouts while machines and servers die.

use std::fs;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::short_timers;
use grapevine_testbed::wait::eventually;
use shared::wire::fleet::MachineState;

use crate::staged::{Web, linger};

#[tokio::test]
async fn machine_that_cannot_open_its_releases_fails_the_rollout() {
    let fleet = Fleet::cluster(0, &[]);
    let web = Web::start(&fleet, 2, "1m", "--soak 0").await;
    fs::remove_file(web.workspace.path("web-2/live")).unwrap();
    web.workspace.write("web-2/live/page", "local");
    let report = web.push("new", " --wait 1m", 1).stdout;
    assert!(report.lines().next().unwrap().contains("web-2 failed: "), "{report}");
    assert_eq!(web.pages(), ["good", "local"]);
}

/// `back_up` saves the server's state, and `restore` restarts the server from it.
pub(crate) async fn machines_return_a_newer_policy(
    fleet: &mut Fleet,
    back_up: impl Fn(&Workspace),
    restore: impl Fn(&mut Fleet, &Workspace),
) {
    let mut web = Web::start(fleet, 2, SHORT_TIMEOUT, "").await;
    back_up(&web.workspace);
    web.workspace.run("policy site --stages 1,100% --soak 123ms");
    let policy = web.workspace.run("policy site");
    web.push("good 2", " --wait 1m", 0);
    web.machines.iter_mut().for_each(Node::kill);
    restore(fleet, &web.workspace);
    web.machines.iter_mut().for_each(Node::restart);
    eventually("the policy is back", async || web.workspace.run("policy site") == policy).await;
    let is_recovered = async || {
        fleet.post("/recover").await;
        Outcome::from(web.workspace.command("status site").output().unwrap()).stdout.contains("site v2: 2 of 2")
    };
    eventually("the version is back", is_recovered).await;
    web.take_reloads();
    web.push("bad", " --wait 1m --retry-for 1m", 1);
    assert_eq!(web.take_reloads(), ["web-1 bad", "web-1 good 2"]);

    web.machines[1].kill();
    web.workspace.run("policy site --clear");
    let cleared = web.workspace.run("policy site");
    web.machines[1].restart();
    web.push("good 3", " --wait 1m", 0);
    assert_eq!(web.workspace.run("policy site"), cleared, "an older record does not return");
}

/// The hosts share a database. The one that took the upload dies during the first trial.
pub(crate) async fn other_host_finishes_the_rollout(first: &mut Fleet, second: &Fleet) {
    let web = Web::start(first, 2, "1m", "--soak 0").await;
    for name in ["web-1", "web-2"] {
        second.wait_for_machine(name, MachineState::Online).await;
    }
    web.workspace.write("hold", "");
    web.push("new", " --detach", 0);
    web.wait_for_pages(&["new", "good"]).await;
    first.server.kill();
    fs::remove_file(web.workspace.path("hold")).unwrap();
    let status = Workspace::new(second).run("status site --wait 1m");
    assert!(status.contains("site v2: 2 of 2 machines done"), "{status}");
    assert_eq!(web.take_reloads(), ["web-1 new", "web-2 new"]);
}

/// `back_up` saves the server's state, and `restore` restarts the server from it.
pub(crate) async fn machine_counts_as_a_holder_after_a_restore(
    fleet: &mut Fleet,
    back_up: impl Fn(&Workspace),
    restore: impl Fn(&mut Fleet, &Workspace),
) {
    let mut web = Web::start(fleet, 2, "1m", "--soak 0").await;
    // A restart alone reserves nothing.
    linger().await;
    web.machines[1].stop();
    fleet.server.stop();
    fleet.server.restart();
    fleet.wait_for_machine("web-1", MachineState::Online).await;
    web.workspace.run("status site --version 1 --wait 1m");
    linger().await;
    web.push("new", " --wait 1m --min 1", 0);

    back_up(&web.workspace);
    restore(fleet, &web.workspace);
    web.workspace.write("site/page", "newer");
    let is_staged = async || {
        fleet.post("/recover").await;
        web.workspace.command("push site --detach").output().unwrap().status.success()
    };
    eventually("the server accepts a push", is_staged).await;
    let is_blocked = |stages: &StagesOut| stages.blocked.as_ref().is_some_and(|wait| wait.machines == ["web-2"]);
    fleet.wait_for(&web.route("stages"), is_blocked).await;
    assert_eq!(web.pages(), ["new", "good"]);

    web.machines[1].restart();
    web.wait_for_pages(&["newer"; 2]).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn silence_during_a_trial_aborts_and_the_machine_reverts_at_its_next_start() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 2, "1m", "--soak 1h").await;
        web.push("new", " --detach", 0);
        web.wait_for_pages(&["new", "good"]).await;
        web.machines[0].kill();
        let report = web.workspace.expect(1, "status site --wait 1m").stdout;
        assert!(report.contains("web-1 failed: it stopped reporting"), "{report}");
        assert!(report.ends_with("aborted; 1 of 2 machines are on v1\n"), "{report}");
        web.machines[0].restart();
        web.wait_for_pages(&["good", "good"]).await;
        let is_reported =
            async || web.workspace.expect(1, "status site").stdout.ends_with("all 2 machines are on v1\n");
        eventually("the server knows that the machine has reverted", is_reported).await;
    }

    #[tokio::test]
    async fn another_server_in_the_overlay_leaves_the_rollout_alone() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 1, "1m", "--soak 500ms").await;
        let other = fleet.second_server();
        other.wait_for_machine("web-1", MachineState::Online).await;
        web.push("new", " --wait 1m --min 1", 0);
        assert_eq!(web.take_reloads(), ["web-1 new"]);
    }

    #[tokio::test]
    async fn aborted_rollout_settles_when_a_machine_has_reverted_unheard_and_restarted() {
        let mut fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 1, "1m", "--soak 1h").await;
        // A peer that dies during the reload reverts.
        web.workspace.write("hold-reload", "");
        web.push("new", " --detach", 0);
        web.wait_for_pages(&["new"]).await;
        fleet.server.kill();
        web.machines[0].kill();
        fs::remove_file(web.workspace.path("hold-reload")).unwrap();
        web.machines[0].restart();
        web.machines[0].process().wait_for_log("v1 is live");
        web.machines[0].kill();
        web.machines[0].restart();
        fleet.server.restart();
        web.workspace.run("rollout abort site");
        let report = web.workspace.expect(1, "status site --wait 1m").stdout;
        assert!(report.ends_with("aborted; the machine is on v1\n"), "{report}");
        // A client of release 0.2.0 polls this route, and must see a failure.
        let candidate: DeliveryOut = fleet.get(&web.route("rollout?version=2&wait=1s")).await;
        assert_eq!((candidate.counts.failed, candidate.superseded), (1, false));
    }

    #[tokio::test]
    async fn machine_that_was_offline_blocks_no_stage_and_gets_the_result() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 2, "1m", "--soak 0").await;
        web.machines[0].kill();
        fleet.wait_for_machine("web-1", MachineState::Offline).await;
        assert!(
            web.push("new", " --wait 1m --min 1", 0).stdout.starts_with("site v2: 1 of 2 machines done, 1 offline")
        );
        web.machines[0].restart();
        web.wait_for_pages(&["new", "new"]).await;
    }

    #[tokio::test]
    async fn without_a_server_an_unconfirmed_machine_reverts_and_the_rollout_returns_paused() {
        let mut fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, SHORT_TIMEOUT, "--soak 1s").await;
        web.workspace.write("hold", "");
        web.push("new", " --detach", 0);
        web.wait_for_pages(&["new", "good"]).await;
        fleet.server.kill();
        fs::remove_file(web.workspace.path("hold")).unwrap();
        web.wait_for_pages(&["good", "good"]).await;

        fleet.server.restart();
        let paused = web.wait_for_state(&fleet, StagesState::Paused).await;
        assert_eq!(paused.reason.as_deref(), Some("no server was running"));
        web.workspace.run("rollout resume site");
        assert!(web.workspace.run("status site --wait 1m").contains("\nsite v2: 2 of 2 machines done\n"));
        assert_eq!(web.take_reloads(), ["web-1 new", "web-1 good", "web-1 new", "web-2 new"]);
    }

    #[tokio::test]
    async fn restored_server_continues_a_rollout_in_its_backup_and_ends_one_that_is_not() {
        let mut fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, "1m", "--stages 1,pause --soak 0").await;
        fleet.server.variables.push(short_timers());
        let data = fleet.server.dir().display().to_string();
        let restore = |fleet: &mut Fleet, backup: &str| {
            fleet.server.kill();
            fs::remove_dir_all(&data).unwrap();
            web.workspace.run(&format!("restore {backup} --data-dir {data}"));
            fleet.server.restart();
        };
        web.workspace.run(&format!("backup before --data-dir {data}"));
        web.push("new 1", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        restore(&mut fleet, "before");
        web.wait_for_pages(&["good", "good"]).await;

        web.push("new 2", " --retry-for 1m --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.workspace.run(&format!("backup during --data-dir {data}"));
        restore(&mut fleet, "during");
        eventually("the server is ready", async || fleet.get_response("/ready").await.status().is_success()).await;
        web.workspace.run("rollout resume site");
        web.wait_for_pages(&["new 2", "new 2"]).await;
        web.workspace.run("status site --wait 1m");
        assert_eq!(web.take_reloads(), ["web-1 new 1", "web-1 good", "web-1 new 2", "web-2 new 2"]);
    }

    #[tokio::test]
    async fn restored_server_recovers_a_policy_that_is_newer_than_its_backup() {
        let mut fleet = Fleet::cluster(0, &[]);
        fleet.server.variables.push(short_timers());
        let data = fleet.server.dir().display().to_string();
        let back_up = |workspace: &Workspace| drop(workspace.run(&format!("backup b --data-dir {data}")));
        let restore = |fleet: &mut Fleet, workspace: &Workspace| {
            fleet.server.kill();
            fs::remove_dir_all(&data).unwrap();
            workspace.run(&format!("restore b --data-dir {data}"));
            fleet.server.restart();
        };
        machines_return_a_newer_policy(&mut fleet, back_up, restore).await;
    }

    #[tokio::test]
    async fn canary_that_restarts_without_a_server_reverts_at_its_deadline() {
        let mut fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 2, SHORT_TIMEOUT, "--soak 5s").await;
        web.push("new", " --detach", 0);
        let is_soaking = async || web.workspace.read("web-1/.live.releases/state.json").contains("duration_ms");
        eventually("the canary soaks", is_soaking).await;

        fleet.server.kill();
        web.machines[0].kill();
        web.machines[0].restart();
        web.machines[0].process().wait_for_log("no server confirmed its trial in time");
        web.wait_for_pages(&["good"; 2]).await;
    }

    #[tokio::test]
    async fn restored_server_waits_for_a_machine_that_may_have_a_slot() {
        let mut fleet = Fleet::cluster(0, &[]);
        fleet.server.variables.push(short_timers());
        let data = fleet.server.dir().display().to_string();
        let back_up = |workspace: &Workspace| drop(workspace.run(&format!("backup b --data-dir {data}")));
        let restore = |fleet: &mut Fleet, workspace: &Workspace| {
            fleet.server.kill();
            fs::remove_dir_all(&data).unwrap();
            workspace.run(&format!("restore b --data-dir {data}"));
            fleet.server.restart();
        };
        machine_counts_as_a_holder_after_a_restore(&mut fleet, back_up, restore).await;
    }
}
