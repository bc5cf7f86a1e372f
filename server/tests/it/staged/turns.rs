//! Undoing under a policy: turns, `--now`, draining and holds.

use std::fs;
use std::time::Duration;

use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::rollout::StagesState;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use shared::wire::fleet::MachineState;

use crate::hints::{Terminal, hint};
use crate::staged::{Web, linger};

impl Web {
    /// Begins a rollback to the page `new`, whose health check hangs on the first machine to get a turn.
    pub(crate) async fn stall_rollback(&self, fleet: &Fleet, waiting: usize) {
        self.push("new", " --now --wait 1m", 0);
        self.push("worse", " --now --wait 1m", 0);
        self.take_reloads();
        self.workspace.write("hold", "");
        self.workspace.run("rollback site --detach");
        self.wait_for_waiting(fleet, waiting).await;
        eventually("a machine has its turn", async || self.workspace.path("held").exists()).await;
    }

    async fn wait_for_waiting(&self, fleet: &Fleet, count: usize) {
        let is_right = |release: &ReleaseOut| release.count(ReleaseState::Ready) as usize == count;
        fleet.wait_for(&self.route("release"), is_right).await;
    }

    fn count_pages(&self, page: &str) -> usize {
        self.pages().iter().filter(|found| *found == page).count()
    }

    /// Gives a machine `drain` and `undrain`, which write to the same log as its reloads.
    async fn add_drain(&mut self, fleet: &Fleet) {
        self.drains = true;
        self.add_machine(fleet, SHORT_TIMEOUT).await;
        self.workspace.run("status site --wait 1m");
        assert_eq!(self.take_reloads(), ["web-1 drain good", "web-1 good", "web-1 undrain good"]);
    }
}

/// The hosts share a database. The one that took the rollback dies during the first turn.
pub(crate) async fn other_host_keeps_the_turns(first: &mut Fleet, second: &Fleet) {
    let web = Web::start(first, 3, "1m", "--soak 0").await;
    web.stall_rollback(first, 2).await;
    web.wait_for_waiting(second, 2).await;
    first.server.kill();
    linger().await;
    assert_eq!(web.count_pages("new"), 1);
    let survivor = Workspace::new(second);
    let waiting = web.pages().iter().position(|page| page == "worse").unwrap();
    survivor.run(&format!("machines hold web-{}", waiting + 1));
    fs::remove_file(web.workspace.path("hold")).unwrap();
    survivor.run("status site --wait 1m");
    assert_eq!((web.count_pages("new"), web.pages()[waiting].as_str()), (2, "worse"));
}

