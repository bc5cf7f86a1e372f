//! The exit status of `peer --once`.

use std::fs;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::{Fleet, cluster_command};

use crate::deployments::Site;

mod slow {
    use super::*;

    #[tokio::test]
    async fn once_deploys_the_latest_version_from_a_peer_while_the_server_is_down() {
        let mut site = Site::start("", &[]).await;
        let dir = site.fleet.peer_dir();
        let once = format!("peer --once --port 0 --peer {} --data-dir {}", site.web.addr, dir.path().display());
        let deploy = format!("{once} --deploy alice/site=image/site");
        for page in ["a", "b"] {
            site.workspace.write("site/page", page);
            site.workspace.run("push site --wait 1m --min 1");
            site.fleet.server.kill();
            site.workspace.run(&deploy);
            assert_eq!(site.workspace.read("image/site/page"), page);
            site.fleet.server.restart();
        }

        assert!(
            site.workspace
                .expect(1, &format!("{once} --deploy alice/typo=x"))
                .stderr
                .contains("no file named alice/typo")
        );
        site.workspace.write("taken/file", "mine");
        assert!(
            site.workspace.expect(1, &format!("{once} --deploy alice/site=taken")).stderr.contains("did not create")
        );
        site.fleet.server.kill();
        site.web.kill();
        let outcome = site.workspace.expect(3, &format!("{deploy} --once-timeout 1"));
        assert!(outcome.stderr.contains("before the catalogue was synchronised"), "{outcome:?}");
    }

    #[tokio::test]
    async fn once_waits_for_exports_and_ignores_a_duplicate_of_a_deployed_name() {
        let fleet = Fleet::open(1, &[]);
        let workspace = Workspace::new(&fleet);
        let mut last = fleet.upload("app", b"oldest").await;
        for number in 0..50 {
            last = fleet.upload(if number == 0 { "app" } else { "other" }, number.to_string().as_bytes()).await;
        }
        fleet.wait_for_rollout(&last, |rollout| rollout.complete).await;
        let once = format!("peer --once --port 0 --peer {} --data-dir data --export out", fleet.server.addr);
        workspace.run(&format!("{once} --deploy alice/app=live"));
        assert_eq!(
            (fs::read_dir(workspace.path("out/alice")).unwrap().count(), workspace.read("live")),
            (51, "oldest".into())
        );
        assert!(workspace.expect(1, &format!("{once} --on-held false")).stderr.contains("51 files failed"));
    }

    #[test]
    fn once_times_out_while_joining_the_cluster() {
        let mut fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let output = cluster_command(fleet.server.dir(), &["invite", "--address", &fleet.server.addr]);
        fleet.server.kill();
        let invitation = output.split_whitespace().nth(3).unwrap();
        let once = format!("peer --once --once-timeout 1 --port 0 --data-dir data --invitation {invitation}");
        let outcome = workspace.expect(3, &once);
        assert!(outcome.stderr.contains("before joining the cluster"), "{outcome:?}");
    }

    #[tokio::test]
    async fn ephemeral_machine_is_not_expected_after_its_run() {
        let site = Site::start("", &[]).await;
        site.push("a", 0);
        let dir = site.fleet.enrol(&["--ephemeral"]);
        site.workspace
            .run(&format!("peer --once --port 0 --data-dir {} --deploy alice/site=image", dir.path().display()));
        assert!(site.push("b", 0).starts_with("site v2: 1 of 1 machine done"));
    }

    #[tokio::test]
    async fn once_fails_while_the_release_that_is_in_place_is_unhealthy() {
        let fleet = Fleet::open(1, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.write("site/page", "good");
        workspace.run("push site");
        let down = workspace.path("down");
        let deployment = Deployment::new("alice/site", workspace.path("live"))
            .with("health", ["test", "!", "-e", down.to_str().unwrap()])
            .with("timeout", SHORT_TIMEOUT);
        workspace.write("peer.toml", deployment.table());
        let once = format!("peer --once --config peer.toml --port 0 --peer {} --data-dir data", fleet.server.addr);
        workspace.run(&once);
        workspace.write("down", "");
        let outcome = workspace.expect(1, &once);
        assert!(outcome.stderr.contains("1 file failed; alice/site: "), "{outcome:?}");
        fs::remove_file(down).unwrap();
        workspace.run(&once);
    }
}
