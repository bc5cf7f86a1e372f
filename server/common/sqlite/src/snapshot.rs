//! Copies a database that another process may be writing, with SQLite's online backup API.

use std::path::Path;

use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, OpenFlags, ffi};

use crate::DbError;
use crate::connections::{Access, connect, connect_reader, probe, quick_check, uri};

/// A read-only connection to a database that may be in use.
#[derive(Debug)]
pub struct Source(Connection);

impl Source {
    /// Opens the database, and rolls back a commit that a crash interrupted. Performs blocking I/O.
    pub fn open(path: &Path) -> Result<Self, DbError> {
        let connection = connect_reader(path, Access::Shared)?;

        // SQLite opens the WAL or the rollback journal at the first read.
        match probe(&connection) {
            // The writer was killed during a commit. Only a write connection can undo it, as the next start would.
            Err(error)
                if error.sqlite_error().is_some_and(|it| it.extended_code.get() == ffi::SQLITE_READONLY_ROLLBACK) =>
            {
                drop(connect(path, Access::Shared)?);
            }
            probed => probed?,
        }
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

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn commit_that_a_crash_interrupted_is_rolled_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let writer = Connection::open(path("live")).unwrap();
        writer.execute_batch("CREATE TABLE t (n); INSERT INTO t VALUES (1); BEGIN; UPDATE t SET n = 2").unwrap();
        writer.cache_flush().unwrap();

        // The copies have no lock, like the files of a killed process.
        fs::copy(path("live"), path("crashed")).unwrap();
        fs::copy(path("live-journal"), path("crashed-journal")).unwrap();
        fs::write(path("copy"), "").unwrap();

        let copy = Source::open(&path("crashed")).unwrap().copy_to(&path("copy")).unwrap();
        assert_eq!(copy.query_row("SELECT n FROM t", [], |row| row.get(0)), Ok(1));
    }
}