#[tokio::test]
async fn machine_that_was_killed_while_drained_is_undrained() {
    let fleet = Fleet::cluster(0, &[]);
    let mut web = Web::start(&fleet, 0, SHORT_TIMEOUT, "").await;
    web.add_drain(&fleet).await;
    web.workspace.run("policy site --soak 0");
    web.workspace.write("hold-drain", "");
    web.push("new", " --detach", 0);
    eventually("the machine drains", async || web.reloads().contains("drain")).await;
    web.machines[0].kill();
    web.workspace.run("rollout abort site");
    web.machines[0].restart();
    let is_undrained = async || web.reloads() == "web-1 drain good\nweb-1 undrain good\n";
    eventually("the machine is undrained without a reload", is_undrained).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn rollback_takes_turns_across_a_server_restart_until_an_operator_says_now() {
        let mut fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 3, "1m", "--soak 0").await;
        web.stall_rollback(&fleet, 2).await;
        fleet.server.kill();
        fleet.server.restart();
        web.wait_for_waiting(&fleet, 2).await;
        linger().await;
        assert_eq!(web.count_pages("new"), 1);
        assert!(web.workspace.expect(1, "status site").stdout.contains("waiting for web-"));

        web.workspace.run("rollback site --to 4 --now --detach");
        web.wait_for_pages(&["new"; 3]).await;
        fs::remove_file(web.workspace.path("hold")).unwrap();
        web.workspace.run("status site --wait 1m");
        assert_eq!(web.take_reloads().len(), 3);
    }

    #[tokio::test]
    async fn unhealthy_machine_waits_for_a_turn_and_gets_the_next() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start_with_short_timers(&fleet, 3, "1m", "--soak 0").await;
        web.stall_rollback(&fleet, 2).await;
        let last = web.pages().iter().rposition(|page| page == "worse").unwrap();
        web.workspace.write(&format!("sick-web-{}", last + 1), "");
        web.machines[last].process().wait_for_log("is unhealthy");
        linger().await;
        assert_eq!(web.count_pages("worse"), 2);

        fs::remove_file(web.workspace.path("hold")).unwrap();
        eventually("the unhealthy machine rolls back", async || web.pages()[last] == "new").await;
        assert_eq!(web.count_pages("worse"), 1);
    }

    #[tokio::test]
    async fn reverting_stops_if_the_restored_release_is_unhealthy() {
        let mut fleet = Fleet::cluster(0, &[]);
        let web = Web::start_with_short_timers(&fleet, 3, SHORT_TIMEOUT, "--stages 100%,pause --soak 0").await;
        web.push("schema", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.workspace.write("migrated", "");
        web.workspace.run("rollout abort site");
        let report = web.workspace.expect(1, "status site --wait 1m").stdout;
        assert!(report.contains("push a fix, or if only that machine is at fault"), "{report}");
        linger().await;
        fleet.server.kill();
        // Longer than any machine would wait without the halt.
        tokio::time::sleep(Duration::from_secs(13)).await;
        assert_eq!(web.count_pages("schema"), 2, "the halt must outlast the server");

        fleet.server.restart();
        web.workspace.run("rollout abort site --now");
        web.wait_for_pages(&["good"; 3]).await;
    }

    #[tokio::test]
    async fn rollback_stops_if_its_version_fails_and_a_staged_fix_still_rolls_out() {
        let mut fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 3, SHORT_TIMEOUT, "--soak 0").await;
        web.push("schema", " --wait 1m", 0);
        web.take_reloads();
        web.workspace.write("migrated", "");
        let report = web.workspace.expect(1, "rollback site --wait 1m").stdout;
        assert!(
            report.contains("1 failed, 2 waiting")
                && report.contains("push a fix, or if only that machine is at fault"),
            "{report}"
        );
        assert_eq!(web.take_reloads().len(), 2, "one machine tries the version, and reverts");
        let elsewhere = Terminal(&web.workspace).run(1, &format!("grapevine status site --url {}", fleet.url));
        assert!(hint(&elsewhere, "machines hold").ends_with(&fleet.url), "{elsewhere}");

        fleet.server.kill();
        for machine in &mut web.machines {
            machine.kill();
            machine.restart();
        }
        fleet.server.restart();
        web.wait_for_waiting(&fleet, 2).await;
        linger().await;
        assert_eq!(web.take_reloads(), [""; 0], "a restart must not grant further turns");
        web.push("schema fixed", " --wait 1m", 0);
        assert_eq!(web.take_reloads().len(), 3);
    }

    #[tokio::test]
    async fn trial_of_a_fix_does_not_let_other_machines_revert() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, SHORT_TIMEOUT, "--stages 100%,pause --soak 0").await;
        web.push("schema", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.workspace.write("migrated", "");

        // The first machine to ask gets the first turn. That must be the canary, which will also try the fix.
        web.workspace.run("machines hold web-2");
        web.machines[1].process().wait_for_log("is held");
        web.workspace.run("rollout abort site");
        web.wait_for_pages(&["good", "schema"]).await;
        web.workspace.run("machines unhold web-2");
        web.wait_for_waiting(&fleet, 1).await;
        web.workspace.expect(1, "status site --wait 1m");
        assert_eq!(web.pages(), ["good", "schema"]);

        web.workspace.run("policy site --stages 1,pause");
        web.push("schema fixed", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        linger().await;
        assert_eq!(web.pages(), ["schema fixed", "schema"]);
    }

    #[tokio::test]
    async fn drain_and_undrain_surround_every_swap() {
        for policy in ["--soak 0", ""] {
            let fleet = Fleet::cluster(0, &[]);
            let mut web = Web::start(&fleet, 0, SHORT_TIMEOUT, "").await;
            web.add_drain(&fleet).await;
            web.workspace.run(&format!("policy site {}", if policy.is_empty() { "--clear" } else { policy }));
            web.push("new", " --wait 1m", 0);
            assert_eq!(web.take_reloads(), ["web-1 drain good", "web-1 new", "web-1 undrain new"], "{policy:?}");
            web.push("bad", " --wait 1m", 1);
            assert_eq!(
                web.take_reloads(),
                ["web-1 drain new", "web-1 bad", "web-1 new", "web-1 undrain new"],
                "{policy:?}"
            );

            web.workspace.write("refuse-drain", "refused");
            assert!(web.push("other", " --wait 1m", 1).stdout.contains("drain: refused"), "{policy:?}");
            let is_undrained = async || web.reloads().ends_with("web-1 undrain new\n");
            eventually("the machine is undrained", is_undrained).await;
            assert!(!web.reloads().contains("other") && web.pages() == ["new"], "{policy:?}");
        }
    }

    #[tokio::test]
    async fn healthy_machine_is_undrained_although_every_reload_fails() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 0, SHORT_TIMEOUT, "").await;
        web.add_drain(&fleet).await;
        web.workspace.write("refuse-reload", "");
        web.push("new", " --wait 1m", 1);
        eventually("the machine is undrained", async || web.reloads().contains("undrain good")).await;
    }

    #[tokio::test]
    async fn failed_drain_does_not_keep_a_fix_from_an_unhealthy_machine() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start_with_short_timers(&fleet, 0, SHORT_TIMEOUT, "").await;
        web.add_drain(&fleet).await;
        web.workspace.write("migrated", "");
        web.workspace.write("refuse-drain", "refused");
        fleet.wait_for(&web.route("release"), |release: &ReleaseOut| release.count(ReleaseState::Failed) == 1).await;
        web.push("schema", " --wait 1m", 0);
    }

    #[tokio::test]
    async fn held_machine_changes_nothing_blocks_nothing_and_catches_up() {
        let mut fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 2, "1m", "--soak 0").await;
        assert_eq!(web.workspace.run("machines hold web-1 -m debugging"), "web-1: held by alice: debugging\n");
        let report = web.push("new", " --wait 1m", 0).stdout;
        for report in [report, web.workspace.run("status site"), web.workspace.run("ls"), web.workspace.run("machines")]
        {
            assert!(report.contains("web-1") && report.contains("held by alice: debugging"), "{report}");
        }

        // An operator replaces the symlink, and the hold outlasts the server and the peer.
        fleet.server.kill();
        web.machines[0].kill();
        fs::remove_file(web.workspace.path("web-1/live")).unwrap();
        web.machines[0].restart();
        linger().await;
        assert_eq!(web.pages(), ["", "new"]);
        assert_eq!(web.take_reloads(), ["web-2 new"]);

        fleet.server.restart();
        fleet.wait_for_machine("web-1", MachineState::Online).await;
        assert!(web.workspace.json::<MachineOut>("machines unhold web-1").hold.is_none());
        web.wait_for_pages(&["new"; 2]).await;
        assert!(web.workspace.run("status site --wait 1m").contains("site v2: 2 of 2 machines done"));
    }

    #[tokio::test]
    async fn held_machine_keeps_a_candidate_that_fails_or_is_aborted() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, "1m", "--stages 1,pause --soak 0").await;
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        web.workspace.run("machines hold web-1");
        web.workspace.write("sick-web-1", "");
        web.machines[0].process().wait_for_log("is unhealthy");
        web.workspace.run("rollout abort site");
        let report = web.workspace.expect(1, "status site --wait 1m").stdout;
        assert!(report.contains("not changing web-1 (held by alice)"), "{report}");
        assert_eq!(web.pages(), ["new", "good"]);
        fs::remove_file(web.workspace.path("sick-web-1")).unwrap();
        web.workspace.run("machines unhold web-1");
        web.wait_for_pages(&["good"; 2]).await;
    }

    #[tokio::test]
    async fn hold_of_an_offline_machine_ends_the_wait_for_it_and_one_without_deployments_is_refused() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 2, "1m", "").await;
        web.machines[1].stop();
        assert!(web.workspace.run("machines hold web-2").contains("it has not confirmed"));
        web.push("new", " --wait 1m", 0);
        let _plain = fleet.peer("plain", &[]);
        fleet.wait_for_machine("plain", MachineState::Online).await;
        web.workspace.refuses("machines hold plain", "plain has no deployment");
    }
}
