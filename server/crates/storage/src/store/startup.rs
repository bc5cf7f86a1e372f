//! Store startup: validates or creates the catalogue and runs crash recovery.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_base::error_chain::root_cause;
use grapevine_base::identity::Key;
use rusqlite::Connection;
use shared::hybrid_clock::Stamp;
use shared::ids::ContentHash;
use tracing::{info, warn};

use crate::blobs::disk_space::DiskSpace;
use crate::blobs::error::BlobError;
use crate::blobs::{BlobStore, free_name};
use crate::sqlite::connections::{has_wal, is_empty, quick_check, wal_path};
use crate::sqlite::{Db, DbError};
use crate::store::error::StoreError;
use crate::store::{metadata, schema};

pub const CATALOGUE_FILE: &str = "grapevine.db";
/// Tables present in every schema version.
pub const TABLES: [&str; 5] = ["meta", "files", "versions", "shares", "outbox"];
/// Integrity checks that take longer than this are logged.
const SLOW_CHECK: Duration = Duration::from_secs(1);
/// Allowance for coarse file timestamps. A blob written this close to its scheduled deletion may be a later upload.
const CTIME_MARGIN_MS: u64 = 1000;

#[derive(Debug, Clone, Copy)]
pub(super) struct OpenParams<'a> {
    /// The data directory.
    pub(super) dir: &'a Path,
    pub(super) blobs: &'a BlobStore,
    pub(super) space: &'a Arc<DiskSpace>,
    pub(super) new_catalogue: bool,
    pub(super) new_identity: bool,
}

#[derive(Debug)]
pub(super) struct Opened {
    pub(super) key: Key,
    /// Timestamp of the most recent change.
    pub(super) last_stamp: Stamp,
    /// Blobs whose pending-deletion rows have been processed but not removed yet.
    pub(super) pending_deletions: Vec<ContentHash>,
}

/// Opens the catalogue and reconciles the blob directory with it. Performs blocking I/O.
pub(super) fn open(options: OpenParams<'_>) -> Result<(Db, Opened), StoreError> {
    let path = options.dir.join(CATALOGUE_FILE);
    if is_empty(&path) {
        ensure_may_create(options, &path)?;
        quarantine_wal(&path)?;
    }
    let space = Arc::clone(options.space);
    let prepare = |connection: &Connection| prepare(connection, options, &path);
    Db::open(&path, move || space.make_room(), prepare).map_err(|error| match error {
        StoreError::Db(error) if error.is_damaged() => {
            StoreError::DamagedCatalogue { path: path.clone(), why: root_cause(&error) }
        }
        other => other,
    })
}

fn prepare(connection: &Connection, options: OpenParams<'_>, path: &Path) -> Result<Opened, StoreError> {
    let tables = metadata::tables(connection)?;
    if tables.is_empty() {
        // A catalogue that lost its WAL before the first checkpoint has no tables.
        ensure_may_create(options, path)?;
        schema::create(connection)?;
    } else {
        schema::refuse_newer(connection, path)?;
        if let Some(table) = TABLES.iter().find(|table| !tables.iter().any(|name| name == *table)) {
            let why = format!("table {table} is missing");
            return Err(StoreError::DamagedCatalogue { path: path.to_owned(), why });
        }
        check(connection)?;
        schema::migrate(connection)?;
    }
    // Validation is complete; the steps below modify the directory.
    options.blobs.make()?;
    let pending_deletions = finish_pending_deletions(connection, options.blobs)?;
    options.blobs.tidy(|hash| Ok::<_, StoreError>(metadata::is_used(connection, hash)?))?;
    Ok(Opened {
        key: Key::of(options.dir, options.new_identity)?,
        last_stamp: metadata::last_stamp(connection)?,
        pending_deletions,
    })
}

fn check(connection: &Connection) -> Result<(), DbError> {
    let began = Instant::now();
    quick_check(connection)?;
    let took = began.elapsed();
    if took > SLOW_CHECK {
        info!(duration_ms = took.as_millis(), "catalogue integrity check finished");
    }
    Ok(())
}

/// Refuses to create a catalogue if data from a previous one exists, unless `--new-catalogue` is set. This keeps a lost
/// catalogue from being mistaken for a first start.
fn ensure_may_create(options: OpenParams<'_>, path: &Path) -> Result<(), StoreError> {
    let beside = if options.blobs.has_any()? {
        "file content"
    } else if has_entries(&options.dir.join("peers")) {
        "peer state"
    } else if is_empty(path) && has_wal(path) {
        "a write-ahead log"
    } else {
        return Ok(());
    };
    if options.new_catalogue {
        warn!("creating a new catalogue although the directory contains {beside}");
        return Ok(());
    }
    let path = path.to_owned();
    Err(if path.exists() {
        StoreError::EmptyCatalogue { path, beside }
    } else {
        StoreError::NoCatalogue { path, beside }
    })
}

/// Renames the WAL of a missing catalogue, because SQLite would delete it.
fn quarantine_wal(path: &Path) -> Result<(), StoreError> {
    if !has_wal(path) {
        return Ok(());
    }
    let wal = wal_path(path);
    let quarantined = free_name(&wal.with_extension("db-wal.lost"));
    warn!("moving the missing catalogue's write-ahead log to {}", quarantined.display());
    Ok(std::fs::rename(wal, quarantined)
        .map_err(BlobError::io("quarantine the previous catalogue's write-ahead log"))?)
}

fn has_entries(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// Completes blob deletions left pending by the previous run. Keeps blobs newer than their deletion record: they were
/// uploaded again after this copy of the catalogue was written.
fn finish_pending_deletions(connection: &Connection, blobs: &BlobStore) -> Result<Vec<ContentHash>, StoreError> {
    let pending_deletions = metadata::pending_deletions(connection)?;
    for (hash, at_ms) in &pending_deletions {
        if predates_deletion(blobs, *hash, *at_ms) && !metadata::is_used(connection, *hash)? {
            blobs.forget(*hash)?;
        }
    }
    Ok(pending_deletions.into_iter().map(|(hash, _)| hash).collect())
}

/// Returns whether a blob definitely predates its deletion record, so that startup may delete it. Performs blocking
/// I/O.
pub fn predates_deletion(blobs: &BlobStore, hash: ContentHash, scheduled_ms: u64) -> bool {
    blobs.named_ms(hash).is_some_and(|ctime_ms| ctime_ms.saturating_add(CTIME_MARGIN_MS) < scheduled_ms)
}
