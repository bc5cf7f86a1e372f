//! The transactional outbox. An event is inserted in the same transaction as its change and deleted once the broker
//! confirms it. Events that the broker loses can be regenerated from the catalogue.

use std::collections::BTreeSet;

use grapevine_base::clock;
use grapevine_blob::error::BlobError;
use grapevine_sqlite::DbError;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, FileId, ManifestHash, PeerId, UserId, Version};
use shared::wire::queue::{ChangeKind, FileEvent};
use tokio::sync::watch;
use uuid::Uuid;

use crate::sql::{Row, Sql, column_error, encoding_error, json_list, params, to_column};
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord, LatestVersion, count};
use crate::store::{OutboxRow, Store, readers};

/// Files republished per transaction, so that other writes are not starved.
const REPUBLISH_BATCH_SIZE: u32 = 500;
/// Republishing is refused above this many pending events (an estimated 50 MiB), so that repeated requests during a
/// broker outage cannot fill the disk.
const MAX_REPUBLISH_BACKLOG: u64 = 100_000;
/// How long an event in a shared outbox belongs to one host.
const LEASE_SECONDS: i64 = 5;

impl Store {
    /// Returns up to `limit` events after sequence number `after`, in order, excluding dead letters. In a
    /// shared catalogue, leases them to this host, and includes earlier events that no host is relaying.
    pub async fn outbox_pending(&self, after: i64, limit: u32) -> Result<Vec<OutboxRow>, StoreError> {
        let relay = self.node();
        let read = move |sql: &dyn Sql| {
            let mut rows = pending(sql, relay, after, limit)?;
            readers::seal(sql, &mut rows).map(|()| rows)
        };
        Ok(self.db.read(read).await?)
    }

