//! A blocking session on a pooled connection. Statements whose results are not needed wait for the next round trip, so
//! most transactions take one or two.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::time::Duration;

use deadpool::managed::Object;
use futures_util::{FutureExt as _, TryStreamExt as _};
use grapevine_sqlite::DbError;
use grapevine_storage::database::Session;
use grapevine_storage::sql::{Params, Sql, Visitor};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Error, Statement};

use crate::postgres::connector::{Connector, describe};
use crate::postgres::values::{Parameter, ResultRow};

const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";
/// Timeout for one response. Searching a million files takes a few seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a script, which may build an index.
const SCRIPT_TIMEOUT: Duration = Duration::from_hours(1);
const MAX_QUEUED: usize = 256;
/// SQLSTATE classes and codes of errors that a retry may avoid: connection, transaction state (such as a standby), an
/// expired host lease, rollback, resources, object state, operator intervention and system errors.
const TRANSIENT: [&str; 8] = ["08", "25", "23503", "40", "53", "55", "57", "58"];

pub(super) struct PooledSession {
    /// `None` only while dropping.
    client: Option<(Object<Connector>, OwnedSemaphorePermit)>,
    connector: Connector,
    runtime: Handle,
    queue: RefCell<Vec<Queued>>,
    is_in_transaction: Cell<bool>,
    /// Whether a statement has failed. PostgreSQL would treat `COMMIT` as `ROLLBACK` without an error.
    has_failed: Cell<bool>,
    /// Whether the connection has failed or timed out, and must not be reused.
    is_broken: Cell<bool>,
}

enum Queued {
    Begin,
    Statement(Statement, Vec<Parameter>),
}

impl PooledSession {
    pub(super) fn new(client: Object<Connector>, slot: OwnedSemaphorePermit, connector: Connector) -> Self {
        Self {
            client: Some((client, slot)),
            connector,
            runtime: Handle::current(),
            queue: RefCell::default(),
            is_in_transaction: Cell::new(false),
            has_failed: Cell::new(false),
            is_broken: Cell::new(false),
        }
    }

    fn client(&self) -> Result<&Object<Connector>, DbError> {
        let client = self.client.as_ref().map(|(client, _)| client).filter(|_| !self.is_broken.get());
        client.ok_or_else(|| DbError::Unavailable("the connection has failed".to_owned()))
    }

    fn prepare(&self, statement: &str, params: Params<'_>) -> Result<(Statement, Vec<Parameter>), DbError> {
        let (client, text) = (self.client()?, statement.replace('?', "$"));
        let statement = self.runtime.block_on(self.receive(RESPONSE_TIMEOUT, client.prepare_cached(&text)))?;
        Ok((statement, params.iter().map(|value| Parameter::new(*value)).collect()))
    }

    /// Sends the queued statements and then `last` without waiting in between, and returns the first error.
    async fn flush<T>(&self, limit: Duration, last: impl Future<Output = Result<T, Error>>) -> Result<T, DbError> {
        let (client, queue) = (self.client()?, self.queue.take());
        let pipeline = async {
            let mut sent = Vec::with_capacity(queue.len());
            for queued in &queue {
                let mut request = Box::pin(async move {
                    match queued {
                        Queued::Begin => client.batch_execute(BEGIN).await,
                        Queued::Statement(statement, params) => client.execute_raw(statement, params).await.map(drop),
                    }
                });
                // The first poll sends a request.
                match request.as_mut().now_or_never() {
                    Some(result) => result?,
                    None => sent.push(request),
                }
            }
            let mut last = pin!(last);
            let early = last.as_mut().now_or_never();
            for request in sent {
                request.await?;
            }
            match early {
                Some(result) => result,
                None => last.await,
            }
        };
        self.receive(limit, pipeline).await
    }

