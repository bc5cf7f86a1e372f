//! Routes, commands and events give one account of a machine's state.

use std::fs;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::publication::PushReport;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::{Fleet, states};
use grapevine_testbed::machine::NewMachine;
use grapevine_testbed::process::timers_divided_by;
use grapevine_testbed::wait::eventually;
use serde_json::Value;
use shared::wire::fleet::{MachineState, RolloutState};
use shared::wire::release_event::{ReleaseEntry, ReleaseEvent};

use crate::monitoring::Ops;
use crate::staged::Web;

/// Starts two machines, and pauses a rollout of the page `new` after the canary.
async fn paused_rollout(fleet: &Fleet) -> Web {
    let web = Web::start(fleet, 2, "1m", "--stages 1,pause --soak 0").await;
    web.push("new", " --detach", 0);
    web.wait_for_state(fleet, StagesState::Paused).await;
    web
}

async fn wait_for_event(fleet: &Fleet, what: &str, is_wanted: impl Fn(u64, &ReleaseEvent) -> bool) {
    let is_listed = async || {
        let entries: Vec<Value> = fleet.get("/events?releases=true&limit=500").await;
        let mut entries = entries.into_iter().filter_map(|entry| serde_json::from_value::<ReleaseEntry>(entry).ok());
        entries.any(|entry| is_wanted(entry.version.0, &entry.event))
    };
    eventually(&format!("an event says {what}"), is_listed).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn unhealthy_live_release_is_failed_in_every_view() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start_with_short_timers(&fleet, 2, SHORT_TIMEOUT, "").await;
        let has_reason = |error: Option<&str>| error.is_some_and(|error| error.contains("connection refused"));
        web.workspace.write("sick-web-1", "");
        let release =
            fleet.wait_for(&web.route("release"), |it: &ReleaseOut| it.count(ReleaseState::Failed) == 1).await;
        let listed: Vec<ReleaseOut> = fleet.get("/releases").await;
        for release in [&release, &listed[0]] {
            assert_eq!(release.counts, [(ReleaseState::Failed, 1), (ReleaseState::Live, 1)].into());
            assert!(has_reason(release.machines[0].error.as_deref()), "{release:?}");
        }
        let rollout = fleet.rollout(&web.file).await;
        assert_eq!(states(&rollout), [("web-1", RolloutState::Failed), ("web-2", RolloutState::Done)]);
        assert!(has_reason(rollout.machines[0].error.as_deref()) && !rollout.complete, "{rollout:?}");
        for command in ["status site", "push site --wait 1m"] {
            let report = web.workspace.expect(1, command).stdout;
            assert!(report.contains("1 of 2 machines done") && has_reason(Some(&report)), "{command}: {report}");
        }

        fs::remove_file(web.workspace.path("sick-web-1")).unwrap();
        fleet.wait_for_rollout(&web.file, |rollout| rollout.complete).await;
        web.workspace.run("status site");
    }

    #[tokio::test]
    async fn every_unhealthy_deployment_of_a_machine_is_failed() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let names = ["a", "b", "c", "d", "e"];
        let sick = workspace.path("sick");
        let deployments = names.map(|name| {
            Deployment::new(&format!("alice/{name}"), workspace.path(name).join("live"))
                .with("health", ["test", "!", "-e", sick.to_str().unwrap()])
        });
        let machine = fleet.new_machine("web").variables([timers_divided_by(10)]);
        let _web = deployments.iter().fold(machine, NewMachine::deploy).start().await;
        workspace.write("page", "good");
        for name in names {
            workspace.run(&format!("push page --name {name} --wait 1m"));
        }
        workspace.write("sick", "");
        let failed = |releases: &[ReleaseOut]| releases.iter().map(|it| it.count(ReleaseState::Failed)).sum::<u32>();
        fleet.wait_for("/releases", |releases: &Vec<ReleaseOut>| failed(releases) == 5).await;
        let rollouts: Vec<DeliveryOut> = fleet.get("/rollouts").await;
        assert_eq!(rollouts.iter().map(|rollout| rollout.counts.failed).collect::<Vec<_>>(), [1; 5]);
    }

    #[tokio::test]
    async fn machine_on_a_candidate_is_not_done_with_the_base_version() {
        let mut fleet = Fleet::cluster(0, &[]);
        let mut web = paused_rollout(&fleet).await;
        let online = [("web-1", RolloutState::Fetching), ("web-2", RolloutState::Done)];
        let offline = [("web-1", RolloutState::Offline), ("web-2", RolloutState::Done)];
        assert_eq!(states(&fleet.rollout(&web.file).await), online);
        web.machines[0].kill();
        fleet.wait_for_states(&web.file, &offline).await;
        web.workspace.expect(3, "rollback site --wait 1s");
        web.workspace.expect(1, "status site");

        fleet.server.stop();
        fleet.server.restart();
        assert!(!states(&fleet.rollout(&web.file).await).contains(&("web-1", RolloutState::Done)));
        fleet.wait_for_states(&web.file, &offline).await;
        web.workspace.expect(1, "status site");

        web.machines[0].restart();
        fleet.wait_for_rollout(&web.file, |rollout| rollout.complete).await;
        assert_eq!(web.pages(), ["good"; 2]);
    }

    #[tokio::test]
    async fn forgotten_canary_does_not_block_the_wait_for_a_revert() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = paused_rollout(&fleet).await;
        web.machines[0].kill();
        fleet.wait_for(&web.route("stages"), |stages: &StagesOut| stages.settled).await;
        web.workspace.expect(3, "rollback site --wait 1s");
        web.workspace.run("machines forget web-1");
        web.push("good", " --wait 1m", 0);
        assert_eq!(fleet.get::<StagesOut>(&web.route("stages")).await.reverting.len(), 0);
    }

    #[tokio::test]
    async fn open_rollout_does_not_hide_an_unhealthy_machine() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start_with_short_timers(&fleet, 2, "1m", "--stages 1,pause --soak 0").await;
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.workspace.write("sick-web-2", "");
        let counts = [(ReleaseState::Failed, 1), (ReleaseState::Healthy, 1)].into();
        fleet.wait_for(&web.route("release"), |release: &ReleaseOut| release.counts == counts).await;
        let report = web.workspace.expect(1, "status site").stdout;
        assert!(report.contains("v1 fails, so the service may be down") && report.contains("web-2"), "{report}");
    }

    #[tokio::test]
    async fn reverted_canary_is_not_healthy_in_a_rollout_that_a_restore_reopens() {
        let mut fleet = Fleet::cluster(0, &[]);
        let mut web = paused_rollout(&fleet).await;
        let data = fleet.server.dir().display().to_string();
        web.workspace.run(&format!("backup during --data-dir {data}"));
        web.workspace.run("rollout abort site");
        fleet.wait_for(&web.route("stages"), |stages: &StagesOut| stages.settled).await;
        fleet.server.kill();
        for machine in &mut web.machines {
            machine.stop();
            machine.restart();
        }
        fs::remove_dir_all(&data).unwrap();
        web.workspace.run(&format!("restore during --data-dir {data}"));
        fleet.server.restart();
        fleet.wait_for_machine("web-1", MachineState::Online).await;
        let is_true = |stages: &StagesOut| stages.healthy == usize::from(web.pages()[0] == "new");
        fleet.wait_for(&web.route("stages"), is_true).await;
        let release: ReleaseOut = fleet.get(&web.route("release")).await;
        assert!(release.count(ReleaseState::Healthy) == 0 || web.pages()[0] == "new", "{release:?}");
    }

    #[tokio::test]
    async fn abort_counts_only_the_machines_that_failed() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 3, SHORT_TIMEOUT, "--soak 0").await;
        let report: PushReport = serde_json::from_str(&web.push("bad", " --wait 1m --json", 1).stdout).unwrap();
        fleet.wait_for_rollout(&web.file, |delivery| delivery.complete).await;
        let stages: StagesOut = fleet.get(&web.route("stages")).await;
        assert_eq!([stages.failed, report.published.stages.unwrap().failed], [1; 2]);
        let release: ReleaseOut = fleet.get(&web.route("release")).await;
        assert_eq!(release.counts, [(ReleaseState::Live, 3)].into(), "every machine runs the latest version again");
        assert_eq!(fleet.rollout(&web.file).await.counts.done, 3);
        for rollout in [fleet.get(&web.route("rollout?version=2")).await, report.wait.unwrap()] {
            assert_eq!(
                (rollout.counts.failed, states(&rollout)[0]),
                (1, ("web-1", RolloutState::Failed)),
                "{rollout:?}"
            );
        }
    }

    #[tokio::test]
    async fn abort_names_the_version_that_the_machines_return_to() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, SHORT_TIMEOUT, "").await;
        web.push("bad", " --detach", 0);
        fleet.wait_for(&web.route("release"), |release: &ReleaseOut| release.count(ReleaseState::Failed) == 2).await;
        web.wait_for_pages(&["good"; 2]).await;
        web.workspace.run("policy site --stages 1,pause --soak 0");
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        let report = web.workspace.run("rollout abort site");
        assert!(report.contains("revert to v1;"), "{report}");
        web.wait_for_pages(&["good"; 2]).await;
    }

    #[tokio::test]
    async fn held_machine_leaves_no_delivery_incomplete_or_failed_and_is_ready_after_a_restart() {
        let (server, machine) = (Ops::new(), Ops::new());
        let fleet = Fleet::cluster(0, &server.flags());
        let mut web = Web::start(&fleet, 2, SHORT_TIMEOUT, "").await;
        let wait_for = async |count: u32| {
            let condition = r#"grapevine_condition_active{condition="rollout_failed",severity="warning"}"#;
            server.wait_for_values(&[("grapevine_rollouts_incomplete", count), (condition, count)]).await;
        };
        web.workspace.write("sick-web-1", "");
        web.push("new", " --detach", 0);
        wait_for(1).await;
        web.workspace.expect(1, "status site");

        web.workspace.run("machines hold web-1");
        web.workspace.run("status site --version 2 --wait 1m");
        wait_for(0).await;
        fs::remove_file(web.workspace.path("sick-web-1")).unwrap();
        web.push("newer", " --wait 1m", 0);
        wait_for(0).await;
        assert_eq!(fleet.get::<Vec<DeliveryOut>>("/rollouts?complete=false").await.len(), 0);

        web.machines[0].stop();
        web.machines[0].restart_with(&machine.flags());
        machine.wait_for(None).await;
        assert_eq!(web.pages(), ["good", "newer"]);
    }

    #[tokio::test]
    async fn operations_listener_lists_the_conditions_of_deployments() {
        let ops = Ops::new();
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let deployment = Deployment::new("alice/typo", workspace.path("live"));
        let _web = fleet.new_machine("web").deploy(&deployment).flags(&ops.flags()).start().await;
        let is_listed = async || {
            let ready: Value = ops.get("/ready").await.json().await.unwrap();
            ready["more_conditions"][0]["name"] == "deployment_unknown_name"
        };
        eventually("the condition is listed", is_listed).await;
        assert!(ops.ready().await.conditions.is_empty(), "the client of 0.7.0 can parse the response");
    }

    #[tokio::test]
    async fn push_says_first_that_no_machine_deploys_or_exports_the_name() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 1, "1m", "").await;
        let _storing = fleet.peers(2).await;
        web.workspace.expect(1, "push site --name typo --wait 1m");
        let headline = || {
            let report = web.workspace.run("push site --name typo --min 100%");
            report.lines().find(|line| line.starts_with("typo v1:") && line.contains("machine")).unwrap().to_owned()
        };
        let stored = headline();
        assert!(stored.starts_with("typo v1: no machine deploys or exports alice/typo; stored on 2 of 2"), "{stored}");
        let export = web.workspace.path("export").display().to_string();
        let _exporter = fleet.new_machine("files").flags(&["--export", &export]).start().await;
        let exported = headline();
        assert!(exported.starts_with("typo v1: 3 of 3 machines done"), "{exported}");
    }

    #[tokio::test]
    async fn drift_shows_in_releases_and_listings_until_a_push_repairs_it() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 2, "1m", "").await;
        web.machines[0].stop();
        web.workspace.write("web-1/live/page", "edited");
        web.machines[0].restart();
        let release = fleet.wait_for(&web.route("release"), |release: &ReleaseOut| release.drifted == 1).await;
        let drifted = release.machines.iter().filter(|machine| machine.drift.is_some());
        assert_eq!(drifted.map(|machine| machine.name.as_str()).collect::<Vec<_>>(), ["web-1"]);
        assert_eq!(fleet.get::<Vec<ReleaseOut>>("/releases").await[0].drifted, 1);
        for command in ["ls", "status --wait 1m"] {
            let listing = web.workspace.run(command);
            assert!(listing.contains("drift on 1 machine"), "{command}: {listing}");
        }
        web.push("good", " --wait 1m", 0);
        fleet.wait_for(&web.route("release"), |release: &ReleaseOut| release.drifted == 0).await;
    }

    #[tokio::test]
    async fn every_change_of_a_rollout_is_an_event() {
        let fleet = Fleet::cluster(0, &[]);
        let web = paused_rollout(&fleet).await;
        let wait_for = async |version: u64, state: StagesState, stage: usize| {
            let is_wanted = |found, event: &ReleaseEvent| match *event {
                ReleaseEvent::Rollout { state: now, stage: at, .. } => (found, now, at) == (version, state, stage),
                _ => false,
            };
            wait_for_event(&fleet, &format!("v{version} is {state:?} in stage {stage}"), is_wanted).await;
        };
        wait_for(2, StagesState::Running, 1).await;
        wait_for(2, StagesState::Paused, 2).await;
        web.workspace.run("rollout resume site");
        wait_for(2, StagesState::Running, 3).await;
        wait_for(2, StagesState::Promoted, 3).await;

        web.push("newer", " --detach", 0);
        wait_for(3, StagesState::Paused, 2).await;
        web.workspace.run("rollout abort site");
        wait_for(3, StagesState::Aborted, 2).await;
    }

    #[tokio::test]
    async fn every_change_of_health_is_an_event() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start_with_short_timers(&fleet, 1, "1m", "").await;
        web.workspace.write("sick-web-1", "");
        let is_sick = |_, event: &ReleaseEvent| matches!(event, ReleaseEvent::Health { error: Some(_), .. });
        wait_for_event(&fleet, "that the release is unhealthy", is_sick).await;
        fs::remove_file(web.workspace.path("sick-web-1")).unwrap();
        let is_well = |_, event: &ReleaseEvent| matches!(event, ReleaseEvent::Health { error: None, .. });
        wait_for_event(&fleet, "that the release is healthy again", is_well).await;
    }
}