    /// Atomically deletes events that the broker has confirmed.
    pub async fn outbox_sent(&self, ids: Vec<Uuid>) -> Result<(), StoreError> {
        let sqlite = "DELETE FROM outbox WHERE message_id IN (SELECT value FROM json_each(?1))";
        // Two hosts that relayed the same rows must lock them in the same order.
        let postgres = "DELETE FROM outbox WHERE seq = ANY (ARRAY (
                            SELECT seq FROM outbox
                            WHERE message_id = ANY (ARRAY (SELECT json_array_elements_text(?1::text::json)))
                            ORDER BY seq FOR UPDATE))";
        Ok(self.db.write(move |sql| sql.submit(sql.pick(sqlite, postgres), params![json_list(ids)])).await?)
    }

    /// Marks an undeliverable event as a dead letter.
    pub async fn outbox_dead(&self, id: Uuid, reason: String) -> Result<(), StoreError> {
        let mark = "UPDATE outbox SET dead_reason = ?2 WHERE message_id = ?1";
        Ok(self.db.write(move |sql| sql.submit(mark, params![id.to_string(), reason])).await?)
    }

    /// Moves all dead letters to the back of the outbox for redelivery and returns their count.
    pub async fn outbox_requeue(&self) -> Result<u64, StoreError> {
        // Assign new sequence numbers, because the relay's cursor has passed the old ones.
        let sqlite = "INSERT OR REPLACE INTO outbox (message_id, event, created_ms)
                     SELECT message_id, event, created_ms FROM outbox WHERE dead_reason IS NOT NULL ORDER BY seq";
        let postgres =
            "UPDATE outbox SET seq = DEFAULT, dead_reason = NULL, leased_until = DEFAULT WHERE dead_reason IS NOT NULL";
        let requeued = self.db.write(move |sql| sql.execute(sql.pick(sqlite, postgres), &[])).await?;
        self.wake_relay();
        Ok(requeued)
    }

    /// Returns the number of pending events and the number of dead letters.
    pub async fn outbox_counts(&self) -> Result<(u64, u64), StoreError> {
        let pending = "SELECT count(*) FROM outbox WHERE dead_reason IS NULL";
        let dead = "SELECT count(*) FROM outbox WHERE dead_reason IS NOT NULL";
        self.db.read(move |connection| Ok((count(connection, pending)?, count(connection, dead)?))).await
    }

    /// Returns when the oldest pending event was enqueued, in Unix milliseconds.
    pub async fn oldest_pending_ms(&self) -> Result<Option<u64>, StoreError> {
        let select = |connection: &dyn Sql| {
            let sql = "SELECT created_ms FROM outbox WHERE dead_reason IS NULL ORDER BY seq LIMIT 1";
            let found = connection.optional(sql, &[], |row| row.get::<i64>(0))?;
            Ok::<_, DbError>(found.and_then(|ms| u64::try_from(ms).ok()))
        };
        Ok(self.db.read(select).await?)
    }

    /// Enqueues an event for each file whose latest version or tombstone was stored at or after `since_ms` (Unix
    /// milliseconds), and returns the count. Safe to repeat: peers ignore versions they already have.
    ///
    /// # Errors
    /// Returns [`StoreError::Republishing`] if another call is running or the backlog is too large. After a database or
    /// disk error, earlier batches remain enqueued.
    pub async fn republish(&self, since_ms: u64) -> Result<u64, StoreError> {
        let Ok(_permit) = self.inner.republishing.try_acquire() else { return Err(StoreError::Republishing) };
        if self.outbox_counts().await?.0 > MAX_REPUBLISH_BACKLOG {
            return Err(StoreError::Republishing);
        }
        let (mut after, mut events) = (String::new(), 0);
        loop {
            if self.inner.space.is_low() {
                return Err(BlobError::NoRoom.into());
            }
            let (from, origin) = (after, self.inner.key.peer());
            let enqueue = move |connection: &dyn Sql| republish_batch(connection, &from, since_ms, origin);
            let (last, written) = self.db.write(enqueue).await?;
            events += written;
            self.wake_relay();
            match last {
                Some(last) => after = last,
                None => return Ok(events),
            }
        }
    }

    /// Enqueues an event for the latest version or tombstone of each of `files`.
    ///
    /// # Errors
    /// Fails on a database error or a full disk. Earlier batches remain enqueued.
    pub async fn republish_files(&self, files: &[FileId]) -> Result<(), StoreError> {
        for batch in files.chunks(REPUBLISH_BATCH_SIZE as usize) {
            if self.inner.space.is_low() {
                return Err(BlobError::NoRoom.into());
            }
            let (batch, origin) = (batch.to_vec(), self.inner.key.peer());
            let enqueue = move |connection: &dyn Sql| {
                for file in &batch {
                    if let Some(newest) = metadata::newest_of(connection, file)? {
                        republish_version(connection, &newest, origin)?;
                    }
                }
                Ok::<_, StoreError>(())
            };
            self.db.write(enqueue).await?;
            self.wake_relay();
        }
        Ok(())
    }

    /// Returns the latest versions, including tombstones, of up to `limit` files changed after `after`, oldest first.
    pub async fn changes_after(
        &self,
        after: Option<Stamp>,
        limit: u32,
    ) -> Result<Vec<(FileId, Version, Stamp)>, StoreError> {
        let changes = self.db.read(move |connection| metadata::newest_since(connection, after, limit)).await?;
        Ok(changes.into_iter().map(|newest| (newest.file.id, newest.file.version, newest.stamp)).collect())
    }

    pub async fn outbox_files(&self) -> Result<BTreeSet<FileId>, StoreError> {
        Ok(self.db.read(files).await?)
    }

    /// Records a blob's new manifest and republishes the files whose latest version references the blob.
    pub(super) async fn set_manifest(&self, content: ContentHash, manifest: ManifestHash) -> Result<(), StoreError> {
        let origin = self.inner.key.peer();
        let set = move |connection: &dyn Sql| {
            let newest = metadata::set_manifest(connection, content, manifest)?;
            Ok::<_, StoreError>(newest.iter().try_for_each(|newest| republish_version(connection, newest, origin))?)
        };
        self.db.write(set).await?;
        self.wake_relay();
        Ok(())
    }

    /// Returns a receiver that is notified after each commit that adds an event.
    pub fn outbox_changes(&self) -> watch::Receiver<u64> {
        self.inner.outbox.subscribe()
    }
}

fn pending(sql: &dyn Sql, relay: PeerId, after: i64, limit: u32) -> Result<Vec<OutboxRow>, DbError> {
    if sql.sqlite().is_some() {
        let select =
            "SELECT seq, message_id, event FROM outbox WHERE dead_reason IS NULL AND seq > ?1 ORDER BY seq LIMIT ?2";
        return sql.all(select, params![after, limit], row);
    }
    // `is_sent` finds this host's rows that committed after a later one had moved the cursor.
    let lease = "WITH leased AS (
                     UPDATE outbox SET relay = ?3, is_sent = true, leased_until = now() + ?4::bigint * interval '1 second'
                     WHERE seq = ANY (ARRAY (
                         SELECT seq FROM outbox
                         WHERE dead_reason IS NULL AND (leased_until < now() OR (relay = ?3 AND (seq > ?1 OR NOT is_sent)))
                         ORDER BY seq LIMIT ?2 FOR UPDATE SKIP LOCKED))
                     RETURNING seq, message_id, event)
                 SELECT * FROM leased ORDER BY seq";
    sql.all(lease, params![after, limit, relay.to_string(), LEASE_SECONDS], row)
}

