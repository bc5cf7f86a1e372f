//! Migration of catalogues from every earlier schema version.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::StreamExt as _;
use grapevine_base::events::Hub;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::schema::VERSION;
use grapevine_storage::store::{Store, StoreConfig};
use grapevine_testbed::process::grapevine;
use rusqlite::Connection;
use shared::ids::{UserId, Version};
use shared::wire::queue::ChangeKind;
use tempfile::TempDir;

/// Timeout for closing the store.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Description, schema version and `sqlite3 grapevine.db .dump` output of each fixture.
const CATALOGUES: [(&str, u32, &str); 7] = [
    ("version 0 with sent outbox rows", 0, include_str!("catalogues/0-sent.sql")),
    ("version 0 without idempotency keys", 0, include_str!("catalogues/0-no-keys.sql")),
    ("final version 0", 0, include_str!("catalogues/0.sql")),
    // Version 1 changed only the version number.
    ("version 1", 1, include_str!("catalogues/0.sql")),
    ("version 2", 2, include_str!("catalogues/2.sql")),
    // A dump omits the version number.
    ("version 2 restored from a dump", 0, include_str!("catalogues/2.sql")),
    // Version 3 changed only the version number.
    ("version 3", 3, include_str!("catalogues/2.sql")),
];

/// Creates a data directory with the given catalogue dump and its blobs.
fn data(catalogue: &str, version: u32) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let database = Connection::open(dir.path().join("grapevine.db")).unwrap();
    database.execute_batch(catalogue).unwrap();
    database.pragma_update(None, "user_version", version).unwrap();
    fs::create_dir_all(dir.path().join("contents")).unwrap();
    for bytes in ["one", "two", "shared"] {
        fs::write(dir.path().join("contents").join(blake3::hash(bytes.as_bytes()).to_hex().as_str()), bytes).unwrap();
    }
    dir
}

async fn open(dir: &Path) -> Result<Store, StoreError> {
    Store::open(dir, StoreConfig::default(), Hub::new(10, true)).await
}

/// Reads the stored schema version, without inferring it.
fn version(database: &Connection) -> rusqlite::Result<u32> {
    database.query_row("PRAGMA user_version", [], |row| row.get(0))
}

fn alice() -> UserId {
    "alice".parse().unwrap()
}

async fn text(store: &Store, file: &FileRecord) -> String {
    let content = store.open_content(file, 0..file.size_bytes).await.unwrap();
    let blocks: Vec<_> = content.into_blocks(|_error| ()).collect().await;
    String::from_utf8(blocks.into_iter().flat_map(Result::unwrap).collect()).unwrap()
}

/// Lists all columns and indexes in a form that is independent of SQL formatting.
fn normalized_schema(database: &Connection) -> Vec<String> {
    let select = "SELECT t.name, c.name, c.type, c.\"notnull\", ifnull(c.dflt_value, ''), c.pk, '' FROM sqlite_schema t
                  JOIN pragma_table_info(t.name) c WHERE t.type = 'table' AND t.name NOT LIKE 'sqlite_stat%'
                  UNION ALL SELECT name, '', '', 0, '', 0, ifnull(sql, '') FROM sqlite_schema WHERE type = 'index'
                  ORDER BY 1, 2";
    let mut select = database.prepare(select).unwrap();
    let row = |row: &rusqlite::Row<'_>| {
        let text = |index| row.get::<_, String>(index);
        let sql = text(6)?.replace("IF NOT EXISTS ", "").split_whitespace().collect::<Vec<_>>().join(" ");
        let (not_null, key) = (row.get::<_, i64>(3)?, row.get::<_, i64>(5)?);
        Ok(format!("{} {} {} {not_null} {} {key} {sql}", text(0)?, text(1)?, text(2)?, text(4)?))
    };
    select.query_map([], row).unwrap().map(Result::unwrap).collect()
}

