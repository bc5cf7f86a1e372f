//! What protects a service while its release changes, with and without a policy.

use std::fs;
use std::io::Write as _;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::{Polling, eventually};
use shared::wire::fleet::{MachineState, RolloutState};

use crate::content::random_bytes;
use crate::staged::{Web, linger};

const WITH_AND_WITHOUT_POLICY: [&str; 2] = ["--soak 0", ""];
const PAUSE_AFTER_CANARY: &str = "--stages 1,pause --soak 0";

impl Web {
    /// Replaces the canary's symlink to `.env` with a file, as `sed -i` does.
    fn edit_by_rename(&self, text: &str) {
        self.workspace.write("web-1/live/sed.tmp", text);
        fs::rename(self.workspace.path("web-1/live/sed.tmp"), self.workspace.path("web-1/live/.env")).unwrap();
    }

    /// Reads the canary's shared file through the live path and in the shared directory.
    fn read_shared(&self, name: &str) -> [String; 2] {
        ["live", ".live.shared"].map(|dir| self.workspace.read(&format!("web-1/{dir}/{name}")))
    }

    async fn abort(&self, fleet: &Fleet) {
        self.workspace.run("rollout abort site");
        fleet.wait_for(&self.route("stages"), |stages: &StagesOut| stages.settled).await;
    }

    async fn hold_health(&self) {
        self.workspace.write("hold", "");
        eventually("the health check hangs", async || self.workspace.path("held").exists()).await;
    }
}

#[tokio::test]
async fn shared_file_edited_by_rename_in_a_trial_survives_the_abort() {
    let fleet = Fleet::cluster(0, &[]);
    let web = Web::start_sharing(&fleet, 1, "1m", PAUSE_AFTER_CANARY, &[".env"]).await;
    web.workspace.write("site/.env", "old password");
    web.push("good", " --public --now --wait 1m", 0);
    web.push("new", " --detach", 0);
    web.wait_for_state(&fleet, StagesState::Paused).await;
    web.edit_by_rename("new password");
    web.abort(&fleet).await;
    assert_eq!(web.pages(), ["good"]);
    assert_eq!(web.read_shared(".env"), ["new password"; 2]);
}

#[tokio::test]
async fn abort_undoes_what_a_confirmed_candidate_wrote_through_a_hard_link() {
    let fleet = Fleet::cluster(0, &[]);
    let web = Web::start(&fleet, 1, "1m", PAUSE_AFTER_CANARY).await;
    web.workspace.write("site/unchanged", "published");
    web.push("good", " --now --wait 1m", 0);
    web.push("new", " --detach", 0);
    web.wait_for_state(&fleet, StagesState::Paused).await;
    fs::write(web.workspace.path("web-1/live/unchanged"), "written by the candidate").unwrap();
    web.abort(&fleet).await;
    assert_eq!(web.workspace.read("web-1/live/unchanged"), "published");
}

