//! Recovery from SIGKILL in each phase of a deployment.

use std::fs;
use std::time::{Duration, Instant};

use grapevine_base::log_lines::Line;
use grapevine_control::wire::deploy_state::State;
use grapevine_testbed::process::write_script;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use shared::ids::Version;
use shared::rng::Rng;

use crate::deployments::{Site, UNSTAGED};

/// Pushes `page`, and kills the peer while the hook `step` runs for it.
async fn kill_during(site: &mut Site, step: &str, page: &str) {
    site.take_hook_runs();
    site.workspace.write(&format!("hold-{step}"), "");
    site.workspace.write("site/page", page);
    site.workspace.run("push site --detach");
    eventually("the hook runs", async || site.hook_log().contains(&format!("{step} {page}"))).await;
    site.web.kill();
    fs::remove_file(site.workspace.path(&format!("hold-{step}"))).unwrap();
    site.take_hook_runs();
}

#[tokio::test]
async fn reload_that_outlives_the_peer_finishes_before_the_next() {
    let mut site = Site::start("", &[]).await;
    site.workspace.write("hold-reload", "");
    site.workspace.write("site/page", "a");
    site.workspace.run("push site --detach");
    let is_running = async || !site.workspace.read("srv/.live.releases/command").is_empty();
    eventually("the reload starts", async || site.hook_log().contains("reload")).await;
    eventually("the reload is recorded", is_running).await;
    site.web.kill();
    site.take_hook_runs();
    site.web.restart();
    site.web.process().wait_for_log("a command from before the restart");
    assert_eq!(site.take_hook_runs(), [""; 0]);
    fs::remove_file(site.workspace.path("hold-reload")).unwrap();
    site.workspace.run("status site --wait 1m");
    assert_eq!(site.take_hook_runs(), ["reload a a"]);
}

#[tokio::test]
async fn reload_can_still_print_after_the_peer_is_killed() {
    let mut site = Site::start("", &[]).await;
    let root = site.workspace.path("").display().to_string();
    // More output than a pipe holds, so the peer is reading by the time that `started` exists.
    let script = format!(
        "#!/bin/sh -e\n[ $1 = reload ] || exit 0\nyes ' ' | head -c 70000\ncd {root}\ntouch started\n\
         while [ -e started ]; do sleep 0.05; done\necho starting\ntouch finished\n"
    );
    write_script(site.workspace.path("hook"), script);
    site.workspace.write("site/page", "a");
    site.workspace.run("push site --detach");
    eventually("the reload runs", async || site.workspace.path("started").exists()).await;
    site.web.kill();
    fs::remove_file(site.workspace.path("started")).unwrap();
    eventually("the reload finishes", async || site.workspace.path("finished").exists()).await;
}

#[tokio::test]
async fn interrupted_restore_is_completed() {
    let mut site = Site::start("", &[]).await;
    site.push("good", 0);
    site.take_hook_runs();
    site.workspace.write("site/fail-reload", "");
    site.workspace.write("hold-reload", "");
    site.workspace.write("site/page", "bad");
    site.workspace.run("push site --detach");
    eventually("the restore runs", async || site.hook_log().ends_with("reload good good\n")).await;
    site.web.kill();
    fs::remove_file(site.workspace.path("hold-reload")).unwrap();
    site.workspace.run("rollback site --detach");
    site.take_hook_runs();
    site.web.restart();
    site.workspace.run("status site --wait 1m");
    assert_eq!(
        (site.take_hook_runs().last().unwrap().as_str(), site.live_page().as_str()),
        ("reload good good", "good")
    );
}

