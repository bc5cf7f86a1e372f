//! Keeps the roster in step with its documents in the database that several hosts share.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_control::wire::roster::{LastReports, SharedRoster};
use grapevine_sqlite::DbError;
use grapevine_storage::database::SharedDb;
use grapevine_storage::database::documents::{ROSTER, last_reports};
use serde::de::DeserializeOwned;
use shared::ids::PeerId;
use tokio::time::sleep;
use tracing::debug;

use crate::Fleet;
use crate::roster::MAX_FORGOTTEN;

const SYNC_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of machines whose last reports are read, and are written, in one exchange.
const MAX_REPORTS: usize = 32;

/// The documents as last read.
#[derive(Debug, Default)]
struct Cached {
    revision: Option<String>,
    roster: SharedRoster,
    reports: BTreeMap<PeerId, CachedReports>,
}

#[derive(Debug)]
struct CachedReports {
    revision: String,
    last_seen_ms: u64,
    /// If some reports concerned unknown versions, how many versions this host knew at the time.
    incomplete_at: Option<u32>,
}

impl Fleet {
    /// Loads the machines that other hosts know, and keeps exchanging them until the fleet stops.
    ///
    /// # Errors
    /// Fails if the first exchange does.
    pub async fn share(&self, db: SharedDb) -> Result<(), DbError> {
        let fleet = self.clone();
        let mut cached = Cached::default();
        fleet.sync(&db, &mut cached).await?;
        self.spawn(async move {
            loop {
                sleep(SYNC_PAUSE).await;
                if let Err(error) = fleet.sync(&db, &mut cached).await {
                    // The store reports outages.
                    debug!("[Fleet] failed to share the roster: {}", explain(&error));
                }
            }
        });
        Ok(())
    }

    async fn sync(&self, db: &SharedDb, cached: &mut Cached) -> Result<(), DbError> {
        self.sync_roster(db, cached).await?;
        self.sync_reports(db, &mut cached.reports).await
    }

    async fn sync_roster(&self, db: &SharedDb, cached: &mut Cached) -> Result<(), DbError> {
        if let Some(document) = db.documents(&[ROSTER], cached.revision.as_slice()).await?.pop()
            && let Some(json) = document.body
        {
            cached.roster = decode(&json)?;
            cached.revision = Some(document.revision);
        }
        let changes = self.update(|roster| roster.merge(&cached.roster));
        if changes.is_empty() {
            return Ok(());
        }
        let forgotten = changes.iter().filter(|(_, entry)| entry.machine.is_none());
        db.delete_documents(forgotten.map(|(id, _)| last_reports(*id)).collect()).await?;
        db.edit_named_document(ROSTER.to_owned(), move |json| {
            let mut roster: SharedRoster = json.as_deref().map(decode).transpose()?.unwrap_or_default();
            roster.extend(changes);
            drop_oldest_forgotten(&mut roster);
            Ok(((), serde_json::to_string(&roster).map_err(|error| DbError::Rejected(error.to_string()))?))
        })
        .await
    }

    async fn sync_reports(&self, db: &SharedDb, cached: &mut BTreeMap<PeerId, CachedReports>) -> Result<(), DbError> {
        let absentees: BTreeMap<_, _> = self.0.roster.lock().absentees().into_iter().collect();
        let known_versions = self.0.roster.lock().known_versions();
        cached
            .retain(|id, read| absentees.contains_key(id) && read.incomplete_at.is_none_or(|at| at == known_versions));
        if absentees.is_empty() {
            return Ok(());
        }
        let by_name: BTreeMap<_, _> = absentees.keys().map(|id| (last_reports(*id), *id)).collect();
        let names = by_name.keys().cloned().collect();
        let known: Vec<_> = cached.values().map(|read| read.revision.clone()).collect();
        let changed = db.changed_documents(names, &known, MAX_REPORTS).await?;
        let has_read_all = changed.len() < MAX_REPORTS;
        for document in changed {
            let Some((id, json)) = by_name.get(&document.name).zip(document.body) else { continue };
            let reports: LastReports = decode(&json)?;
            let last_seen_ms = reports.last_seen_ms;
            let is_complete = self.update(|roster| roster.adopt_reports(*id, reports));
            let incomplete_at = (!is_complete).then_some(known_versions);
            cached.insert(*id, CachedReports { revision: document.revision, last_seen_ms, incomplete_at });
        }
        let is_newer = |(id, seen_ms): &(PeerId, Option<u64>)| *seen_ms > cached.get(id).map(|read| read.last_seen_ms);
        let newer: Vec<_> = absentees.into_iter().filter(is_newer).take(MAX_REPORTS).collect();
        for (id, _) in newer.into_iter().filter(|_| has_read_all) {
            let Some(own) = self.0.roster.lock().last_reports(id) else { continue };
            db.edit_named_document(last_reports(id), move |json| {
                let stored: Option<LastReports> = json.as_deref().map(decode).transpose()?;
                let latest = stored.filter(|stored| stored.last_seen_ms > own.last_seen_ms).unwrap_or(own);
                Ok::<_, DbError>((
                    (),
                    serde_json::to_string(&latest).map_err(|error| DbError::Rejected(error.to_string()))?,
                ))
            })
            .await?;
        }
        Ok(())
    }
}

fn decode<T: DeserializeOwned>(json: &str) -> Result<T, DbError> {
    serde_json::from_str(json).map_err(|error| DbError::Damaged(format!("failed to parse the roster: {error}")))
}

fn drop_oldest_forgotten(roster: &mut SharedRoster) {
    let forgotten = roster.iter().filter(|(_, entry)| entry.machine.is_none());
    let mut forgotten: Vec<_> = forgotten.map(|(id, entry)| (entry.at_ms, *id)).collect();
    forgotten.sort_unstable();
    for (_, id) in forgotten.iter().rev().skip(MAX_FORGOTTEN) {
        roster.remove(id);
    }
}
