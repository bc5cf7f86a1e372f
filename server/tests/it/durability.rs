//! Durability of acknowledged data when the catalogue or blobs are lost, replaced or corrupted.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use grapevine_base::events::Hub;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::{Store, StoreConfig};
use grapevine_testbed::process::{Process, grapevine};
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use rusqlite::Connection;
use serde_json::Value;
use shared::wire::queue::ChangeKind;
use tempfile::TempDir;

use crate::support::app::{App, UPLOAD_MAX, assert_problem};

/// Timeout for closing the store.
const LIMIT: Duration = Duration::from_secs(30);
/// A file size that spans several download blocks.
const LARGE: usize = 700_000;

/// Creates a cleanly closed data directory with one file per item of `contents`.
async fn data_with(contents: &[&str]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    for content in contents {
        app.upload("alice", "a", *content).await;
    }
    stop(app).await;
    dir
}

async fn stop(app: App) {
    app.state.store.close(LIMIT).await;
}

async fn open(dir: &Path, config: StoreConfig) -> Result<Store, StoreError> {
    Store::open(dir, config, Hub::new(10, true)).await
}

fn blob_path(dir: &Path, bytes: impl AsRef<[u8]>) -> PathBuf {
    dir.join("contents").join(blake3::hash(bytes.as_ref()).to_hex().as_str())
}

fn quarantine_path(dir: &Path, bytes: impl AsRef<[u8]>) -> PathBuf {
    dir.join("contents/lost").join(blake3::hash(bytes.as_ref()).to_hex().as_str())
}

/// Returns the readiness flag and condition names from `/ready`.
async fn conditions(app: &App) -> (bool, Vec<String>) {
    let ready: Value = app.request(Method::GET, "/ready").send().await.unwrap().json().await.unwrap();
    let names = ready["conditions"].as_array().unwrap().iter();
    (ready["ready"] == true, names.map(|condition| condition["name"].as_str().unwrap().to_owned()).collect())
}

/// Runs `grapevine` and returns its exit code, standard output and standard error.
#[tokio::test]
async fn startup_never_deletes_acknowledged_blobs() {
    let dir = data_with(&["kept"]).await;
    let (catalogue, copy) = (dir.path().join("grapevine.db"), dir.path().join("copy"));
    fs::rename(&catalogue, &copy).unwrap();
    let new = StoreConfig { new_catalogue: true, ..StoreConfig::default() };
    let app = App::start_with(dir.path(), UPLOAD_MAX, new).await;
    assert!(!blob_path(dir.path(), "kept").exists() && quarantine_path(dir.path(), "kept").exists());
    assert_eq!(conditions(&app).await, (true, vec!["lost_contents".to_owned()]));
    stop(app).await;
    // Restoring the catalogue brings its blobs back from quarantine.
    fs::rename(&copy, &catalogue).unwrap();
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    assert_eq!(app.contents().0.len(), 1);
    assert_eq!(conditions(&app).await, (true, vec![]));
    let files: Value = app.get("alice", "/files").await.json().await.unwrap();
    let path = format!("/files/{}", files[0]["id"].as_str().unwrap());
    assert_eq!(app.get("alice", &path).await.text().await.unwrap(), "kept");
}

#[tokio::test]
async fn older_catalogue_quarantines_unknown_blobs() {
    let dir = data_with(&["first"]).await;
    let (catalogue, copy) = (dir.path().join("grapevine.db"), dir.path().join("copy"));
    fs::copy(&catalogue, &copy).unwrap();
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    app.upload("alice", "a", "second").await;
    stop(app).await;
    fs::rename(&copy, &catalogue).unwrap();
    open(dir.path(), StoreConfig::default()).await.unwrap();
    assert!(blob_path(dir.path(), "first").exists());
    assert_eq!(fs::read(quarantine_path(dir.path(), "second")).unwrap(), b"second");
}

