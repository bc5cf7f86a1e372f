//! Authentication, authorization and visibility on servers with accounts.

use std::path::Path;
use std::process::Command;

use futures_util::StreamExt as _;
use grapevine_storage::accounts::tokens::{TokenTerms, create_token, revoke_token};
use grapevine_storage::accounts::{FILE, add_user};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::TIMEOUT;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use shared::ids::Version;
use shared::wire::accounts::UserRole;
use shared::wire::event::Event;
use shared::wire::stream::StreamFrame;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

use crate::browser::file;
use crate::support::app::{App, assert_problem, form};
use crate::support::browser::Browser;

/// Adds a user and returns a new token for that user.
pub(crate) fn add_user_with_token(dir: &Path, name: &str, role: UserRole) -> String {
    let name = name.parse().unwrap();
    // The first user must be an admin.
    drop(add_user(dir, &"root".parse().unwrap(), UserRole::Admin, false));
    add_user(dir, &name, role, false).unwrap();
    create_token(dir, &name, TokenTerms::default()).unwrap()
}

/// Returns the secret part of a token, which may itself contain the `_` separator.
pub(crate) fn secret_of(token: &str) -> &str {
    token.splitn(3, '_').nth(2).unwrap()
}

/// The documented permissions of each role.
fn is_allowed(role: UserRole, method: &str, path: &str) -> bool {
    let (is_health, reads) = (["/health", "/ready", "/metrics", "/me"].contains(&path), method == "get");
    match role {
        UserRole::Admin => true,
        _ if path.starts_with("/users") || path.starts_with("/tokens") => false,
        UserRole::User => {
            is_health
                || (reads && path != "/recording")
                || ["/checks", "/files", "/locks", "/names", "/policies", "/services", "/sets", "/shares"]
                    .iter()
                    .any(|own| path.starts_with(own))
        }
        UserRole::Viewer => is_health || reads,
        UserRole::Monitor => is_health,
    }
}

#[tokio::test]
async fn tokens_identify_users_and_invalid_tokens_are_rejected() {
    let app = App::start().await;
    // Once accounts exist, `X-User-Id` alone is not trusted.
    let [ann, bob] = [("ann", UserRole::Admin), ("bob", UserRole::User)]
        .map(|(name, role)| add_user_with_token(&app.dir, name, role));
    let upload =
        |token: &str| app.request(Method::POST, "/files").bearer_auth(token).multipart(form("uploaded", "a", "a"));
    let file: Value = upload(&bob).send().await.unwrap().json().await.unwrap();
    assert_eq!(file["owner_id"], "bob");
    let path = format!("/files/{}", file["id"].as_str().unwrap());
    let get = |token: &str| app.request(Method::GET, &path).bearer_auth(token);
    assert_eq!(get(&ann).send().await.unwrap().status(), 404, "ann can read bob's file");
    assert_eq!(
        get(&ann).header("x-user-id", "bob").send().await.unwrap().status(),
        200,
        "an admin may act as another user"
    );
    assert_problem(upload(&bob).header("x-user-id", "ann").send().await.unwrap(), 403, "somebody-else").await;
    assert_problem(app.request_as("bob", Method::GET, &path).send().await.unwrap(), 401, "no-token").await;
    let basic = app.request(Method::GET, &path).basic_auth("bob", Some("secret")).send().await.unwrap();
    assert_eq!(basic.headers()["www-authenticate"], "Bearer");
    // Basic credentials meant for a reverse proxy are ignored.
    let behind_proxy = app.request(Method::GET, &path).basic_auth("bob", Some("secret"));
    let behind_proxy = behind_proxy.header("cookie", format!("grapevine={bob}")).send().await.unwrap();
    assert_eq!(behind_proxy.status(), 200);

    let reads =
        create_token(&app.dir, &"bob".parse().unwrap(), TokenTerms { reads_only: true, ..TokenTerms::default() })
            .unwrap();
    assert_eq!(get(&reads).send().await.unwrap().status(), 200);
    assert_problem(upload(&reads).send().await.unwrap(), 403, "not-allowed").await;
    let log = std::fs::read_to_string(app.dir.join("audit.log")).unwrap();
    let last: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
    assert_eq!([&last["user"], &last["method"], &last["path"]], ["bob", "POST", "/files"]);
    assert_eq!((&last["status"], &last["from"]), (&Value::from(403), &Value::from("127.0.0.1")));
    assert!(!log.contains(secret_of(&bob)), "the audit log contains a token secret");
    for _ in 0..10 {
        assert_problem(get("gvt_0_0").send().await.unwrap(), 401, "wrong-token").await;
    }
    let refused = get("gvt_0_0").send().await.unwrap();
    assert!(refused.headers().contains_key("retry-after"));
    assert_problem(refused, 429, "too-many-attempts").await;
    assert_eq!(get(&bob).send().await.unwrap().status(), 200, "the rate limit must not affect valid tokens");
}

