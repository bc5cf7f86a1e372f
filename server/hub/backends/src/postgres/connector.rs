//! Opens connections to whichever server in the URL is the primary, and notices when that changes.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use deadpool::managed::{Manager, Metrics, RecycleError, RecycleResult};
use deadpool_postgres::{ClientWrapper, Connect};
use grapevine_base::error_chain::root_cause;
use grapevine_sqlite::DbError;
use grapevine_storage::database::POOL_SIZE;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::{Config, Error, SimpleQueryMessage};
use tracing::info;

use crate::postgres::url::address;

/// Keeps a frozen host from holding its locks, and a query from running after its client has given up.
const SET_LIMITS: &str =
    "SET idle_in_transaction_session_timeout = '10s'; SET lock_timeout = '12s'; SET statement_timeout = '14s'";
/// Time for TLS and authentication on one server, in addition to `connect_timeout`.
const LOGIN_TIME: Duration = Duration::from_secs(3);
/// The same if there are other servers to try.
const FAILOVER_LOGIN_TIME: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const OWN_PROCESS: &str = "SELECT pg_backend_pid()";
/// Pause between probes while a response is overdue.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Connector(Arc<Servers>);

struct Servers {
    /// The settings for each server.
    configs: Vec<Config>,
    transport: Box<dyn Connect>,
    primary: Mutex<Primary>,
    has_sessions: OnceCell<()>,
    /// When a session last received a response.
    responded: Mutex<Option<Instant>>,
    /// When the latest probe ended, and the processes whose commits waited for a standby. Locked during a probe.
    probe: tokio::sync::Mutex<Option<(Instant, Vec<String>)>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Primary {
    /// Index of the server.
    server: usize,
    /// Changes when the same address may lead to another server.
    generation: u64,
}

pub(super) struct Connection {
    client: ClientWrapper,
    pub(super) primary: Primary,
    /// ID of the server's process.
    pub(super) process: String,
}

#[derive(Debug)]
pub(super) struct ConnectError {
    pub(super) error: DbError,
    pub(super) has_timed_out: bool,
}

impl Deref for Connection {
    type Target = ClientWrapper;

    fn deref(&self) -> &ClientWrapper {
        &self.client
    }
}

impl Connector {
    pub(super) fn new(configs: Vec<Config>, transport: Box<dyn Connect>) -> Self {
        let primary = Mutex::default();
        Self(Arc::new(Servers {
            configs,
            transport,
            primary,
            has_sessions: OnceCell::new(),
            responded: Mutex::default(),
            probe: None.into(),
        }))
    }

    /// Tries each server in turn, beginning with the last known primary.
    async fn connect(&self) -> Result<Connection, ConnectError> {
        let configs = &self.0.configs;
        let first = self.0.primary.lock().server;
        let login_time = if configs.len() > 1 { FAILOVER_LOGIN_TIME } else { LOGIN_TIME };
        let mut reasons = Vec::new();
        let mut has_timed_out = false;
        for (server, config) in configs.iter().enumerate().cycle().skip(first).take(configs.len()) {
            let limit = config.get_connect_timeout().copied().unwrap_or_default().saturating_add(login_time);
            let reason = match timeout(limit, self.open(config)).await {
                Ok(Ok((client, process))) => {
                    return Ok(Connection { client, process, primary: self.adopt(server, config) });
                }
                Ok(Err(error)) => explain(&error),
                Err(_elapsed) => {
                    has_timed_out = true;
                    format!(
                        "timed out connecting; the server hangs or is unreachable, or a pooler allows fewer than {POOL_SIZE} \
                         connections for each host"
                    )
                }
            };
            reasons.push(if configs.len() > 1 { format!("{}: {reason}", address(config)) } else { reason });
        }
        Err(ConnectError { error: DbError::Unavailable(reasons.join("; ")), has_timed_out })
    }

    async fn open(&self, config: &Config) -> Result<(ClientWrapper, String), Error> {
        let (client, task) = self.0.transport.connect(config).await?;
        let client = ClientWrapper::new(client, task);
        let response = client.simple_query(&format!("{SET_LIMITS}; {OWN_PROCESS}")).await?;
        Ok((client, first_column(response).concat()))
    }

    fn adopt(&self, server: usize, config: &Config) -> Primary {
        let mut primary = self.0.primary.lock();
        if primary.server != server {
            info!("[Store] the database's primary is {}", address(config));
            *primary = Primary { server, generation: primary.generation + 1 };
        }
        *primary
    }

