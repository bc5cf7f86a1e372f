//! Files stay deployed and reach new machines after renewal, CA key rotation, recovery and a publisher's revocation.

use std::fs;

use grapevine_base::log_lines::Line;
use grapevine_net::pki;
use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::node::Node;
use grapevine_testbed::process::{applied, write_script};
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use serde_json::Value;
use shared::ids::Version;
use shared::wire::rest::{FileOut, RecoverOut};
use tempfile::TempDir;

use crate::cluster::path_of;

const REPUBLISHING: &str = "file(s) with new signatures";

/// A peer that exports files and records the name of the file in each hook run.
struct Target {
    node: Node,
    dir: TempDir,
}

impl Target {
    fn start(fleet: &Fleet) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (hook, export) = (dir.path().join("hook"), dir.path().join("export"));
        write_script(&hook, "#!/bin/sh\necho \"$GRAPEVINE_NAME\" >> \"$0.runs\"\n");
        Self { node: fleet.peer("target", &["--export", path_of(&export), "--on-held", path_of(&hook)]), dir }
    }

    fn runs(&self) -> String {
        fs::read_to_string(self.dir.path().join("hook.runs")).unwrap_or_default()
    }

    fn exported(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join("export/alice").join(name)).unwrap_or_default()
    }

    /// Uploads a file that contains its own name, and waits for its hook.
    async fn deploy(&self, fleet: &Fleet, name: &str) -> FileOut {
        let file = fleet.upload(name, name.as_bytes()).await;
        eventually("the hook runs", async || self.runs().contains(name)).await;
        file
    }

    /// Asserts that `app.conf` is in place and was deployed once. A rerun would precede the hook of a later file.
    async fn assert_undisturbed(&self, fleet: &Fleet) {
        self.deploy(fleet, "later.conf").await;
        assert_eq!(self.runs(), "app.conf\nlater.conf\n");
        assert_eq!(self.exported("app.conf"), "app.conf");
    }
}

fn newcomer_receives(fleet: &Fleet, file: &FileOut) -> Node {
    let newcomer = fleet.peer("newcomer", &[]);
    newcomer.process().wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(file.version)));
    newcomer
}

fn machine_id(fleet: &Fleet) -> String {
    pki::status(fleet.server.dir()).unwrap().machine.to_string()
}

async fn recover(fleet: &Fleet, origin: &str) -> RecoverOut {
    let response = fleet.request(Method::POST, &format!("/recover?origin={origin}")).send().await.unwrap();
    response.error_for_status().unwrap().json().await.unwrap()
}

async fn adopt_one(fleet: &Fleet, origin: &str) {
    eventually("the file is recovered", async || recover(fleet, origin).await.files == 1).await;
}

async fn wait_until_behind(fleet: &Fleet, is_behind: bool) {
    fleet.wait_for("/ready", |ready: &Value| ready.to_string().contains("catalogue_behind") == is_behind).await;
}