fn files(sql: &dyn Sql) -> Result<BTreeSet<FileId>, DbError> {
    let select = sql.pick("SELECT event ->> 'file_id' FROM outbox", "SELECT event::json ->> 'file_id' FROM outbox");
    Ok(sql.all(select, &[], |row| row.parsed_optional(0))?.into_iter().flatten().collect())
}

/// Returns the versions that the relays have yet to deliver.
pub(super) fn queued_versions(sql: &dyn Sql) -> Result<BTreeSet<(FileId, Version)>, DbError> {
    let mut queued = BTreeSet::new();
    sql.for_each("SELECT seq, message_id, event FROM outbox WHERE dead_reason IS NULL", &[], &mut |found| {
        let event = row(found)?.event;
        queued.extend((event.event != ChangeKind::Shared).then_some((event.file_id, event.version)));
        Ok(())
    })?;
    Ok(queued)
}

fn row(row: &dyn Row) -> Result<OutboxRow, DbError> {
    let event = serde_json::from_str(&row.get::<String>(2)?).map_err(|error| column_error(2, error))?;
    Ok(OutboxRow { seq: row.get(0)?, message_id: row.parsed(1)?, event })
}

/// A file change to publish to the broker.
pub(super) struct Change<'a> {
    pub(super) kind: ChangeKind,
    /// The file after the change.
    pub(super) file: &'a FileRecord,
    pub(super) stamp: Stamp,
    pub(super) origin: PeerId,
    /// The host that enqueues the event, and relays it unless it fails.
    pub(super) relay: PeerId,
    /// The user granted access, for a share event.
    pub(super) target: Option<UserId>,
}

/// Inserts the event for a change. Must run in the same transaction as the change.
pub(super) fn add(connection: &dyn Sql, change: Change<'_>) -> Result<(), DbError> {
    let Change { kind, file, stamp, origin, relay, target } = change;
    let event = FileEvent {
        event: kind,
        file_id: file.id.clone(),
        version: file.version,
        ts: stamp,
        origin: Some(origin),
        name: Some(file.name.clone()),
        owner: Some(file.owner.clone()),
        size_bytes: file.size_bytes,
        content_hash: file.content,
        manifest: file.manifest,
        content_at: None,
        target,
    };
    let json = serde_json::to_string(&event).map_err(encoding_error)?;
    let (message_id, now_ms) = (Uuid::now_v7().to_string(), to_column(clock::now_ms()));
    if connection.sqlite().is_some() {
        let insert = "INSERT INTO outbox (message_id, event, created_ms) VALUES (?1, ?2, ?3)";
        return connection.submit(insert, params![message_id, json, now_ms]);
    }
    let insert = "INSERT INTO outbox (message_id, event, created_ms, relay, leased_until)
                  VALUES (?1, ?2, ?3, ?4, now() + ?5::bigint * interval '1 second')";
    connection.submit(insert, params![message_id, json, now_ms, relay.to_string(), LEASE_SECONDS])
}

/// Runs one batch of [`Store::republish`]. Returns the last file ID scanned and the number of events written.
fn republish_batch(
    connection: &dyn Sql,
    after: &str,
    since_ms: u64,
    origin: PeerId,
) -> Result<(Option<String>, u64), StoreError> {
    let files = metadata::newest_after(connection, after, REPUBLISH_BATCH_SIZE)?;
    let last = files.last().map(|newest| newest.file.id.to_string());
    let mut written = 0;
    for newest in files.iter().filter(|newest| newest.file.stored_ms >= since_ms) {
        republish_version(connection, newest, origin)?;
        written += 1;
    }
    Ok((last, written))
}

/// Enqueues another event for a file's latest version.
pub(super) fn republish_version(connection: &dyn Sql, newest: &LatestVersion, relay: PeerId) -> Result<(), DbError> {
    let LatestVersion { file, stamp, is_deleted, origin } = newest;
    let kind = kind(file.version, *is_deleted);
    add(connection, Change { kind, file, stamp: *stamp, origin: origin.unwrap_or(relay), relay, target: None })
}

/// Infers the kind of change that produced a version.
pub(super) fn kind(version: Version, is_deleted: bool) -> ChangeKind {
    match (is_deleted, version) {
        (true, _) => ChangeKind::Deleted,
        (false, Version::FIRST) => ChangeKind::Uploaded,
        (false, _) => ChangeKind::Updated,
    }
}
