//! Every way to publish obeys the policy, takes effect at most once, and is refused before it uploads. The public
//! functions run on either back end.

use std::io::{BufRead as _, BufReader, Read as _};

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::proxy::{Interruption, Proxy};
use reqwest::Method;
use rusqlite::Connection;
use serde_json::{Value, json};
use shared::wire::rest::FileOut;

use crate::content::random_bytes;
use crate::support::app::assert_problem;

/// Publishes `app`, with a policy under which a rollout stays open, and deploys it on one machine.
fn staged_app(fleet: &Fleet, workspace: &Workspace) -> (FileOut, Node) {
    workspace.write("app", "good");
    let file: FileOut = workspace.json("push app");
    let machine = fleet.peer("web", &["--deploy", &format!("alice/app={}", workspace.path("live").display())]);
    workspace.run(&format!("status {} --wait 1m", file.id));
    workspace.run("policy app --stages pause,100%");
    (file, machine)
}

fn lose_response(port: u16, workspace: &Workspace, args: &str, meanwhile: &[&str]) -> Outcome {
    let method = if args.starts_with("push") { "PUT" } else { "POST" };
    let interruption = Proxy::start(port).interrupt(method, Interruption::Response(0));
    workspace.run_interrupted(args, interruption, || meanwhile.iter().for_each(|args| drop(workspace.run(args))))
}

async fn stages(fleet: &Fleet, file: &FileOut) -> (StagesState, String) {
    let stages: StagesOut = fleet.get(&format!("/files/{}/stages", file.id)).await;
    (stages.state, stages.content_hash)
}

fn hash(content: &str) -> String {
    blake3::hash(content.as_bytes()).to_string()
}

async fn nginx(target: u16, directives: &str) -> (Nginx, u16) {
    let [port] = free_ports();
    let forward = format!("proxy_set_header Host $http_host; location / {{ proxy_pass http://127.0.0.1:{target}; }}");
    (Nginx::start(&format!("server {{ listen 127.0.0.1:{port}; {directives} {forward} }}\n"), port).await, port)
}

pub(crate) async fn no_other_file_takes_over_a_staged_name(fleet: &Fleet) {
    let workspace = Workspace::new(fleet);
    let draft = fleet.upload("draft", b"draft").await;
    // A name takes no second file once it is deployed.
    workspace.write("app", "good");
    workspace.run("push app");
    let duplicate = fleet.upload("app", b"bad").await;
    let (app, _machine) = staged_app(fleet, &workspace);
    let request =
        |method, file: &FileOut| fleet.request(method, &format!("/files/{}", file.id)).header("if-match", "*");
    let delete = || fleet.request(Method::DELETE, &format!("/files/{}?force=true", app.id)).header("if-match", "*");
    for request in [
        request(Method::PUT, &draft).multipart(form("app", b"bad")),
        request(Method::PUT, &app).multipart(form("away", b"good")),
        delete(),
    ] {
        assert_problem(request.send().await.unwrap(), 409, "conflict").await;
    }
    assert_eq!([workspace.run("pull app -"), workspace.read("live")], ["good", "good"]);
    let history: Vec<VersionOut> = fleet.get(&format!("/files/{}/history", duplicate.id)).await;
    assert_eq!(history[0].note.publisher.as_deref(), Some("alice"));
    // Nothing deploys the duplicate, so it needs no force.
    fleet.delete(&duplicate.id, 1).await;
    assert_eq!(delete().send().await.unwrap().status(), 204);
}

