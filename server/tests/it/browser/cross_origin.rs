//! Pages of other origins, with `serve --allowed-origin`.

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::ports::free_ports;
use reqwest::Method;
use serde_json::json;

use crate::support::browser::Browser;

#[tokio::test(flavor = "multi_thread")]
async fn allowed_page_uploads_with_a_token_but_never_as_the_signed_in_user() {
    let [allowed, other] = free_ports();
    let pages = format!(
        "server {{ listen 127.0.0.1:{allowed}; listen 127.0.0.1:{other}; default_type text/html; return 200 page; }}"
    );
    let _nginx = Nginx::start(&pages, allowed).await;
    let fleet = Fleet::open(0, &["--allowed-origin", &format!("http://127.0.0.1:{allowed}")]);
    let token = first_token(&fleet);

    // All ports of a host share their cookies.
    let browser = Browser::open(&format!("http://127.0.0.1:{allowed}")).await;
    let upload = |options: &str| {
        format!(
            "document.cookie = 'grapevine={token}';
             const body = new FormData();
             body.append('uploaded', new Blob(['text']), 'notes');
             const response = await fetch('{}/files', {{ method: 'POST', body, {options} }});
             return [response.status, ...['etag', 'idempotency-replayed'].map(name => response.headers.get(name))]",
            fleet.url
        )
    };
    let with_token = upload(&format!("headers: {{ Authorization: 'Bearer {token}', 'Idempotency-Key': 'key' }}"));
    assert_eq!(browser.eval(&with_token).await, Ok(json!([201, "\"1\"", null])));
    assert_eq!(browser.eval(&with_token).await, Ok(json!([201, "\"1\"", "true"])));
    assert_eq!(browser.eval(&upload("")).await, Ok(json!([401, null, null])));
    browser.eval(&upload("credentials: 'include', mode: 'no-cors'")).await.unwrap();

    let foreign = Browser::open(&format!("http://127.0.0.1:{other}")).await;
    assert!(foreign.eval(&with_token).await.unwrap_err().contains("Failed to fetch"));

    let listing = fleet.request(Method::GET, "/files").header("cookie", format!("grapevine={token}")).send();
    assert_eq!(listing.await.unwrap().json::<Vec<serde_json::Value>>().await.unwrap().len(), 1);
}

fn first_token(fleet: &Fleet) -> String {
    let workspace = Workspace::offline();
    let data_dir = fleet.server.dir().display();
    workspace.run(&format!("user add alice --role admin --data-dir {data_dir}"));
    workspace.run(&format!("token create alice --data-dir {data_dir}")).trim().to_owned()
}

#[tokio::test]
async fn proxy_does_not_vouch_for_another_origin_and_cors_is_off_by_default() {
    const ORIGIN: &str = "https://shop.example";
    let proxied = ["--trusted-proxy", "127.0.0.1", "--user-header", "remote-user", "--allowed-origin", ORIGIN];
    let fleet = Fleet::open(0, &[proxied.as_slice(), &["--allowed-host", "shop.example"]].concat());
    first_token(&fleet);
    let me = || fleet.request(Method::GET, "/me").header("remote-user", "alice");
    assert_eq!(me().send().await.unwrap().status(), 200);
    assert_eq!(me().header("origin", ORIGIN).send().await.unwrap().status(), 401);

    let fleet = Fleet::open(0, &[]);
    let refusal = fleet.request(Method::POST, "/files").header("origin", ORIGIN).send().await.unwrap();
    assert!(!refusal.headers().contains_key("access-control-allow-origin"));
    assert!(refusal.text().await.unwrap().contains("--allowed-origin"));
}
