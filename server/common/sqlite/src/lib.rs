//! Owns the access to SQLite, for any schema: one group-committing writer and a pool of readers.
//!
//! 1. [`wal_check`] validates the files, and [`connections`] opens them. A caller may [`quarantine`] a damaged
//!    database.
//! 2. [`Db`] queues writes for `writer`, which asks [`inode_guard`] whether the files are still in place.
//! 3. A backup takes a [`snapshot`] from another process.
//!
//! The writer thread runs each queued job in its own savepoint, commits once, and then replies to all of them, so one
//! fsync covers many jobs under load. A failed job rolls back only its own changes. Readers see the last commit and
//! never wait for the writer. Closing checkpoints the write-ahead log (WAL), leaving a single file that can be copied.
//!
//! Opening modifies nothing until the database is validated, so a mismatched WAL is preserved. Writes are refused if
//! the files are moved or removed while open.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use parking_lot::Mutex;
use rusqlite::{Connection, ErrorCode};
use tokio::sync::mpsc::{self, Sender};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tracing::warn;

use crate::connections::{Access, connect_reader, connect_writer, enable_wal, wal_path};
use crate::inode_guard::InodeGuard;
pub use crate::writer::TransactionObserver;
use crate::writer::{Job, Observer, Work, Writer, persist_replayed_commits};

pub mod connections;
pub mod inode_guard;
pub mod quarantine;
pub mod snapshot;
pub mod wal_check;
mod writer;

/// Capacity of the write queue, enough for a few group commits. Callers wait when it is full.
const WRITE_QUEUE: usize = 1024;
/// Maximum concurrent readers. An estimate for a small machine.
const READERS: u32 = 4;

/// A database error. The failed job's changes were rolled back, but see [`DbError::Commit`].
#[derive(Debug, thiserror::Error)]
pub enum DbError {
    #[error("failed to open database {path}")]
    Open {
        path: PathBuf,
        #[source]
        source: rusqlite::Error,
    },
    #[error("the database is damaged: {0}")]
    Damaged(String),
    #[error("{0} was moved, replaced or removed while it was in use; nothing was changed")]
    Displaced(PathBuf),
    #[error("failed to start the database writer thread")]
    Thread(#[source] std::io::Error),
    #[error("SQL statement failed")]
    Statement(#[from] rusqlite::Error),
    /// The job's commit failed, or an earlier one is still in doubt. The changes may reappear if the process restarts
    /// before another write succeeds.
    #[error("failed to commit the transaction")]
    Commit(#[source] Arc<rusqlite::Error>),
    #[error("transaction rolled back because another write in the same batch failed")]
    RolledBack,
    #[error("the database is closed")]
    Closed,
    /// PostgreSQL is unreachable or temporarily refuses the operation.
    #[error("PostgreSQL request failed: {0}")]
    Unavailable(String),
    /// The connection failed during `COMMIT`, so the changes may have taken effect.
    #[error("lost the connection to PostgreSQL during a commit: {0}")]
    InDoubt(String),
    #[error("PostgreSQL rejected a statement: {0}")]
    Rejected(String),
}

impl DbError {
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Statement(error) => is_full(error),
            Self::Commit(error) => is_full(error),
            Self::Open { source, .. } => is_full(source),
            // `RolledBack` may mean a full or a failing disk; only the job that caused it gets the exact error.
            _ => false,
        }
    }

    /// Returns whether the file is corrupt or not a database.
    pub fn is_damaged(&self) -> bool {
        match self {
            Self::Damaged(_) => true,
            Self::Statement(error) => is_damage(error),
            Self::Commit(error) => is_damage(error),
            Self::Open { source, .. } => is_damage(source),
            _ => false,
        }
    }
}

fn is_damage(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
}

fn is_full(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DiskFull)
}

/// Handle to a database. Clones share state. The writer thread exits on close or when the last clone is dropped.
#[derive(Clone)]
pub struct Db {
    jobs: Sender<Job>,
    readers: Arc<Readers>,
    /// The writer thread, until it is joined.
    writer: Arc<Mutex<Option<WriterThread>>>,
    observer: Arc<OnceLock<Observer>>,
}

impl fmt::Debug for Db {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Db").field("path", &self.readers.path).finish_non_exhaustive()
    }
}