    /// Discards all connections to `former`, which has become a standby.
    pub(super) fn demote(&self, former: Primary) {
        let mut primary = self.0.primary.lock();
        primary.generation += u64::from(*primary == former);
    }

    pub(super) fn record_response(&self) {
        *self.0.responded.lock() = Some(Instant::now());
    }

    pub(super) fn has_responded_since(&self, time: Instant) -> bool {
        *self.0.responded.lock() >= Some(time)
    }

    fn is_current(&self, primary: Primary) -> bool {
        *self.0.primary.lock() == primary
    }

    /// Completes once another server has replaced `primary`. A hung server would otherwise hold a request until its timeout.
    pub(super) async fn failed_over(&self, primary: Primary) {
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.0.configs.len() > 1 && self.is_current(primary) {
                self.probe().await;
            }
            // After a mere demotion, the old server still responds.
            if self.0.primary.lock().server != primary.server {
                return;
            }
        }
    }

    /// Completes once `process` on `primary` is not known to wait for a synchronous standby.
    pub(super) async fn standby_returned(&self, primary: Primary, process: String) {
        while self.probe().await.contains(&process) && self.is_current(primary) {
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Looks for the primary over a new connection. Returns the processes whose commits wait for a standby there.
    async fn probe(&self) -> Vec<String> {
        let mut latest = self.0.probe.lock().await;
        if let Some((_, waiting)) = latest.as_ref().filter(|(at, _)| at.elapsed() < PROBE_INTERVAL) {
            return waiting.clone();
        }
        let query = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        let waiting = match self.connect().await {
            Ok(connection) => values(&connection, query).await.unwrap_or_default(),
            Err(_unreachable) => Vec::new(),
        };
        *latest = Some((Instant::now(), waiting.clone()));
        waiting
    }

    /// Fails if two connections share their server processes, as behind a pooler in transaction mode.
    async fn check_sessions(&self, first: &Connection) -> Result<(), ConnectError> {
        let second = self.connect().await?;
        let process = async |connection| values(connection, OWN_PROCESS).await;
        let before = process(first).await?;
        let is_shared = process(&second).await? == before && first.primary == second.primary;
        if is_shared || process(first).await? != before {
            let reason = "the connection pooler must run in session mode, because hosts use prepared statements";
            return Err(ConnectError { error: DbError::Rejected(reason.to_owned()), has_timed_out: false });
        }
        Ok(())
    }
}

impl Manager for Connector {
    type Type = Connection;
    type Error = ConnectError;

    async fn create(&self) -> Result<Connection, ConnectError> {
        let connection = self.connect().await?;
        self.0.has_sessions.get_or_try_init(|| self.check_sessions(&connection)).await?;
        Ok(connection)
    }

    fn recycle(
        &self,
        connection: &mut Connection,
        _metrics: &Metrics,
    ) -> impl Future<Output = RecycleResult<ConnectError>> {
        let is_usable = !connection.is_closed() && self.is_current(connection.primary);
        std::future::ready(is_usable.ok_or_else(|| RecycleError::message("closed, or not to the primary")))
    }
}

/// Returns the first column of a query's result, without preparing a statement.
async fn values(connection: &Connection, query: &str) -> Result<Vec<String>, ConnectError> {
    let failed = |reason| ConnectError { error: DbError::Unavailable(reason), has_timed_out: false };
    let response = timeout(QUERY_TIMEOUT, connection.simple_query(query)).await;
    let response = response.map_err(|_elapsed| failed("timed out waiting for a response".to_owned()))?;
    response.map(first_column).map_err(|error| failed(describe(&error)))
}

fn first_column(response: Vec<SimpleQueryMessage>) -> Vec<String> {
    let first = |message| if let SimpleQueryMessage::Row(row) = message { row.get(0).map(str::to_owned) } else { None };
    response.into_iter().filter_map(first).collect()
}

/// Describes an error in one line, without the details that may quote stored values.
pub(super) fn describe(error: &Error) -> String {
    error.as_db_error().map_or_else(|| root_cause(error), |error| error.message().to_owned())
}

/// Adds a remedy to the errors in which Grapevine is stricter than libpq.
fn explain(error: &Error) -> String {
    let reason = describe(error);
    if reason.contains("UnknownIssuer") {
        format!("{reason}; every TLS mode verifies the certificate, so set sslrootcert to the database's CA file")
    } else if reason.contains("not valid for name") || reason.contains("NotValidForName") {
        format!("{reason}; connect with a name in the certificate, or set sslmode=verify-ca and sslrootcert")
    } else {
        reason
    }
}
