//! The server behind a real nginx, configured as in docs/operate/reverse-proxy.md.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use grapevine_base::log_lines::Line;
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::{Process, grapevine};
use grapevine_testbed::wait::{TIMEOUT, eventually};
use reqwest::multipart::{Form, Part};
use reqwest::{Body, Client, Method, RequestBuilder, Response};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::support::app::{App, form};
use crate::support::browser::Browser;

/// The name and the path that docs/operate/reverse-proxy.md uses.
const NAME: &str = "grape.example";
const PATH: &str = "/grapevine";
/// A shortened `proxy_read_timeout` that still exceeds the gap between heartbeats on a busy machine.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A server behind two nginx sites: one forwards the base path and the other strips it.
struct ProxiedServer {
    client: Client,
    forwarding_site: String,
    stripping_site: String,
    dir: TempDir,
    _nginx: Nginx,
    _server: Process,
}

impl ProxiedServer {
    async fn start() -> Self {
        let (dir, [port, forwarding_site, stripping_site]) = (tempfile::tempdir().unwrap(), free_ports());
        let data = dir.path().join("data").display().to_string();
        let base_args = ["serve", "--port", &port.to_string(), "--peers", "1", "--peer-port", "0", "--data-dir", &data];
        let server = Process::start(&[&base_args[..], &["--allowed-host", NAME, "--base-path", PATH]].concat());
        server.wait_for_log(Line::Ready(None));
        let (map, site) = documented_config();
        let read_timeout = format!("proxy_read_timeout {}s;", READ_TIMEOUT.as_secs());
        let site = |listen: u16, end: &str| {
            site.replace("listen 8080;", &format!("listen 127.0.0.1:{listen};"))
                .replace("http://127.0.0.1:8000;", &format!("http://127.0.0.1:{port}{end};"))
                .replace("proxy_read_timeout 60s;", &read_timeout)
        };
        let nginx =
            Nginx::start(&format!("{map}{}{}", site(forwarding_site, ""), site(stripping_site, "/")), stripping_site)
                .await;
        let client = Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .resolve(NAME, SocketAddr::from(([127, 0, 0, 1], 0))) // the port comes from the URL
            .timeout(TIMEOUT)
            .build()
            .unwrap();
        let [forwarding_site, stripping_site] = [forwarding_site, stripping_site].map(|port| format!("{NAME}:{port}"));
        Self { client, forwarding_site, stripping_site, dir, _nginx: nginx, _server: server }
    }

    /// Builds a request as the dashboard served from `site` would.
    fn call(&self, site: &str, method: Method, path: &str) -> RequestBuilder {
        let call = self.client.request(method, format!("http://{site}{path}"));
        call.header("origin", format!("http://{site}")).header("x-user-id", "alice")
    }

    async fn get(&self, site: &str, path: &str) -> Response {
        self.call(site, Method::GET, path).send().await.unwrap()
    }

    /// Returns the bytes received so far for each upload in progress.
    fn arriving(&self) -> Vec<u64> {
        let folder = std::fs::read_dir(self.dir.path().join("data/contents/tmp")).unwrap();
        folder.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len())).collect()
    }
}

/// Extracts the nginx `map` and `server` blocks from docs/operate/reverse-proxy.md.
fn documented_config() -> (String, String) {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate/reverse-proxy.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (_, rest) = page.split_once("```nginx\n").unwrap();
    let (block, _) = rest.split_once("```").unwrap();
    let (map, server) = block.split_once("\nserver {").unwrap();
    (map.to_owned(), format!("\nserver {{{server}"))
}

