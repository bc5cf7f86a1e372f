//! The HTTP listener's connection limits, timeouts and request validation, and signal handling.

use std::time::Duration;

use grapevine_api::limits::Limits;
use grapevine_base::rlimit;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::missing;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::support::app::{App, UPLOAD_MAX, form};
use crate::support::raw_http::{RawClient, RawResponse};

/// It also limits the requests that must succeed, so it allows for a busy machine.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);

fn head(app: &App, line: &str) -> String {
    format!("{line} HTTP/1.1\r\nhost: {}\r\nx-user-id: alice\r\n", app.address)
}

async fn health(app: &App) -> RawResponse {
    let mut client = RawClient::connect(app.address).await;
    client.write(format!("{}\r\n", head(app, "GET /health"))).await;
    client.response().await
}

#[tokio::test(flavor = "multi_thread")]
async fn health_responds_when_all_connections_are_busy() {
    let app =
        App::start_limited(UPLOAD_MAX, Limits { connections: 4, connections_per_address: 4, ..Limits::default() })
            .await;
    let upload = format!(
        "{}content-type: multipart/form-data; boundary=b\r\ncontent-length: 1000\r\nexpect: 100-continue\r\n\r\n",
        head(&app, "POST /files")
    );
    let mut uploads = Vec::new();
    for _ in 0..4 {
        let mut client = RawClient::connect(app.address).await;
        client.write(&upload).await;
        assert_eq!(client.response().await.status, 100);
        uploads.push(client);
    }
    for _ in 0..40 {
        assert_eq!(health(&app).await.status, 200);
    }
    let mut other = RawClient::connect(app.address).await;
    other.write(format!("{}\r\n", head(&app, "GET /files"))).await;
    let refused = other.response().await;
    assert_eq!((refused.status, refused.problem().as_str()), (503, "crowded"));
    assert_eq!(refused.header("retry-after"), Some("1"));
    for upload in &mut uploads {
        upload.0.shutdown().await.unwrap();
    }
    drop(uploads);
    eventually("a connection slot is free", async || app.get("alice", "/files").await.status() == 200).await;
}

#[tokio::test]
async fn oversized_or_malformed_heads_get_a_problem_response() {
    let app = App::start().await;
    let status = async |more: String| {
        let mut client = RawClient::connect(app.address).await;
        client.write(format!("{}{more}\r\n", head(&app, "GET /health"))).await;
        let response = client.response().await;
        if response.status != 200 {
            assert_eq!(response.problem(), "rejected");
        }
        response.status
    };
    assert_eq!(status(String::new()).await, 200);
    // `head` already adds two headers.
    assert_eq!(status("x: y\r\n".repeat(97)).await, 200);
    assert_eq!(status("x: y\r\n".repeat(99)).await, 431);
    assert_eq!(status(format!("x: {}\r\n", "y".repeat(60 * 1024))).await, 200);
    assert_eq!(status(format!("x: {}\r\n", "y".repeat(65 * 1024))).await, 431);
    assert_eq!(status(format!("x: {}\r\n", "y".repeat(5 << 20))).await, 431);
    assert_eq!(status("what isn't a header\r\n".to_owned()).await, 400);
}

#[tokio::test]
async fn slow_request_bodies_time_out() {
    let limits =
        Limits { body_time: SHORT_TIMEOUT, stall_time: SHORT_TIMEOUT, bytes_per_s: 1_000_000, ..Limits::default() };
    let app = App::start_limited(UPLOAD_MAX, limits).await;
    let file = app.upload("alice", "a", "x").await;
    let share = format!("{}content-type: application/json\r\n", head(&app, &format!("POST /shares/{}", file.id)));
    let upload = format!("{}content-type: multipart/form-data; boundary=b\r\n", head(&app, "POST /files"));
    for (head, body) in [
        (share, "{\"target_user_id\":"),
        (upload, "--b\r\ncontent-disposition: form-data; name=file; filename=a\r\n\r\nx"),
    ] {
        let client = RawClient::connect(app.address).await;
        let (mut read, mut write) = client.0.into_split();
        let drip = app.state.tasks.spawn(async move {
            write.write_all(format!("{head}content-length: 30000\r\n\r\n{body}").as_bytes()).await.unwrap();
            while write.write_all(b" ").await.is_ok() {
                tokio::time::sleep(SHORT_TIMEOUT / 20).await;
            }
        });
        let mut response = [0; 12];
        timeout(TIMEOUT, read.read_exact(&mut response)).await.expect("a trickled body never timed out").unwrap();
        assert_eq!(&response, b"HTTP/1.1 408");
        drip.abort();
    }
    assert_eq!(app.contents().1, 0);
}

