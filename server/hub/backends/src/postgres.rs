//! A pool of PostgreSQL connections.

mod connector;
mod passfile;
mod session;
mod url;
mod values;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use deadpool::managed::{self, PoolError};
use deadpool_postgres::{ConfigConnectImpl, Connect};
use futures_util::future::BoxFuture;
use grapevine_base::error_chain::root_cause;
use grapevine_net::tls::Trust;
use grapevine_sqlite::DbError;
use grapevine_storage::database::{POOL_SIZE, Pool, Session};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tokio_postgres::NoTls;
use tokio_postgres_rustls::MakeRustlsConnect;
use tracing::warn;

use crate::ConfigError;
use crate::postgres::connector::{ConnectError, Connector};
use crate::postgres::session::PooledSession;

/// One more connection probes for the primary.
const POOLED: usize = POOL_SIZE - 1;
/// Timeout for waiting for a pooled connection.
const POOL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the pool stays smaller after a pooler has not admitted another connection.
const SHRINK_TIME: Duration = Duration::from_mins(1);
/// The variables with which libpq would restrict a connection. They cause only a warning, because they may be meant for
/// other programs.
const UNSUPPORTED_VARIABLES: [&str; 7] = [
    "PGGSSENCMODE",
    "PGREQUIREAUTH",
    "PGREQUIREPEER",
    "PGREQUIRESSL",
    "PGSSLCRL",
    "PGSSLCRLDIR",
    "PGSSLMINPROTOCOLVERSION",
];

pub struct Postgres {
    pool: managed::Pool<Connector>,
    /// One permit for each connection that a session may use or open.
    slots: Arc<Semaphore>,
    /// The slots that are out of use, and since when.
    withheld: Mutex<Vec<(Instant, OwnedSemaphorePermit)>>,
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Postgres").field(&self.pool.status()).finish()
    }
}

impl Postgres {
    /// Configures a pool without connecting. Settings in `url` take precedence over the variables of libpq.
    ///
    /// # Errors
    /// Fails if the URL is invalid or its certificate files are unusable.
    pub fn new(url: &str) -> Result<Self, ConfigError> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let settings = url::parse(url, variable).map_err(ConfigError::Database)?;
        for name in UNSUPPORTED_VARIABLES {
            if variable(name).is_some() {
                warn!("[Store] {name} is not supported, and does not apply to connections to the database");
            }
        }

        let transport: Box<dyn Connect> = match settings.tls {
            None => Box::new(ConfigConnectImpl { tls: NoTls }),
            Some(tls) => {
                let identity = tls.identity.as_ref().map(|files| files.each_ref().map(AsRef::as_ref));
                let trust = Trust::with_options(tls.ca_file.as_deref(), tls.verifies_name, identity)?;
                Box::new(ConfigConnectImpl { tls: MakeRustlsConnect::new(Arc::unwrap_or_clone(trust.config())) })
            }
        };
        let pool = managed::Pool::builder(Connector::new(settings.servers, transport)).max_size(POOLED).build();
        let pool = pool.map_err(|error| ConfigError::Database(error.to_string()))?;
        Ok(Self { pool, slots: Arc::new(Semaphore::new(POOLED)), withheld: Mutex::default() })
    }

    async fn take(&self) -> Result<PooledSession, DbError> {
        self.withheld.lock().retain(|(since, _)| since.elapsed() < SHRINK_TIME);
        loop {
            let slot = timeout(POOL_TIMEOUT, Arc::clone(&self.slots).acquire_owned()).await;
            let slot =
                slot.map_err(|_elapsed| DbError::Unavailable("timed out waiting for a connection".to_owned()))?;
            let slot = slot.map_err(|_closed| DbError::Closed)?;
            let started = Instant::now();
            let ConnectError { error, has_timed_out } = match self.pool.get().await {
                Ok(connection) => return Ok(PooledSession::new(connection, slot, self.pool.manager().clone())),
                Err(PoolError::Backend(error)) => error,
                Err(
                    PoolError::Closed
                    | PoolError::Timeout(_)
                    | PoolError::NoRuntimeSpecified
                    | PoolError::PostCreateHook(_),
                ) => {
                    return Err(DbError::Closed);
                }
            };
            // A full pooler lets a new connection wait while the open ones work. In an outage, none works.
            let is_pooler_full = has_timed_out && self.pool.manager().has_responded_since(started + POOL_TIMEOUT / 5);
            let mut withheld = self.withheld.lock();
            if !is_pooler_full || withheld.len() + 1 >= POOLED {
                return Err(error);
            }
            if withheld.is_empty() {
                warn!("[Store] using fewer database connections for now: {}", root_cause(&error));
            }
            withheld.push((Instant::now(), slot));
        }
    }
}

impl Pool for Postgres {
    fn session(&self) -> BoxFuture<'_, Result<Box<dyn Session>, DbError>> {
        Box::pin(async { Ok(Box::new(self.take().await?) as _) })
    }

    fn close(&self) {
        self.slots.close();
        self.pool.close();
    }
}
