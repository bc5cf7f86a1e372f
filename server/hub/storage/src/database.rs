//! Runs queries and transactions on the PostgreSQL database that several hosts share.

pub mod documents;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use grapevine_base::blocking::spawn_blocking;
use grapevine_sqlite::DbError;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::sql::{Sql, json_list, params};

/// Connections per process. Five hosts fit PostgreSQL's default limit of 100.
pub const POOL_SIZE: usize = 16;
/// Connections that only heartbeats and documents may use, so that slow queries cannot starve leases or authentication.
const RESERVED: usize = 3;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request waits to learn the outcome of a commit whose connection failed.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
const RESOLVE_INTERVAL: Duration = Duration::from_millis(200);

/// A pool of PostgreSQL connections.
pub trait Pool: Debug + Send + Sync {
    /// Takes a connection, on which each statement commits by itself until [`Session::begin`].
    fn session(&self) -> BoxFuture<'_, Result<Box<dyn Session>, DbError>>;

    /// Closes the idle connections and refuses new sessions.
    fn close(&self);
}

/// One connection. Its methods block.
pub trait Session: Sql + Send {
    /// Starts a transaction at the isolation level `READ COMMITTED`.
    fn begin(&self);

    /// Commits the transaction.
    ///
    /// # Errors
    /// Returns [`DbError::InDoubt`] if the outcome is unknown. After any other error, nothing was changed.
    fn commit(self: Box<Self>) -> Result<(), DbError>;

    /// Rolls back the transaction, if any, and returns the connection to the pool.
    fn release(self: Box<Self>);
}

/// One process's handle to the shared database. Clones share state.
#[derive(Debug, Clone)]
pub struct SharedDb {
    pool: Arc<dyn Pool>,
    /// Identifies this process in leases and in the change log.
    run: Arc<str>,
    /// The unreserved connections, or `None` for a handle that may use any.
    permits: Option<Arc<Semaphore>>,
}

impl SharedDb {
    pub fn new(pool: Arc<dyn Pool>) -> Self {
        Self {
            pool,
            run: Uuid::now_v7().to_string().into(),
            permits: Some(Arc::new(Semaphore::new(POOL_SIZE - RESERVED))),
        }
    }

    /// Returns a handle that may use the reserved connections.
    pub(crate) fn with_priority(&self) -> Self {
        Self { permits: None, ..self.clone() }
    }

    pub(crate) fn run(&self) -> Arc<str> {
        Arc::clone(&self.run)
    }

    pub(crate) fn close(&self) {
        self.pool.close();
    }

    /// Runs `work` outside a transaction. Each statement sees the latest commit.
    pub(crate) async fn query<T, E>(&self, work: impl FnOnce(&dyn Sql) -> Result<T, E> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        let run = move |session: Box<dyn Session>| {
            let result = work(&*session);
            session.release();
            result
        };
        self.with_session(run).await?
    }

    /// Runs `work` in a transaction that is safe to repeat after [`DbError::InDoubt`].
    pub(crate) async fn write<T, E>(&self, work: impl FnOnce(&dyn Sql) -> Result<T, E> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        let (value, committed) = self.transact(work).await?;
        committed?;
        Ok(value)
    }

    /// Runs `work` in a transaction and adds the events that it returns to the change log. If the connection fails during
    /// the commit, the first log entry shows whether it took effect.
    pub(crate) async fn change<T, E>(
        &self,
        work: impl FnOnce(&dyn Sql) -> Result<(T, Vec<String>), E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        let id: Arc<str> = Uuid::now_v7().to_string().into();
        let (entry, run) = (Arc::clone(&id), self.run());
        let logged = move |sql: &dyn Sql| {
            let (value, events) = work(sql)?;
            // One row per event, with the IDs `ID`, `ID/2`, and so on. Without events, one row still records the commit.
            let insert = "INSERT INTO changes (id, run, event)
                          SELECT concat(?1::text, '/' || nullif(n, 1)), ?2, event FROM (VALUES (1)) AS always
                          LEFT JOIN json_array_elements_text(?3::text::json) WITH ORDINALITY AS events (event, n) ON true";
            sql.submit(insert, params![entry, run, json_list(events)])?;
            Ok::<_, E>(value)
        };
        let (value, committed) = self.transact(logged).await?;
        match committed {
            Err(DbError::InDoubt(cause)) => self.resolve(id, cause).await?,
            committed => committed?,
        }
        Ok(value)
    }

    /// Returns `Ok` if the change `id` was committed. The insert waits for a transaction that is still running, and
    /// stops one that has not reached its own insert yet. The second row makes this commit wait for a synchronous
    /// standby, which may not have the change.
    async fn resolve(&self, id: Arc<str>, cause: String) -> Result<(), DbError> {
        let attempt = |id: Arc<str>| {
            self.write(move |sql| {
                let insert = "INSERT INTO changes (id) VALUES (?1), (?2) ON CONFLICT DO NOTHING";
                sql.submit(insert, params![id, Uuid::now_v7().to_string()])?;
                sql.scalar("SELECT run IS NOT NULL FROM changes WHERE id = ?1", params![id])
            })
        };
        let is_committed = async {
            loop {
                match attempt(Arc::clone(&id)).await {
                    Ok(is_committed) => return is_committed,
                    Err(_unreachable) => sleep(RESOLVE_INTERVAL).await,
                }
            }
        };
        match timeout(RESOLVE_TIMEOUT, is_committed).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(DbError::Unavailable(cause)),
            Err(_elapsed) => Err(DbError::InDoubt(cause)),
        }
    }

    async fn transact<T, E>(
        &self,
        work: impl FnOnce(&dyn Sql) -> Result<T, E> + Send + 'static,
    ) -> Result<(T, Result<(), DbError>), E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        let run = move |session: Box<dyn Session>| {
            session.begin();
            match work(&*session) {
                Ok(value) => Ok((value, session.commit())),
                Err(error) => {
                    session.release();
                    Err(error)
                }
            }
        };
        self.with_session(run).await?
    }

    async fn with_session<T: Send + 'static>(
        &self,
        run: impl FnOnce(Box<dyn Session>) -> T + Send + 'static,
    ) -> Result<T, DbError> {
        let permit = match self.permits.clone() {
            Some(permits) => timeout(QUEUE_TIMEOUT, permits.acquire_owned()).await.map(Some),
            None => Ok(None),
        };
        let permit = permit.map_err(|_elapsed| DbError::Unavailable("all connections are busy".to_owned()))?;
        let session = self.pool.session().await?;
        let run = move || {
            let _permit = permit;
            run(session)
        };
        spawn_blocking(run).await.map_err(|_panicked| DbError::Closed)
    }
}
