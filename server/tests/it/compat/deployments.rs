//! Upgrades a peer of release 0.2.0 that has a directory and a file live.

use std::fs;

use super::V0_2;
use super::installation::Installation;
use super::snapshot::Snapshot;
use crate::support::disk::assert_reused;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn upgraded_peer_keeps_its_releases_and_deploys_the_next() {
        let mut installation = Installation::of(V0_2);
        let links = ["srv/site", "srv/app.conf"];
        let before = installation.live_releases(links);
        let _running = installation.serve_and_deploy().await;
        for name in ["web/site", "app.conf"] {
            installation.run(&format!("status alice/{name} --wait 1m"));
        }
        assert_eq!(installation.live_releases(links), before);
        assert_eq!(installation.read("hooks.log"), "");
        assert_eq!(installation.read("srv/site/index.html"), "version 3\n");
        assert_eq!(installation.read("srv/app.conf"), "version 2\n");

        // The same tree must give the same archive, or the first push after an upgrade would reload every service.
        installation.run("pull web/site site");
        installation.run("push site --name web/site --wait 1m");
        assert_eq!(installation.read("hooks.log"), "");

        let unchanged = installation.path("srv/site/bin/start");
        let original = fs::metadata(&unchanged).unwrap();
        fs::write(installation.path("site/index.html"), "version 4\n").unwrap();
        installation.run("push site --name web/site --wait 1m");
        assert_eq!(installation.read("srv/site/index.html"), "version 4\n");
        assert_reused(&unchanged, &original);
        assert_eq!(installation.hooks(), ["check web/site 4", "reload web/site 4"]);
        let environment = installation.read("hook.env");
        for variable in Snapshot::of("variables.txt").items("hook") {
            assert!(environment.lines().any(|line| line.starts_with(&format!("{variable}="))), "{variable} is not set");
        }

        installation.run("rollback web/site --to 1 --wait 1m");
        installation.run("rollback app.conf --wait 1m");
        assert_eq!(installation.read("srv/site/index.html"), "version 1\n");
        assert_eq!(installation.read("srv/app.conf"), "version 1\n");
        assert_eq!(
            installation.hooks()[2..],
            ["check web/site 5", "reload web/site 5", "check app.conf 3", "reload app.conf 3"]
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn upgraded_peer_runs_no_command_in_a_single_pass() {
        let installation = Installation::of(V0_2);
        let server = installation.serve();
        installation.run(&format!("peer --once --peer {} --config peer.toml", server.contact()));
        assert_eq!(installation.read("hooks.log"), "");

        // A deleted symlink shows that the log would record a command.
        fs::remove_file(installation.path("srv/site")).unwrap();
        installation.run(&format!("peer --once --peer {} --config peer.toml", server.contact()));
        assert_eq!(installation.hooks(), ["reload web/site 3"]);
    }
}
