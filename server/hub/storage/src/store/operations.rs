//! Stores operations. Each begins in the transaction of its change.

use std::collections::BTreeSet;
use std::sync::Arc;

use grapevine_base::clock;
use grapevine_base::unicode::nfc;
use grapevine_control::wire::operation::{Operation, OperationId, OperationKind, OperationMachine, OperationOutcome};
use grapevine_control::wire::record::Record;
use grapevine_control::wire::rollout::Rollout;
use grapevine_sqlite::DbError;
use shared::ids::{PeerId, UserId};
use shared::wire::status::NameKey;

use crate::sql::{Params, Sql, encoding_error, json_list, params, to_column};
use crate::store::error::StoreError;
use crate::store::{Store, StoreInner};

/// Number of operations that are kept for each artifact, service and machine.
const MAX_PER_SUBJECT: u32 = 1000;

/// An artifact, a service or a machine, as operations are filed under it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic(String);

impl Topic {
    /// `name` is `OWNER/NAME`.
    pub fn artifact(name: &str) -> Self {
        Self(format!("artifact {}", nfc(name)))
    }

    pub fn service(name: &str) -> Self {
        Self(format!("service {name}"))
    }

    pub fn machine(id: PeerId) -> Self {
        Self(format!("machine {id}"))
    }

    /// Has the drains and holds of the machines that deployed the artifact at that time.
    pub fn machines_of(artifact: NameKey) -> Self {
        Self(format!("machines {artifact:x}"))
    }

    pub fn named(owner: &UserId, name: &str) -> Self {
        Self::artifact(&format!("{owner}/{name}"))
    }

    fn all_of(operation: &Operation) -> BTreeSet<Self> {
        let artifacts = operation.artifacts().map(|it| Self::artifact(&it.name));
        let service = operation.service.as_deref().map(Self::service);
        artifacts.chain(service).chain(operation.machine.as_ref().map(|it| Self::machine(it.id))).collect()
    }
}

/// The machine that an operation concerns.
#[derive(Debug, Clone)]
pub struct Deployer {
    pub machine: OperationMachine,
    pub deployments: Vec<NameKey>,
}

impl Store {
    /// Returns the latest restart of each service, and the drains and undrains that are watched.
    pub async fn current_orders(&self) -> Result<Vec<Record>, StoreError> {
        let query = "SELECT record FROM operations WHERE id IN (
                         SELECT max(id) FROM operation_subjects WHERE subject > 'service' AND subject < 'service!' GROUP BY subject
                         UNION ALL SELECT id FROM operations WHERE is_watched = 1 AND kind IN ('drain', 'undrain'))";
        Ok(self.db.read(move |sql| select(sql, query, &[])).await?)
    }

    /// Returns up to `limit` operations that precede `before`, newest first. With `topics`, each has one of them.
    pub async fn operations(
        &self,
        topics: Option<BTreeSet<Topic>>,
        before: Option<OperationId>,
        limit: u32,
    ) -> Result<Vec<Record>, StoreError> {
        let before = before.map_or(i64::MAX, |id| to_column(id.0));
        let read = move |sql: &dyn Sql| {
            let Some(topics) = topics else {
                return select(
                    sql,
                    "SELECT record FROM operations WHERE id < ?1 ORDER BY id DESC LIMIT ?2",
                    params![before, limit],
                );
            };
            let query = format!(
                "SELECT record FROM operations WHERE id IN (
                     SELECT DISTINCT id FROM operation_subjects WHERE id < ?1 AND subject {} ORDER BY id DESC LIMIT ?2)
                 ORDER BY id DESC",
                sql.pick(
                    "IN (SELECT value FROM json_each(?3))",
                    "= ANY (ARRAY (SELECT json_array_elements_text(?3::text::json)))"
                )
            );
            select(sql, &query, params![before, limit, json_list(topics.iter().map(|topic| &topic.0))])
        };
        Ok(self.db.read(read).await?)
    }

    /// Returns the pushes, promotions, rollbacks and discards of an artifact, newest first.
    pub async fn releases_of(&self, artifact: Topic) -> Result<Vec<Record>, StoreError> {
        Ok(self.db.read(move |sql| changes_of(sql, &artifact, "", MAX_PER_SUBJECT)).await?)
    }

    /// Ends the restarts that a backup has as open. Without the machines' reports, nobody knows which of them they await.
    pub async fn abandon_restarts(&self) -> Result<(), StoreError> {
        let mut restarts = self.current_orders().await?;
        restarts.retain(|it| it.is_watched && it.operation.service.is_some());

        let now = clock::rfc3339(clock::now_ms());
        for restart in &mut restarts {
            restart.end(OperationOutcome::Superseded, Some("the server was restored from a backup"), &now);
        }
        self.update_operations(restarts).await
    }

    /// Stores what this host has found out about some operations. See [`Record::merge`].
    pub async fn update_operations(&self, found: Vec<Record>) -> Result<(), StoreError> {
        let inner = Arc::clone(&self.inner);
        let write = move |sql: &dyn Sql| {
            found.into_iter().try_for_each(|found| {
                found.operation.id.map_or(Ok(()), |id| inner.change_operation(sql, id, |stored| stored.merge(found)))
            })
        };
        Ok(self.inner.announcing(self.db.write(write)).await?)
    }
}

