//! External damage to the data directory, at run time and between runs. The server must report it and must not lose
//! acknowledged data while handling it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use futures_util::StreamExt as _;
use grapevine_base::events::Hub;
use grapevine_base::log_lines::Line;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::{Store, StoreConfig};
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::app::{App, UPLOAD_MAX, assert_problem, form};

/// A file size that spans several download blocks.
const LARGE: usize = 700_000;

/// Damages or obstructs the blob at a path.
type Obstacle = fn(&Path);

fn blob_path(dir: &Path, bytes: impl AsRef<[u8]>) -> PathBuf {
    dir.join("contents").join(blake3::hash(bytes.as_ref()).to_hex().as_str())
}

async fn open(dir: &Path) -> Result<Store, StoreError> {
    Store::open(dir, StoreConfig::default(), Hub::new(10, true)).await
}

async fn upload_many(app: &App, range: std::ops::Range<u32>) {
    for n in range {
        app.upload("alice", &"y".repeat(90), n.to_string()).await;
    }
}

/// Returns the readiness flag and condition names from `/ready`.
async fn conditions(app: &App) -> (bool, Vec<String>) {
    let ready: Value = app.request(Method::GET, "/ready").send().await.unwrap().json().await.unwrap();
    let names = ready["conditions"].as_array().unwrap().iter();
    (ready["ready"] == true, names.map(|condition| condition["name"].as_str().unwrap().to_owned()).collect())
}

/// Runs `grapevine` and returns its exit code and combined output.
fn grapevine(args: &[&str]) -> (i32, String) {
    let done = Command::new(env!("CARGO_BIN_EXE_grapevine")).args(args).output().unwrap();
    let output = [done.stdout, done.stderr].concat();
    (done.status.code().unwrap(), String::from_utf8(output).unwrap())
}

/// Returns a crashed data directory whose last uploads exist only in the WAL, and an older copy of its catalogue.
async fn crashed() -> (TempDir, Vec<u8>) {
    let (dir, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let stop = async |app: App| app.state.store.close(TIMEOUT).await;
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    upload_many(&app, 0..20).await;
    stop(app).await;
    let old = fs::read(dir.path().join("grapevine.db")).unwrap();
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    upload_many(&app, 20..100).await;
    stop(app).await;
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    upload_many(&app, 100..103).await;
    for file in ["grapevine.db", "grapevine.db-wal"] {
        fs::copy(dir.path().join(file), crashed.path().join(file)).unwrap();
    }
    fs::rename(dir.path().join("contents"), crashed.path().join("contents")).unwrap();
    (crashed, old)
}

#[tokio::test]
async fn wal_from_another_catalogue_state_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let (catalogue, log) = (dir.path().join("grapevine.db"), dir.path().join("grapevine.db-wal"));
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    upload_many(&app, 0..20).await;
    let path = format!("/files/{}", app.upload("alice", "a", "one").await.id);
    app.state.store.close(TIMEOUT).await;
    let old = fs::read(&catalogue).unwrap();
    let rename = async |app: &App, version: u32| {
        let replaced = app.put("alice", &path[7..], &format!("\"{version}\""), "one").send().await.unwrap();
        assert_eq!(replaced.status(), 200);
    };
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    rename(&app, 1).await;
    app.state.store.close(TIMEOUT).await;
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    rename(&app, 2).await;
    let (crashed, its_log) = (fs::read(&catalogue).unwrap(), fs::read(&log).unwrap());
    app.state.store.close(TIMEOUT).await;
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    rename(&app, 3).await;
    app.state.store.close(TIMEOUT).await;
    let new = fs::read(&catalogue).unwrap();
    drop(app);

    for (bytes, reason) in [(&old, "is older than its write-ahead log"), (&new, "is newer than its write-ahead log")] {
        fs::write(&catalogue, bytes).unwrap();
        fs::write(&log, &its_log).unwrap();
        let (code, output) = grapevine(&["fsck", "--data-dir", dir.path().to_str().unwrap()]);
        assert!(code == 1 && output.contains(reason), "{code}: {output}");
        let args = ["serve", "--port", "0", "--peers", "0", "--data-dir", dir.path().to_str().unwrap()];
        let (code, output) = grapevine(&args);
        assert!(code == 2 && output.lines().count() == 1 && output.contains(reason), "{code}: {output}");
        assert!(
            fs::read(&catalogue).unwrap() == *bytes && fs::read(&log).unwrap() == its_log,
            "the catalogue or WAL was modified"
        );
    }
    // The WAL is accepted with its own catalogue. Without a WAL, any copy opens.
    fs::write(&catalogue, crashed).unwrap();
    let newest = async || {
        let app = App::start_in(dir.path(), UPLOAD_MAX).await;
        let meta: Value = app.get("alice", &format!("{path}/meta")).await.json().await.unwrap();
        app.state.store.close(TIMEOUT).await;
        meta["version"].as_u64().unwrap()
    };
    assert_eq!(newest().await, 3);
    for (bytes, version) in [(old, 1), (new, 4)] {
        fs::write(&catalogue, bytes).unwrap();
        assert_eq!(newest().await, version);
    }
}