#[tokio::test]
async fn missing_catalogue_is_not_treated_as_a_first_start() {
    let refused = async |dir: &Path| {
        let opened = open(dir, StoreConfig::default()).await;
        assert!(
            matches!(opened, Err(StoreError::NoCatalogue { .. } | StoreError::EmptyCatalogue { .. })),
            "{opened:?}"
        );
    };
    let dir = data_with(&["kept"]).await;
    fs::remove_file(dir.path().join("grapevine.db")).unwrap();
    refused(dir.path()).await;
    // Losing the WAL can leave a database without tables.
    Connection::open(dir.path().join("grapevine.db")).unwrap().execute_batch("PRAGMA journal_mode = WAL").unwrap();
    assert_eq!(fs::metadata(dir.path().join("grapevine.db")).unwrap().len(), 4096);
    refused(dir.path()).await;
    assert!(blob_path(dir.path(), "kept").exists());
    let (code, _, output) =
        grapevine(&["serve", "--port", "0", "--peers", "0", "--data-dir", dir.path().to_str().unwrap()]);
    let lines: Vec<&str> = output.lines().collect();
    assert!(code == 2 && lines.len() == 1 && lines[0].contains("--new-catalogue"), "{code}: {output}");
    assert!(output.contains("grapevine.db is empty"), "the error must distinguish empty from missing: {output}");
    // Leftover peer state also shows that a catalogue existed.
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("peers/1")).unwrap();
    refused(dir.path()).await;
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("grapevine.db-wal"), "the last changes").unwrap();
    refused(dir.path()).await;
    let new = StoreConfig { new_catalogue: true, ..StoreConfig::default() };
    open(dir.path(), new).await.unwrap();
    assert_eq!(fs::read(dir.path().join("grapevine.db-wal.lost")).unwrap(), b"the last changes");
}

#[tokio::test]
async fn interrupted_removal_completes_and_spares_newer_blobs() {
    let dir = data_with(&["kept"]).await;
    let hash = |bytes: &str| blake3::hash(bytes.as_bytes()).to_hex().to_string();
    let remember = |bytes: &str, at_ms: i64| {
        let catalogue = Connection::open(dir.path().join("grapevine.db")).unwrap();
        catalogue.execute("INSERT INTO forgotten VALUES (?1, ?2)", (hash(bytes), at_ms)).unwrap();
    };
    let later = jiff::Timestamp::now().as_millisecond() + 60_000;
    for (bytes, at_ms) in [("deleted", later), ("deleted, and come again", 1), ("kept", later)] {
        fs::write(blob_path(dir.path(), bytes), bytes).unwrap();
        remember(bytes, at_ms);
    }
    let store = open(dir.path(), StoreConfig::default()).await.unwrap();
    assert!(!blob_path(dir.path(), "deleted").exists() && !quarantine_path(dir.path(), "deleted").exists());
    assert!(quarantine_path(dir.path(), "deleted, and come again").exists());
    assert!(blob_path(dir.path(), "kept").exists());
    store.close(LIMIT).await;
    let catalogue = Connection::open(dir.path().join("grapevine.db")).unwrap();
    let left: i64 = catalogue.query_row("SELECT count(*) FROM forgotten", [], |row| row.get(0)).unwrap();
    assert_eq!(left, 0);
}