impl StoreInner {
    /// Stores a new operation. Unless it ends at once, it supersedes the open ones on its subjects.
    pub(super) fn begin_operation(&self, sql: &dyn Sql, mut record: Record) -> Result<OperationId, DbError> {
        lock(sql)?;
        let now_ms = sql.now_ms()?;
        let last: i64 = sql.scalar("SELECT coalesce(max(id), 0) FROM operations", &[])?;
        let id = OperationId(now_ms.max(last.cast_unsigned() + 1));
        let now = clock::rfc3339(now_ms);
        record.begin(id, &now);

        let reason = format!("replaced by {id} ({})", record.operation.kind.word());
        for topic in Topic::all_of(&record.operation) {
            if record.is_watched
                && let Some(earlier) = watched(sql, &topic)?.and_then(|it| it.operation.id)
            {
                self.change_operation(sql, earlier, |it| it.end(OperationOutcome::Superseded, Some(&reason), &now))?;
            }
            file_under(sql, &topic, id)?;
        }
        save(sql, id, &record)?;
        Ok(id)
    }

    /// The operation stays in the history of the machine's artifacts, also after the machine has been forgotten.
    pub(super) fn begin_on_machine(
        &self,
        sql: &dyn Sql,
        mut record: Record,
        Deployer { machine, deployments }: Deployer,
    ) -> Result<OperationId, DbError> {
        record.operation.machine = Some(machine);
        let id = self.begin_operation(sql, record)?;

        for artifact in BTreeSet::from_iter(deployments) {
            file_under(sql, &Topic::machines_of(artifact), id)?;
        }
        Ok(id)
    }

    /// Returns the open operation on `topic` if `accepts` holds, after giving it the `--now` of the request that joins it.
    pub(super) fn join_operation(
        &self,
        sql: &dyn Sql,
        topic: &Topic,
        is_now: bool,
        accepts: impl FnOnce(&Record) -> bool,
    ) -> Result<Option<OperationId>, DbError> {
        lock(sql)?;
        let id =
            watched(sql, topic)?.filter(|it| it.operation.is_open()).filter(accepts).and_then(|it| it.operation.id);
        if let Some(id) = id {
            self.change_operation(sql, id, |it| it.operation.now |= is_now)?;
        }
        Ok(id)
    }

    /// Passes the end of a rollout on to its operation.
    pub(super) fn follow_rollout(&self, sql: &dyn Sql, rollout: &Rollout) -> Result<(), DbError> {
        let update = &rollout.candidate.update;
        let Some(owner) = &update.owner else { return Ok(()) };
        let Some(id) = watched(sql, &Topic::named(owner, &update.name))?.and_then(|it| it.operation.id) else {
            return Ok(());
        };
        let now = clock::rfc3339(sql.now_ms()?);
        self.change_operation(sql, id, |it| it.follow(rollout, &now))
    }

