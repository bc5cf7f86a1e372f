//! Upgrades a server and a peer of release 0.3.0 during a paused rollout: from their data directories, from a backup and
//! from a PostgreSQL dump. The peer runs the candidate, has a shared path and reads a confidential name.

use std::fs;

use grapevine_testbed::process::Process;
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use serde_json::json;

use super::data_dirs::{recover, with_restored_server};
use super::installation::{Installation, Server};
use super::snapshot::Snapshot;
use super::{V0_3, postgres};

const LINKS: [&str; 3] = ["srv/site", "srv/app.conf", "srv/password"];

/// Starts the server and the peer, and checks that everything is as the release left it.
async fn open(installation: &mut Installation) -> (Server, Process) {
    let before = installation.live_releases(LINKS);
    // The peer starts at once, because the server aborts a rollout if a machine on the candidate stays silent.
    let (server, peer) = installation.serve_and_deploy().await;

    // The upgraded peer gives its `reload` the default policy.
    let route = format!("{}/release", installation.file_route("password"));
    eventually("the peer has reported", async || !server.json("alice", &route).await["policy"].is_null()).await;
    let policy = json!({ "stages": ["1", "100%"], "max_parallel": 1, "max_failures": 0, "soak_ms": 0 });
    installation.expected["responses"][format!("alice {route}")]["policy"] = policy;

    installation.assert_served_whole(&server).await;
    assert_eq!(server.get("scoped", &installation.file_route("site")).await.status(), 200);
    assert!(server.get("scoped", &installation.file_route("password")).await.status().is_client_error());
    assert_eq!(installation.live_releases(LINKS), before);
    (server, peer)
}

/// Checks that the rollout ends with a promotion, and that the peer has run no command since it started.
async fn resume(installation: &Installation, server: &Server) {
    let before = installation.live_releases(LINKS);
    installation.run("rollout resume web/site");
    for name in ["web/site", "app.conf", "db/password"] {
        installation.run(&format!("status alice/{name} --wait 1m"));
    }
    let stages = server.json("alice", &format!("{}/stages", installation.file_route("site"))).await;
    assert_eq!(stages["state"], "promoted", "{stages}");
    assert_eq!(installation.read("hooks.log"), "");
    assert_eq!(installation.live_releases(LINKS), before);
    assert_eq!(installation.read("srv/site/index.html"), "version 3\n");
    assert_eq!(installation.read("srv/site/uploads/photo.txt"), "written by the service\n");
    assert_eq!(installation.read("srv/password"), "correct horse\n");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn data_directories_open_whole_and_take_further_versions() {
        let mut installation = Installation::of(V0_3);
        let (server, _peer) = open(&mut installation).await;
        resume(&installation, &server).await;

        // The shared path outlives the releases.
        installation.run("rollback web/site --to 1 --wait 1m");
        assert_eq!(installation.hooks(), ["check web/site 4", "reload web/site 4"]);
        assert_eq!(installation.read("srv/site/index.html"), "version 1\n");
        assert_eq!(installation.read("srv/site/uploads/photo.txt"), "written by the service\n");

        // The name keeps its readers, which exclude the server's local peer.
        let push = server.request("alice", Method::PUT, "/names/db/password").body("battery staple\n");
        assert_eq!(push.send().await.unwrap().status(), 202);
        installation.run("status alice/db/password --wait 1m");
        assert_eq!(installation.read("srv/password"), "battery staple\n");
        let blob = format!("contents/{}", blake3::hash(b"battery staple\n"));
        assert!(installation.path("peer").join(&blob).exists());
        assert!(!installation.path("server/peers/1").join(&blob).exists());

        // A layered blob is the base of the next one.
        let model = installation.read("export/alice/model.bin").replace("version 2", "version 3");
        fs::write(installation.path("model.bin"), &model).unwrap();
        installation.run("push model.bin --wait 1m");
        assert!(installation.read("export/alice/model.bin") == model, "the export differs from the pushed file");
        let layers = format!("contents/{}.layers", blake3::hash(model.as_bytes()));
        for data_dir in ["server", "peer"] {
            assert!(installation.path(data_dir).join(&layers).exists(), "the {data_dir} stores the version whole");
        }

        assert_eq!(Snapshot::of("variables.txt").items("client"), ["XDG_CACHE_HOME"]);
        assert!(installation.path("cache/grapevine").exists(), "XDG_CACHE_HOME has no effect");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn backup_opens_whole() {
        let mut installation = with_restored_server(V0_3);
        let (server, _peer) = open(&mut installation).await;
        recover(&server).await;
        resume(&installation, &server).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_dump_opens_whole() {
        let mut installation = postgres::load(V0_3);
        let (server, _peer) = open(&mut installation).await;
        resume(&installation, &server).await;
    }
}
