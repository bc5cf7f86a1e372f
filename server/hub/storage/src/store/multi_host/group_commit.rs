//! Commits concurrent uploads of new files in one transaction, which saves CPU time on the host and in PostgreSQL.
//!
//! Only a small `POST /files` without an idempotency key, readers or a deployed name qualifies, because one refusal would
//! fail the whole group.

use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_sqlite::DbError;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::sql::{Sql, params};
use crate::store::Store;
use crate::store::catalogue::NewObject;
use crate::store::commit::{CommitError, Content, Outcome, Request, Target};
use crate::store::error::StoreError;
use crate::store::host::Host;
use crate::store::readers::Readers;

/// One group can run while the other waits for PostgreSQL's disk.
const CONCURRENT_GROUPS: usize = 2;
/// How long an upload waits for the previous groups, which a lock or a failed connection may be holding up.
const MAX_WAIT: Duration = Duration::from_millis(100);
/// Maximum uploads per transaction. Each takes a lock in PostgreSQL.
const MAX_GROUP: usize = 32;
/// Larger uploads gain nothing, and are more likely to have lost their lease, which would fail the whole group.
const MAX_GROUPED_BYTES: u64 = 1 << 20;

/// Uploads that wait for a transaction.
#[derive(Debug)]
pub(in crate::store) struct Creations {
    waiting: Mutex<Vec<Creation>>,
    turns: Semaphore,
}

#[derive(Debug)]
struct Creation {
    request: Request,
    content: Content,
    object: Arc<NewObject>,
    result: oneshot::Sender<Result<Outcome, DbError>>,
}

impl Default for Creations {
    fn default() -> Self {
        Self { waiting: Mutex::default(), turns: Semaphore::new(CONCURRENT_GROUPS) }
    }
}

impl Creations {
    /// Takes the upload of `object` and as many others as fit, or nothing if another group has taken that upload.
    fn take_group(&self, object: &Arc<NewObject>) -> Vec<Creation> {
        let mut waiting = self.waiting.lock();
        let Some(own) = waiting.iter().position(|creation| Arc::ptr_eq(&creation.object, object)) else {
            return Vec::new();
        };
        let own = waiting.remove(own);
        let others = waiting.len().min(MAX_GROUP - 1);
        waiting.drain(..others).chain([own]).collect()
    }
}

impl NewObject {
    pub(in crate::store) fn may_join_group(&self, request: &Request) -> bool {
        // One refusal would fail the whole group.
        let is_plain =
            request.key.is_none() && !request.is_name_deployed && matches!(request.readers, Readers::Inherit);
        matches!(request.target, Target::NewFile) && is_plain && self.size_bytes <= MAX_GROUPED_BYTES
    }
}

impl Store {
    /// Creates a file. The first waiting caller to get a turn commits the uploads of the others too. Not cancel
    /// safe: dropping that caller leaves the outcome unknown to its whole group.
    pub(in crate::store) async fn commit_in_group(
        &self,
        host: &Host,
        request: Request,
        content: Content,
        object: &Arc<NewObject>,
    ) -> Result<Outcome, StoreError> {
        let (result, mut received) = oneshot::channel();
        self.inner.creations.waiting.lock().push(Creation { request, content, object: Arc::clone(object), result });
        let result = tokio::select! {
            biased;
            result = &mut received => result,
            turn = timeout(MAX_WAIT, self.inner.creations.turns.acquire()) => {
                let group = self.inner.creations.take_group(object);
                if !group.is_empty() {
                    self.commit_group(host, group).await;
                }
                drop(turn);
                received.await
            }
        };
        Ok(result.map_err(|_cancelled| StoreError::Interrupted)??)
    }

    async fn commit_group(&self, host: &Host, mut group: Vec<Creation>) {
        // The order in which garbage collection and other groups lock contents.
        group.sort_by_key(|creation| creation.object.content);
        let split =
            |Creation { request, content, object, result }| ((request, content, Arc::clone(&object)), (object, result));
        let (uploads, callers): (Vec<_>, Vec<_>) = group.into_iter().map(split).unzip();
        let inner = Arc::clone(&self.inner);
        let run = host.installation.db.run();
        let create = move |sql: &dyn Sql| {
            // Ending the lease would lock the group's objects in another order.
            sql.submit("SELECT FROM hosts WHERE run = ?1 FOR KEY SHARE", params![run])?;
            let mut changes = Vec::new();
            let mut events = Vec::new();
            for (request, content, object) in uploads {
                let change = inner.commit(sql, &request, content)?;
                object.attach(sql)?;
                events.extend(change.events()?);
                changes.push(change);
            }
            Ok::<_, CommitError>((changes, events))
        };
        match host.installation.db.change(create).await {
            Ok(changes) => {
                for ((object, result), change) in callers.into_iter().zip(changes) {
                    drop(result.send(Ok(self.complete(Some(object), change).await)));
                }
            }
            Err(error) => callers.into_iter().for_each(|(_, result)| drop(result.send(Err(copy(&error))))),
        }
    }
}

/// Reproduces an error for each upload of a group.
fn copy(error: &CommitError) -> DbError {
    match error {
        CommitError::Store(StoreError::Db(DbError::Unavailable(cause))) => DbError::Unavailable(cause.clone()),
        CommitError::Store(StoreError::Db(DbError::InDoubt(cause))) => DbError::InDoubt(cause.clone()),
        CommitError::Store(StoreError::Db(DbError::Closed)) => DbError::Closed,
        other => DbError::Rejected(explain(other)),
    }
}
