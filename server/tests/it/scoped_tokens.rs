//! Tokens that are limited to some names, against a server in its own process.

use futures_util::StreamExt as _;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::wait::TIMEOUT;
use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::{Value, json};
use shared::wire::rest::FileOut;
use tokio::time::timeout;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

/// An admin's files inside and outside `web/*`, and that admin's tokens.
struct Scoped {
    fleet: Fleet,
    workspace: Workspace,
    inside: FileOut,
    outside: FileOut,
    token: String,
    full_token: String,
}

impl Scoped {
    async fn start() -> Self {
        let fleet = Fleet::open(1, &[]);
        let workspace = Workspace::new(&fleet);
        let outside = fleet.upload("db/private", b"db").await;
        let inside = fleet.upload("web/site", b"web").await;
        fleet.wait_for_rollout(&inside, |rollout| rollout.done == 1).await;
        let run = |args: &str| workspace.run(&format!("{args} --data-dir {}", fleet.server.dir().display()));
        run("user add alice --role admin");
        let token = run("token create alice --name web/* --name robots.txt").trim().to_owned();
        let full_token = run("token create alice").trim().to_owned();
        assert!(run("token list").contains("web/* robots.txt"));
        Self { fleet, workspace, inside, outside, token, full_token }
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.fleet.request(method, path).bearer_auth(&self.token)
    }

    fn run(&self, args: &str) -> Outcome {
        self.workspace.command(args).env("GRAPEVINE_TOKEN", &self.token).output().unwrap().into()
    }

    #[track_caller]
    fn assert_hides(&self, source: &str, text: &str) {
        assert!(!text.contains(&self.outside.id) && !text.contains("private"), "{source}: {text}");
    }
}

/// The documented permissions of a scoped token, for a name in its scope.
fn is_allowed(method: &str, path: &str) -> bool {
    let is_for_admins = ["/users", "/tokens", "/recording", "/shares", "/lab"].iter().any(|it| path.starts_with(it));
    let writes = [
        "put /locks/{name}",
        "put /names/{name}",
        "post /checks/{name}",
        "put /files/{id}",
        "post /files",
        "post /files/{id}/promote",
        "post /files/{id}/retry",
        "post /files/{id}/rollback",
        "post /services/{name}/restart",
        "post /sets",
    ];
    (method == "get" && !is_for_admins) || writes.contains(&format!("{method} {path}").as_str())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_keeps_a_scoped_token_to_its_names() {
    let scoped = Scoped::start().await;
    let description: Value = scoped.request(Method::GET, "/openapi.json").send().await.unwrap().json().await.unwrap();
    let mut tried = 0;
    for (path, methods) in description["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys() {
            let call = async |file: &FileOut| {
                let real = path.replace("/files/{id}", "/files/{file_id}").replace("/shares/{id}", "/shares/{file_id}");
                let real = real
                    .replace("{file_id}", &file.id)
                    .replace("s/{name}", &format!("s/{}", file.filename.replace('/', "%2F")))
                    .replace(['{', '}'], "0");
                let response = scoped.request(method.to_uppercase().parse().unwrap(), &real).send().await.unwrap();
                (response.status(), response.text().await.unwrap(), real)
            };
            let (status, body, inside) = call(&scoped.inside).await;
            assert_eq!(status != StatusCode::FORBIDDEN, is_allowed(method, path), "{method} {path}: {status} {body}");
            scoped.assert_hides(path, &body);
            let (status, body, outside) = call(&scoped.outside).await;
            assert!(inside == outside || matches!(status.as_u16(), 403 | 404), "{method} {outside}: {status} {body}");
            tried += 1;
        }
    }
    assert!(tried > 40, "too few routes found in the OpenAPI document");
}