    async fn receive<T>(
        &self,
        limit: Duration,
        response: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, DbError> {
        let primary = self.client()?.primary;
        let response = tokio::select! {
            biased;
            response = timeout(limit, response) => response.ok(),
            () = self.connector.failed_over(primary) => None,
        };
        let error = match response {
            Some(Ok(value)) => {
                self.connector.record_response();
                return Ok(value);
            }
            Some(Err(error)) => Some(error),
            None => None,
        };
        self.has_failed.set(true);
        let code = error.as_ref().and_then(Error::code);
        self.is_broken.set(code.is_none());
        if code == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
            self.connector.demote(primary);
        }
        let message = error.as_ref().map_or_else(|| "timed out waiting for a response".to_owned(), describe);
        let is_transient = code.is_none_or(|code| TRANSIENT.iter().any(|prefix| code.code().starts_with(prefix)));
        Err(if is_transient { DbError::Unavailable(message) } else { DbError::Rejected(message) })
    }

    fn run_script(&self, limit: Duration, statements: &str) -> Result<(), DbError> {
        self.runtime.block_on(self.flush(limit, self.client()?.batch_execute(statements)))
    }

    fn roll_back(&self) {
        self.queue.take();
        if self.is_in_transaction.get() && self.run_script(RESPONSE_TIMEOUT, "ROLLBACK").is_ok() {
            self.is_in_transaction.set(false);
        }
    }
}

impl Sql for PooledSession {
    fn sqlite(&self) -> Option<&rusqlite::Connection> {
        None
    }

    fn for_each(&self, query: &str, params: Params<'_>, visit: Visitor<'_>) -> Result<(), DbError> {
        let (statement, params) = self.prepare(query, params)?;
        self.runtime.block_on(async {
            let mut rows = pin!(self.flush(RESPONSE_TIMEOUT, self.client()?.query_raw(&statement, &params)).await?);
            while let Some(row) = self.receive(RESPONSE_TIMEOUT, rows.try_next()).await? {
                visit(&ResultRow(row))?;
            }
            Ok(())
        })
    }

    fn execute(&self, statement: &str, params: Params<'_>) -> Result<u64, DbError> {
        let (statement, params) = self.prepare(statement, params)?;
        self.runtime.block_on(self.flush(RESPONSE_TIMEOUT, self.client()?.execute_raw(&statement, &params)))
    }

    fn submit(&self, statement: &str, params: Params<'_>) -> Result<(), DbError> {
        if !self.is_in_transaction.get() || self.queue.borrow().len() >= MAX_QUEUED {
            return self.execute(statement, params).map(drop);
        }
        let (statement, params) = self.prepare(statement, params)?;
        self.queue.borrow_mut().push(Queued::Statement(statement, params));
        Ok(())
    }

    fn script(&self, statements: &str) -> Result<(), DbError> {
        self.run_script(SCRIPT_TIMEOUT, &format!("SET LOCAL statement_timeout = 0; {statements}"))
    }
}

impl Session for PooledSession {
    fn begin(&self) {
        self.is_in_transaction.set(true);
        self.queue.borrow_mut().push(Queued::Begin);
    }

    fn commit(self: Box<Self>) -> Result<(), DbError> {
        let committed =
            if self.has_failed.get() { Err(DbError::RolledBack) } else { self.run_script(RESPONSE_TIMEOUT, "COMMIT") };
        self.is_in_transaction.set(committed.is_err());
        self.roll_back();
        // Even an error from the server, such as a shutdown, may follow the commit.
        committed.map_err(|error| if let DbError::Unavailable(cause) = error { DbError::InDoubt(cause) } else { error })
    }

    fn release(self: Box<Self>) {
        self.roll_back();
    }
}

impl Drop for PooledSession {
    fn drop(&mut self) {
        let is_unusable = self.is_broken.get() || self.is_in_transaction.get();
        let Some((client, slot)) = self.client.take().filter(|_| is_unusable) else { return };
        let connection = Object::take(client);
        if connection.is_closed() {
            return;
        }
        // A server process whose commit waits for a standby outlives its connection, so it must keep its slot.
        let connector = self.connector.clone();
        let primary = connection.primary;
        let process = connection.process.clone();
        self.runtime.spawn(async move {
            connector.standby_returned(primary, process).await;
            drop(slot);
        });
    }
}
