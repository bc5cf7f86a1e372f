//! What the server refuses, and what the client keeps to itself.

use std::os::unix::fs::PermissionsExt as _;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use shared::wire::rest::FileOut;

const KEY: &str = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEI\n-----END PRIVATE KEY-----\n";

#[tokio::test(flavor = "multi_thread")]
async fn readers_need_a_cluster_that_requires_signatures() {
    for (fleet, remedy) in
        [(Fleet::open(0, &[]), "cluster init"), (Fleet::cluster_allowing_unsigned(0, &[]), "require-signatures")]
    {
        let workspace = Workspace::new(&fleet);
        workspace.write("key", KEY);
        workspace.refuses("push key --readers role=db", remedy);
        assert_eq!(fleet.get::<Vec<serde_json::Value>>("/files").await.len(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn public_name_and_malformed_selector_are_refused() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("key", "old");
    workspace.run("push key");
    workspace.write("key", KEY);
    workspace.refuses("push key --readers role=db", "under a new name");
    assert_eq!(workspace.run("pull key -"), "old");
    workspace.run("rm key");
    workspace.refuses("push key --readers role=db", "under a new name");
    for selector in ["", "role", "role=", "=db", "role=d/b"] {
        let refusal = workspace.expect(2, &format!("push key --name new --readers={selector}"));
        assert!(refusal.stderr.contains("--readers"), "{refusal:#?}");
        let request = fleet.request(reqwest::Method::PUT, &format!("/names/new?readers={selector}")).body(KEY);
        assert_eq!(request.send().await.unwrap().status(), 422, "{selector}");
    }
    assert_eq!(fleet.get::<Vec<serde_json::Value>>("/files").await.len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_never_widens_the_readers() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("key", "old");
    workspace.run("push key --name public");
    workspace.run("push key --name wider --readers role=db");
    workspace.run("push key --name narrower --readers role=db,env=prod,tier=gold");
    workspace.write("key", "secret");
    workspace.run("push key --readers role=db,env=prod");
    workspace.refuses("promote key public", "has been public");
    workspace.refuses("promote key wider", "may not read the source");
    for (target, readers) in [("new", "env=prod,role=db\n"), ("narrower", "env=prod,role=db,tier=gold\n")] {
        workspace.run(&format!("promote key {target}"));
        let policy = workspace.run(&format!("policy {target}"));
        assert!(policy.contains(readers), "{policy}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_keeps_a_secret_out_of_logs_and_from_other_users() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("key", "password=1\n");
    let first = workspace.run("push key --readers role=db --dry-run");
    assert!(workspace.expect(0, "push key --readers role=db").stderr.contains("no machine has the labels role=db"));
    workspace.write("key", "password=2\n");
    let second = workspace.run("push key --dry-run");
    workspace.run("push key");
    for diff in [first, second, workspace.run("diff key")] {
        assert!(diff.lines().count() == 2 && !diff.contains("password"), "{diff}");
    }
    workspace.run("pull key copy");
    workspace.write("tls/key", "password=3\n");
    workspace.run("push tls --readers role=db");
    workspace.run("pull tls folder");
    let mode = |path| workspace.path(path).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(["copy", "folder", "folder/key"].map(mode), [0o600, 0o700, 0o600]);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn name_that_another_server_deleted_stays_confidential() {
        let first = Fleet::cluster(0, &[]);
        let second = first.second_server();
        let _reader = first.new_machine("db").labels("role=db").start().await;
        second.server.process().wait_for_log("[P2P] connected ");
        let workspace = Workspace::new(&first);
        workspace.write("key", KEY);
        let file: FileOut = workspace.json("push key --readers role=db");
        second.server.process().wait_for_log(&file.id);
        workspace.run("rm key");
        let push = format!("push key --readers role=db --url {}", second.url);
        eventually("the deletion has arrived", async || workspace.command(&push).output().unwrap().status.success())
            .await;
        assert!(workspace.run(&format!("policy key --url {}", second.url)).contains("role=db"));
    }
}