fn location(response: &Response) -> &str {
    response.headers()["location"].to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_may_strip_or_forward_the_base_path() {
    let front = ProxiedServer::start().await;
    for site in [&front.forwarding_site, &front.stripping_site] {
        assert_eq!(location(&front.get(site, PATH).await), "/grapevine/");
        assert_eq!(location(&front.get(site, "/grapevine/").await), "/grapevine/ui/");
        assert_eq!(front.get(site, "/grapevine/ui/").await.status(), 200);
        let upload = front.call(site, Method::POST, "/grapevine/files").multipart(form("uploaded", "a.txt", "heard"));
        let upload = upload.send().await.unwrap();
        assert_eq!(upload.status(), 201, "{site}: the proxy's origin must be allowed");
        let file = location(&upload).to_owned();
        assert!(file.starts_with("/grapevine/files/"), "{file}");
        assert_eq!(front.get(site, &file).await.text().await.unwrap(), "heard");
        let mut stream = format!("ws://{site}/grapevine/ws").into_client_request().unwrap();
        stream.headers_mut().insert("origin", format!("http://{site}").parse().unwrap());
        let address = site.replace(NAME, "127.0.0.1");
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let (mut stream, _) = tokio_tungstenite::client_async(stream, socket).await.unwrap();
        let snapshot = timeout(TIMEOUT, stream.next()).await.unwrap().unwrap().unwrap();
        assert!(snapshot.to_text().unwrap().contains("snapshot"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_upload_is_streamed_through_the_proxy() {
    const PIECE: usize = 1 << 20;
    let front = ProxiedServer::start().await;
    let (pieces, mut feed) = mpsc::channel::<Vec<u8>>(1);
    let body = Body::wrap_stream(stream::poll_fn(move |context| {
        feed.poll_recv(context).map(|piece| piece.map(Ok::<_, std::io::Error>))
    }));
    let form = Form::new().part("uploaded", Part::stream(body).file_name("large"));
    let upload = front.call(&front.forwarding_site, Method::POST, "/grapevine/files").multipart(form);
    let arriving = || front.arriving();
    let send = async move {
        // Exceed nginx's default body limit of 1 MiB.
        for _ in 0..4 {
            pieces.send(vec![7; PIECE]).await.unwrap();
        }
        eventually("the server receives data before the upload ends", async || {
            arriving().iter().any(|bytes| *bytes >= PIECE as u64)
        })
        .await;
    };
    let (response, ()) = tokio::join!(upload.send(), send);
    let response = response.unwrap();
    assert_eq!(response.status(), 201);
    assert_eq!(response.json::<Value>().await.unwrap()["size_bytes"], 4 * PIECE);
}

#[tokio::test]
async fn generated_urls_include_the_base_path() {
    let app = App::start_under(PATH).await;
    let by_alice = |method, path: &str| app.request_as("alice", method, path);
    for prefix in ["", PATH] {
        for (path, to) in [("/", "/grapevine/ui/"), ("/ui", "/grapevine/ui/"), ("/docs", "/grapevine/docs/")] {
            let response = by_alice(Method::GET, &format!("{prefix}{path}")).send().await.unwrap();
            assert_eq!(location(&response), to, "{prefix}{path}");
        }
        let upload = by_alice(Method::POST, &format!("{prefix}/files")).multipart(form("uploaded", "a", "x"));
        assert!(location(&upload.send().await.unwrap()).starts_with("/grapevine/files/"));
        let api: Value = app.get("alice", &format!("{prefix}/openapi.json")).await.json().await.unwrap();
        assert_eq!(api["servers"], json!([{ "url": PATH }]));
        assert_eq!(by_alice(Method::GET, &format!("{prefix}/ws")).send().await.unwrap().status(), 426);
    }
    let page = app.get("alice", "/grapevine/files?limit=1").await;
    let next = page.headers()["link"].to_str().unwrap();
    assert!(next.starts_with("</grapevine/files?limit=1&after="), "{next}");
    assert_eq!(app.get("alice", PATH).await.headers()["location"], "/grapevine/ui/");
    assert_eq!(app.get("alice", "/grapevines/files").await.status(), 404);
    let docs = app.get("alice", "/docs/swagger-initializer.js").await.text().await.unwrap();
    assert!(docs.contains("\"../openapi.json\""), "{docs}");
}

#[tokio::test]
async fn forwarded_headers_are_ignored() {
    let app = App::start().await;
    let forwarded = |call: RequestBuilder| {
        call.header("forwarded", "host=evil.example;proto=https;for=127.0.0.1")
            .header("x-forwarded-host", "evil.example")
            .header("x-forwarded-proto", "https")
            .header("x-forwarded-prefix", "/elsewhere")
    };
    let upload = app.request_as("alice", Method::POST, "/files").multipart(form("uploaded", "a", "x"));
    let upload = forwarded(upload).send().await.unwrap();
    assert!(location(&upload).starts_with("/files/"), "{}", location(&upload));
    let foreign = app.request_as("alice", Method::POST, "/peers").header("origin", "https://evil.example");
    assert_eq!(forwarded(foreign).send().await.unwrap().status(), 403);
}

#[test]
fn base_path_that_shadows_a_route_is_rejected() {
    for path in ["/files", "/files/x", "/ui", "/docs/", "/lab", "/openapi.json", "/signin", "/signout/x"] {
        assert!(grapevine_api::conflicting_route(&path.parse().unwrap()).is_some(), "{path}");
    }
    assert_eq!(grapevine_api::conflicting_route(&"/grapevine/files".parse().unwrap()), None);
    let (status, _, output) = grapevine(&["serve", "--base-path", "/files"]);
    assert_eq!(status, 2);
    assert!(output.lines().count() == 1 && output.contains("conflicts with the server route /files"), "{output}");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn idle_websocket_outlives_the_proxy_timeout() {
        let front = ProxiedServer::start().await;
        let address = front.forwarding_site.replace(NAME, "127.0.0.1");
        let (mut stream, _) = connect_async(format!("ws://{address}/grapevine/ws")).await.unwrap();
        let begun = Instant::now();
        while begun.elapsed() < READ_TIMEOUT * 2 {
            let message = timeout(TIMEOUT, stream.next()).await.unwrap();
            assert!(matches!(message, Some(Ok(ref message)) if !message.is_close()), "the stream closed: {message:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dashboard_and_api_docs_work_under_a_base_path() {
        let front = ProxiedServer::start().await;
        let site = front.stripping_site.replace(NAME, "127.0.0.1");
        let browser = Browser::open(&format!("http://{site}/grapevine/")).await;
        browser.wait_until_current().await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 1).await;

        let (sent, saved) = (front.dir.path().join("song.txt"), front.dir.path().join("saved"));
        std::fs::write(&sent, "heard it through the grapevine").unwrap();
        browser.select_file("[data-testid='upload-input']", &sent).await;
        browser.open_view("files").await;
        browser.wait_for_text("file-row", "song.txt").await;
        browser.devtools("Browser.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": saved})).await;
        browser.click("[data-testid='file-row'] [popovertarget]").await;
        browser.click("[data-testid='file-row'] button[aria-label^='Download']").await;
        eventually("the file is downloaded", async || {
            std::fs::read_to_string(saved.join("song.txt")).is_ok_and(|text| text == "heard it through the grapevine")
        })
        .await;

        browser.eval("setTimeout(() => location.assign('../docs/')); return true").await.unwrap();
        browser.find("#operations-files-files_upload").await;
        browser.wait_until(&format!("return document.querySelector('.servers select').value === '{PATH}'")).await;
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }
}
