//! Browser sessions: their cookies, scope and end.

use std::path::Path;

use futures_util::StreamExt as _;
use grapevine_storage::accounts::sessions;
use grapevine_storage::accounts::tokens::{TokenTerms, create_token, revoke_token};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::wait::TIMEOUT;
use reqwest::header::HeaderValue;
use reqwest::{Method, Response};
use serde_json::json;
use shared::wire::accounts::UserRole;
use tokio::process::Command;
use tokio::time::timeout;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::access::{add_user_with_token, secret_of};
use crate::support::app::{App, assert_problem};

/// Signs in and returns the first cookie as `name=value`.
async fn sign_in(app: &App, token: &str) -> String {
    let request = app.request(Method::POST, "/signin").header("content-type", "application/x-www-form-urlencoded");
    let response = request.body(format!("token={token}")).send().await.unwrap();
    assert_eq!(response.headers()["cache-control"], "no-store");
    assert!(!format!("{:?}", response.headers()).contains(secret_of(token)));
    response.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap().to_owned()
}

async fn get(app: &App, path: &str, cookie: impl AsRef<[u8]>) -> Response {
    let cookie = HeaderValue::from_bytes(cookie.as_ref()).unwrap();
    app.request(Method::GET, path).header("cookie", cookie).send().await.unwrap()
}

/// Sends a request with a cookie jar and returns the status. With a token, posts the sign-in form.
async fn curl(jar: &Path, url: String, token: Option<&str>) -> u16 {
    let mut curl = Command::new(program("curl"));
    curl.args(["-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", &url]);
    curl.arg("-b").arg(jar).arg("-c").arg(jar).args(token.map(|token| format!("-dtoken={token}")));
    String::from_utf8(timeout(TIMEOUT, curl.output()).await.unwrap().unwrap().stdout).unwrap().parse().unwrap()
}

#[tokio::test]
async fn session_has_its_tokens_permissions_but_is_not_a_token() {
    let app = App::start().await;
    add_user_with_token(&app.dir, "ann", UserRole::Admin);
    let cookie = sign_in(
        &app,
        &create_token(&app.dir, &"ann".parse().unwrap(), TokenTerms { reads_only: true, ..TokenTerms::default() })
            .unwrap(),
    )
    .await;
    assert_eq!(get(&app, "/users", &cookie).await.status(), 200);
    let write = app.request(Method::POST, "/peers").header("cookie", &cookie);
    assert_problem(write.send().await.unwrap(), 403, "not-allowed").await;
    let id = cookie.strip_prefix("grapevine=").unwrap();
    assert_problem(app.request(Method::GET, "/me").bearer_auth(id).send().await.unwrap(), 401, "wrong-token").await;
    assert!(!std::fs::read_to_string(app.dir.join(sessions::FILE)).unwrap().contains(id));
}

#[tokio::test]
async fn foreign_cookies_are_ignored() {
    let app = App::start().await;
    let token = add_user_with_token(&app.dir, "ann", UserRole::User);
    for own in [sign_in(&app, &token).await, format!("grapevine={token}")] {
        for other in ["city=Zürich".as_bytes(), b"city=Z\xfcrich", b"nameless", b"a=\"b", b"grapevine=gvs_other"] {
            let cookie = [other, b"; ", own.as_bytes()].concat();
            assert_eq!(get(&app, "/me", cookie).await.status(), 200, "{}", other.escape_ascii());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_survive_a_crash_and_do_not_clash_on_one_host() {
    let dir = tempfile::tempdir().unwrap();
    let (jar, copy) = (dir.path().join("jar"), dir.path().join("copy"));
    let mut fleets = [Fleet::cluster(0, &[]), Fleet::open(0, &[])];
    let urls = fleets.each_ref().map(|fleet| fleet.url.clone());
    let statuses = async |jar: &Path| {
        [curl(jar, format!("{}/me", urls[0]), None).await, curl(jar, format!("{}/me", urls[1]), None).await]
    };
    for fleet in &fleets {
        let token = add_user_with_token(fleet.server.dir(), "ann", UserRole::User);
        curl(&jar, format!("{}/signin", fleet.url), Some(&token)).await;
    }
    assert_eq!(statuses(&jar).await, [200, 200]);
    std::fs::copy(&jar, &copy).unwrap();
    curl(&jar, format!("{}/signout", urls[1]), None).await;
    for fleet in &mut fleets {
        fleet.server.kill();
        fleet.server.restart();
    }
    assert_eq!([statuses(&jar).await, statuses(&copy).await], [[200, 401]; 2]);
}

#[tokio::test]
async fn cookie_is_limited_to_the_prefix_used_to_sign_in() {
    let app = App::start_under("/tools/grapevine").await;
    let (jar, token) = (app.dir.join("jar"), add_user_with_token(&app.dir, "ann", UserRole::User));
    for (prefix, status_at_root) in [("/tools/grapevine", 401), ("", 200)] {
        curl(&jar, app.url(&format!("{prefix}/signin")), Some(&token)).await;
        assert_eq!(curl(&jar, app.url("/tools/grapevine/me"), None).await, 200);
        assert_eq!(curl(&jar, app.url("/me"), None).await, status_at_root);
    }
    curl(&jar, app.url("/tools/grapevine/signout"), None).await;
    assert_eq!(curl(&jar, app.url("/me"), None).await, 401);
}

#[tokio::test]
async fn clients_are_told_not_to_keep_tokens() {
    let app = App::start().await;
    let cookie = format!("grapevine={}", add_user_with_token(&app.dir, "ann", UserRole::Admin));
    let create = app.request(Method::POST, "/tokens").header("cookie", &cookie).json(&json!({ "user": "ann" }));
    let created = create.send().await.unwrap().error_for_status().unwrap();
    assert_eq!(created.headers()["cache-control"], "no-store");
    let response = get(&app, "/signout", &cookie).await;
    assert_eq!(response.headers()["set-cookie"], "grapevine=; Max-Age=0; HttpOnly; SameSite=Strict; Path=/");
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn sign_out_and_revocation_end_the_session_and_its_stream() {
        let app = App::start().await;
        let token = add_user_with_token(&app.dir, "ann", UserRole::User);
        for (cookie, is_revoked) in [(sign_in(&app, &token).await, false), (sign_in(&app, &token).await, true)] {
            let mut request = format!("ws://{}/ws", app.address).into_client_request().unwrap();
            request.headers_mut().insert("cookie", cookie.parse().unwrap());
            let (mut socket, _) = connect_async(request).await.unwrap();
            assert!(timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap().is_text());
            if is_revoked {
                revoke_token(&app.dir, token.split('_').nth(1).unwrap()).unwrap();
            } else {
                assert_eq!(get(&app, "/signout", &cookie).await.status(), 303);
            }
            assert_problem(get(&app, "/me", &cookie).await, 401, "wrong-token").await;
            let closed = async { while !matches!(socket.next().await.unwrap().unwrap(), Message::Close(_)) {} };
            timeout(TIMEOUT, closed).await.unwrap();
        }
    }
}
