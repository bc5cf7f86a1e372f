//! Behaviour on a full file system: uploads are rejected, while startup and other requests keep working.

use std::time::Duration;

use grapevine_storage::store::StoreConfig;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use shared::wire::rest::FileOut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::app::{App, assert_problem, form};
use crate::support::disk::{DiskFiller, small_disk};

const MIB: u64 = 1 << 20;
const RESERVE: StoreConfig =
    StoreConfig { reserve_bytes: 2 * MIB, new_catalogue: false, keep_versions: 0, new_identity: false };
/// Hang timeout for closing the store and reading a response.
const LIMIT: Duration = Duration::from_secs(30);

/// Runs the test body in a child process with a tmpfs of `mib` MiB.
fn on_small_disk<F: Future<Output = ()>>(mib: u32, run: impl FnOnce(std::path::PathBuf) -> F) {
    if let Some(dir) = small_disk(mib) {
        tokio::runtime::Runtime::new().unwrap().block_on(run(dir));
    }
}

async fn post(app: &App, bytes: usize) -> reqwest::Response {
    app.request_as("alice", Method::POST, "/files")
        .multipart(form("uploaded", "a", vec![1; bytes]))
        .send()
        .await
        .unwrap()
}

async fn ready(app: &App) -> (u16, Vec<String>) {
    let ready = app.request(Method::GET, "/ready").send().await.unwrap();
    let status = ready.status().as_u16();
    let ready: Value = ready.json().await.unwrap();
    let names = ready["conditions"].as_array().unwrap().iter();
    (status, names.map(|condition| condition["name"].as_str().unwrap().to_owned()).collect())
}

async fn is_full(app: &App) -> bool {
    ready(app).await == (503, vec!["disk_full".to_owned()])
}

async fn is_ready(app: &App) -> bool {
    ready(app).await == (200, vec![])
}

async fn delete(app: &App, id: &str) -> StatusCode {
    app.request_as("alice", Method::DELETE, &format!("/files/{id}"))
        .header("if-match", "*")
        .send()
        .await
        .unwrap()
        .status()
}

async fn text(app: &App, id: &str) -> String {
    app.get("alice", &format!("/files/{id}")).await.text().await.unwrap()
}

/// Sends only the head of an upload and returns the response.
async fn response_to_head(app: &App, announced: u64) -> String {
    let mut socket = tokio::net::TcpStream::connect(app.address).await.unwrap();
    let head = format!(
        "POST /files HTTP/1.1\r\nhost: {}\r\nx-user-id: alice\r\ncontent-type: multipart/form-data; boundary=b\r\n\
         content-length: {announced}\r\n\r\n",
        app.address
    );
    socket.write_all(head.as_bytes()).await.unwrap();
    let mut response = vec![0; 1024];
    let read = tokio::time::timeout(LIMIT, socket.read(&mut response)).await.unwrap().unwrap();
    String::from_utf8_lossy(&response[..read]).into_owned()
}

#[test]
fn upload_that_fills_disk_fails_and_keeps_reserve() {
    on_small_disk(16, async |dir| {
        let app = App::start_with(&dir, 1 << 30, RESERVE).await;
        // Without `Content-Length`, the server cannot reject the upload in advance.
        let pieces = (0..64 * 16).map(|_| Ok::<_, std::io::Error>(bytes::Bytes::from_static(&[7; 16 * 1024])));
        let body = reqwest::Body::wrap_stream(futures_util::stream::iter(pieces));
        let part = reqwest::multipart::Part::stream(body).file_name("large");
        let form = reqwest::multipart::Form::new().part("uploaded", part);
        let upload = app.request_as("alice", Method::POST, "/files").multipart(form).send();
        // Each `/ready` request checks free space, which otherwise happens once per second.
        let looking = async {
            loop {
                ready(&app).await;
            }
        };
        let response = tokio::select! { response = upload => response.unwrap(), () = looking => unreachable!() };
        assert_eq!(response.headers()["connection"], "close", "the unread body would be parsed as the next request");
        assert_problem(response, 507, "disk-full").await;
        app.assert_store_empty().await;
        assert_eq!(std::fs::metadata(dir.join("reserve")).unwrap().len(), 2 * MIB);
        eventually("disk_full clears", async || is_ready(&app).await).await;
        assert_eq!(post(&app, 1000).await.status(), 201);
    });
}