struct WriterThread {
    thread: JoinHandle<()>,
    ended: oneshot::Receiver<()>,
}

impl Db {
    /// Opens or creates the database at `path` and runs `prepare` (schema setup, checks) as the first transaction. The
    /// writer calls `before_writing` before each group of jobs. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if the file cannot be opened or `prepare` fails. The database and its WAL are left unchanged.
    pub fn open<T, E: From<DbError>>(
        path: &Path,
        before_writing: impl Fn() + Send + 'static,
        prepare: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<(Self, T), E> {
        let (access, connection) = connect_writer(path)?;
        // Waits for a previous writer that is still closing.
        connection.execute_batch("BEGIN IMMEDIATE").map_err(DbError::from)?;
        let (changes, versions) = (connection.total_changes(), schema_versions(&connection).map_err(DbError::from)?);
        let prepared = in_savepoint(&connection, prepare)?;
        if schema_versions(&connection).map_err(DbError::from)? == versions {
            bump_commit_number_if_changed(&connection, changes).map_err(DbError::from)?;
        } else {
            wal_check::bump_commit_number(&connection).map_err(DbError::from)?;
        }
        connection.execute_batch("COMMIT").map_err(DbError::from)?;
        enable_wal(&connection).map_err(DbError::from)?;
        Ok((Self::start(path, access, connection, before_writing)?, prepared))
    }

    fn start(
        path: &Path,
        access: Access,
        connection: Connection,
        before_writing: impl Fn() + Send + 'static,
    ) -> Result<Self, DbError> {
        let (jobs, queue) = mpsc::channel(WRITE_QUEUE);
        let (end, ended) = oneshot::channel();
        let inode_guard = InodeGuard::of([path.to_owned(), wal_path(path)]);
        let writer_guard = inode_guard.clone();
        let observer = Arc::default();
        let doubt = persist_replayed_commits(&connection).err().map(Arc::new);
        let writer = Writer { connection, queue, observer: Arc::clone(&observer), doubt };
        let thread = std::thread::Builder::new().name("database".to_owned()).spawn(move || {
            writer.run(before_writing, &writer_guard);
            // Signals that the thread has finished.
            drop(end);
        });
        let writer = WriterThread { thread: thread.map_err(DbError::Thread)?, ended };
        let idle = Mutex::new(Vec::with_capacity(READERS as usize));
        let permits = Arc::new(Semaphore::new(READERS as usize));
        let readers = Readers { path: path.to_owned(), inode_guard, access, idle, permits };
        Ok(Self { jobs, readers: Arc::new(readers), writer: Arc::new(Mutex::new(Some(writer))), observer })
    }

    /// Has the writer call `observer` for each transaction. Only the first call has an effect.
    pub fn observe(&self, observer: Arc<dyn TransactionObserver>) {
        self.observer.get_or_init(|| observer);
    }

    /// Finishes queued jobs, checkpoints the WAL and stops the writer. Later jobs fail with [`DbError::Closed`]. Waits
    /// at most `limit`; on timeout, committed data remains in the WAL.
    pub async fn close(&self, limit: Duration) {
        if timeout(limit, self.close_all()).await.is_err() {
            warn!(path = %self.readers.path.display(), "timed out after {limit:?} while closing the database");
        }
    }

    async fn close_all(&self) {
        self.readers.close().await;
        // Sending fails only if the writer has already exited.
        drop(self.jobs.send(Job::Close).await);
        let writer = self.writer.lock().take();
        if let Some(WriterThread { thread, ended }) = writer {
            // After this signal the thread is finished, so the join does not block.
            drop(ended.await);
            drop(thread.join());
        }
    }

    /// Runs `work` in a transaction. The changes are durable when this returns `Ok`. If the future is dropped, the job
    /// may still run, atomically.
    ///
    /// # Errors
    /// Returns the error from `work` or the database. Nothing is changed, but see [`DbError::Commit`].
    pub async fn write<T, E>(&self, work: impl FnOnce(&Connection) -> Result<T, E> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        self.enqueue(work, Job::Grouped).await
    }

    /// Like [`Db::write`], but in a transaction of its own. `work` sees only committed data, so it may safely have
    /// irreversible side effects.
    pub async fn write_alone<T, E>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        self.enqueue(work, Job::Alone).await
    }

