//! This process's membership among the hosts that share a catalogue: its lease, and what depends on it.

pub(super) mod deliveries;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::timers::scaled;
use grapevine_sqlite::DbError;
use parking_lot::{Mutex, MutexGuard};
use shared::ids::{ContentHash, PeerId, UserId};
use tokio::time::timeout;
use tracing::warn;
use uuid::Uuid;

use crate::blobs::cache::Cache;
use crate::blobs::objects::Objects;
use crate::installation::Installation;
use crate::sql::{Sql, params};
use crate::store::host::deliveries::Deliveries;

/// Seconds without a heartbeat after which a host counts as lost.
const LOST_AFTER_S: i64 = 5;
/// Time without a heartbeat after which a host's unfinished uploads are deleted.
const EXPIRED_AFTER: Duration = Duration::from_secs(15);
const END_CLAIM: &str = "DELETE FROM claims WHERE id = ?1";
/// Blobs that a request releases itself. Garbage collection releases the rest.
const MAX_RELEASED: usize = 100;

#[derive(Debug)]
pub(super) struct Host {
    pub(super) installation: Installation,
    pub(super) objects: Arc<Objects>,
    pub(super) cache: Arc<Cache>,
    deliveries: Mutex<Deliveries>,
    /// The running processes, including this one.
    live: Mutex<BTreeSet<String>>,
    /// IDs of the claims that have ended but are still in the database.
    ended_claims: Arc<Mutex<Vec<String>>>,
}

/// Reserves an idempotency key on all hosts. If it is dropped, the key is released within a second.
#[derive(Debug)]
pub struct KeyClaim {
    id: Option<String>,
    installation: Installation,
    ended: Arc<Mutex<Vec<String>>>,
}

impl Host {
    pub(super) fn new(installation: Installation, objects: Arc<Objects>, cache: Arc<Cache>) -> Self {
        let (deliveries, live, ended_claims) = Default::default();
        Self { installation, objects, cache, deliveries, live, ended_claims }
    }

