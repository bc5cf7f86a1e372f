//! The order of a deployment's steps, its failures, and which files a deploying peer selects.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use grapevine_control::wire::publication::PushReport;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::{Fleet, states};
use grapevine_testbed::wait::{TIMEOUT, eventually};
use shared::wire::fleet::MachineState;
use shared::wire::fleet::RolloutState::{Done, Failed, Offline, Skipped};

use crate::deployments::{Site, UNSTAGED};
use crate::support::disk::assert_reused;

#[tokio::test]
async fn check_of_a_superseded_version_is_cancelled() {
    let site = Site::start("timeout = '1h'", &[]).await;
    site.workspace.write("hold-check", "");
    site.workspace.write("site/page", "a");
    site.workspace.run("push site --detach");
    eventually("the check runs", async || site.hook_log() == "check a -\n").await;
    site.workspace.write("site/page", "b");
    site.workspace.run("push site --detach");
    eventually("the next check runs", async || site.hook_log().ends_with("check b -\n")).await;
    fs::remove_file(site.workspace.path("hold-check")).unwrap();
    site.push("b", 0);
    assert_eq!(site.take_hook_runs(), ["check a -", "check b -", "reload b b"]);
}

#[tokio::test]
async fn single_file_gets_the_configured_mode_and_group() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let gid = if rustix::process::geteuid().is_root() { 12 } else { rustix::process::getegid().as_raw() };
    let [tool, plain] = ["bin/tool", "plain"].map(|name| workspace.path(name).display().to_string());
    let executable = Deployment::new("alice/tool", &tool)
        .with("mode", "0750")
        .with("group", gid)
        .with("check", ["test", "-x", "tool"]);
    let _web = fleet.peer("web", &[&executable.flag(), "--deploy", &format!("alice/tool={plain}")]);
    for content in ["one", "two"] {
        workspace.write("tool", content);
        workspace.run("push tool --wait 1m");
        assert_eq!([workspace.read("bin/tool"), workspace.read("plain")], [content; 2]);
    }
    let [tool, plain] = [tool, plain].map(|path| fs::metadata(path).unwrap());
    assert_eq!((tool.mode() & 0o777, tool.gid(), plain.mode() & 0o777), (0o750, gid, 0o644));
}