#[tokio::test]
async fn corrupt_catalogue_is_rejected() {
    let refused = async |dir: &Path| {
        let opened = open(dir, StoreConfig::default()).await;
        assert!(matches!(opened, Err(StoreError::DamagedCatalogue { .. })), "{opened:?}");
    };
    let dir = data_with(&["kept"]).await;
    let catalogue = dir.path().join("grapevine.db");
    let whole = fs::read(&catalogue).unwrap();
    for first in (4096..whole.len() - 4 * 4096).step_by(4 * 4096) {
        let mut bytes = whole.clone();
        bytes[first..first + 4 * 4096].fill(0);
        fs::write(&catalogue, bytes).unwrap();
        refused(dir.path()).await;
    }
    fs::write(&catalogue, vec![7; 20_000]).unwrap();
    refused(dir.path()).await;
    fs::write(&catalogue, &whole).unwrap();
    Connection::open(&catalogue).unwrap().execute_batch("DROP TABLE shares").unwrap();
    refused(dir.path()).await;
    let (code, _, output) =
        grapevine(&["serve", "--port", "0", "--peers", "0", "--data-dir", dir.path().to_str().unwrap()]);
    assert!(code == 2 && output.lines().count() == 1 && output.contains("table shares is missing"), "{code}: {output}");
    assert!(blob_path(dir.path(), "kept").exists());
    fs::write(&catalogue, whole).unwrap();
    open(dir.path(), StoreConfig::default()).await.unwrap();
}

#[tokio::test]
async fn confirmed_rows_are_deleted_from_the_outbox() {
    let dir = data_with(&["one", "two"]).await;
    let store = open(dir.path(), StoreConfig::default()).await.unwrap();
    let rows = store.outbox_pending(0, 10).await.unwrap();
    store.outbox_sent(rows.iter().map(|row| row.message_id).collect()).await.unwrap();
    let catalogue = Connection::open(dir.path().join("grapevine.db")).unwrap();
    let left: i64 = catalogue.query_row("SELECT count(*) FROM outbox", [], |row| row.get(0)).unwrap();
    assert_eq!((rows.len(), left), (2, 0));
}

/// Starts a server process and returns it with its URL.
fn serve(dir: &Path) -> (Process, String) {
    let dir = dir.to_str().unwrap();
    let server = Process::start(&["serve", "--port", "0", "--peers", "2", "--peer-port", "0", "--data-dir", dir]);
    let line = server.wait_for_log(grapevine_base::log_lines::Line::Ready(None));
    let url = line.split_once("open ").unwrap().1.split_once("/ui/").unwrap().0.to_owned();
    (server, url)
}

fn databases(dir: &Path) -> Vec<PathBuf> {
    vec![dir.join("grapevine.db"), dir.join("peers/1/peer.sqlite"), dir.join("peers/2/peer.sqlite")]
}

#[tokio::test]
async fn corrupt_blob_is_never_served_and_reupload_repairs_it() {
    let app = App::start().await;
    let corrupt = |bytes: &[u8]| {
        let path = blob_path(&app.dir, bytes);
        let mut harmed = fs::read(&path).unwrap();
        let middle = harmed.len() / 2;
        harmed[middle..middle + 7].copy_from_slice(b"overwri");
        fs::write(path, harmed).unwrap();
    };
    let small = app.upload("alice", "a", "a small content").await;
    let path = format!("/files/{}", small.id);
    corrupt(b"a small content");
    let part = app.request_as("alice", Method::GET, &path).header("range", "bytes=0-1").send().await.unwrap();
    assert_problem(part, 500, "bad-content").await;
    assert_problem(app.get("alice", &path).await, 500, "bad-content").await;
    assert_eq!(conditions(&app).await, (true, vec!["bad_contents".to_owned()]));
    app.upload("bob", "b", "a small content").await;
    assert_eq!(app.get("alice", &path).await.text().await.unwrap(), "a small content");
    assert_eq!(conditions(&app).await, (true, vec![]));
    // In a large blob, corruption is detected mid-download. The response aborts before the bad block, and later
    // requests fail.
    let bytes: Vec<u8> = (0..LARGE).map(|n| u8::try_from(n % 251).unwrap()).collect();
    let large = app.upload("alice", "a", bytes.clone()).await;
    let path = format!("/files/{}", large.id);
    assert_eq!(app.get("alice", &path).await.bytes().await.unwrap(), bytes);
    corrupt(&bytes);
    let mut response = app.get("alice", &path).await;
    assert_eq!(response.status(), 200);
    let mut received = Vec::new();
    let ended = loop {
        match response.chunk().await {
            Ok(Some(more)) => received.extend(more),
            ended => break ended,
        }
    };
    // The received prefix is correct, so the client can resume.
    assert!(
        ended.is_err() && bytes.starts_with(&received) && received.len() < LARGE / 2,
        "received {} bytes",
        received.len()
    );
    assert_problem(app.get("alice", &path).await, 500, "bad-content").await;
    let part = app.request_as("alice", Method::GET, &path).header("range", "bytes=0-9").send().await.unwrap();
    assert_problem(part, 500, "bad-content").await;
    assert_eq!(conditions(&app).await.1, ["bad_contents"]);
    // Range requests detect corruption too.
    let other = [&bytes[..], b"."].concat();
    let parted = format!("/files/{}", app.upload("alice", "a", other.clone()).await.id);
    corrupt(&other);
    let part = |range: &str| app.request_as("alice", Method::GET, &parted).header("range", range.to_owned()).send();
    assert_eq!(part("bytes=1000-1002").await.unwrap().bytes().await.unwrap(), bytes[1000..1003]);
    assert_problem(part(&format!("bytes={}-", LARGE / 2)).await.unwrap(), 500, "bad-content").await;
    app.upload("alice", "a", other).await;
    // Deleting the file clears the condition.
    let delete = app.request_as("alice", Method::DELETE, &path).header("if-match", "*").send().await.unwrap();
    assert_eq!(delete.status(), 204);
    assert_eq!(conditions(&app).await.1, Vec::<String>::new());
}