#[tokio::test]
async fn every_schema_version_migrates_without_loss() {
    for (name, from, catalogue) in CATALOGUES {
        let dir = data(catalogue, from);
        let store = open(dir.path()).await.unwrap();
        let files = store.list(alice(), None, 10).await.unwrap();
        let known: Vec<_> = files.iter().map(|file| (file.name.as_str(), file.version.0)).collect();
        assert_eq!(known, [("shared.txt", 1), ("a.txt", 2)], "{name}");
        let first = store.file(files[1].id.clone(), alice(), Some(Version(1))).await.unwrap();
        let texts = [text(&store, &files[0]).await, text(&store, &files[1]).await, text(&store, &first).await];
        assert_eq!(texts, ["shared", "two", "one"], "{name}");
        assert_eq!(store.shares(files[0].id.clone(), alice()).await.unwrap()[0].target.as_str(), "bob", "{name}");
        let events = store.outbox_pending(0, 10).await.unwrap();
        let last = events.last().unwrap();
        assert_eq!((last.event.event, last.event.version.0), (ChangeKind::Deleted, 2), "{name}");
        let waiting = if name == CATALOGUES[0].0 { 3 } else { 6 };
        assert_eq!(events.len(), waiting, "{name}");
        store.outbox_sent(events.iter().map(|row| row.message_id).collect()).await.unwrap();
        assert_eq!(store.outbox_counts().await.unwrap(), (0, 0), "{name}");
        store.close(TIMEOUT).await;
        // The migrated schema equals a fresh one, and the catalogue reopens.
        let new = tempfile::tempdir().unwrap();
        open(new.path()).await.unwrap().close(TIMEOUT).await;
        let [migrated, fresh] = [&dir, &new].map(|dir| Connection::open(dir.path().join("grapevine.db")).unwrap());
        assert_eq!([version(&migrated).unwrap(), version(&fresh).unwrap()], [VERSION; 2], "{name}");
        assert_eq!(normalized_schema(&migrated), normalized_schema(&fresh), "{name}");
        drop(migrated);
        assert_eq!(open(dir.path()).await.unwrap().list(alice(), None, 10).await.unwrap(), files, "{name}");
    }
}

#[test]
fn every_schema_version_has_a_fixture() {
    for number in 0..=VERSION {
        assert!(CATALOGUES.iter().any(|(_, version, _)| *version == number), "no fixture for version {number}");
    }
}

#[tokio::test]
async fn failed_migration_is_rolled_back() {
    let (_, from, catalogue) = CATALOGUES[0];
    let dir = data(catalogue, from);
    let path = dir.path().join("grapevine.db");
    // This view collides with the last object that the migration creates.
    Connection::open(&path).unwrap().execute_batch("CREATE VIEW idempotency AS SELECT 1").unwrap();
    let before = normalized_schema(&Connection::open(&path).unwrap());
    assert!(matches!(open(dir.path()).await, Err(StoreError::Db(_))));
    let database = Connection::open(&path).unwrap();
    assert_eq!((normalized_schema(&database), version(&database).unwrap()), (before, 0));
    database.execute_batch("DROP VIEW idempotency").unwrap();
    drop(database);
    assert_eq!(open(dir.path()).await.unwrap().list(alice(), None, 10).await.unwrap().len(), 2);
}

#[tokio::test]
async fn newer_schema_is_rejected_unchanged() {
    let (_, _, catalogue) = CATALOGUES[3];
    let dir = data(catalogue, VERSION + 1);
    Connection::open(dir.path().join("grapevine.db")).unwrap().execute_batch("DROP TABLE shares").unwrap();
    let opened = open(dir.path()).await;
    assert!(matches!(opened, Err(StoreError::NewerCatalogue { found, .. }) if found == VERSION + 1), "{opened:?}");
    let data_dir = dir.path().to_str().unwrap();
    for args in [&["serve", "--port", "0", "--peers", "0"][..], &["fsck"], &["fsck", "--repair"]] {
        let (status, _, output) = grapevine(&[args, &["--data-dir", data_dir]].concat());
        let is_one_line = output.lines().count() == 1 && output.contains("was written by a newer grapevine");
        assert!(status == 2 && is_one_line, "{args:?}: {output}");
    }
    assert!(dir.path().join("contents").join(blake3::hash(b"one").to_hex().as_str()).exists());
    let database = Connection::open(dir.path().join("grapevine.db")).unwrap();
    assert_eq!(version(&database).unwrap(), VERSION + 1);
}

#[test]
fn fsck_reads_every_version_without_migrating() {
    for (name, from, catalogue) in CATALOGUES {
        let dir = data(catalogue, from);
        let done = Command::new(env!("CARGO_BIN_EXE_grapevine"))
            .args(["fsck", "--data-dir", dir.path().to_str().unwrap()])
            .output()
            .unwrap();
        let output = String::from_utf8(done.stdout).unwrap();
        assert!(done.status.success() && output.starts_with("3 blobs checked; 0 problems"), "{name}: {output}");
        assert_eq!(version(&Connection::open(dir.path().join("grapevine.db")).unwrap()).unwrap(), from, "{name}");
    }
}