#[tokio::test]
async fn small_response_arrives_in_one_read() {
    let app = App::start().await;
    let file = app.upload("alice", "a", vec![b'x'; 2_000]).await;
    let mut client = RawClient::connect(app.address).await;
    for path in [format!("/files/{}", file.id), format!("/files/{}/meta", file.id)] {
        for _ in 0..20 {
            client.write(format!("{}\r\n", head(&app, &format!("GET {path}")))).await;
            let mut piece = vec![0; 16 * 1024];
            let length = timeout(TIMEOUT, client.0.read(&mut piece)).await.unwrap().unwrap();
            let text = String::from_utf8_lossy(&piece[..length]);
            let (head, body) = text.split_once("\r\n\r\n").unwrap();
            let announced = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
            assert_eq!(announced, body.len().to_string(), "the response was split");
        }
    }
}

#[tokio::test]
async fn early_error_reaches_a_client_that_is_still_sending() {
    let app = App::start().await;
    let multipart = "content-type: multipart/form-data; boundary=b\r\n";
    let file = "--b\r\ncontent-disposition: form-data; name=file; filename=a\r\n\r\n";
    let post = head(&app, "POST /files");
    let length = 40 * UPLOAD_MAX;
    let anonymous = post.replace("x-user-id: alice\r\n", "");
    for (head, status, problem) in [
        (format!("{post}{multipart}content-length: {length}\r\n\r\n{file}"), 413, "too-large"),
        (format!("{post}{multipart}transfer-encoding: chunked\r\n\r\n{length:x}\r\n{file}"), 413, "too-large"),
        (format!("{anonymous}{multipart}content-length: {length}\r\n\r\n{file}"), 401, "missing-user"),
        (
            format!("{post}{multipart}origin: http://evil.example\r\ncontent-length: {length}\r\n\r\n"),
            403,
            "foreign-caller",
        ),
        (format!("{}content-length: {length}\r\n\r\n", anonymous_head(&app, "POST /lab/runs")), 413, "too-large"),
    ] {
        let mut client = RawClient::connect(app.address).await;
        client.write(&head).await;
        // Like a simple client, keep writing before reading the response.
        let piece = vec![b'x'; 1 << 20];
        for _ in 0..38 {
            client.write(&piece).await;
        }
        let response = client.response().await;
        assert_eq!((response.status, response.problem().as_str()), (status, problem), "{head}");
    }
    app.assert_store_empty().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lingering_connections_count_towards_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let [port] = free_ports();
    let (port_arg, data) = (port.to_string(), dir.path().to_str().unwrap());
    let args = ["serve", "--port", &port_arg, "--peers", "0", "--data-dir", data];
    let server = Process::start(&[&args[..], &["--max-connections-per-address", "8"]].concat());
    server.wait_for_log("Grapevine is ready");
    let before = server.sockets();
    let mut open = Vec::new();
    for _ in 0..100 {
        let mut client = RawClient::connect(([127, 0, 0, 1], port).into()).await;
        client.write("GET /health HTTP/1.0\r\n\r\n").await;
        assert_eq!(client.response().await.status, 200);
        open.push(client);
        // Allow for connections that are still closing on a slow machine.
        let more = server.sockets() - before;
        assert!(more <= 8 + 50, "{more} sockets are open");
    }
}

fn anonymous_head(app: &App, line: &str) -> String {
    format!("{line} HTTP/1.1\r\nhost: {}\r\n", app.address)
}

#[tokio::test]
async fn health_accepts_http_1_0_without_host() {
    let app = App::start().await;
    let ask = async |path: &str| {
        let mut client = RawClient::connect(app.address).await;
        client.write(format!("GET {path} HTTP/1.0\r\n\r\n")).await;
        client.response().await.status
    };
    assert_eq!([ask("/health").await, ask("/ready").await, ask("/peers").await], [200, 200, 403]);
}