    async fn enqueue<T, E>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E> + Send + 'static,
        job: impl FnOnce(Work) -> Job,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        let (result_tx, result_rx) = oneshot::channel();
        let work: Work = Box::new(move |connection| {
            let done = connection.map_err(E::from).and_then(|connection| in_savepoint(connection, work));
            Box::new(move |committed: Result<(), DbError>| {
                let result = done.and_then(|value| committed.map(|()| value).map_err(E::from));
                // The caller may have been cancelled.
                drop(result_tx.send(result));
            })
        });
        self.jobs.send(job(work)).await.map_err(|_closed| DbError::Closed)?;
        result_rx.await.map_err(|_closed| DbError::Closed)?
    }

    /// Runs `work` on a snapshot of the last commit.
    pub async fn read<T, E>(&self, work: impl FnOnce(&Connection) -> Result<T, E> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        let readers = Arc::clone(&self.readers);
        let permit = Arc::clone(&readers.permits).acquire_owned().await.map_err(|_closed| DbError::Closed)?;
        let read = move || {
            let read = readers.read(work);
            // Hold the permit until here even if the caller was cancelled, so that `close` waits for this read.
            drop(permit);
            read
        };
        spawn_blocking(read).await.map_err(|_panicked| DbError::Closed)?
    }

    /// Returns the path of the database or WAL if it was moved, replaced or removed. Writes fail until it is put back.
    /// Performs blocking I/O.
    pub fn displaced(&self) -> Option<&Path> {
        self.readers.inode_guard.displaced()
    }

    pub fn check_in_place(&self) -> Result<(), DbError> {
        refuse_displaced(&self.readers.inode_guard)
    }
}

struct Readers {
    path: PathBuf,
    inode_guard: InodeGuard,
    access: Access,
    idle: Mutex<Vec<Connection>>,
    permits: Arc<Semaphore>,
}

impl Readers {
    fn read<T, E: From<DbError>>(&self, work: impl FnOnce(&Connection) -> Result<T, E>) -> Result<T, E> {
        let idle = self.idle.lock().pop();
        let connection = idle.map_or_else(|| self.connect(), Ok)?;
        // One transaction gives all statements the same snapshot. It is rolled back on drop.
        let transaction = connection.unchecked_transaction().map_err(DbError::from)?;
        let result = work(&transaction);
        drop(transaction);
        self.idle.lock().push(connection);
        result
    }

    /// Opens another read connection, provided that the path still refers to the writer's file.
    fn connect(&self) -> Result<Connection, DbError> {
        refuse_displaced(&self.inode_guard)?;
        connect_reader(&self.path, self.access)
    }

    /// Waits for active reads and rejects new ones.
    async fn close(&self) {
        let all = self.permits.acquire_many(READERS).await;
        self.permits.close();
        drop(all);
        self.idle.lock().clear();
    }
}

fn refuse_displaced(inode_guard: &InodeGuard) -> Result<(), DbError> {
    inode_guard.displaced().map_or(Ok(()), |path| Err(DbError::Displaced(path.to_owned())))
}

/// Returns the schema and user versions, to detect schema changes that `total_changes` does not count.
fn schema_versions(connection: &Connection) -> rusqlite::Result<(i64, i64)> {
    let number = |pragma| connection.query_row(pragma, [], |row| row.get(0));
    Ok((number("PRAGMA schema_version")?, number("PRAGMA user_version")?))
}

/// Increments the commit number only if rows changed, so that an empty transaction needs no I/O or disk space.
fn bump_commit_number_if_changed(connection: &Connection, changes: u64) -> rusqlite::Result<()> {
    if connection.total_changes() == changes { Ok(()) } else { wal_check::bump_commit_number(connection) }
}