#[tokio::test]
async fn idempotent_retry_repairs_the_blob() {
    let app = App::start().await;
    let upload = async || {
        let upload = app.request_as("alice", Method::POST, "/files").header("idempotency-key", "k");
        upload.multipart(form("uploaded", "a", "precious")).send().await.unwrap()
    };
    let uploaded = async || {
        let response = upload().await;
        assert_eq!(response.status(), 201);
        response.headers()["location"].to_str().unwrap().to_owned()
    };
    let harms: [Obstacle; 3] = [
        |path| fs::remove_file(path).unwrap(),
        // Same length, so the corruption is still undetected.
        |path| fs::write(path, "PRECIOUS").unwrap(),
        |path| fs::write(path, "p").unwrap(),
    ];
    let path = uploaded().await;
    for harm in harms {
        harm(&blob_path(&app.dir, "precious"));
        assert_eq!(uploaded().await, path);
        assert_eq!(app.get("alice", &path).await.text().await.unwrap(), "precious");
    }
    // A retry does not resurrect a deleted file.
    app.request_as("alice", Method::DELETE, &path).header("if-match", "*").send().await.unwrap();
    assert_problem(upload().await, 410, "key-spent").await;
    assert_eq!(app.contents().0, Vec::<String>::new());
}

fn make_pipe(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

const OBSTACLES: [Obstacle; 4] = [
    |path| fs::create_dir(path).unwrap(),
    make_pipe,
    |path| std::os::unix::fs::symlink(path, path).unwrap(),
    |path| std::os::unix::fs::symlink("/dev/zero", path).unwrap(),
];

#[tokio::test]
async fn non_regular_blob_is_quarantined_on_reupload() {
    let app = App::start().await;
    for (n, obstacle) in (1..).zip(OBSTACLES) {
        let bytes = format!("content {n}");
        let file = app.upload("alice", "a", bytes.clone()).await;
        let (path, place) = (format!("/files/{}", file.id), blob_path(&app.dir, &bytes));
        fs::remove_file(&place).unwrap();
        obstacle(&place);
        assert_problem(app.get("alice", &path).await, 500, "bad-content").await;
        app.upload("bob", "b", bytes.clone()).await;
        assert_eq!(app.get("alice", &path).await.text().await.unwrap(), bytes);
        assert_eq!(fs::read_dir(app.dir.join("contents/lost")).unwrap().count(), n);
    }
}

#[tokio::test]
async fn fsck_reports_every_obstructed_path() {
    let dir = tempfile::tempdir().unwrap();
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    for n in 0..OBSTACLES.len() {
        app.upload("alice", "name of a file", n.to_string()).await;
    }
    app.state.store.close(TIMEOUT).await;
    for (n, obstacle) in OBSTACLES.iter().enumerate() {
        let place = blob_path(dir.path(), n.to_string());
        fs::remove_file(&place).unwrap();
        obstacle(&place);
    }
    fs::create_dir_all(dir.path().join("peers/1/peer.sqlite")).unwrap();
    fs::write(dir.path().join("peers/2"), "").unwrap();
    fs::create_dir(dir.path().join("contents/tmp/x")).unwrap();
    fs::write(dir.path().join("contents/lost"), "").unwrap();
    let data = dir.path().to_str().unwrap();
    let named = ["peers/1/peer.sqlite: ", "peers/2: ", "contents/tmp/x: ", "contents/lost: "];
    let places = (0..OBSTACLES.len()).map(|n| blob_path(dir.path(), n.to_string()).display().to_string());
    let places: Vec<String> = places.chain(named.map(|name| dir.path().join(name).display().to_string())).collect();
    let (code, output) = grapevine(&["fsck", "--data-dir", data]);
    for place in &places {
        assert!(output.lines().any(|line| line.starts_with(place)), "{place}: {output}");
    }
    assert!(
        code == 1 && output.contains("8 problems found, 0 repaired") && output.contains("name of a file"),
        "{output}"
    );
    assert!(output.ends_with("; try --repair\n"), "{output}");
    let (code, output) = grapevine(&["fsck", "--repair", "--data-dir", data]);
    assert!(code == 1 && output.contains("8 problems found, 3 repaired"), "{output}");
    // The remaining faults cannot be repaired.
    let (code, output) = grapevine(&["fsck", "--data-dir", data]);
    assert!(code == 1 && output.ends_with("grapevine: error: found 5 problems\n"), "{output}");
}

#[tokio::test]
async fn startup_renames_or_skips_stray_entries() {
    let dir = tempfile::tempdir().unwrap();
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    let kept = app.upload("alice", "a", "kept").await;
    app.state.store.close(TIMEOUT).await;
    fs::create_dir(dir.path().join("contents/tmp/x")).unwrap();
    fs::write(dir.path().join("contents/lost"), "a note").unwrap();
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    assert_eq!(app.get("alice", &format!("/files/{}", kept.id)).await.text().await.unwrap(), "kept");
    assert_eq!(fs::read(dir.path().join("contents/lost.1")).unwrap(), b"a note");
    assert_eq!(
        app.request_as("alice", Method::DELETE, &format!("/files/{}", kept.id))
            .header("if-match", "*")
            .send()
            .await
            .unwrap()
            .status(),
        204
    );
}

#[tokio::test]
async fn stale_reader_does_not_mark_repaired_blob_corrupt() {
    let app = App::start().await;
    let bytes: Vec<u8> = (0..LARGE).map(|n| u8::try_from(n % 251).unwrap()).collect();
    let file = app.upload("alice", "a", bytes.clone()).await;
    let store = app.state.store.clone();
    let record = store.file(file.id.parse().unwrap(), "alice".parse().unwrap(), None).await.unwrap();
    let mut harmed = bytes.clone();
    harmed[LARGE / 2] ^= 1;
    fs::write(blob_path(&app.dir, &bytes), harmed).unwrap();
    let slow = store.open_content(&record, 0..record.size_bytes).await.unwrap();
    app.upload("bob", "b", bytes.clone()).await;
    let (reporting, reported) = (store.clone(), record.clone());
    let blocks: Vec<_> = slow.into_blocks(move |error| reporting.report_content(&reported, error)).collect().await;
    assert!(blocks.last().unwrap().is_err());
    assert_eq!(conditions(&app).await, (true, vec![]));
    assert_eq!(app.get("alice", &format!("/files/{}", file.id)).await.bytes().await.unwrap(), bytes);
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn failed_start_preserves_mismatched_wal() {
        let (dir, old) = crashed().await;
        let (catalogue, log) = (dir.path().join("grapevine.db"), dir.path().join("grapevine.db-wal"));
        let (right, written) = (fs::read(&catalogue).unwrap(), fs::read(&log).unwrap());
        fs::write(&catalogue, &old).unwrap();
        for _ in 0..2 {
            let opened = open(dir.path()).await;
            assert!(matches!(opened, Err(StoreError::DamagedCatalogue { .. })), "{opened:?}");
            let (code, output) = grapevine(&["fsck", "--data-dir", dir.path().to_str().unwrap()]);
            assert_eq!(code, 1, "{output}");
            assert!(fs::read(&catalogue).unwrap() == old && fs::read(&log).unwrap() == written);
        }
        // `SQLite` would delete the WAL of an empty database file.
        fs::write(&catalogue, "").unwrap();
        let opened = open(dir.path()).await;
        assert!(matches!(opened, Err(StoreError::EmptyCatalogue { .. })), "{opened:?}");
        let (code, output) = grapevine(&["fsck", "--data-dir", dir.path().to_str().unwrap()]);
        assert!(code == 1 && output.contains("a write-ahead log exists"), "{output}");
        assert!(fs::read(&log).unwrap() == written);
        fs::write(&catalogue, right).unwrap();
        let store = open(dir.path()).await.unwrap();
        assert_eq!(store.list("alice".parse().unwrap(), None, 500).await.unwrap().len(), 103);
    }

    #[tokio::test]
    async fn displaced_catalogue_blocks_writes_and_is_reported() {
        let app = App::start().await;
        let kept = app.upload("alice", "a", "kept").await;
        for name in ["grapevine.db", "grapevine.db-wal"] {
            let (file, away) = (app.dir.join(name), app.dir.join("away"));
            fs::rename(&file, &away).unwrap();
            for replace in [false, true] {
                if replace {
                    fs::copy(&away, &file).unwrap();
                }
                let upload = app.request_as("alice", Method::POST, "/files").multipart(form("uploaded", "a", "late"));
                assert_problem(upload.send().await.unwrap(), 503, "catalogue-displaced").await;
                eventually("the condition is raised", async || {
                    conditions(&app).await == (false, vec!["catalogue_displaced".to_owned()])
                })
                .await;
                let path = format!("/files/{}", kept.id);
                assert_eq!(app.get("alice", &path).await.text().await.unwrap(), "kept");
            }
            // Moving the original file back recovers without loss.
            fs::rename(&away, &file).unwrap();
            eventually("the condition clears", async || conditions(&app).await == (true, vec![])).await;
            app.upload("alice", name, name).await;
        }
        app.state.store.close(TIMEOUT).await;
        let store = open(&app.dir).await.unwrap();
        assert_eq!(store.list("alice".parse().unwrap(), None, 10).await.unwrap().len(), 3);
    }

    #[tokio::test]
    async fn removing_lock_file_does_not_admit_a_second_server() {
        let dir = tempfile::tempdir().unwrap();
        let args = ["serve", "--port", "0", "--peers", "0", "--data-dir", dir.path().to_str().unwrap()];
        let server = Process::start(&args);
        server.wait_for_log(Line::Ready(None));
        fs::remove_file(dir.path().join("lock")).unwrap();
        server.wait_for_log("lock file moved or replaced: ");
        let (code, output) = grapevine(&args);
        assert!(code == 2 && output.contains("in use"), "{code}: {output}");
        assert!(server.terminate().success());
    }
}
