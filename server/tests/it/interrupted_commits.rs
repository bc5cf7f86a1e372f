//! Writes that an I/O error or SIGKILL interrupts lose no blob, leave none behind and raise no false alarm.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use grapevine_blob::listing::hashes_in;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::process::grapevine;
use grapevine_testbed::wait::eventually;
use reqwest::{Method, Response};
use serde_json::Value;
use shared::wire::rest::FileOut;
use tempfile::TempDir;

use crate::support::app::{assert_problem, form};

/// Each write, with the contents of all files if it takes effect.
const WRITES: [(Method, &[&str]); 3] =
    [(Method::POST, &["new", "old"]), (Method::PUT, &["new"]), (Method::DELETE, &[])];

/// A server that stores the file `old` and keeps no former versions.
struct Server {
    fleet: Fleet,
    file: FileOut,
    scratch: TempDir,
}

impl Server {
    async fn start() -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let library = scratch.path().join("fault.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/interrupted_commits/fsync_fault.c");
        let control = format!("-DCONTROL=\"{}/fault\"", scratch.path().display());
        let compiled = Command::new("cc").args(["-shared", "-fPIC", &control, source, "-o"]).arg(&library).status();
        assert!(compiled.unwrap().success());
        let mut fleet = Fleet::cluster(1, &["--keep-versions", "1"]);
        fleet.server.stop();
        fs::copy(fleet.server.dir().join("grapevine.db"), scratch.path().join("backup")).unwrap();
        fleet.server.restart_preloading(&library);
        let file = fleet.upload("a", b"old").await;
        // Otherwise, the fault could hit the relay's commit.
        fleet.wait_for("/ready", |ready: &Value| ready["outbox"] == 0).await;
        Self { fleet, file, scratch }
    }

    fn inject(&self, fault: &str) {
        symlink(fault, self.scratch.path().join("fault")).unwrap();
    }

    async fn write(&self, method: Method) -> reqwest::Result<Response> {
        let path = if method == Method::POST { "/files".to_owned() } else { format!("/files/{}", self.file.id) };
        self.fleet.request(method, &path).header("If-Match", "*").multipart(form("uploaded", "a", "new")).send().await
    }

    async fn get(&self, path: &str) -> (u16, String) {
        let response = self.fleet.request(Method::GET, path).send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }

    fn blobs_in(&self, dir: &str) -> usize {
        hashes_in(&self.fleet.server.dir().join(dir)).unwrap().count()
    }

    fn assert_fsck(&self, flags: &[&str], expected: i32) {
        let args = [&["fsck", "--data-dir", self.fleet.server.dir().to_str().unwrap()], flags].concat();
        let (status, output, errors) = grapevine(&args);
        assert_eq!(status, expected, "{output}{errors}");
    }

    /// Checks the stopped server's data, restarts it, and returns the contents of its files.
    async fn restart_cleanly(&mut self) -> Vec<String> {
        self.assert_fsck(&[], 0);
        self.assert_fsck(&["--repair"], 0);
        self.fleet.server.restart();
        let (status, ready) = self.get("/ready").await;
        assert!(status == 200 && !ready.contains("_contents"), "{ready}");
        let mut contents = Vec::new();
        for file in self.fleet.get::<Vec<FileOut>>("/files").await {
            contents.push(self.get(&format!("/files/{}", file.id)).await.1);
        }
        assert_eq!(self.blobs_in("contents"), contents.len());
        contents
    }
}

#[tokio::test]
async fn stale_catalogue_quarantines_the_blobs_of_an_interrupted_write() {
    let mut server = Server::start().await;
    server.inject("kill grapevine.db-wal");
    server.write(Method::PUT).await.unwrap_err();
    server.fleet.server.kill();
    let dir = server.fleet.server.dir();
    fs::remove_file(dir.join("grapevine.db-wal")).unwrap();
    fs::copy(server.scratch.path().join("backup"), dir.join("grapevine.db")).unwrap();
    server.assert_fsck(&[], 1);
    server.fleet.server.restart();
    assert!(server.get("/ready").await.1.contains("lost_contents"));
    assert_eq!(server.blobs_in("contents/lost"), 2);
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn failed_commit_keeps_the_blobs_of_both_outcomes() {
        for (method, applied) in WRITES {
            let mut server = Server::start().await;
            server.inject("fail grapevine.db-wal");
            let blobs = if method == Method::DELETE { 1 } else { 2 };
            assert_problem(server.write(method).await.unwrap(), 503, "commit-failed").await;
            assert_eq!(server.blobs_in("contents"), blobs);
            server.fleet.server.kill();
            let contents = server.restart_cleanly().await;
            assert!(contents == applied || contents == ["old"], "{contents:?}");
        }
    }

    #[tokio::test]
    async fn failed_commit_is_settled_when_the_disk_recovers() {
        let mut server = Server::start().await;
        server.inject("fail grapevine.db-wal");
        for method in [Method::PUT, Method::PUT, Method::DELETE] {
            assert_problem(server.write(method).await.unwrap(), 503, "commit-failed").await;
            let (status, ready) = server.get("/ready").await;
            assert!(status == 503 && ready.contains("commit_failed"), "{ready}");
        }
        assert_eq!(server.get(&format!("/files/{}", server.file.id)).await.1, "old");
        assert_eq!(server.blobs_in("contents"), 2);
        fs::remove_file(server.scratch.path().join("fault")).unwrap();
        eventually("the rejected blob is deleted", async || server.blobs_in("contents") == 1).await;
        assert_eq!(server.get("/ready").await.0, 200);
        server.fleet.upload("b", b"later").await;
        server.fleet.server.kill();
        assert_eq!(server.restart_cleanly().await, ["later", "old"]);
    }

    #[tokio::test]
    async fn failed_sync_of_the_blob_directory_rolls_the_write_back() {
        let mut server = Server::start().await;
        server.inject("fail /contents");
        for method in [Method::POST, Method::PUT] {
            assert_problem(server.write(method).await.unwrap(), 503, "commit-failed").await;
            assert_eq!(server.blobs_in("contents"), 1);
        }
        fs::remove_file(server.scratch.path().join("fault")).unwrap();
        server.fleet.upload("b", b"later").await;
        server.fleet.server.kill();
        assert_eq!(server.restart_cleanly().await, ["later", "old"]);
    }

    #[tokio::test]
    async fn sigkill_around_a_commit_raises_no_alarm() {
        let before_commit = ("kill /contents", (Method::PUT, &["old"][..]));
        let after_commit = WRITES.map(|write| ("kill grapevine.db-wal", write));
        for (fault, (method, expected)) in after_commit.into_iter().chain([before_commit]) {
            let mut server = Server::start().await;
            server.inject(fault);
            server.write(method).await.unwrap_err();
            server.fleet.server.kill();
            assert_eq!(server.restart_cleanly().await, expected, "{fault}");
        }
    }
}