/// RFC 9110, section 7.2; RFC 9112, section 3.2.
#[tokio::test]
async fn request_needs_exactly_one_host_and_user() {
    let app = App::start().await;
    let host = format!("host: {}\r\n", app.address);
    let (user, twice) = ("x-user-id: alice\r\n", "x-user-id: alice\r\nx-user-id: bob\r\n");
    let local = format!("GET http://{}/files HTTP/1.1\r\n", app.address);
    let foreign = "GET http://evil.example/files HTTP/1.1\r\n";
    let origin = |other: &str| format!("POST /peers HTTP/1.1\r\n{host}origin: http://{}\r\n{other}", app.address);
    for (head, status, problem) in [
        (format!("GET /files HTTP/1.1\r\n{user}"), 400, "bad-request"),
        ("GET /health HTTP/1.1\r\n".to_owned(), 400, "bad-request"),
        (format!("GET /files HTTP/1.1\r\n{user}{host}{host}"), 400, "bad-request"),
        (format!("GET /files HTTP/1.1\r\n{user}{host}host: evil.example\r\n"), 400, "bad-request"),
        (format!("GET /health HTTP/1.0\r\n{host}{host}"), 400, "bad-request"),
        (format!("GET /files HTTP/1.1\r\n{user}host: a b\r\n"), 400, "bad-request"),
        (format!("{foreign}{user}{host}"), 403, "foreign-caller"),
        (format!("{local}{user}host: evil.example\r\n"), 200, ""),
        (format!("GET /files HTTP/1.1\r\n{host}{twice}"), 400, "bad-request"),
        (format!("GET /files HTTP/1.1\r\n{host}"), 401, "missing-user"),
        (origin("origin: http://evil.example\r\n"), 400, "bad-request"),
        (format!("GET /ws HTTP/1.1\r\n{host}"), 426, "not-a-websocket"),
    ] {
        let mut client = RawClient::connect(app.address).await;
        client.write(format!("{head}\r\n")).await;
        let response = client.response().await;
        assert_eq!(response.status, status, "{head}");
        if status != 200 {
            assert_eq!(response.problem(), problem, "{head}");
        }
        assert_eq!(response.header("www-authenticate").is_some(), status == 401, "{head}");
        assert_eq!(response.header("connection") == Some("upgrade"), status == 426, "{head}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn server_works_with_a_low_open_file_limit() {
    let dir = tempfile::tempdir().unwrap();
    let [port] = free_ports();
    let command = format!(
        "ulimit -n 256; exec {} serve --port {port} --peer-port 0 --data-dir {}",
        env!("CARGO_BIN_EXE_grapevine"),
        dir.path().display()
    );
    let server = Process::shell(&command);
    server.wait_for_logs(&["open file limit too low: the open file limit of 256 allows", "Grapevine is ready"]);
    let address = ([127, 0, 0, 1], port).into();
    let mut halves = Vec::new();
    for _ in 0..250 {
        let mut half = RawClient::connect(address).await;
        half.write(format!("GET /health HTTP/1.1\r\nhost: 127.0.0.1:{port}\r\n")).await;
        halves.push(half);
    }
    for _ in 0..10 {
        let mut client = RawClient::connect(address).await;
        client.write(format!("GET /ready HTTP/1.1\r\nhost: 127.0.0.1:{port}\r\n\r\n")).await;
        let response = client.response().await;
        assert_eq!(response.status, 200);
        assert!(String::from_utf8_lossy(&response.body).contains("few_open_files"));
    }
    let client = reqwest::Client::new();
    let upload = client.post(format!("http://127.0.0.1:{port}/files")).header("x-user-id", "alice");
    assert_eq!(upload.multipart(form("file", "a", "x")).send().await.unwrap().status(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_right_after_startup_is_graceful() {
    for _ in 0..8 {
        let dir = tempfile::tempdir().unwrap();
        let args = ["serve", "--port", "0", "--peer-port", "0", "--peers", "3", "--data-dir"];
        let server = Process::start(&[&args[..], &[dir.path().to_str().unwrap()]].concat());
        server.wait_for_log("");
        assert!(server.terminate().success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn server_ignores_sighup() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["serve", "--port", "0", "--peer-port", "0", "--peers", "1", "--data-dir"];
    let server = Process::start(&[&args[..], &[dir.path().to_str().unwrap()]].concat());
    let ready = server.wait_for_log("Grapevine is ready: open ");
    server.signal(Signal::HUP);
    let url = ready.split("open ").nth(1).unwrap().replace("/ui/", "/health");
    assert_eq!(reqwest::get(url.trim()).await.unwrap().status(), 200);
    server.signal(Signal::INT);
    assert!(server.wait().success());
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn health_responds_with_two_thousand_open_sockets() {
        const SOCKETS: usize = 2_000;
        if rlimit::raise_limit() < 3 * SOCKETS as u64 {
            missing("a limit of 6,000 open files");
        }
        let app = App::start_limited(
            UPLOAD_MAX,
            Limits { connections: 500, connections_per_address: 500, ..Limits::default() },
        )
        .await;
        let mut sockets = Vec::new();
        for n in 0..SOCKETS {
            let mut socket = RawClient::connect(app.address).await;
            // Half of the sockets send a partial request head.
            if n % 2 == 0 {
                socket.write("GET / HTTP/1.1\r\nhost:").await;
            }
            sockets.push(socket);
        }
        assert_eq!(health(&app).await.status, 200);
        // The oldest connections were evicted.
        for socket in sockets.iter_mut().take(SOCKETS - 500) {
            socket.wait_for_close(TIMEOUT).await;
        }
        let newest = sockets.last_mut().unwrap();
        newest.write(format!("{}\r\n", head(&app, "GET /health"))).await;
        assert_eq!(newest.response().await.status, 200, "the newest connection must be served");
    }

    #[tokio::test]
    async fn incomplete_heads_and_idle_connections_time_out() {
        let limits = Limits { head_time: SHORT_TIMEOUT, idle_time: SHORT_TIMEOUT * 2, ..Limits::default() };
        let app = App::start_limited(UPLOAD_MAX, limits).await;
        let mut silent = RawClient::connect(app.address).await;
        let mut half = RawClient::connect(app.address).await;
        half.write("GET /health HT").await;
        assert!(silent.wait_for_close(TIMEOUT).await.is_empty() && half.wait_for_close(TIMEOUT).await.is_empty());
        let mut dripping = RawClient::connect(app.address).await;
        let drip = async {
            // Writes fail once the server closes the connection.
            while dripping.0.write_all(b"x").await.is_ok() {
                tokio::time::sleep(SHORT_TIMEOUT / 10).await;
            }
        };
        timeout(TIMEOUT, drip).await.expect("a trickled request head never timed out");
        let mut kept = RawClient::connect(app.address).await;
        for _ in 0..2 {
            kept.write(format!("{}\r\n", head(&app, "GET /health"))).await;
            assert_eq!(kept.response().await.status, 200);
        }
        assert_eq!(kept.wait_for_close(TIMEOUT).await.len(), 0);
    }

    #[tokio::test]
    async fn stalled_download_is_closed() {
        let limits = Limits { stall_time: SHORT_TIMEOUT, ..Limits::default() };
        let app = App::start_limited(64 << 20, limits).await;
        // Larger than the socket buffers of both ends.
        let file = app.upload("alice", "a", vec![7; 32 << 20]).await;
        let mut reader = RawClient::connect(app.address).await;
        reader.write(format!("{}\r\n", head(&app, &format!("GET /files/{}", file.id)))).await;
        tokio::time::sleep(SHORT_TIMEOUT * 3).await;
        let got = reader.wait_for_close(TIMEOUT).await;
        assert!(got.starts_with(b"HTTP/1.1 200") && got.len() < 32 << 20, "received {} bytes", got.len());
        let whole = app.get("alice", &format!("/files/{}", file.id)).await.bytes().await.unwrap();
        assert_eq!(whole.len(), 32 << 20, "an active download must complete");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restart_with_linked_peers_logs_no_warnings() {
        let dir = tempfile::tempdir().unwrap();
        let [port, first, second, third] = free_ports();
        let peer_port = [first, second, third].into_iter().min().unwrap();
        let (port, peer_port) = (port.to_string(), peer_port.to_string());
        let args = ["serve", "--port", &port, "--peer-port", &peer_port, "--peers", "3", "--data-dir"];
        for _ in 0..10 {
            let server = Process::start(&[&args[..], &[dir.path().to_str().unwrap()]].concat());
            server.wait_for_logs(&["[Bridge] forwarding to", "Grapevine is ready"]);
            let (status, output) = server.stop();
            let warnings: Vec<String> = output.into_iter().filter(|line| line.contains("WARN")).collect();
            assert!(status.success());
            assert!(warnings.iter().all(|line| line.contains("trying the next port")), "{warnings:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn shutdown_while_opening_catalogue_is_graceful() {
        let dir = tempfile::tempdir().unwrap();
        let catalogue = rusqlite::Connection::open(dir.path().join("grapevine.db")).unwrap();
        // This lock blocks the server while it opens the catalogue.
        catalogue.execute_batch("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; CREATE TABLE t (x)").unwrap();
        let args = ["serve", "--port", "0", "--peer-port", "0", "--data-dir", dir.path().to_str().unwrap()];
        let server = Process::start(&args);
        eventually("the data directory is locked", async || dir.path().join("lock").exists()).await;
        assert!(server.terminate().success());
    }
}
