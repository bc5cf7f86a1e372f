//! Opens SQLite connections for the writer and readers, with a fallback for full disks.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use grapevine_base::paths::with_suffix;
use grapevine_base::unicode::{fold, sort_key};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::config::DbConfig;
use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use tracing::warn;

use crate::{DbError, wal_check};

/// How long a statement waits for another process's database lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
const STATEMENT_CACHE_SIZE: usize = 64;
/// Linux's limit for a chain of symlinks.
const MAX_SYMLINKS: usize = 40;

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

/// Returns the path of a database's WAL. SQLite keeps it next to the target of a symlink, even a dangling one. Performs
/// blocking I/O.
pub fn wal_path(path: &Path) -> PathBuf {
    let follow = |link: &PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    let target = std::iter::successors(Some(path.to_owned()), follow).take(MAX_SYMLINKS + 1).last();
    with_suffix(target.as_deref().unwrap_or(path), "-wal")
}

/// Returns the SQLite URI of `path`. Passing the path itself is not safe: SQLite parses one that starts with `file:`.
pub fn uri(path: &Path) -> String {
    format!("file:{}", percent_encode(path.as_os_str().as_bytes(), NON_ALPHANUMERIC))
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
pub fn open_read_only(path: &Path) -> Result<Connection, DbError> {
    reject_mismatched_wal(path)?;
    if has_wal(path) {
        return connect_reader(path, Access::Shared);
    }
    // With no WAL to replay, immutable mode stops SQLite from creating its auxiliary files.
    let opened = open_uri(&format!("{}?immutable=1", uri(path)), OpenFlags::SQLITE_OPEN_READ_ONLY, Access::Shared);
    opened.map_err(|source| DbError::Open { path: path.to_owned(), source })
}

fn may_be_disk_full(error: &rusqlite::Error) -> bool {
    let code = error.sqlite_error_code();
    matches!(code, Some(ErrorCode::DiskFull | ErrorCode::SystemIoFailure | ErrorCode::CannotOpen))
}

fn open_uri(uri: &str, flags: OpenFlags, access: Access) -> rusqlite::Result<Connection> {
    let flags = flags | OpenFlags::SQLITE_OPEN_NO_MUTEX | OpenFlags::SQLITE_OPEN_URI;
    let connection = match access {
        Access::Shared => Connection::open_with_flags(uri, flags)?,
        Access::Exclusive => Connection::open_with_flags_and_vfs(uri, flags, "unix-excl")?,
    };
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_SIZE);
    add_text_function(&connection, "fold", fold)?;
    add_text_function(&connection, "sort_key", sort_key)?;
    Ok(connection)
}

/// Adds an SQL function for queries. Schemas must not use it, or other programs could not open the database.
fn add_text_function(connection: &Connection, name: &str, function: fn(&str) -> String) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_scalar_function(name, 1, flags, move |call| Ok(call.get_raw(0).as_str().ok().map(function)))
}

/// Opens a write connection that does not checkpoint on close, because the WAL may belong to a different file. Call
/// [`enable_wal`] once the database is validated.
pub(super) fn connect(path: &Path, access: Access) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
    let connection = open_uri(&uri(path), flags, access)?;
    keep_wal_on_close(&connection)?;
    // FULL syncs the WAL on every commit, so commits survive power loss. On macOS, that also needs `fullfsync`.
    connection.execute_batch("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; PRAGMA foreign_keys = ON;")?;
    // Fails if there is no space for SQLite's auxiliary files.
    probe(&connection)?;
    Ok(connection)
}

/// Enables WAL mode and checkpointing on close. Call only after validating the database.
pub(super) fn enable_wal(connection: &Connection) -> rusqlite::Result<()> {
    // A job's savepoint keeps the former content of each page that it changes. In a temporary file, that would triple the
    // writes of a commit. Migrations, whose savepoint can be as large as the database, have run by now.
    connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA temp_store = MEMORY")?;
    // The first read creates the WAL.
    probe(connection)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false).map(drop)
}

pub(super) fn probe(connection: &Connection) -> rusqlite::Result<()> {
    connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_row| Ok(()))
}

/// Stops SQLite from checkpointing and deleting the WAL on close.
pub(super) fn keep_wal_on_close(connection: &Connection) -> rusqlite::Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).map(drop)
}

pub(super) fn connect_reader(path: &Path, access: Access) -> Result<Connection, DbError> {
    let opened = open_uri(&uri(path), OpenFlags::SQLITE_OPEN_READ_ONLY, access);
    opened.map_err(|source| DbError::Open { path: path.to_owned(), source })
}