pub(crate) async fn retry_leaves_later_changes_alone(fleet: &Fleet) {
    let workspace = Workspace::new(fleet);
    let (app, _machine) = staged_app(fleet, &workspace);
    workspace.write("mine", "mine");
    workspace.write("later", "later");
    workspace.run("push mine");
    for args in ["push mine --name app", "promote mine app"] {
        let outcome = lose_response(fleet.port, &workspace, &format!("{args} --wait 1m"), &["rollout abort app"]);
        assert!(outcome.status == Some(1) && outcome.stdout.contains("alice aborted it"), "{outcome:?}");
        assert_eq!(stages(fleet, &app).await, (StagesState::Aborted, hash("mine")));
    }
    let outcome = lose_response(fleet.port, &workspace, "push mine --name app", &["rollout abort app"]);
    assert!(outcome.status == Some(1) && !outcome.stderr.contains("follow it"), "{outcome:?}");
    // The later rollout has the same content.
    let meanwhile = ["rollout abort app", "push mine --name app --detach"];
    let outcome = lose_response(fleet.port, &workspace, "push mine --name app --wait 1m", &meanwhile);
    assert!(outcome.status == Some(1) && outcome.stdout.contains("alice aborted it"), "{outcome:?}");
    for (args, status) in
        [("push mine --name app --wait 1m", 4), ("promote mine app --wait 1m", 4), ("rollback app --detach", 0)]
    {
        let outcome = lose_response(fleet.port, &workspace, args, &["push later --name app --detach"]);
        assert_eq!(outcome.status, Some(status), "{outcome:?}");
        let (state, content) = stages(fleet, &app).await;
        assert!(state != StagesState::Superseded && content == hash("later"), "{args}: {state:?}");
    }

    // A script repeats the whole request instead of asking for its outcome.
    let put = || fleet.request(Method::PUT, "/names/app").header("idempotency-key", "k").body("script").send();
    assert_problem(fleet.get_response("/commits/k").await, 404, "not-found").await;
    assert_eq!(put().await.unwrap().status(), 202);
    workspace.run("push later --name app --now");
    for response in [put().await.unwrap(), fleet.get_response("/commits/k").await] {
        assert_eq!(response.headers()["idempotency-replayed"], "true");
        assert_eq!(response.json::<PublishOut>().await.unwrap().stages.unwrap().state, StagesState::Superseded);
    }
    let replace = || {
        let request = fleet.request(Method::PUT, &format!("/files/{}?now=true", app.id)).header("if-match", "\"2\"");
        request.header("idempotency-key", "by-id").multipart(form("app", b"by ID")).send()
    };
    for _ in 0..2 {
        assert_eq!(replace().await.unwrap().headers()["etag"], "\"3\"");
        workspace.run("push mine --name app --now");
    }
    let unconditional = fleet.request(Method::PUT, &format!("/files/{}?now=true", app.id));
    let unconditional = unconditional.header("idempotency-key", "by-id").multipart(form("app", b"by ID"));
    assert_eq!(unconditional.send().await.unwrap().status(), 428);
    assert_eq!(workspace.json::<Vec<FileOut>>("history app").len(), 4);
    assert_problem(fleet.get_response("/commits/%00").await, 404, "not-found").await;
}

/// `block` makes the commits of the name `app` wait until its result is dropped.
pub(crate) async fn slow_commit_outlasts_a_proxy<Lock>(fleet: &Fleet, block: impl AsyncFnOnce() -> Lock) {
    let workspace = Workspace::new(fleet);
    workspace.write("app", "one");
    workspace.run("push app");
    let recording = Proxy::recording(fleet.port);
    let (_nginx, port) = nginx(recording.port, "proxy_read_timeout 5s;").await;
    workspace.write("app", "two");
    let lock = block().await;
    let mut push = workspace.command(&format!("push app --retry-for 0 --url http://127.0.0.1:{port}")).spawn().unwrap();
    let mut stderr = BufReader::new(push.stderr.take().unwrap());
    let mut printed = String::new();
    stderr.read_line(&mut printed).unwrap();
    drop(lock);
    stderr.read_to_string(&mut printed).unwrap();
    let outcome = Outcome::from(push.wait_with_output().unwrap());
    assert!(printed.contains("waiting for the server") && outcome.status == Some(0), "{printed} {outcome:?}");
    assert!(outcome.stdout.starts_with("app v2: published"), "{outcome:?}");
    assert_eq!(recording.count("PUT /names/app"), 1);
}

pub(crate) fn refused_push_uploads_nothing(fleet: &Fleet) {
    const SIZE: usize = 4 << 20;
    let workspace = Workspace::new(fleet);
    let counting = Proxy::start(fleet.port);
    let push = format!("push app --url http://127.0.0.1:{}", counting.port);
    let mut content = random_bytes(1, SIZE);
    workspace.write("app", &content);
    workspace.run("push app");

    // This refusal arises during the upload, and must not be taken for the loss of the known chunks.
    content.extend(b"more");
    workspace.write("app", &content);
    let pause = counting.interrupt("PUT", Interruption::Pause(20));
    let late = workspace.run_interrupted("push app", pause, || drop(workspace.run("policy app --stages 1")));
    assert!(late.status == Some(2) && late.stderr.contains("no online machine"), "{late:?}");

    workspace.write("app", random_bytes(2, SIZE));
    workspace.refuses(&push, "no online machine");
    workspace.refuses(&format!("{push} --now --if-version 7"), "is at v1, not v7");
    workspace.refuses(&format!("{push} --now --readers role=db"), "has been public");
    assert!(counting.request_bytes() < SIZE as u64 / 8, "sent {} bytes", counting.request_bytes());

    workspace.write("app", random_bytes(1, SIZE));
    assert_eq!(workspace.run(&push), "app v1: unchanged\n");
}