#[tokio::test]
async fn download_link_names_a_user_but_grants_nothing() {
    let app = App::start().await;
    let link = format!("/files/{}?user=a%26b", app.upload("a&b", "a", "content").await.id);
    let get = || app.request(Method::GET, &link);
    let response = get().header("sec-fetch-site", "same-origin").send().await.unwrap();
    assert_eq!(response.text().await.unwrap(), "content");
    assert_problem(get().header("x-user-id", "bob").send().await.unwrap(), 404, "not-found").await;
    for request in [
        get().header("sec-fetch-site", "cross-site"),
        get().header("sec-fetch-site", "same-site"),
        app.request(Method::DELETE, &link).header("if-match", "*"),
        app.request(Method::GET, &link.replace('?', "/meta?")),
    ] {
        assert_problem(request.send().await.unwrap(), 401, "missing-user").await;
    }

    let [admin, viewer] =
        [UserRole::Admin, UserRole::Viewer].map(|role| add_user_with_token(&app.dir, &role.to_string(), role));
    assert_problem(get().send().await.unwrap(), 401, "no-token").await;
    assert_problem(get().bearer_auth(viewer).send().await.unwrap(), 403, "no-right").await;
    assert_eq!(get().bearer_auth(admin).send().await.unwrap().status(), 200);
}

#[tokio::test]
async fn sharing_requires_an_existing_account() {
    let app = App::start().await;
    let path = format!("/shares/{}", app.upload("ann", "a", "x").await.id);
    let [ann, bob] = ["ann", "bob"].map(|name| add_user_with_token(&app.dir, name, UserRole::User));
    for (token, target, status) in [(&ann, "bbo", 422), (&bob, "bbo", 404), (&ann, "bob", 201), (&bob, "bbo", 403)] {
        let share = app.request(Method::POST, &path).bearer_auth(token).json(&json!({ "target_user_id": target }));
        assert_eq!(share.send().await.unwrap().status(), status);
    }
}

