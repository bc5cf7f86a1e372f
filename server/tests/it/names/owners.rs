//! Names that include an owner, and the audit log of an admin who acts for one.

use std::fs;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use reqwest::Method;
use serde_json::{Value, json};
use shared::wire::accounts::UserRole;
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;

use crate::access::add_user_with_token;

#[test]
fn admin_is_pointed_to_the_owner_instead_of_creating_a_second_name() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let admin = add_user_with_token(fleet.server.dir(), "oncall", UserRole::Admin);
    let ci = add_user_with_token(fleet.server.dir(), "ci", UserRole::User);
    let other = add_user_with_token(fleet.server.dir(), "alice", UserRole::User);
    let run = |token: &str, status, args: &str| {
        let output =
            workspace.command(args).env_remove("GRAPEVINE_USER").env("GRAPEVINE_TOKEN", token).output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{args}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    workspace.write("app", "one");
    run(&ci, 0, "push app");
    run(&ci, 0, "push app --name shop/prod");
    assert_eq!(run(&admin, 0, "push app --name hotfix"), "");
    for (args, name) in [
        ("push app", "ci/app"),
        ("push app --name shop/prod", "ci/shop/prod"),
        ("push app --name shop/prod --dry-run", "ci/shop/prod"),
        ("promote hotfix shop/prod", "ci/shop/prod"),
    ] {
        assert!(run(&admin, 2, args).contains(&format!("write {name} instead")), "{args}");
    }
    assert_eq!(run(&admin, 0, "push app --user oncall"), "");
    assert_eq!(run(&admin, 0, "push app"), "");
    assert_eq!(run(&other, 0, "push app"), "", "a user must not learn of another's names");
}

#[tokio::test]
async fn user_name_need_not_be_ascii() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("app", "one");
    workspace.run("push app --user josé");
    assert_eq!(workspace.json::<Vec<FileOut>>("ls --user josé")[0].filename, "app");
}

#[tokio::test]
async fn ls_leaves_out_the_files_that_others_have_shared() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let shared = fleet.upload("web/of-alice", b"1").await;
    let share =
        fleet.request(Method::POST, &format!("/shares/{}", shared.id)).json(&json!({ "target_user_id": "bob" }));
    share.send().await.unwrap().error_for_status().unwrap();
    workspace.write("of-bob", "2");
    workspace.run("push of-bob --user bob");

    let listed = workspace.run("ls --user bob");
    assert!(listed.contains("of-bob") && !listed.contains("of-alice"), "{listed}");
    assert!(!workspace.run("ls web/ --user bob").contains("of-alice"));
}

#[tokio::test]
async fn prefix_of_ls_may_name_an_owner() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    fleet.upload("site", b"1").await;
    fleet.upload("notes", b"2").await;

    let listed = workspace.run("ls alice/si");
    assert!(listed.contains("alice/site") && !listed.contains("notes"), "{listed}");
}

#[tokio::test]
async fn prefix_of_ls_matches_both_unicode_forms() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    fleet.upload("\u{e9}-composed", b"1").await;
    fleet.upload("e\u{301}-decomposed", b"2").await;

    for prefix in ["\u{e9}", "e\u{301}"] {
        for args in [prefix.to_owned(), format!("{prefix} --json"), format!("alice/{prefix} --all")] {
            let listed = workspace.run(&format!("ls {args}"));
            assert!(listed.contains("-composed") && listed.contains("-decomposed"), "{args}: {listed}");
        }
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn name_with_its_owner_means_that_artifact_if_it_exists_or_is_deployed() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _web = fleet.peer("web", &["--deploy", &format!("alice/site={}", workspace.path("live").display())]);
        fleet.wait_for_machine("web", MachineState::Online).await;
        workspace.write("app", "one");
        assert!(workspace.run("push app --name alice/site").starts_with("site v1:"));
        workspace.run("push app");
        assert_eq!(workspace.run("push app --name alice/app"), "app v1: unchanged\n");
        assert_eq!(workspace.run("push app --name alice/app --user bob"), "alice/app v1: unchanged\n");
        workspace.refuses("push app --name app\u{a0}", "stray spaces");
        assert_eq!(workspace.run("history alice/app"), workspace.run("history app"));
        for command in ["pull", "rm", "history", "rollback"] {
            for name in ["apq", "alice/apq", "web/app"] {
                workspace.refuses(&format!("{command} {name}"), &format!("no file named {name}"));
            }
        }

        assert!(workspace.run("push app --name alice/notes").starts_with("alice/alice/notes v1:"));
        workspace.run("push app --name notes");
        workspace.refuses("rm alice/notes", "write notes, and for your own, write alice/alice/notes");
        workspace.run("rm alice/alice/notes");
        workspace.refuses("rm alice/alice/notes", "no file named");
        let names: Vec<String> = workspace.json::<Vec<FileOut>>("ls").into_iter().map(|file| file.filename).collect();
        assert_eq!(names, ["app", "notes", "site"]);
    }

    #[tokio::test]
    async fn admin_addresses_other_owners_and_the_audit_log_names_both() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _web = fleet.peer("web", &["--deploy", &format!("ci/site={}", workspace.path("live").display())]);
        fleet.wait_for_machine("web", MachineState::Online).await;
        let admin = add_user_with_token(fleet.server.dir(), "oncall", UserRole::Admin);
        let ci = add_user_with_token(fleet.server.dir(), "ci", UserRole::User);
        let other = add_user_with_token(fleet.server.dir(), "alice", UserRole::User);
        let run = |token: &str, status, args: &str| {
            let output =
                workspace.command(args).env_remove("GRAPEVINE_USER").env("GRAPEVINE_TOKEN", token).output().unwrap();
            assert_eq!(output.status.code(), Some(status), "{args}: {output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let audited = || {
            let log = fs::read_to_string(fleet.server.dir().join("audit.log")).unwrap();
            let last: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
            json!([last["actor"], last["user"], last["name"], last["version"]])
        };

        workspace.write("site", "one");
        run(&admin, 0, "push site --name ci/site --wait");
        assert_eq!(audited(), json!(["oncall", "ci", "site", 1]));
        workspace.write("site", "two");
        run(&ci, 0, "push site");
        assert_eq!(audited(), json!(["ci", "ci", "site", 2]));
        run(&admin, 0, "rollback ci/site --to v1");
        assert_eq!(audited(), json!(["oncall", "ci", "site", 3]));
        run(&admin, 0, "status ci/site --version v3 --wait");
        assert_eq!(workspace.read("live"), "one");
        assert_eq!(run(&admin, 0, "pull ci/site - --version v2"), "two");
        assert_eq!(run(&admin, 0, "history ci/site").lines().take_while(|it| !it.is_empty()).count(), 4);

        run(&other, 2, "rm ci/site");
        run(&other, 1, "push site --user ci");
        assert_eq!(audited(), json!(["alice", "ci", null, null]));
        for (token, count) in [(&admin, 1), (&ci, 1), (&other, 0)] {
            let request =
                reqwest::Client::new().get(format!("{}/machines?deploys=ci/site", fleet.url)).bearer_auth(token);
            assert_eq!(request.send().await.unwrap().json::<Vec<Value>>().await.unwrap().len(), count);
        }
        run(&admin, 0, "rm ci/site --force");
        assert_eq!(audited(), json!(["oncall", "ci", "site", 3]));
        assert_eq!([run(&ci, 0, "ls --json").trim(), run(&admin, 0, "ls --json").trim()], ["[]", "[]"]);
    }
}