/// `execute` runs SQL on the stopped server's catalogue.
pub(crate) async fn keys_of_release_0_3_0_survive_the_upgrade(fleet: &mut Fleet, execute: impl FnOnce(&str)) {
    let upload = async |fleet: &Fleet, key: &str| {
        let request = fleet.request(Method::POST, "/files").header("idempotency-key", key);
        request.multipart(form("a", b"one")).send().await.unwrap().json::<FileOut>().await.unwrap()
    };
    let first = upload(fleet, "old").await;
    fleet.server.stop();
    execute("DROP TABLE idempotency_outcomes");
    fleet.server.restart();
    assert_eq!(upload(fleet, "old").await, first);
    assert_eq!(upload(fleet, "new").await, fleet.get::<FileOut>("/commits/new").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn rename_or_deletion_cannot_bypass_a_policy() {
    no_other_file_takes_over_a_staged_name(&Fleet::cluster(0, &[])).await;
}

#[test]
fn push_learns_of_a_refusal_before_it_uploads() {
    refused_push_uploads_nothing(&Fleet::cluster(0, &[]));
}

#[tokio::test(flavor = "multi_thread")]
async fn catalogue_without_outcomes_keeps_its_keys() {
    let mut fleet = Fleet::open(0, &[]);
    let path = fleet.server.dir().join("grapevine.db");
    let execute = |sql: &str| Connection::open(path).unwrap().execute_batch(sql).unwrap();
    keys_of_release_0_3_0_survive_the_upgrade(&mut fleet, execute).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_is_replayed_after_its_source_changes() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("source", "one");
    let source: FileOut = workspace.json("push source");
    let promote = |body: Value| {
        let request = fleet.request(Method::POST, &format!("/files/{}/promote", source.id));
        request.header("idempotency-key", "k").json(&body).send()
    };
    assert_eq!(promote(json!({ "target": "app" })).await.unwrap().status(), 201);
    workspace.write("source", "two");
    for change in ["push source", "rm source"] {
        workspace.run(change);
        let response = promote(json!({ "target": "app" })).await.unwrap();
        assert_eq!(response.headers()["idempotency-replayed"], "true");
        assert_eq!(response.json::<FileOut>().await.unwrap().content_hash, hash("one"));
    }
    assert_problem(promote(json!({ "target": "app", "version": 2 })).await.unwrap(), 422, "key-reused").await;
}

#[tokio::test]
async fn openapi_describes_dry_runs_and_deltas() {
    let fleet = Fleet::open(0, &[]);
    let api: Value = fleet.get("/openapi.json").await;
    let put = &api["paths"]["/names/{name}"]["put"];
    assert!(put["requestBody"]["content"][shared::wire::delta_upload::MEDIA_TYPE].is_object(), "{put}");
    let choices = &put["responses"]["200"]["content"]["application/json"]["schema"]["oneOf"];
    let references =
        ["PublishOut", "DiffOut", "MemberIn"].map(|name| json!({ "$ref": format!("#/components/schemas/{name}") }));
    assert_eq!(*choices, json!(references));
    let response = fleet.request(Method::PUT, "/names/a?dry_run=true").body("x").send().await.unwrap();
    let diff: Value = response.json().await.unwrap();
    for field in api["components"]["schemas"]["DiffOut"]["required"].as_array().unwrap() {
        assert!(diff.get(field.as_str().unwrap()).is_some(), "{field} is missing from {diff}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn retry_neither_restarts_nor_replaces_a_rollout() {
        retry_leaves_later_changes_alone(&Fleet::cluster(0, &[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn push_waits_for_a_commit_after_a_proxy_gives_up() {
        let fleet = Fleet::open(0, &[]);
        let block = async || {
            let catalogue = Connection::open(fleet.server.dir().join("grapevine.db")).unwrap();
            catalogue.execute_batch("BEGIN IMMEDIATE").unwrap();
            catalogue
        };
        slow_commit_outlasts_a_proxy(&fleet, block).await;
    }
}