#[tokio::test]
async fn oldest_of_several_files_is_deployed() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let (oldest, newer) = (fleet.upload("app", b"oldest").await, fleet.upload("app", b"newer").await);
    let _web = fleet.peer("web", &["--deploy", &format!("alice/app={}", workspace.path("live").display())]);
    fleet.wait_for_states(&oldest, &[("web", Done)]).await;
    let rollout = fleet.wait_for_states(&newer, &[("web", Failed)]).await;
    assert!(rollout.machines[0].detail.contains(&oldest.id), "{rollout:?}");
    assert_eq!(workspace.read("live"), "oldest");
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn release_is_checked_before_the_swap_and_reloaded_once_after_it() {
        let mut site = Site::start("", &[]).await;
        site.workspace.write("site/assets/logo", "logo");
        site.push("a", 0);
        assert_eq!(site.take_hook_runs(), ["check a -", "reload a a"]);
        let stat = |site: &Site, name: &str| site.workspace.path("srv/live").join(name).metadata().unwrap();
        let [logo, page] = ["assets/logo", "page"].map(|name| stat(&site, name));

        site.push("b", 0);
        assert_eq!(site.take_hook_runs(), ["check b a", "reload b b"]);
        assert_reused(&site.workspace.path("srv/live/assets/logo"), &logo);
        assert!(stat(&site, "page").mtime() > page.mtime());

        site.push("c", 0);
        eventually("only the previous release is kept", async || site.releases() == ["v2", "v3"]).await;
        site.take_hook_runs();
        site.push("c", 0);
        site.workspace.run("rm site --force");
        site.web.stop();
        site.web.restart();
        assert!(site.push("c", 0).starts_with("site v5: 1 of 1"));
        assert_eq!((site.take_hook_runs(), site.live_page()), (vec![], "c".to_owned()));
    }

    #[tokio::test]
    async fn failed_check_keeps_the_live_release_and_failed_reload_restores_it() {
        let site = Site::start(UNSTAGED, &[]).await;
        site.push("good", 0);
        site.take_hook_runs();

        site.workspace.write("site/fail-check", "");
        let report = site.push("invalid", 1);
        assert!(report.contains("  web  failed  check: check does not like site v2 (still on v1)\n"), "{report}");
        let mut runs = site.take_hook_runs();
        runs.dedup();
        assert_eq!(runs, ["check invalid good"]);

        fs::rename(site.workspace.path("site/fail-check"), site.workspace.path("site/fail-reload")).unwrap();
        let report = site.push("crashing", 1);
        assert!(
            report.contains("reload: reload does not like site v3 (still on v1)") && report.contains("| restored v1"),
            "{report}"
        );
        site.web.process().wait_for_log("waiting for a push");
        let mut runs = site.take_hook_runs();
        runs.retain(|run| run != "check invalid good");
        assert_eq!(runs, ["check crashing good", "reload crashing crashing", "reload good good"]);

        assert_eq!(site.workspace.run("rollback site --yes"), "site v4: 1 of 1 machine done\n");
        assert_eq!((site.take_hook_runs(), site.live_page()), (vec![], "good".to_owned()));
        eventually("only the release that was linked is kept", async || site.releases() == ["v1", "v3"]).await;
    }

    #[tokio::test]
    async fn first_release_stays_linked_until_its_reload_succeeds() {
        let site = Site::start("", &[]).await;
        site.workspace.write("site/fail-reload", "");
        site.push("a", 1);
        assert_eq!(site.live_page(), "a");
        fs::remove_file(site.workspace.path("srv/live/fail-reload")).unwrap();
        site.workspace.run("status site --wait 1m");
        assert_eq!(site.take_hook_runs().iter().filter(|run| run.starts_with("check")).count(), 1);
    }

    #[tokio::test]
    async fn hanging_check_is_killed() {
        let site = Site::start(&format!("timeout = '{SHORT_TIMEOUT}'"), &[]).await;
        site.workspace.write("hold-check", "");
        assert!(site.push("a", 1).contains("check: the check timed out"));
        assert!(!site.workspace.path("srv/live").exists());
    }

    #[tokio::test]
    async fn deleted_symlink_and_deleted_releases_are_restored() {
        let site = Site::start("", &[]).await;
        site.push("a", 0);
        site.take_hook_runs();
        fs::remove_file(site.workspace.path("srv/live")).unwrap();
        eventually("the link is back", async || site.hook_log() == "reload a a\n").await;
        site.web.process().wait_for_log_count("is live", 2, TIMEOUT);
        fs::rename(site.workspace.path("srv"), site.workspace.path("moved")).unwrap();
        eventually("the release is back", async || site.live_page() == "a").await;
    }

    #[tokio::test]
    async fn peer_selects_only_its_names_even_while_offline() {
        let mut site = Site::start("", &[]).await;
        let [live, export] = ["mirror-live", "mirror"].map(|name| site.workspace.path(name).display().to_string());
        let _mirror = site.fleet.peer("mirror", &["--deploy", &format!("alice/site={live}"), "--export", &export]);
        let report = |args: &str| site.workspace.json::<PushReport>(args).wait.unwrap();
        site.workspace.write("other", "other");
        assert_eq!(states(&report("push other --wait 1m")), [("mirror", Done), ("web", Skipped)]);
        assert_eq!(site.workspace.read("mirror/alice/other"), "other");
        assert!(!site.web.dir().join("contents").join(blake3::hash(b"other").to_string()).exists());

        site.web.kill();
        site.fleet.server.stop();
        site.fleet.server.restart();
        site.fleet.wait_for_machine("web", MachineState::Offline).await;
        let report = |args: &str| site.workspace.json::<PushReport>(args).wait.unwrap();
        assert_eq!(
            states(&report("push other --name site --user bob --wait 1m")),
            [("mirror", Done), ("web", Skipped)]
        );
        assert!(!site.workspace.path("mirror-live").exists());
        site.workspace.write("site/page", "a");
        assert_eq!(states(&report("push site --wait 1m --min 1")), [("web", Offline), ("mirror", Done)]);
        site.web.restart();
        site.push("a", 0);
        assert_eq!([site.live_page(), site.workspace.read("mirror-live/page")], ["a"; 2]);
    }
}