    fn change_operation(
        &self,
        sql: &dyn Sql,
        id: OperationId,
        change: impl FnOnce(&mut Record),
    ) -> Result<(), DbError> {
        lock(sql)?;
        let Some(before) = load(sql, id)? else { return Ok(()) };
        let mut after = before.clone();
        change(&mut after);

        if after != before {
            save(sql, id, &after)?;
        }
        if after.is_news_since(&before) {
            self.store_messages(sql, |announcer| vec![announcer.of_operation(&after.operation)])?;
        }
        Ok(())
    }
}

/// Returns the newest operations on `topic` that do not end at once, and whose record contains `text`. That must have no
/// character that is special in `LIKE`.
pub(super) fn changes_of(sql: &dyn Sql, topic: &Topic, text: &str, limit: u32) -> Result<Vec<Record>, DbError> {
    let query = "SELECT o.record FROM operation_subjects s JOIN operations o ON o.id = s.id
                 WHERE s.subject = ?1 AND o.kind NOT IN (?2, ?3, ?4, 'lock', 'unlock') AND o.record LIKE ?5
                 ORDER BY s.id DESC LIMIT ?6";
    let [hold, unhold, policy] =
        [OperationKind::Hold, OperationKind::Unhold, OperationKind::Policy].map(OperationKind::word);
    select(sql, query, params![topic.0, hold, unhold, policy, format!("%{text}%"), limit])
}

/// Returns the operations on an artifact that have published or replaced the content with this `hash`, newest first.
pub(super) fn with_content(sql: &dyn Sql, artifact: &Topic, hash: &str) -> Result<Vec<Record>, DbError> {
    changes_of(sql, artifact, hash, MAX_PER_SUBJECT)
}

pub(super) fn latest_change(sql: &dyn Sql, topic: &Topic) -> Result<Option<Record>, DbError> {
    Ok(changes_of(sql, topic, "", 1)?.pop())
}

/// Only the latest change of a subject can be watched.
fn watched(sql: &dyn Sql, topic: &Topic) -> Result<Option<Record>, DbError> {
    Ok(latest_change(sql, topic)?.filter(|it| it.is_watched))
}

fn lock(sql: &dyn Sql) -> Result<(), DbError> {
    sql.lock(format_args!("operations"))
}

pub(super) fn select(sql: &dyn Sql, query: &str, params: Params<'_>) -> Result<Vec<Record>, DbError> {
    sql.all(query, params, |row| row.json(0))
}

pub(super) fn load(sql: &dyn Sql, id: OperationId) -> Result<Option<Record>, DbError> {
    Ok(select(sql, "SELECT record FROM operations WHERE id = ?1", params![to_column(id.0)])?.pop())
}

fn save(sql: &dyn Sql, id: OperationId, record: &Record) -> Result<(), DbError> {
    let json = serde_json::to_string(record).map_err(encoding_error)?;
    let upsert = "INSERT INTO operations (id, kind, is_watched, record) VALUES (?1, ?2, ?3, ?4)
                  ON CONFLICT (id) DO UPDATE SET is_watched = ?3, record = ?4";
    sql.submit(upsert, params![to_column(id.0), record.operation.kind.word(), i64::from(record.is_watched), json])
}

fn file_under(sql: &dyn Sql, topic: &Topic, id: OperationId) -> Result<(), DbError> {
    sql.submit("INSERT INTO operation_subjects (subject, id) VALUES (?1, ?2)", params![topic.0, to_column(id.0)])?;
    prune(sql, topic)
}

/// A set stays until its last member has dropped it.
fn prune(sql: &dyn Sql, topic: &Topic) -> Result<(), DbError> {
    let oldest = "SELECT id FROM operation_subjects WHERE subject = ?1 ORDER BY id DESC LIMIT 1 OFFSET ?2";
    let Some(id) = sql.optional(oldest, params![topic.0, MAX_PER_SUBJECT], |row| row.get::<i64>(0))? else {
        return Ok(());
    };
    sql.submit("DELETE FROM operation_subjects WHERE subject = ?1 AND id = ?2", params![topic.0, id])?;
    let delete = "DELETE FROM operations WHERE id = ?1 AND NOT EXISTS (SELECT 1 FROM operation_subjects WHERE id = ?1)";
    sql.submit(delete, params![id])
}