#[tokio::test(flavor = "multi_thread")]
async fn session_and_stream_have_the_scope_of_their_token() {
    let scoped = Scoped::start().await;
    let create = scoped.fleet.request(Method::POST, "/tokens").bearer_auth(&scoped.full_token);
    let created = create.json(&json!({ "user": "alice", "names": ["web/*"] })).send().await.unwrap();
    let created: Value = created.json().await.unwrap();
    let browser = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    let sign_in = browser.post(format!("{}/signin", scoped.fleet.url));
    let sign_in = sign_in.header("content-type", "application/x-www-form-urlencoded");
    let response = sign_in.body(format!("token={}", created["token"].as_str().unwrap())).send().await.unwrap();
    let cookies = response.headers().get_all("set-cookie").iter();
    let cookies: Vec<_> = cookies.map(|cookie| cookie.to_str().unwrap().split(';').next().unwrap()).collect();
    let cookies = cookies.join("; ");
    for list in ["/files", "/files?limit=1&sort=name", "/names?limit=1", "/releases", "/rollouts", "/events"] {
        let response =
            browser.get(format!("{}{list}", scoped.fleet.url)).header("cookie", &cookies).send().await.unwrap();
        let text = response.error_for_status().unwrap().text().await.unwrap();
        assert!(["/releases", "/rollouts"].contains(&list) || text.contains(&scoped.inside.id), "{list}: {text}");
        scoped.assert_hides(list, &text);
    }

    let mut request = format!("ws://127.0.0.1:{}/ws", scoped.fleet.port).into_client_request().unwrap();
    request.headers_mut().insert("cookie", cookies.parse().unwrap());
    let (mut socket, _) = connect_async(request).await.unwrap();
    let publish = async |name: &'static str| -> FileOut {
        let put = scoped.fleet.request(Method::PUT, &format!("/names/{name}")).bearer_auth(&scoped.full_token);
        put.body(name).send().await.unwrap().json().await.unwrap()
    };
    publish("db/private").await;
    let added = publish("db/added").await;
    let last = publish("web/last").await;
    let mut received = String::new();
    let receive = async {
        while !received.contains(&last.id) {
            received += &socket.next().await.unwrap().unwrap().to_string();
        }
    };
    timeout(TIMEOUT, receive).await.unwrap();
    scoped.assert_hides("the stream", &received);
    assert!(!received.contains(&added.id), "{received}");
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_of_a_deleted_name_is_hidden_from_a_scoped_token() {
    let scoped = Scoped::start().await;
    let full = |method, path| scoped.fleet.request(method, path).bearer_auth(&scoped.full_token);
    let put = full(Method::PUT, "/names/db/new").header("idempotency-key", "k").body("x");
    assert_eq!(put.send().await.unwrap().status(), 201);
    assert_eq!(full(Method::DELETE, "/names/db/new").send().await.unwrap().status(), 204);
    assert_eq!(full(Method::GET, "/commits/k").send().await.unwrap().status(), 410);
    assert_eq!(scoped.request(Method::GET, "/commits/k").send().await.unwrap().status(), 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_refused_check_is_audited() {
    let scoped = Scoped::start().await;
    for (path, status) in [("/checks/web/site", 204), ("/checks/db/private", 403)] {
        assert_eq!(scoped.request(Method::POST, path).send().await.unwrap().status(), status);
    }
    let log = std::fs::read_to_string(scoped.fleet.server.dir().join("audit.log")).unwrap();
    assert!(log.contains("/checks/db/private") && !log.contains("/checks/web/site"), "{log}");
}

#[test]
fn scope_that_matches_nothing_causes_a_warning() {
    let workspace = Workspace::offline();
    workspace.run("user add ci --role admin --data-dir data");
    for (scope, expected) in [
        ("ci/web/*", r#"omit the owner, as in "web/*""#),
        ("db/*,/web/*", r#""/web/*" matches no pushed name"#),
        ("web/", "matches no pushed name"),
        ("web/* db/*", "separate patterns with commas"),
        ("web/*,{a,b}.conf", ""),
    ] {
        let mut create = workspace.command("token create ci --data-dir data");
        let outcome = Outcome::from(create.env("GRAPEVINE_TOKEN_SCOPE", scope).output().unwrap());
        assert_eq!(
            (outcome.stdout.lines().count(), outcome.stderr.is_empty()),
            (1, expected.is_empty()),
            "{outcome:?}"
        );
        assert!(outcome.stderr.contains(expected), "{outcome:?}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn scoped_token_publishes_waits_pulls_and_rolls_back_and_nothing_else() {
        let scoped = Scoped::start().await;
        scoped.workspace.write("page", "new");
        for args in [
            "push page --name web/site --wait 1m",
            "history web/site",
            "rollback web/site --wait 1m",
            "promote web/site robots.txt",
        ] {
            let outcome = scoped.run(args);
            assert_eq!(outcome.status, Some(0), "{args}: {outcome:#?}");
        }
        assert_eq!(scoped.run("pull web/site -").stdout, "web");
        for args in [
            "push page --name db/private",
            "push page --name web/site --now",
            "push page --name bob/web/site",
            "promote web/site db/new",
            "rm web/site",
            "policy web/site --stages 1,100%",
        ] {
            let outcome = scoped.run(args);
            assert!(outcome.status == Some(1) && outcome.stderr.contains("Forbidden"), "{args}: {outcome:#?}");
        }
        assert!(scoped.run("pull db/private -").stderr.contains("no file named db/private"));
        let rename = scoped.request(Method::PUT, &format!("/files/{}", scoped.inside.id)).header("if-match", "*");
        let as_bob = reqwest::Client::new().get(format!("{}/files", scoped.fleet.url)).header("x-user-id", "bob");
        for request in [
            rename.multipart(form("web/new", b"x")),
            scoped.request(Method::POST, "/files").multipart(form("db/new", b"x")),
            as_bob.bearer_auth(&scoped.token),
        ] {
            assert_eq!(request.send().await.unwrap().status(), 403);
        }
    }
}