fn restart_without_catalogue(fleet: &mut Fleet) {
    fleet.server.stop();
    fs::remove_file(fleet.server.dir().join("grapevine.db")).unwrap();
    fleet.server.restart_with(&["--new-catalogue"]);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn rotation_republishes_the_catalogue_once() {
        let mut fleet = Fleet::cluster(0, &[]);
        let deleted = fleet.upload("deleted.conf", b"deleted").await;
        let delete = fleet.request(Method::DELETE, &format!("/files/{}", deleted.id));
        delete.header("If-Match", "\"1\"").send().await.unwrap().error_for_status().unwrap();
        let target = Target::start(&fleet);
        let file = target.deploy(&fleet, "app.conf").await;

        cluster_command(fleet.server.dir(), &["rotate"]);
        fleet.server.process().wait_for_log(format!("republishing 2 {REPUBLISHING}"));
        cluster_command(target.node.dir(), &["renew", &fleet.server.addr]);
        fleet.server.stop();
        fleet.server.restart();
        newcomer_receives(&fleet, &file).process().wait_for_log(&deleted.id);
        target.assert_undisturbed(&fleet).await;
        assert_eq!(fleet.server.process().count(REPUBLISHING), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn files_outlive_the_renewal_and_revocation_of_their_publisher() {
        let fleet = Fleet::cluster(0, &[]);
        let (mut second, target) = (fleet.second_server(), Target::start(&fleet));
        let file = target.deploy(&second, "app.conf").await;
        cluster_command(second.server.dir(), &["renew", &fleet.server.addr]);
        newcomer_receives(&fleet, &file).stop();
        assert_eq!(fleet.server.process().count("re-signed"), 0);

        second.server.stop();
        cluster_command(fleet.server.dir(), &["revoke", &machine_id(&second)]);
        fleet.server.process().wait_for_log("re-signed 1 file(s)");
        newcomer_receives(&fleet, &file).stop();
        target.assert_undisturbed(&fleet).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rotation_leaves_the_files_of_another_server_unsigned_until_they_are_adopted() {
        let fleet = Fleet::cluster(0, &[]);
        let mut second = fleet.second_server();
        let (own, other) = (fleet.upload("own.conf", b"own").await, second.upload("other.conf", b"other").await);
        fleet.server.process().wait_for_logs(&[applied(&own.id), applied(&other.id)]);
        second.server.stop();

        cluster_command(fleet.server.dir(), &["rotate"]);
        fleet.server.process().wait_for_log("re-signed 1 file(s)");
        let newcomer = newcomer_receives(&fleet, &own);
        assert_eq!(newcomer.process().count(&other.id), 0);
        adopt_one(&fleet, &machine_id(&second)).await;
        newcomer.process().wait_for_log(applied(&other.id));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lost_server_is_recovered_then_revoked() {
        let mut lost = Fleet::cluster(0, &[]);
        let target = Target::start(&lost);
        let file = target.deploy(&lost, "app.conf").await;
        let (backup, dir) = (target.dir.path().join("ca.backup"), tempfile::tempdir().unwrap());
        let key = cluster_command(lost.server.dir(), &["backup", path_of(&backup)]);
        lost.server.kill();

        cluster_command(dir.path(), &["restore", path_of(&backup), "--recovery-key", key.trim()]);
        let fleet = Fleet::start(dir, true, 0, &["--peer", &target.node.addr]);
        adopt_one(&fleet, &machine_id(&lost)).await;
        fleet.wait_for("/ready", |ready: &Value| !ready.to_string().contains("bad_contents")).await;
        cluster_command(fleet.server.dir(), &["revoke", &machine_id(&lost)]);
        newcomer_receives(&fleet, &file).stop();
        target.assert_undisturbed(&fleet).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn revocation_restores_a_file_that_the_revoked_server_overwrote() {
        let fleet = Fleet::cluster(0, &[]);
        let (second, target) = (fleet.second_server(), Target::start(&fleet));
        let file = target.deploy(&fleet, "app.conf").await;
        adopt_one(&second, &machine_id(&fleet)).await;
        second.replace(&file, b"overwritten").await;
        eventually("the file is overwritten", async || target.exported("app.conf") == "overwritten").await;
        wait_until_behind(&fleet, true).await;

        cluster_command(fleet.server.dir(), &["revoke", &machine_id(&second)]);
        wait_until_behind(&fleet, false).await;
        eventually("the file is restored", async || target.exported("app.conf") == "app.conf").await;
        assert_eq!(fleet.replace(&file, b"next").await.version, 2);
        eventually("the next version is exported", async || target.exported("app.conf") == "next").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_entries_that_were_once_verified_are_recovered_or_signed() {
        let dir = tempfile::tempdir().unwrap();
        cluster_command(dir.path(), &["init", "--allow-unsigned"]);
        let mut fleet = Fleet::start(dir, true, 0, &[]);
        let (id, unsigned) = (machine_id(&fleet), fleet.upload("unsigned.conf", b"unsigned").await);
        newcomer_receives(&fleet, &unsigned).stop();
        restart_without_catalogue(&mut fleet);
        wait_until_behind(&fleet, true).await;
        let file = fleet.upload("app.conf", b"app").await;

        cluster_command(fleet.server.dir(), &["require-signatures"]);
        wait_until_behind(&fleet, false).await;
        assert_eq!(recover(&fleet, &id).await.files, 0);
        newcomer_receives(&fleet, &file).stop();

        restart_without_catalogue(&mut fleet);
        fleet.server.stop();
        cluster_command(fleet.server.dir(), &["rotate"]);
        fleet.server.restart();
        assert_eq!(recover(&fleet, &id).await.files, 1);
        assert_eq!(newcomer_receives(&fleet, &file).process().count(&unsigned.id), 0);
    }
}