#[tokio::test]
async fn admins_manage_users_and_tokens_over_the_api() {
    let app = App::start().await;
    let anonymous =
        app.request(Method::POST, "/users").json(&json!({ "name": "ann", "role": "admin" })).send().await.unwrap();
    assert_problem(anonymous, 409, "conflict").await;
    let root = add_user_with_token(&app.dir, "ann", UserRole::Admin);
    let call = async |method: Method, path: &str, body: Value| {
        let call = app.request(method, path).bearer_auth(&root);
        if body.is_null() { call } else { call.json(&body) }.send().await.unwrap()
    };
    let bob = json!({ "name": "bob", "role": "viewer" });
    assert_eq!(call(Method::POST, "/users", bob.clone()).await.status(), 201);
    assert_problem(call(Method::POST, "/users", bob).await, 409, "conflict").await;
    let made = call(Method::POST, "/tokens", json!({ "user": "bob", "valid_s": 3600 })).await;
    assert_eq!(made.status(), 201);
    let made: Value = made.json().await.unwrap();
    let token = made["token"].as_str().unwrap();
    let as_bob =
        async || app.request(Method::GET, "/topology").bearer_auth(token).send().await.unwrap().status().as_u16();
    assert_eq!(as_bob().await, 200);
    let tokens: Vec<Value> = call(Method::GET, "/tokens", Value::Null).await.json().await.unwrap();
    let bobs = tokens.iter().find(|token| token["user"] == "bob").unwrap();
    assert!(bobs["expires_at"].is_string() && !format!("{tokens:?}").contains(secret_of(token)));
    let path = format!("/tokens/{}", bobs["id"].as_str().unwrap());
    assert_eq!(call(Method::DELETE, &path, Value::Null).await.status(), 204);
    assert_problem(call(Method::DELETE, &path, Value::Null).await, 404, "not-found").await;
    assert_eq!(as_bob().await, 401, "revocation must take effect immediately");
    assert_eq!(call(Method::DELETE, "/users/bob", Value::Null).await.status(), 204);
    assert_eq!(call(Method::DELETE, "/users/ann", Value::Null).await.status(), 204);
    assert_problem(call(Method::DELETE, "/users/root", Value::Null).await, 401, "wrong-token").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_header_is_accepted_only_from_trusted_proxies() {
    let (header, of) = ("--user-header=Remote-User", |net: &str| format!("--trusted-proxy={net}"));
    let trusting = Fleet::open(0, &[header, &of("127.0.0.0/8")]);
    let ask = async |fleet: &Fleet, user: &str| {
        let call = reqwest::Client::new().get(format!("{}/files", fleet.url));
        let call = if user.is_empty() { call } else { call.header("remote-user", user) };
        call.send().await.unwrap()
    };
    assert_eq!(ask(&trusting, "ann").await.status(), 200);
    assert_problem(ask(&trusting, "").await, 401, "no-token").await;
    let peers = reqwest::Client::new().post(format!("{}/peers", trusting.url)).header("remote-user", "ann");
    assert_problem(peers.send().await.unwrap(), 403, "not-allowed").await;
    add_user(trusting.server.dir(), &"root".parse().unwrap(), UserRole::Admin, false).unwrap();
    assert_problem(ask(&trusting, "ann").await, 403, "no-account").await;
    let other = Fleet::open(0, &[header, &of("10.0.0.0/8")]);
    assert_problem(ask(&other, "ann").await, 400, "bad-request").await;
}

#[test]
fn cli_manages_accounts() {
    let dir = tempfile::tempdir().unwrap();
    let run = |args: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
        let done = command.args(args.split(' ')).args(["--data-dir", dir.path().to_str().unwrap()]).output().unwrap();
        (done.status.code().unwrap(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
    };
    assert!(run("user add bob").1.contains("must be an admin"));
    assert!(run("user add ann --role admin").1.contains("requires tokens"));
    let (_, token) = run("token create ann --expires 90d");
    let (id, secret) = token.trim().strip_prefix("gvt_").unwrap().split_once('_').unwrap();
    for (args, code, part) in [
        ("user list", 0, "ann  admin"),
        ("token list", 0, id),
        ("user add ann", 2, "user ann already exists"),
        ("user remove ann", 2, "is the last admin"),
        ("user change ann --role viewer", 2, "is the last admin"),
        ("user change ann --role admin", 0, "Changed the role of user ann to admin"),
        ("user add bob", 0, "Added user bob"),
        ("user remove bob", 0, "Removed user bob"),
        ("token create bob", 2, "user bob does not exist"),
        ("user add bob", 2, "--reuse-name"),
        ("user add bob --reuse-name", 0, "Added user bob"),
        ("token revoke 0", 2, "token 0 does not exist"),
        (&format!("token revoke {id}"), 0, "Revoked token"),
    ] {
        let (ended, output) = run(args);
        assert!(ended == code && output.contains(part), "{args}: {output}");
        assert!(!output.contains(secret), "`{args}` printed a secret");
    }
    std::fs::write(dir.path().join(FILE), "nonsense").unwrap();
    let (code, output) = run("serve --port 0");
    assert!(code == 2 && output.contains("users.json is corrupt"), "{output}");
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn every_route_enforces_documented_roles() {
        let app = App::start().await;
        let mut tokens = UserRole::ALL.map(|role| (role, add_user_with_token(&app.dir, &role.to_string(), role)));
        // The admin goes last because its requests change state.
        tokens.rotate_left(1);
        let description: Value = app.request(Method::GET, "/openapi.json").send().await.unwrap().json().await.unwrap();
        let mut tried = 0;
        for (path, methods) in description["paths"].as_object().unwrap() {
            for method in methods.as_object().unwrap().keys() {
                // Fill the path parameters with IDs that do not exist.
                let real = path.replace(['{', '}'], "0");
                let call = || app.request(method.to_uppercase().parse().unwrap(), &real);
                let response = call().send().await.unwrap();
                assert_eq!(
                    response.status() == StatusCode::UNAUTHORIZED,
                    path != "/health",
                    "{method} {path} without a token"
                );
                for (role, token) in &tokens {
                    let status = call().bearer_auth(token).send().await.unwrap().status();
                    assert!(status != StatusCode::UNAUTHORIZED, "{method} {path} by a {role}");
                    assert_eq!(
                        status != StatusCode::FORBIDDEN,
                        is_allowed(*role, method, path),
                        "{method} {path} by a {role}: {status}"
                    );
                    tried += 1;
                }
            }
        }
        assert!(tried > 100, "too few routes found in the OpenAPI document");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stream_hides_other_users_files_and_closes_on_revocation() {
        let app = App::start().await;
        let before = app.upload("alice", "before", "x").await;
        let [alice, bob] = ["alice", "bob"].map(|name| add_user_with_token(&app.dir, name, UserRole::User));
        let mut request = format!("ws://{}/ws", app.address).into_client_request().unwrap();
        request.headers_mut().insert("cookie", format!("other=1; grapevine={bob}").parse().unwrap());
        let (mut socket, _) = connect_async(request).await.unwrap();
        let upload = async |token: &str| -> Value {
            let body = form("uploaded", "after", "xy");
            let request = app.request(Method::POST, "/files").bearer_auth(token).multipart(body);
            request.send().await.unwrap().json().await.unwrap()
        };
        let (alices, bobs) = (upload(&alice).await, upload(&bob).await);
        let (mut received, mut last) = (String::new(), None);
        while !received.contains(bobs["id"].as_str().unwrap()) {
            let message = timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap();
            let Message::Text(text) = message else { continue };
            received.push_str(&text);
            // Filtering leaves no gaps in the sequence numbers.
            match serde_json::from_str(&text).unwrap() {
                StreamFrame::Snapshot { overview, .. } => last = Some(overview.seq),
                StreamFrame::Batch { entries } => {
                    for entry in entries {
                        assert_eq!(last.replace(entry.seq), Some(entry.seq - 1));
                    }
                }
                StreamFrame::Kept(_) | StreamFrame::Heartbeat { .. } => {}
            }
        }
        for hidden in [before.id.as_str(), alices["id"].as_str().unwrap()] {
            assert!(!received.contains(hidden), "{received}");
            let events =
                app.request(Method::GET, &format!("/events?file={hidden}")).bearer_auth(&bob).send().await.unwrap();
            assert_eq!(events.json::<Value>().await.unwrap(), serde_json::json!([]));
        }

        // A user is notified when a shared file is deleted.
        let shared = alices["id"].as_str().unwrap();
        let share = serde_json::json!({ "target_user_id": "bob" });
        let path = format!("/shares/{shared}");
        let sharing = app.request(Method::POST, &path).bearer_auth(&alice).json(&share);
        assert!(sharing.send().await.unwrap().status().is_success());
        let wait_for_frame = async |socket: &mut WebSocketStream<MaybeTlsStream<TcpStream>>, word: &str| {
            let is_match =
                |message| matches!(message, Message::Text(text) if text.contains(shared) && text.contains(word));
            let received = async { while !is_match(socket.next().await.unwrap().unwrap()) {} };
            timeout(TIMEOUT, received).await.unwrap();
        };
        // Sharing triggers a new snapshot with the file's history.
        wait_for_frame(&mut socket, "snapshot").await;
        let path = format!("/files/{shared}");
        let delete = app.request(Method::DELETE, &path).header("if-match", "*").bearer_auth(&alice);
        assert!(delete.send().await.unwrap().status().is_success());
        wait_for_frame(&mut socket, "deleted").await;
        // The propagation of the deletion is visible too.
        let (file, version, owner) = (shared.parse().unwrap(), Version(2), None);
        app.state.hub.emit(Event::FilePublished { file, version, owner });
        wait_for_frame(&mut socket, "file_published").await;

        revoke_token(&app.dir, bob.split('_').nth(1).unwrap()).unwrap();
        let end = async {
            loop {
                if let Some(Ok(Message::Close(Some(frame)))) = socket.next().await {
                    return frame.reason.to_string();
                }
            }
        };
        assert!(timeout(TIMEOUT, end).await.unwrap().contains("is no longer valid"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn browser_signs_in_with_a_token() {
        let app = App::start().await;
        let token = add_user_with_token(&app.dir, "bob", UserRole::User);
        let browser = Browser::open(&app.url("/ui/")).await;
        let enter = async |token: &str| {
            browser.find("input").await.send_keys(token).await.unwrap();
            browser.click("button").await;
        };
        enter("gvt_0_0").await;
        browser.wait_until("return document.body.innerText.includes(`token is invalid`)").await;
        assert!(
            std::fs::read_to_string(app.dir.join("audit.log")).unwrap().contains("\"/signin\""),
            "the failed sign-in was not audited"
        );
        enter(&token).await;
        browser
            .wait_until("return location.pathname == '/ui/' && localStorage.getItem('grapevine.user') == 'bob'")
            .await;
        browser.wait_until("return document.body.innerText.includes('Connected')").await;
        // Without access to `/recording`, the timeline shows the events this tab received.
        let (song, name) = file("song", b"la la");
        browser.select_file("[data-testid='upload-input']", song.path()).await;
        browser.open_view("time").await;
        browser.wait_for_text("event-row", &format!("{name} uploaded as v1")).await;
        browser.wait_for_attribute("[data-testid='live']", "aria-current", "true").await;
        // The curl examples include the token header.
        browser.wait_until("return document.body.textContent.includes('Authorization: Bearer $GRAPEVINE_TOKEN')").await;
        assert_eq!(browser.eval("return document.cookie").await.unwrap(), "", "scripts can read the token");
        browser.click("a[href='../signout']").await;
        browser.wait_until("return location.pathname == '/signin'").await;
        browser.eval("setTimeout(() => location.href = '/ui/')").await.unwrap();
        browser.wait_until("return location.pathname == '/signin' && document.readyState == 'complete'").await;

        // A revoked token redirects to sign-in instead of reporting an outage.
        enter(&token).await;
        browser.wait_until("return location.pathname == '/ui/' && document.body.innerText.includes('Connected')").await;
        revoke_token(&app.dir, token.split('_').nth(1).unwrap()).unwrap();
        browser.wait_until("return location.pathname == '/signin'").await;
    }
}
