//! Store startup: validates or creates the catalogue and runs crash recovery.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::Connection;
use shared::ids::ContentHash;
use shared::stamp::Stamp;
use tracing::{info, warn};

use crate::cluster::key::Key;
use crate::contents::error::ContentsError;
use crate::contents::space::Space;
use crate::contents::{Contents, free_name};
use crate::db::access::{has_log, is_empty, log_of, quick_check};
use crate::db::{Db, DbError};
use crate::store::error::StoreError;
use crate::store::{metadata, schema};

/// File name of the catalogue database.
pub const CATALOGUE: &str = "grapevine.db";
/// Tables present in every schema version.
pub const TABLES: [&str; 5] = ["meta", "files", "versions", "shares", "outbox"];
/// Integrity checks that take longer than this are logged.
const LONG_CHECK: Duration = Duration::from_secs(1);
/// Allowance for coarse file timestamps. A blob written this close to its scheduled deletion may be a later upload.
const SURELY_OLDER_MS: u64 = 1000;

#[derive(Debug, Clone, Copy)]
pub(super) struct Place<'a> {
    /// The data directory.
    pub(super) dir: &'a Path,
    pub(super) contents: &'a Contents,
    pub(super) space: &'a Arc<Space>,
    /// Allows creating a catalogue even though data from a previous one exists.
    pub(super) new_catalogue: bool,
    /// Generates a new identity key for this host.
    pub(super) new_identity: bool,
}

/// State loaded at startup.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) key: Key,
    /// Timestamp of the most recent change.
    pub(super) last: Stamp,
    /// Blobs whose pending-deletion rows have been processed but not removed yet.
    pub(super) forgotten: Vec<ContentHash>,
}

/// Opens the catalogue and reconciles the blob directory with it. Performs blocking I/O.
pub(super) fn open(place: Place<'_>) -> Result<(Db, Opened), StoreError> {
    let path = place.dir.join(CATALOGUE);
    if is_empty(&path) {
        refuse_new(place, &path)?;
        set_log_aside(&path)?;
    }
    let space = Arc::clone(place.space);
    let prepare = |connection: &Connection| prepare(connection, place, &path);
    Db::open(&path, move || space.make_room(), prepare).map_err(|error| match error {
        StoreError::Db(error) if error.is_damaged() => {
            StoreError::DamagedCatalogue { path: path.clone(), why: innermost(&error) }
        }
        other => other,
    })
}

fn prepare(connection: &Connection, place: Place<'_>, path: &Path) -> Result<Opened, StoreError> {
    let tables = metadata::tables(connection)?;
    if tables.is_empty() {
        // A catalogue that lost its WAL before the first checkpoint has no tables.
        refuse_new(place, path)?;
        schema::make(connection)?;
    } else {
        schema::refuse_newer(connection, path)?;
        if let Some(table) = TABLES.iter().find(|table| !tables.iter().any(|name| name == *table)) {
            let why = format!("table {table} is missing");
            return Err(StoreError::DamagedCatalogue { path: path.to_owned(), why });
        }
        check(connection)?;
        schema::bring_up(connection)?;
    }
    // Validation is complete; the steps below modify the directory.
    place.contents.make()?;
    let forgotten = finish_forgetting(connection, place.contents)?;
    place.contents.tidy(|hash| Ok::<_, StoreError>(metadata::is_used(connection, hash)?))?;
    Ok(Opened { key: Key::of(place.dir, place.new_identity)?, last: metadata::last_stamp(connection)?, forgotten })
}

fn check(connection: &Connection) -> Result<(), DbError> {
    let began = Instant::now();
    quick_check(connection)?;
    let took = began.elapsed();
    if took > LONG_CHECK {
        info!(duration_ms = took.as_millis(), "catalogue integrity check finished");
    }
    Ok(())
}

/// Refuses to create a catalogue if data from a previous one exists, unless `--new-catalogue` is set. This keeps a lost
/// catalogue from being mistaken for a first start.
fn refuse_new(place: Place<'_>, path: &Path) -> Result<(), StoreError> {
    let beside = if place.contents.has_any()? {
        "file content"
    } else if has_entries(&place.dir.join("peers")) {
        "peer state"
    } else if is_empty(path) && has_log(path) {
        "a write-ahead log"
    } else {
        return Ok(());
    };
    if place.new_catalogue {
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
fn set_log_aside(path: &Path) -> Result<(), StoreError> {
    if !has_log(path) {
        return Ok(());
    }
    let log = log_of(path);
    let aside = free_name(&log.with_extension("db-wal.lost"));
    warn!("moving the missing catalogue's write-ahead log to {}", aside.display());
    Ok(std::fs::rename(log, aside).map_err(ContentsError::io("quarantine the previous catalogue's write-ahead log"))?)
}

fn has_entries(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// Completes blob deletions left pending by the previous run. Keeps blobs newer than their deletion record: they were
/// uploaded again after this copy of the catalogue was written.
fn finish_forgetting(connection: &Connection, contents: &Contents) -> Result<Vec<ContentHash>, StoreError> {
    let forgotten = metadata::forgotten(connection)?;
    for (hash, at_ms) in &forgotten {
        if is_older(contents, *hash, *at_ms) && !metadata::is_used(connection, *hash)? {
            contents.forget(*hash)?;
        }
    }
    Ok(forgotten.into_iter().map(|(hash, _)| hash).collect())
}

/// Returns whether a blob definitely predates its deletion record, so that startup may delete it. Performs blocking
/// I/O.
pub fn is_older(contents: &Contents, hash: ContentHash, forgotten_ms: u64) -> bool {
    contents.named_ms(hash).is_some_and(|named_ms| named_ms.saturating_add(SURELY_OLDER_MS) < forgotten_ms)
}

/// Returns the message of the error's root cause.
fn innermost(error: &DbError) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