#[tokio::test]
async fn missing_or_truncated_blob_returns_500() {
    let app = App::start().await;
    let (short, missing) = (app.upload("alice", "a", "0123456789").await, app.upload("alice", "a", "abcdef").await);
    fs::write(blob_path(&app.dir, "0123456789"), "0123").unwrap();
    fs::remove_file(blob_path(&app.dir, "abcdef")).unwrap();
    let part = app.request_as("alice", Method::GET, &format!("/files/{}", short.id)).header("range", "bytes=0-1");
    assert_problem(part.send().await.unwrap(), 500, "bad-content").await;
    assert_problem(app.get("alice", &format!("/files/{}", missing.id)).await, 500, "bad-content").await;
    assert_eq!(conditions(&app).await.1, ["bad_contents"]);
    for (file, bytes) in [(&short, "0123456789"), (&missing, "abcdef")] {
        app.upload("bob", "b", bytes).await;
        assert_eq!(app.get("alice", &format!("/files/{}", file.id)).await.text().await.unwrap(), bytes);
    }
    assert_eq!(conditions(&app).await.1, Vec::<String>::new());
}

#[tokio::test]
async fn missing_blobs_are_reported_at_startup() {
    let dir = data_with(&["kept", "missing", "cut"]).await;
    fs::remove_file(blob_path(dir.path(), "missing")).unwrap();
    fs::write(blob_path(dir.path(), "cut"), "c").unwrap();
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    eventually("the condition is raised", async || conditions(&app).await.1 == ["bad_contents"]).await;
    let ready: Value = app.request(Method::GET, "/ready").send().await.unwrap().json().await.unwrap();
    eventually("both blobs are counted", async || {
        let ready: Value = app.request(Method::GET, "/ready").send().await.unwrap().json().await.unwrap();
        ready["conditions"][0]["detail"].as_str().unwrap().starts_with("2 blobs")
    })
    .await;
    assert_eq!(ready["ready"], true);
}

