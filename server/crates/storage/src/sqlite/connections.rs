//! Opens SQLite connections for the writer and readers, with a fallback for full disks.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use tracing::warn;

use crate::sqlite::{DbError, wal_check};

/// How long a statement waits for another process's database lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
const STATEMENT_CACHE_SIZE: usize = 64;

/// Whether other processes can open the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Other processes can read the database, through SQLite's `-shm` file. The default.
    Shared,
    /// Only this process can open the database. Used when the disk has no space for the `-shm` file.
    Exclusive,
}

/// Runs SQLite's quick integrity check, which reads the whole database. Performs blocking I/O.
///
/// # Errors
/// Returns [`DbError::Damaged`] with the first problem found, or a read error.
pub fn quick_check(connection: &Connection) -> Result<(), DbError> {
    let report: String = connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
    if report == "ok" { Ok(()) } else { Err(DbError::Damaged(report.lines().collect::<Vec<_>>().join(" "))) }
}

pub fn wal_path(path: &Path) -> PathBuf {
    PathBuf::from(format!("{}-wal", path.display()))
}

/// Returns whether the database has a non-empty WAL.
pub fn has_wal(path: &Path) -> bool {
    std::fs::metadata(wal_path(path)).is_ok_and(|wal| wal.len() > 0)
}

/// Returns whether the database file is missing or empty, in which case SQLite would delete its WAL.
pub fn is_empty(path: &Path) -> bool {
    std::fs::metadata(path).map_or(true, |found| found.len() == 0)
}

/// Opens the write connection, falling back to exclusive access if there is no space for the `-shm` file.
pub(super) fn connect_writer(path: &Path) -> Result<(Access, Connection), DbError> {
    reject_mismatched_wal(path)?;
    let failed = |source| DbError::Open { path: path.to_owned(), source };
    match connect(path, Access::Shared) {
        Ok(connection) => Ok((Access::Shared, connection)),
        Err(error) if may_be_disk_full(&error) => {
            let connection = connect(path, Access::Exclusive).map_err(|_same| failed(error))?;
            warn!(path = %path.display(), "no disk space for the database's -shm file; other processes cannot read the database");
            Ok((Access::Exclusive, connection))
        }
        Err(error) => Err(failed(error)),
    }
}

fn reject_mismatched_wal(path: &Path) -> Result<(), DbError> {
    if is_empty(path) && has_wal(path) {
        return Err(DbError::Damaged("a write-ahead log exists, but the database file is missing or empty".to_owned()));
    }
    wal_check::check(path, &wal_path(path))
}

/// Opens an idle database read-only. A cleanly closed database is left untouched. Performs blocking I/O.
///
/// # Errors
/// Fails if the database cannot be opened.
pub fn open_read_only(path: &Path) -> Result<Connection, DbError> {
    reject_mismatched_wal(path)?;
    if has_wal(path) {
        return connect_reader(path, Access::Shared);
    }
    // With no WAL to replay, immutable mode stops SQLite from creating its auxiliary files.
    let name = path.display().to_string().replace('%', "%25").replace('?', "%3f").replace('#', "%23");
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    let opened = open_file(Path::new(&format!("file:{name}?immutable=1")), flags, Access::Shared);
    opened.map_err(|source| DbError::Open { path: path.to_owned(), source })
}

fn may_be_disk_full(error: &rusqlite::Error) -> bool {
    let code = error.sqlite_error_code();
    matches!(code, Some(ErrorCode::DiskFull | ErrorCode::SystemIoFailure | ErrorCode::CannotOpen))
}

fn open_file(path: &Path, flags: OpenFlags, access: Access) -> rusqlite::Result<Connection> {
    let flags = flags | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = match access {
        Access::Shared => Connection::open_with_flags(path, flags)?,
        Access::Exclusive => Connection::open_with_flags_and_vfs(path, flags, "unix-excl")?,
    };
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_SIZE);
    Ok(connection)
}

/// Opens a write connection that does not checkpoint on close, because the WAL may belong to a different file. Call
/// [`enable_wal`] once the database is validated.
pub(super) fn connect(path: &Path, access: Access) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
    let connection = open_file(path, flags, access)?;
    keep_wal_on_close(&connection)?;
    // FULL syncs the WAL on every commit, so commits survive power loss.
    connection.execute_batch("PRAGMA synchronous = FULL; PRAGMA foreign_keys = ON;")?;
    // Fails if there is no space for SQLite's auxiliary files.
    probe(&connection)?;
    Ok(connection)
}

/// Enables WAL mode and checkpointing on close. Call only after validating the database.
pub(super) fn enable_wal(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch("PRAGMA journal_mode = WAL")?;
    // The first read creates the WAL.
    probe(connection)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false).map(drop)
}

fn probe(connection: &Connection) -> rusqlite::Result<()> {
    connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_row| Ok(()))
}

/// Stops SQLite from checkpointing and deleting the WAL on close.
pub(super) fn keep_wal_on_close(connection: &Connection) -> rusqlite::Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).map(drop)
}

pub(super) fn connect_reader(path: &Path, access: Access) -> Result<Connection, DbError> {
    let opened = open_file(path, OpenFlags::SQLITE_OPEN_READ_ONLY, access);
    opened.map_err(|source| DbError::Open { path: path.to_owned(), source })
}
