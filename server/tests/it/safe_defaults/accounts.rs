//! Accounts protect the files on every way to them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use grapevine_storage::accounts::FILE;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::{eventually, wait_for_content};
use reqwest::Method;
use shared::wire::accounts::UserRole;

use crate::access::add_user_with_token;
use crate::safe_defaults::{get_as, has_condition, run_as};
use crate::support::app::assert_problem;

/// `lose` deletes the accounts behind the server's back.
pub(crate) async fn lost_accounts_keep_the_api_closed(fleet: &mut Fleet, lose: impl Fn()) {
    let workspace = Workspace::new(fleet);
    let data = format!("--data-dir {}", fleet.server.dir().display());
    workspace.run(&format!("user add alice --role admin {data}"));
    assert_problem(fleet.get_response("/files").await, 401, "no-token").await;

    fleet.server.stop();
    lose();
    fleet.server.restart();
    assert_problem(fleet.get_response("/files").await, 403, "accounts-missing").await;
    fleet.server.process().wait_for_log("this server has had accounts");
    workspace.refuses(&format!("user remove-all {data}"), "in use");

    fleet.server.stop();
    workspace.run(&format!("user remove-all {data}"));
    fleet.server.restart();
    assert_eq!(fleet.get_response("/files").await.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_accounts_file_keeps_the_api_closed() {
    let mut fleet = Fleet::open(0, &[]);
    let file = fleet.server.dir().join(FILE);
    lost_accounts_keep_the_api_closed(&mut fleet, || fs::remove_file(&file).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_user_ends_the_access_of_peers_without_a_cluster() {
    let mut fleet = Fleet::open(1, &[]);
    let workspace = Workspace::new(&fleet);
    let peer = fleet.peer("copier", &["--export", workspace.path("copy").to_str().unwrap()]);
    workspace.write("before", "public");
    workspace.run("push before");
    wait_for_content(&workspace.path("copy/alice/before"), "public").await;

    let token = add_user_with_token(fleet.server.dir(), "alice", UserRole::User);
    workspace.write("after", "private");
    run_as(&workspace, &token, 0, "push after --wait 1m --min 1");
    peer.process().wait_for_log("this server has accounts but no cluster");
    eventually("the condition is raised", async || has_condition(&fleet, &token, "peer_ports_closed").await).await;
    assert_eq!(peer.process().count("event applied"), 1);

    fleet.server.restart_with(&["--allow-unauthenticated"]);
    wait_for_content(&workspace.path("copy/alice/after"), "private").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn start_closes_the_data_to_other_users() {
    let mut fleet = Fleet::open(1, &[]);
    fleet.upload("notes", b"private").await;
    fleet.server.stop();
    let paths = ["grapevine.db", "contents", "peers", "identity.key"].map(|name| fleet.server.dir().join(name));
    for path in &paths {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }

    fleet.server.restart();
    assert_eq!(paths.map(|path| path.metadata().unwrap().permissions().mode() & 0o777), [0o700; 4]);
}

#[test]
fn account_commands_create_nothing_in_the_wrong_directory() {
    let workspace = Workspace::offline();
    workspace.write("project/README", "not a data directory");
    for args in [
        "user add ann --role admin",
        "user add ann --role admin --data-dir ./grapevine-data",
        "user list",
        "token create ann",
        "token list --data-dir absent",
        "user add ann --role admin --data-dir project",
    ] {
        workspace.refuses(args, "--data-dir");
    }
    assert_eq!(["", "project"].map(|dir| workspace.path(dir).read_dir().unwrap().count()), [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_may_not_keep_a_download_by_name() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let ann = add_user_with_token(fleet.server.dir(), "ann", UserRole::User);
    workspace.write("notes", "private");
    run_as(&workspace, &ann, 0, "push notes");

    assert_eq!(get_as(&fleet, &ann, "/names/notes").await.headers()["cache-control"], "no-store");
    let head = reqwest::Client::new().request(Method::HEAD, format!("{}/names/notes", fleet.url)).bearer_auth(&ann);
    assert_eq!(head.send().await.unwrap().headers()["cache-control"], "no-store");
}
