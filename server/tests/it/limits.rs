//! Upload size and memory limits, and `Host` and `Origin` checks.

use std::process::Command;

use bytes::Bytes;
use futures_util::stream;
use reqwest::multipart::{Form, Part};
use reqwest::{Body, Method};

use crate::support::app::{App, UPLOAD_MAX, assert_problem, form};
use crate::support::rerun::rerun_current_test;

/// Builds a streamed upload without `Content-Length`.
fn streamed(bytes: u64) -> Form {
    const PIECE: usize = 16 * 1024;
    let pieces = (0..bytes.div_ceil(PIECE as u64)).map(|_| Ok::<_, std::io::Error>(Bytes::from_static(&[7; PIECE])));
    Form::new().part("uploaded", Part::stream(Body::wrap_stream(stream::iter(pieces))).file_name("large"))
}

#[tokio::test]
async fn oversized_upload_is_rejected_and_stores_nothing() {
    let app = App::start().await;
    let post = |form| app.request_as("alice", Method::POST, "/files").multipart(form).send();
    let largest = usize::try_from(UPLOAD_MAX).unwrap();
    assert_problem(post(form("uploaded", "a", vec![0; largest * 3])).await.unwrap(), 413, "too-large").await;
    assert_problem(post(form("uploaded", "a", vec![0; largest + 1])).await.unwrap(), 413, "too-large").await;
    assert_problem(post(streamed(UPLOAD_MAX * 3)).await.unwrap(), 413, "too-large").await;
    app.assert_store_empty().await;
    assert_eq!(post(form("uploaded", "a", vec![0; largest])).await.unwrap().status(), 201);
}

/// Peak resident memory of this process, in KiB.
fn peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

/// Environment variable that marks the child process.
const CHILD_VAR: &str = "GRAPEVINE_TEST_ALONE";

async fn measure_large_upload() {
    const SIZE: u64 = 512 << 20;
    let dir = tempfile::tempdir().unwrap();
    let app = App::start_in(dir.path(), SIZE).await;
    app.upload("alice", "warm", "up").await;
    let before = peak_kib();
    let response = app.request_as("alice", Method::POST, "/files").multipart(streamed(SIZE)).send().await.unwrap();
    assert_eq!(response.status(), 201);
    let rise = peak_kib() - before;
    eprintln!("uploading 512 MiB raised peak memory by {rise} KiB, including the client");
    // The budget is 32 MiB for any file size.
    assert!(rise < 32 * 1024, "{rise} KiB");
}

#[tokio::test]
async fn foreign_hosts_and_origins_are_rejected() {
    let app = App::start().await;
    let with = |method: Method, headers: &[(&str, &str)]| {
        let call = app.request_as("alice", method, "/peers");
        headers.iter().fold(call, |call, (name, value)| call.header(*name, *value)).send()
    };
    let own = format!("http://{}", app.address);
    assert_problem(with(Method::GET, &[("host", "evil.example")]).await.unwrap(), 403, "foreign-caller").await;
    assert_problem(with(Method::GET, &[("host", "127.0.0.1.evil.example")]).await.unwrap(), 403, "foreign-caller")
        .await;
    for local in ["localhost:1", "127.0.0.7", "[::1]:80", "friend.example"] {
        assert_eq!(with(Method::GET, &[("host", local)]).await.unwrap().status(), 200, "{local}");
    }
    for foreign in ["http://evil.example", "null", "http://127.0.0.1:1"] {
        assert_problem(with(Method::POST, &[("origin", foreign)]).await.unwrap(), 403, "foreign-caller").await;
        assert_eq!(with(Method::GET, &[("origin", foreign)]).await.unwrap().status(), 200);
        let ws = app.request(Method::GET, "/ws").header("origin", foreign).send().await.unwrap();
        assert_problem(ws, 403, "foreign-caller").await;
    }
    assert_problem(
        app.request(Method::GET, "/ws").header("origin", &own).send().await.unwrap(),
        426,
        "not-a-websocket",
    )
    .await;
    for friend in [own.as_str(), "https://friend.example", "http://friend.example:8080"] {
        let form = form("uploaded", "a", "x");
        let upload = app.request_as("alice", Method::POST, "/files").header("origin", friend).multipart(form);
        assert_eq!(upload.send().await.unwrap().status(), 201);
    }
}

mod slow {
    use super::*;

    #[test]
    fn large_upload_is_not_buffered_in_memory() {
        if std::env::var_os(CHILD_VAR).is_some() {
            return tokio::runtime::Runtime::new().unwrap().block_on(measure_large_upload());
        }
        // Use a child process so that the memory of other tests is not counted.
        rerun_current_test(Command::new(std::env::current_exe().unwrap()).env(CHILD_VAR, "1"));
    }
}
