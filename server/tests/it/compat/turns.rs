//! Upgrades a fleet of release 0.4.0 in the middle of a revert: from its data directories, from a backup and from a
//! PostgreSQL dump. `web-3` has died during its turn, `web-1` waits for the next one, and `web-2` is held. `web-1` also
//! has a placed file and a fleet configuration.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use grapevine_base::log_lines::LISTENING;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::{eventually, wait_for_content};
use reqwest::Method;
use serde_json::Value;

use super::data_dirs::{recover, with_restored_server};
use super::installation::{Installation, Server};
use super::{V0_4, assert_contains, elements, postgres};

const LINKS: [&str; 4] = ["srv/site", "srv/model.bin", "srv/app.conf", "srv/held.conf"];
const REVERT: [&str; 3] = ["drain web/site 2", "reload web/site 1", "undrain web/site 1"];

/// Starts the server and `web-1`, and checks that everything is as the release left it.
async fn open(installation: &mut Installation) -> (Server, Process) {
    let before = installation.live_releases(LINKS);
    let (server, peer) = installation.serve_and_deploy().await;
    installation.assert_served_whole(&server).await;
    for name in ["fleet", "model.bin", "app.conf"] {
        installation.run(&format!("status alice/{name} --wait 1m"));
    }

    // The fleet configuration also has a table for `notes.txt`, whose labels do not match.
    let machines = server.json("admin", "/machines").await;
    let machine = elements(&machines).find(|machine| machine["name"] == "web-1").unwrap();
    let published = elements(&machine["deployments"]).filter(|deployment| deployment["defined_in"] == "app.toml");
    assert_eq!(published.map(|deployment| &deployment["name"]).collect::<Vec<_>>(), ["alice/app.conf"]);

    assert_eq!(installation.live_releases(LINKS), before);
    assert_eq!(installation.read("hooks.log"), "");
    (server, peer)
}

/// Checks that the pending policy, the hold and the turn each apply until an operator acts.
async fn resume(installation: &Installation, server: &Server) {
    let push = server.request("alice", Method::PUT, "/names/web/next").body("version 1\n");
    let pushed: Value = push.send().await.unwrap().json().await.unwrap();
    let policy = server.json("alice", &format!("/files/{}/policy", pushed["id"].as_str().unwrap())).await;
    assert_contains(&policy, &installation.expected["responses"]["alice /policies/web/next"], "the policy");

    let held = installation.start(&format!("peer --peer {} --config held.toml", server.contact()));
    server.wait_until_online("web-2").await;
    assert_eq!(installation.read("held.log"), "");
    installation.run("machines unhold web-2");
    // On `web-1`, this name has the same `reload` as the site, so it waits for the same turn.
    let is_waiting = async || {
        let releases = server.json("alice", "/releases").await;
        elements(&releases).any(|release| release["filename"] == "app.conf" && release["counts"]["ready"] == 1)
    };
    eventually("web-2 waits for its turn", is_waiting).await;

    // For its first 10 seconds, a server waits for `web-3` to reconnect, which would hide the loss of the stored turn.
    let is_blocked = async || {
        let blocked = serde_json::json!({ "reason": "offline", "machines": ["web-3"] });
        elements(&server.json("alice", "/releases").await).any(|release| release["stages"]["blocked"] == blocked)
    };
    eventually("the turn of web-3 blocks the revert", is_blocked).await;
    assert_eq!(installation.read("hooks.log"), "");
    assert_eq!(installation.read("srv/site/index.html"), "candidate\n");
    installation.run("machines forget web-3");
    wait_for_content(&installation.path("held.log"), "check app.conf 2\nreload app.conf 2\n").await;
    eventually("web-1 has reverted", async || installation.hooks().len() >= REVERT.len()).await;
    assert_eq!(installation.hooks(), REVERT);
    assert_eq!(installation.read("srv/site/index.html"), "version 1\n");
    // If it stopped before it had reported the end of its turn, that would last until it returned.
    installation.run("status alice/app.conf --wait 1m");
    assert!(held.terminate().success());
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn data_directories_open_whole_and_take_further_versions() {
        let mut installation = Installation::of(V0_4);
        // This peer has version 2 and reaches no server, so only its own record of the hold keeps it on version 1.
        let alone = installation.start("peer --config held.toml");
        alone.wait_for_log(LISTENING);
        let (server, _peer) = open(&mut installation).await;
        assert!(alone.terminate().success());
        resume(&installation, &server).await;

        // The release still shares the placed file, which is then the base of the next version.
        assert_eq!(fs::metadata(installation.path("srv/model.bin")).unwrap().nlink(), 2);
        let model = installation.read("srv/model.bin").replace("version 1", "version 2");
        fs::write(installation.path("model.bin"), &model).unwrap();
        installation.run("push model.bin --wait 1m");
        assert!(installation.read("srv/model.bin") == model, "the release differs from the pushed file");
        // The two names have the same `reload`, so they are one service with one drain.
        let hooks = ["check model.bin 2", "drain web/site 1", "reload model.bin 2", "undrain web/site 1"];
        assert_eq!(installation.hooks()[REVERT.len()..], hooks);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn backup_opens_whole() {
        let mut installation = with_restored_server(V0_4);
        let (server, _peer) = open(&mut installation).await;
        recover(&server).await;
        resume(&installation, &server).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_dump_opens_whole() {
        let mut installation = postgres::load(V0_4);
        let (server, _peer) = open(&mut installation).await;
        resume(&installation, &server).await;
    }
}