/// Runs `work` in a savepoint, so that a failure rolls back only its own changes.
fn in_savepoint<T, E: From<DbError>>(
    connection: &Connection,
    work: impl FnOnce(&Connection) -> Result<T, E>,
) -> Result<T, E> {
    let run = |sql| connection.prepare_cached(sql)?.execute([]).map(drop);
    run("SAVEPOINT job").map_err(DbError::from)?;
    let result = work(connection);
    // The savepoint no longer exists if the error rolled back the whole transaction.
    if !connection.is_autocommit() {
        if result.is_err() {
            run("ROLLBACK TO job").map_err(DbError::from)?;
        }
        run("RELEASE job").map_err(DbError::from)?;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::{connect, quick_check};

    const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS numbers (n INTEGER PRIMARY KEY) STRICT";
    const LIMIT: Duration = Duration::from_secs(30);

    fn open(path: &Path, schema: &str) -> Db {
        Db::open(path, || (), |c| Ok::<_, DbError>(c.execute_batch(schema)?)).unwrap().0
    }

    async fn insert(db: &Db, n: i64) -> Result<usize, DbError> {
        db.write(move |c| Ok(c.execute("INSERT INTO numbers VALUES (?1)", [n])?)).await
    }

    async fn sum(db: &Db) -> i64 {
        let sum = |c: &Connection| c.query_row("SELECT coalesce(sum(n), 0) FROM numbers", [], |row| row.get(0));
        db.read(move |c| sum(c).map_err(DbError::from)).await.unwrap()
    }

    #[tokio::test]
    async fn failed_job_rolls_back_only_its_own_changes() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(&dir.path().join("db"), SCHEMA);
        let doomed = db.write(|c| -> Result<(), DbError> {
            c.execute("INSERT INTO numbers VALUES (100)", [])?;
            c.execute("INSERT INTO numbers VALUES (100)", [])?;
            Ok(())
        });
        let (one, doomed, two) = tokio::join!(insert(&db, 1), doomed, insert(&db, 2));
        assert!(one.is_ok() && two.is_ok());
        assert!(matches!(doomed, Err(DbError::Statement(_))));
        assert_eq!(sum(&db).await, 3);
    }

    #[tokio::test]
    async fn acknowledged_writes_survive_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let db = open(&path, SCHEMA);
        let writes = (1..=500).map(|n| insert(&db, n));
        assert!(futures_util::future::join_all(writes).await.iter().all(Result::is_ok));
        drop(db);
        assert_eq!(sum(&open(&path, SCHEMA)).await, 125_250);
    }

    #[tokio::test]
    async fn close_leaves_one_complete_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let db = open(&path, SCHEMA);
        insert(&db, 1).await.unwrap();
        assert_eq!(sum(&db).await, 1);
        db.close(LIMIT).await;
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(matches!(insert(&db, 2).await, Err(DbError::Closed)));
        assert!(matches!(db.read(|_c| Ok::<_, DbError>(())).await, Err(DbError::Closed)));
        db.close(LIMIT).await;
        let copy = dir.path().join("copy");
        std::fs::copy(&path, &copy).unwrap();
        assert_eq!(sum(&open(&copy, SCHEMA)).await, 1);
    }

    #[tokio::test]
    async fn exclusive_mode_needs_no_shm_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        open(&path, SCHEMA).close(LIMIT).await;
        let alone = connect(&path, Access::Exclusive).unwrap();
        let db = Db::start(&path, Access::Exclusive, alone, || ()).unwrap();
        insert(&db, 1).await.unwrap();
        assert_eq!(sum(&db).await, 1);
        assert!(!dir.path().join("db-shm").exists());
        db.close(LIMIT).await;
        let db = open(&path, SCHEMA);
        assert_eq!((db.readers.access, sum(&db).await), (Access::Shared, 1));
    }

    #[tokio::test]
    async fn rejected_database_keeps_its_wal() {
        let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let db = open(&dir.path().join("db"), SCHEMA);
        insert(&db, 1).await.unwrap();
        for name in ["db", "db-wal"] {
            std::fs::copy(dir.path().join(name), copy.path().join(name)).unwrap();
        }
        let path = copy.path().join("db");
        let wal = std::fs::read(wal_path(&path)).unwrap();
        let refused = Db::open(&path, || (), |_c| Err::<(), _>(DbError::Closed));
        assert!(matches!(refused, Err(DbError::Closed)));
        assert!(std::fs::read(wal_path(&path)).unwrap() == wal);
        // SQLite would delete the WAL of an empty file.
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, "").unwrap();
        assert!(Db::open(&path, || (), |_c| Ok::<_, DbError>(())).unwrap_err().is_damaged());
        assert!(std::fs::read(wal_path(&path)).unwrap() == wal);
        std::fs::write(&path, whole).unwrap();
        assert_eq!(sum(&open(&path, SCHEMA)).await, 1);
    }

    #[tokio::test]
    async fn close_waits_for_cancelled_read() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(&dir.path().join("db"), SCHEMA);
        let (start, mut started) = mpsc::channel::<()>(1);
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let read = db.read(move |_c| {
            drop(start);
            // Block until the test drops the sender.
            assert!(ended.recv().is_err());
            Ok::<_, DbError>(())
        });
        tokio::select! {
            _done = read => panic!("the read should still be blocked"),
            _ = started.recv() => {}
        }
        assert_eq!(db.readers.permits.available_permits(), READERS as usize - 1);
        drop(end);
        db.close(LIMIT).await;
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn writes_fail_while_files_are_displaced() {
        let dir = tempfile::tempdir().unwrap();
        let (path, away) = (dir.path().join("db"), dir.path().join("away"));
        let db = open(&path, SCHEMA);
        for moved in [path.clone(), wal_path(&path)] {
            std::fs::rename(&moved, &away).unwrap();
            assert!(matches!(insert(&db, 1).await, Err(DbError::Displaced(_))));
            assert_eq!(db.displaced(), Some(&*moved));
            std::fs::copy(&away, &moved).unwrap();
            assert!(matches!(insert(&db, 1).await, Err(DbError::Displaced(_))));
            std::fs::rename(&away, &moved).unwrap();
            assert_eq!(db.displaced(), None);
        }
        insert(&db, 2).await.unwrap();
        // Closing must not delete an unrelated file at the WAL's path.
        std::fs::remove_file(wal_path(&path)).unwrap();
        std::fs::write(wal_path(&path), "another's").unwrap();
        db.close(LIMIT).await;
        assert_eq!(std::fs::read(wal_path(&path)).unwrap(), b"another's");
        std::fs::remove_file(wal_path(&path)).unwrap();
        assert_eq!(sum(&open(&path, SCHEMA)).await, 2, "committed data should survive");
    }

    #[tokio::test]
    async fn corruption_is_reported_as_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let db = open(&path, SCHEMA);
        let writes = (1..=2000).map(|n| insert(&db, n));
        assert!(futures_util::future::join_all(writes).await.iter().all(Result::is_ok));
        db.close(LIMIT).await;
        let opened = || Db::open(&path, || (), quick_check).map(drop);
        assert!(opened().is_ok());
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[8192..12288].fill(0);
        std::fs::write(&path, bytes).unwrap();
        assert!(opened().unwrap_err().is_damaged());
        std::fs::write(&path, vec![7; 20_000]).unwrap();
        assert!(opened().unwrap_err().is_damaged());
    }

    #[tokio::test]
    async fn full_database_is_reported_and_stays_usable() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(&dir.path().join("db"), "CREATE TABLE IF NOT EXISTS blobs (b BLOB) STRICT");
        db.write(|c| Ok::<_, DbError>(c.pragma_update(None, "max_page_count", 20)?)).await.unwrap();
        let fill = |size: i64| {
            db.write(move |c| Ok::<_, DbError>(c.execute("INSERT INTO blobs VALUES (zeroblob(?1))", [size])?))
        };
        assert!(fill(1_000_000).await.unwrap_err().is_disk_full());
        assert_eq!(fill(100).await.unwrap(), 1);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn job_writes_nothing_before_its_commit() {
        let dir = tempfile::tempdir().unwrap();
        let fill = "CREATE TABLE pages (data BLOB); INSERT INTO pages SELECT zeroblob(3000) FROM json_each(
                        '[' || rtrim(replace(hex(zeroblob(50)), '0', '0,'), ',') || ']')";
        let db = open(&dir.path().join("db"), fill);
        let writes = || {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
            counters.lines().find(|line| line.starts_with("syscw")).unwrap().to_owned()
        };

        let job = db.write(move |connection| {
            let before = writes();
            let changed = connection.execute("UPDATE pages SET data = randomblob(3000)", [])?;
            Ok::<_, DbError>((changed, before, writes()))
        });
        let (changed, before, after) = job.await.unwrap();
        assert_eq!((changed, after), (100, before));
    }
}
