//! Store startup: validates or creates the catalogue and runs crash recovery.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_base::error_chain::root_cause;
use grapevine_base::identity::Key;
use grapevine_base::paths::free_name;
use grapevine_base::paths::with_suffix;
use grapevine_blob::error::BlobError;
use grapevine_sqlite::connections::{has_wal, is_empty, quick_check, wal_path};
use grapevine_sqlite::{Db, DbError};
use rusqlite::Connection;
use shared::hybrid_clock::Stamp;
use shared::ids::ContentHash;
use tracing::{info, warn};

use crate::blobs::BlobStore;
use crate::blobs::disk_space::DiskSpace;
use crate::store::error::StoreError;
use crate::store::in_flight::{self, InFlight};
use crate::store::{inherited, metadata, schema};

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
    /// Leftover blobs, to be deleted after the first transaction.
    pub(super) in_flight: InFlight,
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
        inherited::mark(connection)?;
    }
    // Validation is complete; the steps below modify the directory.
    options.blobs.make()?;
    let pending_deletions = metadata::pending_deletions(connection)?.into_iter().map(|(hash, _)| hash).collect();
    let leftovers = leftover_blobs(connection, options.blobs)?;
    options
        .blobs
        .tidy(|hash| Ok::<_, StoreError>(leftovers.contains(&hash) || metadata::is_used(connection, hash)?))?;
    // The commit that released these blobs may not be durable yet.
    let in_flight = InFlight::default();
    in_flight.mark(connection, options.blobs, &Vec::from_iter(leftovers))?;
    Ok(Opened {
        key: Key::of(options.dir, options.new_identity)?,
        last_stamp: metadata::last_stamp(connection)?,
        in_flight,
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
    let Some(beside) = evidence_of_catalogue(options.dir, options.blobs)? else { return Ok(()) };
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

/// Describes the data, if any, that shows that `dir` once had a catalogue. Performs blocking I/O.
pub fn evidence_of_catalogue(dir: &Path, blobs: &BlobStore) -> Result<Option<&'static str>, BlobError> {
    let path = dir.join(CATALOGUE_FILE);
    Ok(if blobs.has_any()? {
        Some("file content")
    } else if has_entries(&dir.join("peers")) {
        Some("peer state")
    } else {
        (is_empty(&path) && has_wal(&path)).then_some("a write-ahead log")
    })
}

/// Renames the WAL of a missing catalogue, because SQLite would delete it.
fn quarantine_wal(path: &Path) -> Result<(), StoreError> {
    if !has_wal(path) {
        return Ok(());
    }
    let wal = wal_path(path);
    let quarantined = free_name(&with_suffix(&wal, ".lost"));
    warn!("moving the missing catalogue's write-ahead log to {}", quarantined.display());
    Ok(std::fs::rename(wal, quarantined)
        .map_err(BlobError::io("quarantine the previous catalogue's write-ahead log"))?)
}

fn has_entries(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// Returns the blobs of interrupted uploads and deletions, which startup deletes unless they are referenced. Omits blobs
/// newer than their deletion record: they were uploaded again after this copy of the catalogue was written. Performs
/// blocking I/O.
pub fn leftover_blobs(connection: &Connection, blobs: &BlobStore) -> Result<BTreeSet<ContentHash>, DbError> {
    let mut leftovers = in_flight::interrupted(connection, blobs)?;
    leftovers.retain(|hash| blobs.path(*hash).exists());
    // Early schemas lack this table.
    if connection.table_exists(None, "forgotten")? {
        let pending = metadata::pending_deletions(connection)?.into_iter();
        // A backup may still need a blob whose deletion it postponed, so that must not be quarantined.
        let is_postponed = blobs.begin_deleting().is_none();
        let pending = pending.filter(|(hash, at_ms)| is_postponed || predates_deletion(blobs, *hash, *at_ms));
        leftovers.extend(pending.map(|(hash, _)| hash));
    }
    Ok(leftovers)
}

/// Returns whether a blob definitely predates its deletion record, so that startup may delete it. Performs blocking
/// I/O.
fn predates_deletion(blobs: &BlobStore, hash: ContentHash, scheduled_ms: u64) -> bool {
    blobs.named_ms(hash).is_some_and(|ctime_ms| ctime_ms.saturating_add(CTIME_MARGIN_MS) < scheduled_ms)
}
