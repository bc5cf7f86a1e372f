//! A pool of PostgreSQL connections.

mod session;
mod url;
mod values;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::{Hook, HookError, Manager, PoolError, Runtime};
use futures_util::future::BoxFuture;
use grapevine_base::error_chain::explain;
use grapevine_net::tls::Trust;
use grapevine_storage::database::{POOL_SIZE, Pool, Session};
use grapevine_storage::sqlite::DbError;
use tokio::time::timeout;
use tokio_postgres::NoTls;
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::ConfigError;
use crate::postgres::session::PooledSession;

/// Timeout for connecting to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for waiting for a pooled connection, and for opening one, including authentication.
const POOL_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Postgres(deadpool_postgres::Pool);

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Postgres").field(&self.0.status()).finish()
    }
}

impl Postgres {
    /// Configures a pool without connecting. A password in `url` takes precedence over `PGPASSWORD`.
    ///
    /// # Errors
    /// Fails if the URL is invalid or its CA file is unusable.
    pub fn new(url: &str) -> Result<Self, ConfigError> {
        let (mut config, ca_file) = url::parse(url).map_err(ConfigError::Database)?;
        if let Some(password) = std::env::var("PGPASSWORD").ok().filter(|_| config.get_password().is_none()) {
            config.password(password);
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }
        if config.get_application_name().is_none() {
            config.application_name("grapevine");
        }
        let manager = if config.get_ssl_mode() == SslMode::Disable {
            Manager::new(config, NoTls)
        } else {
            let tls = Arc::unwrap_or_clone(Trust::new(ca_file.as_deref())?.config());
            Manager::new(config, MakeRustlsConnect::new(tls))
        };
        let pool = deadpool_postgres::Pool::builder(manager).max_size(POOL_SIZE).runtime(Runtime::Tokio1);
        let pool = pool.post_create(Hook::async_fn(|client, _metrics| {
            Box::pin(async {
                let limited = timeout(POOL_TIMEOUT, client.batch_execute(session::SET_LIMITS)).await;
                limited.map_err(|_elapsed| HookError::message("timed out"))?.map_err(HookError::Backend)
            })
        }));
        let pool = pool.wait_timeout(Some(POOL_TIMEOUT)).create_timeout(Some(POOL_TIMEOUT)).build();
        pool.map(Self).map_err(|error| ConfigError::Database(error.to_string()))
    }
}

impl Pool for Postgres {
    fn session(&self) -> BoxFuture<'_, Result<Box<dyn Session>, DbError>> {
        Box::pin(async {
            match self.0.get().await {
                Ok(client) => Ok(Box::new(PooledSession::new(client)) as _),
                Err(PoolError::Backend(error)) => Err(DbError::Unavailable(session::describe(&error))),
                Err(PoolError::Timeout(_)) => {
                    Err(DbError::Unavailable("timed out waiting for a connection".to_owned()))
                }
                Err(PoolError::Closed) => Err(DbError::Closed),
                Err(error) => Err(DbError::Unavailable(explain(&error))),
            }
        })
    }

    fn close(&self) {
        self.0.close();
    }
}
