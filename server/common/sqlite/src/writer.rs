//! The writer thread: commits jobs in groups and settles failed commits.
//!
//! A commit that fails with an I/O error is in doubt. This process sees it as rolled back, but it may be complete in
//! the WAL, where the next start would replay it. The next successful commit overwrites it. Until then, no job runs,
//! so nothing acts on a state that a restart could contradict.

use std::fmt::Debug;
use std::io;
use std::sync::{Arc, OnceLock};

use rusqlite::{Connection, ffi};
use tokio::sync::mpsc::Receiver;
use tracing::warn;

use crate::connections::keep_wal_on_close;
use crate::inode_guard::InodeGuard;
use crate::{DbError, bump_commit_number_if_changed, is_full, refuse_displaced, wal_check};

/// Maximum jobs per commit, which bounds the latency of the first job.
const GROUP_LIMIT: usize = 256;

/// Sends a job's result to the caller once the outcome of the group commit is known.
pub(super) type Completion = Box<dyn FnOnce(Result<(), DbError>) + Send>;
/// A write job. Receives the connection, or the error that prevented the transaction from starting.
pub(super) type Work = Box<dyn FnOnce(Result<&Connection, DbError>) -> Completion + Send>;

pub(super) enum Job {
    /// May share a commit with other jobs.
    Grouped(Work),
    /// Runs in its own transaction.
    Alone(Work),
    Close,
}

/// Coordinates files outside the database with its transactions. Runs on the writer thread.
pub trait TransactionObserver: Debug + Send + Sync {
    /// Makes durable what the transaction refers to. An error rolls it back.
    fn before_commit(&self) -> io::Result<()>;
    /// Receives the settled database, or the error of a commit that is in doubt, before the transaction's jobs return.
    fn after_transaction(&self, settled: Result<&Connection, &rusqlite::Error>);
}

pub(super) type Observer = Arc<dyn TransactionObserver>;

pub(super) struct Writer {
    pub(super) connection: Connection,
    pub(super) queue: Receiver<Job>,
    pub(super) observer: Arc<OnceLock<Observer>>,
    /// The error of the commit that is in doubt.
    pub(super) doubt: Option<Arc<rusqlite::Error>>,
}

impl Writer {
    pub(super) fn run(mut self, before_writing: impl Fn(), inode_guard: &InodeGuard) {
        let mut left_over = None;
        while let Some(job) = left_over.take().or_else(|| self.queue.blocking_recv()) {
            let (first, alone) = match job {
                Job::Grouped(work) => (work, false),
                Job::Alone(work) => (work, true),
                Job::Close => break,
            };
            before_writing();
            match refuse_displaced(inode_guard).and_then(|()| self.settle()) {
                Ok(()) => left_over = self.write_group(first, alone),
                Err(refused) => first(Err(refused))(Ok(())),
            }
        }
        // Fails the remaining jobs with `DbError::Closed`.
        drop(self.queue);
        if let Err(error) = checkpoint(&self.connection, inode_guard)
            .and_then(|()| self.connection.close().map_err(|(_connection, error)| DbError::from(error)))
        {
            warn!(error = &error as &dyn std::error::Error, "failed to checkpoint the database's write-ahead log");
        }
    }

    /// Overwrites a commit that is in doubt with an empty one. Repeating only the sync would prove nothing, because the
    /// kernel may have discarded the pages that it failed to write.
    fn settle(&mut self) -> Result<(), DbError> {
        if self.doubt.is_some() {
            let overwritten = self
                .connection
                .execute_batch("BEGIN IMMEDIATE")
                .and_then(|()| wal_check::bump_commit_number(&self.connection))
                .and_then(|()| self.connection.execute_batch("COMMIT"));
            self.doubt = overwritten.err().map(Arc::new);
            self.end_transaction();
        }
        self.doubt.clone().map_or(Ok(()), |error| Err(DbError::Commit(error)))
    }