#[tokio::test]
async fn version_that_is_overtaken_after_a_kill_stays_until_the_next_change() {
    let mut site = Site::start(UNSTAGED, &[]).await;
    site.push("a", 0);
    site.workspace.write("hold-reload", "");
    site.workspace.write("site/page", "b");
    site.workspace.run("push site --detach");
    eventually("the reload runs", async || site.hook_log().contains("reload b")).await;
    eventually("the reload is recorded", async || !site.workspace.read("srv/.live.releases/command").is_empty()).await;
    site.web.kill();
    site.web.restart();

    // The restarted peer waits for the old reload, and has v3 by the time that it ends.
    site.workspace.write("site/page", "c");
    site.workspace.run("push site --detach");
    let file = state(&site).releases.live.unwrap().file;
    site.web.process().wait_for_log(Line::Holds(&file, Version(3)));
    fs::remove_file(site.workspace.path("hold-reload")).unwrap();
    site.push("c", 0);
    // v1 is the last other release that has passed, and the workers of v2 may still be finishing.
    assert_eq!(retained(&site).len(), 3);
    assert_eq!(site.releases(), ["v1", "v2", "v3"]);

    site.push("d", 0);
    eventually("both are deleted", async || site.releases() == ["v3", "v4"]).await;
}

fn state(site: &Site) -> State {
    serde_json::from_str(&site.workspace.read("srv/.live.releases/state.json")).unwrap()
}

/// Returns the directories of the live and the previous release, and of one that was replaced before it had passed.
fn retained(site: &Site) -> Vec<String> {
    let state = state(site);
    let releases = [state.releases.live.unwrap(), state.releases.previous.unwrap()].into_iter().chain(state.replaced);
    releases.map(|release| format!("srv/.live.releases/{}", release.dir)).collect()
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn interrupted_check_and_reload_are_repeated() {
        let mut site = Site::start(UNSTAGED, &[]).await;
        site.push("a", 0);
        kill_during(&mut site, "check", "b").await;
        assert_eq!(site.live_page(), "a");
        site.web.restart();
        site.push("b", 0);
        assert_eq!(site.take_hook_runs(), ["check b a", "reload b b"]);

        kill_during(&mut site, "reload", "c").await;
        // The reload is owed even if the name is gone.
        site.workspace.run("rm site --force");
        site.web.restart();
        site.web.process().wait_for_log("v3 is live");
        assert_eq!(site.take_hook_runs(), ["reload c c"]);
        eventually("the leftovers are deleted", async || site.releases() == ["v2", "v3"]).await;
    }

    #[tokio::test]
    async fn live_tree_is_complete_after_a_kill_at_any_time() {
        const FILES: usize = 300;
        /// The kills are spread over this time after the release's directory appears.
        const WINDOW: Duration = Duration::from_millis(80);
        // `make soak` sets a larger number.
        let kills: u32 = std::env::var("GRAPEVINE_KILLS").map_or(6, |kills| kills.parse().unwrap());
        let (mut site, mut rng) = (Site::start(UNSTAGED, &[]).await, Rng::from_seed(7));
        let write = |site: &Site, round: u32| {
            let names = (1..FILES).map(|number| format!("site/{}/{number}", number % 10));
            names.chain(["site/page".to_owned()]).for_each(|name| site.workspace.write(&name, round.to_string()));
        };
        let assert_complete = |site: &Site, dir: &str| {
            let page = site.workspace.read(&format!("{dir}/page"));
            let is_same = |number: usize| site.workspace.read(&format!("{dir}/{}/{number}", number % 10)) == page;
            assert!(!page.is_empty() && (1..FILES).all(is_same), "mixed or partial release {page:?}");
        };
        write(&site, 0);
        site.push("0", 0);
        for round in 1..=kills {
            write(&site, round);
            site.workspace.run("push site --detach");
            let release = format!("v{}", round + 1);
            let deadline = Instant::now() + TIMEOUT;
            while !site.releases().contains(&release) {
                assert!(Instant::now() < deadline, "{release} was not unpacked");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            tokio::time::sleep(rng.duration(WINDOW * (round - 1) / kills, WINDOW * round / kills)).await;
            site.web.kill();
            assert_complete(&site, "srv/live");
            site.web.restart();
        }
        site.push(&kills.to_string(), 0);
        assert_complete(&site, "srv/live");
        assert_eq!(site.take_hook_runs().last().unwrap(), &format!("reload {kills} {kills}"));

        let retained = retained(&site);
        eventually("partial releases are deleted", async || site.releases().len() == retained.len()).await;
        for dir in &retained {
            assert_complete(&site, dir);
        }
    }
}