#[test]
fn declared_content_length_reserves_no_space() {
    on_small_disk(16, async |dir| {
        let app = App::start_with(&dir, 1 << 30, RESERVE).await;
        let mut slow = Vec::new();
        for _ in 0..10 {
            let mut socket = tokio::net::TcpStream::connect(app.address).await.unwrap();
            let head = format!(
                "POST /files HTTP/1.1\r\nhost: {}\r\nx-user-id: mallory\r\ncontent-type: multipart/form-data; \
                 boundary=b\r\nexpect: 100-continue\r\ncontent-length: {}\r\n\r\n",
                app.address,
                8 * MIB
            );
            socket.write_all(head.as_bytes()).await.unwrap();
            let mut response = vec![0; 1024];
            let read = tokio::time::timeout(LIMIT, socket.read(&mut response)).await.unwrap().unwrap();
            let response = String::from_utf8_lossy(&response[..read]).into_owned();
            assert!(response.starts_with("HTTP/1.1 100 "), "{response}");
            slow.push(socket);
        }
        assert_eq!(post(&app, 1_000_000).await.status(), 201);
        assert!(is_ready(&app).await);
    });
}

mod slow {
    use super::*;

    #[test]
    fn full_disk_rejects_only_uploads() {
        on_small_disk(16, async |dir| {
            let app = App::start_with(&dir, 1 << 30, RESERVE).await;
            let (kept, second) = (app.upload("alice", "a", "kept").await, app.upload("alice", "b", "second").await);
            // An upload that cannot fit is rejected before its body is sent.
            let response = response_to_head(&app, 100 * MIB).await.to_lowercase();
            assert!(response.starts_with("http/1.1 507 ") && response.contains("retry-after: "), "{response}");
            assert!(is_ready(&app).await);
            let full = DiskFiller::fill(&dir);
            eventually("disk_full is raised", async || is_full(&app).await).await;
            for _ in 0..20 {
                let response = post(&app, 1).await;
                assert!(response.headers().contains_key("retry-after"));
                assert_problem(response, 507, "disk-full").await;
            }
            assert_eq!(text(&app, &kept.id).await, "kept");
            assert_eq!(app.share("alice", &kept.id, "bob").await.status(), 201);
            assert_eq!(delete(&app, &second.id).await, 204);
            // Restart on the full disk.
            app.state.store.close(LIMIT).await;
            drop(app);
            let app = App::start_with(&dir, 1 << 30, RESERVE).await;
            assert!(is_full(&app).await);
            assert_eq!(text(&app, &kept.id).await, "kept");
            assert_problem(post(&app, 1).await, 507, "disk-full").await;
            assert_eq!(delete(&app, &kept.id).await, 204);
            drop(full);
            eventually("disk_full clears", async || is_ready(&app).await).await;
            assert_eq!(post(&app, 1000).await.status(), 201);
            assert_eq!(std::fs::metadata(dir.join("reserve")).unwrap().len(), 2 * MIB);
        });
    }

    #[test]
    fn exhausted_reserve_returns_507_and_is_reported() {
        on_small_disk(16, async |dir| {
            let app = App::start_with(&dir, 1 << 30, RESERVE).await;
            let _full = DiskFiller::fill(&dir);
            eventually("the reserve is released", async || !dir.join("reserve").exists()).await;
            let more = dir.join("more");
            std::fs::create_dir(&more).unwrap();
            let _fuller = DiskFiller::fill(&more);
            assert_problem(app.request(Method::POST, "/peers").send().await.unwrap(), 507, "disk-full").await;
            eventually("the exhausted reserve is reported", async || {
                let ready: Value = app.request(Method::GET, "/ready").send().await.unwrap().json().await.unwrap();
                ready["conditions"][0]["detail"]
                    .as_str()
                    .is_some_and(|detail| detail.contains("the reserve is also exhausted"))
            })
            .await;
        });
    }