    /// Runs and commits one group of jobs. Returns any dequeued job that could not join the group.
    fn write_group(&mut self, first: Work, alone: bool) -> Option<Job> {
        let connection = &self.connection;
        if let Err(error) = connection.execute_batch("BEGIN IMMEDIATE") {
            log_error(&error, "failed to begin a database transaction");
            first(Err(error.into()))(Ok(()));
            return None;
        }
        let mut left_over = None;
        let changes = connection.total_changes();
        let mut full = alone;
        let mut completions = vec![first(Ok(connection))];
        // Some errors, such as a full disk, roll back the whole transaction, which ends the group.
        while !full && !connection.is_autocommit() {
            match self.queue.try_recv() {
                Ok(Job::Grouped(work)) => completions.push(work(Ok(connection))),
                Ok(other) => left_over = Some(other),
                Err(_empty) => break,
            }
            full = left_over.is_some() || completions.len() == GROUP_LIMIT;
        }
        let outcome = if connection.is_autocommit() { Err(None) } else { self.commit(changes).map_err(Some) };
        self.end_transaction();
        for complete in completions {
            complete(match &outcome {
                Ok(()) => Ok(()),
                Err(None) => Err(DbError::RolledBack),
                Err(Some(error)) => Err(DbError::Commit(Arc::clone(error))),
            });
        }
        left_over
    }

    /// Commits the transaction. `changes` is the value of `total_changes` when it began.
    fn commit(&mut self, changes: u64) -> Result<(), Arc<rusqlite::Error>> {
        if let Some(Err(cause)) = self.observer.get().map(|observer| observer.before_commit()) {
            let is_full = cause.kind() == io::ErrorKind::StorageFull;
            let code = if is_full { ffi::SQLITE_FULL } else { ffi::SQLITE_IOERR_DIR_FSYNC };
            let error = rusqlite::Error::SqliteFailure(ffi::Error::new(code), Some(cause.to_string()));
            log_error(&error, "failed to prepare a database commit");
            return Err(Arc::new(error));
        }
        let numbered = bump_commit_number_if_changed(&self.connection, changes);
        numbered.and_then(|()| self.connection.execute_batch("COMMIT")).map_err(Arc::new).inspect_err(|error| {
            log_error(error, "failed to commit a database transaction");
            // SQLite reports a full disk only for an incomplete write, which it cannot replay.
            self.doubt = (!is_full(error)).then(|| Arc::clone(error));
        })
    }

    /// Rolls back the transaction if it is still open, and notifies the observer.
    fn end_transaction(&mut self) {
        if !self.connection.is_autocommit()
            && let Err(error) = self.connection.execute_batch("ROLLBACK")
        {
            log_error(&error, "failed to roll back a database transaction");
            self.doubt = Some(Arc::new(error));
        }
        if let Some(observer) = self.observer.get() {
            observer.after_transaction(self.doubt.as_deref().map_or(Ok(&self.connection), Err));
        }
    }
}

/// Copies the commits that were replayed from the WAL into the database file. The last one may exist only in the page
/// cache, if the previous process failed to sync it.
pub(super) fn persist_replayed_commits(connection: &Connection) -> rusqlite::Result<()> {
    match connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_row| Ok(())) {
        // A checkpoint syncs the WAL before it needs space.
        Err(error) if is_full(&error) => Ok(()),
        result => result,
    }
}

/// Checkpoints the WAL so that the database file alone is complete. On failure, the data remains safe in the WAL.
fn checkpoint(connection: &Connection, inode_guard: &InodeGuard) -> Result<(), DbError> {
    if refuse_displaced(inode_guard).is_err() {
        // SQLite deletes the WAL by path on close, and that path may now be a different file.
        keep_wal_on_close(connection)?;
    }
    let is_busy: bool = connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))?;
    if is_busy {
        warn!("an active reader prevented a full checkpoint; copy the -wal file together with the database");
    }
    Ok(())
}

/// Logs an error, except for a full disk, which is already reported as a condition and to the caller.
fn log_error(error: &rusqlite::Error, message: &str) {
    if !is_full(error) {
        tracing::error!(%error, "{message}");
    }
}
