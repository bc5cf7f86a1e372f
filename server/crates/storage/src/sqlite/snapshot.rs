//! Copies a database that another process may be writing, with SQLite's online backup API.

use std::path::Path;

use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, OpenFlags, ffi};

use crate::sqlite::DbError;
use crate::sqlite::connections::{Access, connect_reader, quick_check, uri};

/// A read-only connection to a database that may be in use.
#[derive(Debug)]
pub struct Source(Connection);

impl Source {
    /// Opens the database and its WAL. Performs blocking I/O.
    pub fn open(path: &Path) -> Result<Self, DbError> {
        let connection = connect_reader(path, Access::Shared)?;
        // SQLite opens the WAL at the first read.
        connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_row| Ok(()))?;
        Ok(Self(connection))
    }

    /// Writes one committed state into the empty file `target`, checks its integrity, and returns a connection to it.
    /// Never blocks the source's writer. The caller must sync the file. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails on an I/O error or if the database is damaged.
    pub fn copy_to(&self, target: &Path) -> Result<Connection, DbError> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_URI;
        let mut copy = Connection::open_with_flags(uri(target), flags)?;
        // Exclusive locking avoids a `-shm` file, which network file systems do not support.
        copy.execute_batch("PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
        // A single step uses a single read transaction. With several, each commit would restart the copy.
        if Backup::new(&self.0, &mut copy)?.step(-1)? != StepResult::Done {
            return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None).into());
        }
        quick_check(&copy)?;
        Ok(copy)
    }
}