    #[test]
    fn store_opens_and_serves_without_free_space() {
        on_small_disk(8, async |dir| {
            let app = App::start_in(&dir, 1 << 30).await;
            let kept = app.upload("alice", "a", "kept").await;
            app.state.store.close(LIMIT).await;
            drop(app);
            let full = DiskFiller::fill(&dir);
            let app = App::start_with(&dir, 1 << 30, RESERVE).await;
            assert_eq!(text(&app, &kept.id).await, "kept");
            assert!(is_full(&app).await);
            assert_problem(post(&app, 1).await, 507, "disk-full").await;
            drop(full);
            eventually("disk_full clears", async || is_ready(&app).await).await;
            assert_eq!(delete(&app, &kept.id).await, 204);
            assert_eq!(post(&app, 1000).await.status(), 201);
        });
    }

    #[test]
    fn server_process_starts_on_a_full_disk() {
        on_small_disk(16, async |dir| {
            let data = dir.join("data").display().to_string();
            let args =
                ["serve", "--port", "0", "--peer-port", "0", "--data-dir", &data, "--disk-reserve-bytes", "2000000"];
            let start = |peers: &str| {
                let server = Process::start(&[&args[..], &["--peers", peers]].concat());
                let line = server.wait_for_log(grapevine_base::log_lines::Line::Ready(None));
                let url = line.split_once("open ").unwrap().1.split_once("/ui/").unwrap().0.to_owned();
                (server, url)
            };
            let (server, url) = start("2");
            let upload = reqwest::Client::new().post(format!("{url}/files")).header("x-user-id", "alice");
            let response = upload.multipart(form("uploaded", "a", "kept")).send().await.unwrap();
            let path = response.headers()["location"].to_str().unwrap().to_owned();
            server.wait_for_log_count("event applied", 2, TIMEOUT);
            // Worst case: no reserve, WALs left by a crash, and one new peer.
            server.kill();
            std::fs::remove_file(dir.join("data/reserve")).unwrap();
            let _full = DiskFiller::fill(&dir);
            let (server, url) = start("3");
            server.wait_for_log("disk full: ");
            let download = reqwest::Client::new().get(format!("{url}{path}")).header("x-user-id", "alice");
            assert_eq!(download.send().await.unwrap().text().await.unwrap(), "kept");
            let (status, log) = server.stop();
            assert!(status.success());
            // Peers that cannot write must still stop. A shutdown timeout would log the number of tasks left.
            assert!(!log.iter().any(|line| line.contains("tasks=")), "shutdown timed out: {log:#?}");
        });
    }

    #[test]
    fn peers_start_once_space_is_freed() {
        on_small_disk(16, async |dir| {
            let mut fleet = Fleet::start(tempfile::tempdir_in(&dir).unwrap(), false, 2, &["--disk-reserve-bytes", "0"]);
            fleet.server.kill();
            std::fs::remove_dir_all(fleet.server.dir().join("peers")).unwrap();
            let full = DiskFiller::fill(&dir);
            fleet.server.restart();
            fleet.server.process().wait_for_log("waiting to start 2 local peers and the origin peer");
            drop(full);
            fleet.server.process().wait_for_log("condition cleared: peers not started");
            let file = fleet.upload("a", b"grapevine").await;
            let is_held =
                async || fleet.get::<FileOut>(&format!("/files/{}/meta", file.id)).await.peers_holding == Some(2);
            eventually("both peers hold the file", is_held).await;
        });
    }

    #[test]
    fn large_blob_is_fetched_once_space_is_freed() {
        on_small_disk(32, async |dir| {
            let fleet = Fleet::open(0, &[]);
            let ballast = dir.join("ballast");
            std::fs::write(&ballast, vec![1; 20 << 20]).unwrap();
            let peer = Node::join_in(
                tempfile::tempdir_in(&dir).unwrap(),
                &[fleet.origin_port().await],
                &["--keep-free", "6MiB"],
            );
            let (large, small) = (vec![2; 8 << 20], vec![3; 1 << 20]);
            let waiting = fleet.upload("large", &large).await;
            peer.process().wait_for_log("not enough disk space");
            let file = fleet.upload("small", &small).await;
            peer.wait_for_file(&file, &small);
            std::fs::remove_file(ballast).unwrap();
            peer.wait_for_file(&waiting, &large);
        });
    }
}