#[tokio::test]
async fn fsck_reports_and_repairs_faults() {
    let dir = data_with(&["whole", "damaged", "missing", "mislaid"]).await;
    let fsck = |more: &[&str]| {
        let (code, output, _) = grapevine(&[&["fsck", "--data-dir", dir.path().to_str().unwrap()], more].concat());
        (code, output.lines().map(str::to_owned).collect::<Vec<_>>())
    };
    let entries = || fs::read_dir(dir.path()).unwrap().count();
    let before = entries();
    assert_eq!(fsck(&[]), (0, vec!["4 blobs checked; 0 problems found, 0 repaired".to_owned()]));
    assert_eq!(entries() - before, 1, "fsck must create only the lock file");
    fs::write(blob_path(dir.path(), "damaged"), "DAMAGED").unwrap();
    fs::remove_file(blob_path(dir.path(), "missing")).unwrap();
    fs::create_dir_all(dir.path().join("contents/lost")).unwrap();
    fs::rename(blob_path(dir.path(), "mislaid"), quarantine_path(dir.path(), "mislaid")).unwrap();
    fs::write(blob_path(dir.path(), "unknown"), "unknown").unwrap();
    fs::write(dir.path().join("contents/tmp/.tmpAbc"), "half").unwrap();
    fs::create_dir_all(dir.path().join("peers/1")).unwrap();
    fs::write(dir.path().join("peers/1/peer.sqlite"), vec![7; 20_000]).unwrap();
    let has = |output: &[String], path: &Path, text: &str| {
        let path = path.to_str().unwrap();
        assert!(output.iter().any(|line| line.starts_with(path) && line.contains(text)), "{path} {text}: {output:#?}");
    };
    for _ in 0..2 {
        let (code, output) = fsck(&[]);
        assert_eq!((code, output.last().unwrap().as_str()), (1, "5 blobs checked; 5 problems found, 0 repaired"));
        has(&output, &blob_path(dir.path(), "damaged"), "blob does not match its hash");
        has(&output, &blob_path(dir.path(), "missing"), "blob not found");
        has(&output, &blob_path(dir.path(), "mislaid"), "an intact copy exists at");
        has(&output, &blob_path(dir.path(), "unknown"), "not referenced by any file");
        has(&output, &dir.path().join("contents/tmp/.tmpAbc"), "interrupted");
        has(&output, &dir.path().join("peers/1/peer.sqlite"), "not a database");
    }
    let (code, output) = fsck(&["--repair"]);
    // The corrupt, missing and unreferenced blobs still count as faults.
    assert_eq!(code, 1, "{output:#?}");
    assert_eq!(fs::read_to_string(blob_path(dir.path(), "mislaid")).unwrap(), "mislaid");
    assert_eq!(fs::read_to_string(quarantine_path(dir.path(), "unknown")).unwrap(), "unknown");
    let damaged = blake3::hash(b"damaged").to_hex().to_string();
    assert_eq!(fs::read_to_string(dir.path().join("contents/damaged").join(damaged)).unwrap(), "DAMAGED");
    assert!(dir.path().join("peers/1/peer.sqlite.damaged-1").exists());
    assert!(!dir.path().join("contents/tmp/.tmpAbc").exists());
    let app = App::start_in(dir.path(), UPLOAD_MAX).await;
    let (code, _, output) = grapevine(&["fsck", "--data-dir", "/nowhere"]);
    assert!(code == 2 && output.contains("data directory") && output.contains("does not exist"), "{code}: {output}");
    app.upload("alice", "a", "damaged").await;
    app.upload("alice", "a", "missing").await;
    stop(app).await;
    fs::remove_file(quarantine_path(dir.path(), "unknown")).unwrap();
    assert_eq!(fsck(&[]).0, 0);
    // Without a catalogue, blobs are verified against the hashes in their names.
    fs::remove_file(dir.path().join("grapevine.db")).unwrap();
    let (code, output) = fsck(&[]);
    has(&output, &dir.path().join("grapevine.db"), "the catalogue is missing");
    assert_eq!((code, output.last().unwrap().as_str()), (1, "4 blobs checked; 1 problem found, 0 repaired"));
}