    pub(super) fn deliveries(&self) -> MutexGuard<'_, Deliveries> {
        self.deliveries.lock()
    }

    /// Returns the number of other running hosts.
    pub(super) fn others(&self) -> usize {
        self.live.lock().len().saturating_sub(1)
    }

    /// Renews this process's lease and, if `may_expire`, ends the overdue ones. Returns whether a host has stopped.
    pub(super) async fn heartbeat(&self, may_expire: bool) -> Result<bool, DbError> {
        let run = self.installation.db.run();
        let ended = self.ended_claims.lock().clone();
        let (count, objects) = (ended.len(), Arc::clone(&self.objects));
        let beat = move |sql: &dyn Sql| {
            // After a failover, the database may lack the latest leases.
            let renew = "UPDATE hosts SET seen_at = DEFAULT WHERE run = ?1 AND seen_in = database_incarnation()";
            if sql.execute(renew, params![run])? == 0 {
                objects.discard_spare_keys();
                // Beside a host with a lower number, one of Grapevine 0.7.0 refuses sets, restarts and drains.
                let upsert = "INSERT INTO hosts (run, schema_version) VALUES (?1, 3)
                              ON CONFLICT (run) DO UPDATE SET seen_at = DEFAULT, seen_in = DEFAULT";
                sql.submit(upsert, params![run])?;
            }
            ended.iter().try_for_each(|id| sql.submit(END_CLAIM, params![id]))?;
            if may_expire {
                expire_leases(sql)?;
            }
            let live = "SELECT run FROM hosts WHERE seen_at > now() - ?1::bigint * interval '1 second'";
            sql.all(live, params![LOST_AFTER_S], |row| row.get(0))
        };
        let live: BTreeSet<String> = self.installation.db.with_priority().write(beat).await?.into_iter().collect();
        self.ended_claims.lock().drain(..count);
        let mut known = self.live.lock();
        let has_stopped = !known.is_subset(&live);
        *known = live;
        Ok(has_stopped)
    }

    /// Hands this host's work to the others and disconnects. Waits at most `limit`.
    pub(super) async fn leave(&self, relay: PeerId, limit: Duration) {
        let (db, run) = (&self.installation.db, self.installation.db.run());
        self.cache.cancel_downloads();
        let leave = db.write(move |sql| {
            sql.submit("DELETE FROM hosts WHERE run = ?1", params![run])?;
            sql.submit("UPDATE outbox SET leased_until = DEFAULT WHERE relay = ?1", params![relay.to_string()])
        });
        if let Err(reason) = timeout(limit, leave)
            .await
            .map_or_else(|late| Err(late.to_string()), |left| left.map_err(|error| explain(&error)))
        {
            warn!("failed to end this host's leases, so they expire instead: {reason}");
        }
        db.close();
    }

    /// Gives up the objects and cached copies of those `blobs` that no version references.
    pub(super) async fn release(&self, blobs: Vec<ContentHash>) -> Result<(), DbError> {
        let (objects, blobs) = (Arc::clone(&self.objects), blobs.into_iter().take(MAX_RELEASED).collect());
        let released = self.installation.db.write(move |sql| objects.release(sql, blobs)).await?;
        self.cache.discard_all(released).await;
        Ok(())
    }

    /// Reserves a key that this process is not using. Returns `None` if another running host is.
    pub(super) async fn claim(&self, user: UserId, key: String) -> Result<Option<KeyClaim>, DbError> {
        let (id, run) = (Uuid::now_v7().to_string(), self.installation.db.run());
        let claim = KeyClaim {
            id: Some(id.clone()),
            installation: self.installation.clone(),
            ended: Arc::clone(&self.ended_claims),
        };
        let upsert = r#"INSERT INTO claims ("user", key, id, run) VALUES (?1, ?2, ?3, ?4)
                        ON CONFLICT ("user", key) DO UPDATE SET id = ?3, run = ?4
                        WHERE claims.run = ?4 OR NOT EXISTS (
                            SELECT FROM hosts WHERE run = claims.run AND seen_at > now() - ?5::bigint * interval '1 second')"#;
        let upsert = move |sql: &dyn Sql| sql.execute(upsert, params![user.as_str(), key, id, run, LOST_AFTER_S]);
        Ok((self.installation.db.query(upsert).await? == 1).then_some(claim))
    }

    /// Returns whether a running host has reserved a key.
    pub(super) async fn is_claimed(&self, user: UserId, key: String) -> Result<bool, DbError> {
        let select = r#"SELECT EXISTS (SELECT FROM claims JOIN hosts USING (run)
                        WHERE "user" = ?1 AND key = ?2 AND seen_at > now() - ?3::bigint * interval '1 second')"#;
        self.installation.db.query(move |sql| sql.scalar(select, params![user.as_str(), key, LOST_AFTER_S])).await
    }
}

/// Ends the leases of the hosts that are overdue, which turns their keys into garbage.
///
/// A lease that was last renewed in another incarnation of the database may come from a backup, and the original database
/// may have attached its keys since. Those keys are forgotten instead, at the risk of orphaning an object.
fn expire_leases(sql: &dyn Sql) -> Result<(), DbError> {
    let overdue = "SELECT run, seen_in <> database_incarnation() FROM hosts
                   WHERE seen_at < now() - ?1::bigint * interval '1 second' FOR UPDATE SKIP LOCKED";
    let limit_s = i64::try_from(scaled(EXPIRED_AFTER).as_secs()).unwrap_or(i64::MAX);
    for (run, may_be_restored) in sql.all(overdue, params![limit_s], |row| Ok((row.get::<String>(0)?, row.get(1)?)))? {
        if may_be_restored {
            sql.submit("DELETE FROM objects WHERE run = ?1", params![run])?;
        }
        sql.submit("DELETE FROM hosts WHERE run = ?1", params![run])?;
    }
    Ok(())
}

impl KeyClaim {
    /// Releases the key at once, so that a retry on another host is not refused.
    pub async fn release(mut self) {
        let Some(id) = self.id.clone() else { return };
        if self.installation.db.query(move |sql| sql.execute(END_CLAIM, params![id])).await.is_ok() {
            self.id = None;
        }
    }
}

impl Drop for KeyClaim {
    fn drop(&mut self) {
        self.ended.lock().extend(self.id.take());
    }
}