#[tokio::test]
async fn staged_fix_cancels_the_hanging_health_check_of_a_restored_release() {
    let fleet = Fleet::cluster(0, &[]);
    let web = Web::start(&fleet, 1, "5m", PAUSE_AFTER_CANARY).await;
    web.push("new", " --now --wait 1m", 0);
    web.push("other", " --detach", 0);
    web.wait_for_state(&fleet, StagesState::Paused).await;
    web.workspace.write("hold", "");
    web.workspace.run("rollout abort site");
    web.hold_health().await;
    web.push("fixed", " --detach", 0);
    web.wait_for_pages(&["fixed"]).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn shared_file_edited_by_rename_survives_a_push() {
        for policy in WITH_AND_WITHOUT_POLICY {
            let fleet = Fleet::cluster(0, &[]);
            let web = Web::start_sharing(&fleet, 1, "1m", policy, &[".env"]).await;
            web.workspace.write("site/.env", "old password");
            web.push("good", " --public --wait 1m", 0);
            web.edit_by_rename("new password");
            web.push("new", " --wait 1m", 0);
            assert_eq!(web.read_shared(".env"), ["new password"; 2], "{policy:?}");
            web.edit_by_rename("third password");
            web.push("newer", " --wait 1m", 0);
            let earlier = [".env.replaced", ".env.replaced.1"].map(|name| web.read_shared(name)[1].clone());
            assert_eq!(earlier, ["old password", "new password"], "{policy:?}");
        }
    }

    #[tokio::test]
    async fn candidate_seeds_shared_paths_only_for_its_trial_unless_the_service_changes_them() {
        let fleet = Fleet::cluster(0, &[]);
        let shared = &["settings.py", "app.db", "open.db", "late.db"];
        let web = Web::start_sharing(&fleet, 2, "1m", PAUSE_AFTER_CANARY, shared).await;
        web.workspace.write("site/late.db", "empty");
        web.workspace.write("site/open.db", "empty");
        web.workspace.write("site/settings.py", "debug");
        web.workspace.write("site/app.db", "empty");
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        fleet.wait_for(&web.route("stages"), |stages: &StagesOut| stages.preparing.is_empty()).await;
        assert_eq!(web.read_shared("settings.py"), ["debug"; 2]);
        assert!(!web.workspace.path("web-2/live/settings.py").exists(), "a machine without a trial sees the file");

        web.workspace.write("web-1/live/app.db", "orders");
        web.workspace.write("web-1/.live.shared/open.db-wal", "orders");
        let mut open = fs::File::options().append(true).open(web.workspace.path("web-1/live/late.db")).unwrap();
        web.abort(&fleet).await;
        assert_eq!(web.read_shared("open.db"), ["empty"; 2], "its journal has transactions");
        assert_eq!(web.read_shared("settings.py"), [""; 2]);
        assert_eq!(web.read_shared("app.db"), ["orders"; 2]);

        open.write_all(b", then written at shutdown").unwrap();
        let rejected = |name: &str| {
            let entries = fs::read_dir(web.workspace.path("web-1/.live.shared")).unwrap().flatten();
            let mut renamed =
                entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&format!("{name}.v")));
            renamed.next().map(|entry| fs::read_to_string(entry.path()).unwrap())
        };
        web.push("newer", " --now --wait 1m", 0);
        eventually("the unchanged file is deleted", async || rejected("settings.py").is_none()).await;
        assert_eq!(rejected("late.db").as_deref(), Some("empty, then written at shutdown"));
    }

    #[tokio::test]
    async fn unhealthy_release_leaves_nothing_at_a_shared_path() {
        for policy in WITH_AND_WITHOUT_POLICY {
            let fleet = Fleet::cluster(0, &[]);
            let web = Web::start_sharing(&fleet, 1, SHORT_TIMEOUT, policy, &["settings.py"]).await;
            web.workspace.write("site/settings.py", "debug");
            web.push("bad", " --wait 1m", 1);
            assert_eq!(web.read_shared("settings.py"), [""; 2], "{policy:?}");
        }
    }

    #[tokio::test]
    async fn tolerated_failure_keeps_its_release_until_the_content_is_pushed_again() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 2, SHORT_TIMEOUT, "--max-failures 1 --soak 500ms").await;
        web.workspace.write("crash-web-1", "");
        web.push("new", " --wait 1m", 1);
        web.wait_for_state(&fleet, StagesState::Promoted).await;
        web.machines[0].stop();
        web.machines[0].restart();
        web.machines[0].process().wait_for_log("reporting to server");
        let is_failed = |rollout: &DeliveryOut| rollout.done == 1 && rollout.machines[0].state == RolloutState::Failed;
        fleet.wait_for(&web.route("rollout?version=2"), is_failed).await;
        linger().await;
        assert_eq!(web.take_reloads(), ["web-1 new", "web-1 good", "web-2 new"]);
        assert_eq!(web.pages(), ["good", "new"]);

        web.push("bad", " --wait 1m", 1);
        web.workspace.expect(1, "rollback site --wait 1m");
        assert!(!web.take_reloads().contains(&"web-1 new".to_owned()), "discarding a candidate retried the version");

        fs::remove_file(web.workspace.path("crash-web-1")).unwrap();
        web.push("new", " --wait 1m", 0);
        assert_eq!(web.take_reloads(), ["web-1 new"]);
    }

    #[tokio::test]
    async fn bypass_retries_the_content_of_an_aborted_rollout() {
        let fleet = Fleet::cluster(0, &[]);
        let web = Web::start(&fleet, 2, "1m", "--soak 500ms").await;
        web.workspace.write("crash-web-1", "");
        web.push("new", " --wait 1m", 1);
        fs::remove_file(web.workspace.path("crash-web-1")).unwrap();
        web.push("new", " --now --wait 1m", 0);
        assert_eq!(web.pages(), ["new"; 2]);
    }

    #[tokio::test]
    async fn hanging_health_check_blocks_further_trials_and_the_promotion() {
        for pages in [&["new"][..], &["new", "good"]] {
            let fleet = Fleet::cluster(0, &[]);
            let web = Web::start(&fleet, pages.len(), "5m", PAUSE_AFTER_CANARY).await;
            web.push("new", " --detach", 0);
            web.wait_for_state(&fleet, StagesState::Paused).await;
            web.hold_health().await;
            fleet.wait_for(&web.route("stages"), |stages: &StagesOut| stages.healthy == 0).await;
            web.workspace.run("rollout resume site");
            linger().await;
            assert_eq!(fleet.get::<StagesOut>(&web.route("stages")).await.state, StagesState::Running);
            assert_eq!(web.pages(), pages);

            fs::remove_file(web.workspace.path("hold")).unwrap();
            web.wait_for_state(&fleet, StagesState::Promoted).await;
        }
    }

    #[tokio::test]
    async fn rollback_cancels_a_hanging_health_check() {
        for policy in [PAUSE_AFTER_CANARY, ""] {
            let fleet = Fleet::cluster(0, &[]);
            let web = Web::start_with_short_timers(&fleet, 1, "5m", policy).await;
            if policy.is_empty() {
                web.push("new", " --wait 1m", 0);
            } else {
                web.push("new", " --detach", 0);
                web.wait_for_state(&fleet, StagesState::Paused).await;
            }
            web.hold_health().await;
            web.workspace.run("rollback site --wait 1m");
            assert_eq!(web.pages(), ["good"], "{policy:?}");
        }
    }

    #[tokio::test]
    async fn report_warns_if_the_restored_release_is_unhealthy_too() {
        for policy in WITH_AND_WITHOUT_POLICY {
            let fleet = Fleet::cluster(0, &[]);
            let web = Web::start(&fleet, 1, SHORT_TIMEOUT, policy).await;
            let report = web.push("migration", " --wait 1m", 1).stdout;
            assert!(report.contains("the service may be down"), "{policy:?}: {report}");
            assert_eq!(web.pages(), ["good"]);
        }
    }

    #[tokio::test]
    async fn candidate_whose_reload_restarts_the_peer_is_tried_once() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::start(&fleet, 1, "1m", "--soak 1s").await;
        web.workspace.write("restart", "");
        web.push("new", " --detach", 0);
        let polling = Polling::start();
        while !fleet.get::<StagesOut>(&web.route("stages")).await.settled {
            let reloads = web.reloads();
            assert!(reloads.matches("new").count() <= 1 && polling.has_time(), "{reloads}");
            if web.machines[0].process().has_exited() {
                web.machines[0].restart();
            }
            polling.pause().await;
        }
        web.wait_for_state(&fleet, StagesState::Promoted).await;
        assert_eq!(web.take_reloads(), ["web-1 new"]);
    }

    #[tokio::test]
    async fn reverted_release_stays_until_the_next_change() {
        for policy in WITH_AND_WITHOUT_POLICY {
            let fleet = Fleet::cluster(0, &[]);
            let web = Web::start(&fleet, 1, SHORT_TIMEOUT, policy).await;
            let is_on_disk = || {
                let mut releases = web.workspace.path("web-1/.live.releases").read_dir().unwrap().flatten();
                releases.any(|release| fs::read(release.path().join("page")).is_ok_and(|page| page == b"bad"))
            };
            web.push("bad", " --wait 1m", 1);
            linger().await;
            assert!(is_on_disk(), "{policy:?}: the release was deleted under its workers");
            web.push("fixed", " --wait 1m", 0);
            eventually("the reverted release is deleted", async || !is_on_disk()).await;
        }
    }

    #[tokio::test]
    async fn small_fix_follows_a_version_that_did_not_fit() {
        for policy in WITH_AND_WITHOUT_POLICY {
            let fleet = Fleet::cluster(0, &[]);
            let mut web = Web::start(&fleet, 1, "1m", policy).await;
            web.machines[0].stop();
            web.machines[0].restart_with(&["--disk-quota", "3MiB"]);
            fleet.wait_for_machine("web-1", MachineState::Online).await;
            web.workspace.write("site/dump", random_bytes(1, 5 << 20));
            web.push("oversized", " --now --wait 1m", 1);
            fs::remove_file(web.workspace.path("site/dump")).unwrap();
            web.push("fixed", " --wait 1m", 0);
            assert_eq!(web.take_reloads(), ["web-1 fixed"], "{policy:?}");
        }
    }

    #[tokio::test]
    async fn canary_that_new_readers_exclude_reverts() {
        let fleet = Fleet::cluster(0, &[]);
        let mut web = Web::without_machines(&fleet, " --readers role=db");
        for (name, labels) in [("web-1", "role=db,tier=silver"), ("web-2", "role=db,tier=gold")] {
            web.machines.push(fleet.new_machine(name).labels(labels).deploy(&web.deployment(name, "1m")).start().await);
        }
        web.workspace.run("status site --wait 1m");
        web.workspace.run(&format!("policy site {PAUSE_AFTER_CANARY}"));
        web.push("new", " --detach", 0);
        web.wait_for_state(&fleet, StagesState::Paused).await;
        assert_eq!(web.pages(), ["new", "good"]);
        web.push("good", " --readers role=db,tier=gold --detach", 0);
        web.wait_for_pages(&["good", "good"]).await;
    }
}
