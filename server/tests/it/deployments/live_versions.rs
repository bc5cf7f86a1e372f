//! The server knows what is live: retention, rollbacks, repeated pushes and reports.

use std::fs;

use grapevine_control::wire::deploy_status::{Outcome, VersionOut};
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::wait::{eventually, eventually_eq};
use reqwest::StatusCode;
use shared::wire::fleet::MachineState;

use crate::deployments::{Site, UNSTAGED};

/// Starts a peer that deploys `name` at `MACHINE/live`, and rejects a `page` that is not good.
async fn checking_peer(fleet: &Fleet, workspace: &Workspace, machine: &str, name: &str) -> Node {
    let deployment = Deployment::new(name, workspace.path(machine).join("live"))
        .shell("check", "grep -q good page || { echo page is not good; exit 1; }");
    fleet.new_machine(machine).deploy(&deployment).start().await
}

/// `writer` and `reader` may be two hosts of one installation. Both must keep two versions.
pub(crate) async fn live_versions_outlast_retention_and_restarts(writer: &mut Fleet, reader: Option<&Fleet>) {
    let workspace = Workspace::new(writer);
    let _web = checking_peer(writer, &workspace, "web", "alice/site").await;
    let mut spare = checking_peer(writer, &workspace, "spare", "alice/site").await;
    let push = |page: &str, flags: &str| {
        workspace.write("site/page", page);
        workspace.run(&format!("push site{flags}"));
    };
    push("good 1", " --wait 1m");
    spare.kill();
    writer.wait_for_machine("spare", MachineState::Offline).await;
    push("good 2", " --wait 1m --min 1");
    writer.server.stop();
    writer.server.restart();
    // More than the roster keeps results for.
    for number in 3..=20 {
        push(&format!("bad {number}"), " --detach");
    }
    let reading = Workspace::new(reader.unwrap_or(writer));
    let report = async || reading.expect(1, "status site").stdout;
    eventually("the check fails", async || report().await.contains("check: page is not good (still on v2)")).await;
    assert!(workspace.expect(1, "status site").stdout.contains("(on v1)"));

    let history = || reading.json::<Vec<VersionOut>>("history site");
    let retained = || {
        history().iter().filter(|old| !old.file.pruned).map(|old| (old.file.version, old.running)).collect::<Vec<_>>()
    };
    let outcomes = || {
        let history = history();
        [0, 18, 19]
            .map(|index| history[index].outcome.map(|Outcome { live, failed, offline, .. }| [live, failed, offline]))
    };
    // `spare` may have died before it reported to the second host, which then learns of it from the first.
    eventually_eq(retained, vec![(20, 0), (19, 0), (2, 1), (1, 1)]).await;
    eventually_eq(outcomes, [[0, 1, 1], [1, 0, 1], [2, 0, 0]].map(Some)).await;

    push("good 21", " --wait 1m --min 1");
    let rollback = reading.expect(0, "rollback site --yes --detach").stderr;
    assert!(rollback.contains("site v22: published the content of v2\n"), "{rollback}");
    eventually("the rollback is live", async || workspace.read("web/live/page") == "good 2").await;

    workspace.run("machines forget spare");
    push("good 23", " --wait 1m");
    eventually_eq(|| retained().into_iter().find(|(version, _)| *version <= 20), None).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn live_versions_are_stored_in_the_embedded_catalogue() {
        live_versions_outlast_retention_and_restarts(&mut Fleet::cluster(0, &["--keep-versions", "2"]), None).await;
    }

    #[tokio::test]
    async fn same_push_retries_a_failed_reload_but_a_restart_does_not() {
        let [ops] = free_ports().map(|port| format!("127.0.0.1:{port}"));
        let mut site = Site::start(UNSTAGED, &["--ops-listen", &ops]).await;
        site.push("a", 0);
        site.workspace.write("reject-b", "");
        site.push("b", 1);
        site.take_hook_runs();

        site.web.stop();
        site.web.restart();
        site.web.process().wait_for_log("waiting for a push");
        let is_ready = async || reqwest::get(format!("http://{ops}/ready")).await.unwrap().status() == StatusCode::OK;
        eventually("the peer is ready with its live release", is_ready).await;
        assert_eq!(site.take_hook_runs(), [""; 0]);

        fs::remove_file(site.workspace.path("reject-b")).unwrap();
        eventually("the failure is reported", async || {
            site.workspace.expect(1, "status site").stdout.contains("failed")
        })
        .await;
        assert_eq!(site.push("b", 0), "site v2: 1 of 1 machine done\n");
        assert_eq!(site.take_hook_runs(), ["check b a", "reload b b"]);
    }

    #[tokio::test]
    async fn push_and_status_print_one_report_that_shows_a_mistyped_name() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let mut peers = Vec::new();
        for (machine, name) in [("web-1", "alice/site"), ("web-2", "alice/site"), ("web-3", "alice/sight")] {
            peers.push(checking_peer(&fleet, &workspace, machine, name).await);
        }
        peers[2].process().wait_for_log("alice/sight has not been published");
        workspace.write("site/page", "good");
        let few = workspace.expect(3, "push site --wait 1s --min 10");
        assert!(few.stderr.contains("error: --min 10 cannot be met with 2 machines expected"), "{few:?}");
        workspace.run("status site --wait 1m");
        let conditions =
            async || fleet.machines().await.iter().map(|machine| machine.conditions.len()).collect::<Vec<_>>();
        eventually("only the typo remains", async || conditions().await == [0, 0, 1]).await;
        assert!(workspace.run("machines").contains("web-3: alice/sight has not been published\n"));

        workspace.write("site/page", "bad");
        let report = workspace.expect(1, "push site --wait 1m").stdout;
        let lines: Vec<_> = report.lines().collect();
        assert_eq!(lines[0], "site v2: 0 of 2 machines done, 2 failed, 1 skipped");
        assert_eq!(lines[1], "  web-1, web-2  failed   check: page is not good (still on v1)");
        assert!(lines[2].starts_with("      | the check failed with exit status: 1"), "{report}");
        assert!(
            lines[3].starts_with("  web-3         skipped  deploys a name that has not been published"),
            "{report}"
        );
        let status = workspace.expect(1, "status site").stdout;
        assert!(
            lines.len() == 4 && status.starts_with("site: no check on 2 of 2") && status.ends_with(&report),
            "{status}"
        );
    }
}