#[tokio::test]
async fn republish_queues_latest_versions_again() {
    let app = App::start().await;
    let store = &app.state.store;
    let (kept, gone) = (app.upload("alice", "a", "one").await, app.upload("alice", "b", "two").await);
    assert_eq!(app.put("alice", &kept.id, "*", "three").send().await.unwrap().status(), 200);
    let delete = app.request_as("alice", Method::DELETE, &format!("/files/{}", gone.id)).header("if-match", "*");
    assert_eq!(delete.send().await.unwrap().status(), 204);
    let first = store.outbox_pending(0, 10).await.unwrap();
    store.outbox_sent(first.iter().map(|row| row.message_id).collect()).await.unwrap();
    let mut changes = store.outbox_changes();
    changes.mark_unchanged();
    let url = format!("http://{}", app.address);
    let (code, output, stderr) = tokio::task::spawn_blocking(move || grapevine(&["republish", &url])).await.unwrap();
    assert_eq!((code, output.as_str()), (0, "2 versions queued for republishing\n"), "{stderr}");
    assert!(changes.has_changed().unwrap());
    let again = store.outbox_pending(0, 10).await.unwrap();
    let events = |kind| again.iter().find(|row| row.event.event == kind).unwrap();
    for (kind, was) in [(ChangeKind::Updated, &first[2]), (ChangeKind::Deleted, &first[3])] {
        assert_eq!(events(kind).event, was.event);
        assert_ne!(events(kind).message_id, was.message_id, "the bridge would drop a repeated message ID");
    }
    let post = |query: &str| app.request(Method::POST, &format!("/republish?{query}")).send();
    let later = post("since=2100-01-01T00:00:00Z").await.unwrap();
    assert_eq!((later.status().as_u16(), later.text().await.unwrap()), (202, "{\"versions\":0}".to_owned()));
    assert_problem(post("since=yesterday").await.unwrap(), 422, "invalid").await;
    assert_problem(post("until=x").await.unwrap(), 422, "invalid").await;
    let nobody = tokio::task::spawn_blocking(|| grapevine(&["republish", "ftp://127.0.0.1:1"])).await.unwrap();
    assert_eq!(nobody.0, 2);
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn graceful_shutdown_checkpoints_all_databases() {
        let dir = tempfile::tempdir().unwrap();
        let (server, url) = serve(dir.path());
        let client = reqwest::Client::new();
        for n in 0..30 {
            let form = crate::support::app::form("uploaded", &n.to_string(), n.to_string());
            let response =
                client.post(format!("{url}/files")).header("x-user-id", "alice").multipart(form).send().await;
            assert_eq!(response.unwrap().status(), 201);
        }
        server.wait_for_log_count("event applied", 60, grapevine_testbed::wait::TIMEOUT);
        assert!(server.terminate().success());
        for database in databases(dir.path()) {
            assert!(database.exists());
            let log = PathBuf::from(format!("{}-wal", database.display()));
            assert!(fs::metadata(&log).is_ok_and(|log| log.len() == 0) || !log.exists(), "{}", log.display());
        }
        // A corrupt peer database is quarantined, and that peer resyncs from the other.
        fs::write(dir.path().join("peers/2/peer.sqlite"), vec![7; 20_000]).unwrap();
        let (server, url) = serve(dir.path());
        let ready: Value = client.get(format!("{url}/ready")).send().await.unwrap().json().await.unwrap();
        assert_eq!((&ready["ready"], &ready["conditions"][0]["name"]), (&true.into(), &"damaged_peer_state".into()));
        assert!(dir.path().join("peers/2/peer.sqlite.damaged-1").exists());
        server.wait_for_log_count("event applied", 30, grapevine_testbed::wait::TIMEOUT);
        let files: Value =
            client.get(format!("{url}/files")).header("x-user-id", "alice").send().await.unwrap().json().await.unwrap();
        assert_eq!(files.as_array().unwrap().len(), 30);
        assert!(server.terminate().success());
    }
}
