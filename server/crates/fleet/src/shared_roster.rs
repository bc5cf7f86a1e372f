//! Keeps the roster in step with its document in the database that several hosts share.

use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_storage::database::SharedDb;
use grapevine_storage::database::documents::ROSTER;
use grapevine_storage::sqlite::DbError;
use shared::wire::installation::SharedRoster;
use tokio::time::sleep;
use tracing::debug;

use crate::Fleet;
use crate::roster::MAX_FORGOTTEN;

const SYNC_PAUSE: Duration = Duration::from_secs(1);

/// The document as last read.
#[derive(Debug, Default)]
struct Cached {
    revision: Option<String>,
    roster: SharedRoster,
}

impl Fleet {
    /// Loads the machines that other hosts know, and keeps exchanging them until the fleet stops.
    ///
    /// # Errors
    /// Fails if the first exchange does.
    pub async fn share(&self, db: SharedDb) -> Result<(), DbError> {
        let (fleet, mut cached) = (self.clone(), Cached::default());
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
        if let Some(document) = db.documents(&[ROSTER], cached.revision.as_slice()).await?.pop()
            && let Some(json) = document.body
        {
            *cached = Cached { revision: Some(document.revision), roster: decode(&json)? };
        }
        let changes = self.update(|roster| roster.merge(&cached.roster));
        if changes.is_empty() {
            return Ok(());
        }
        db.edit_document(ROSTER, move |json| {
            let mut roster = json.as_deref().map(decode).transpose()?.unwrap_or_default();
            roster.extend(changes);
            drop_oldest_forgotten(&mut roster);
            Ok(((), serde_json::to_string(&roster).map_err(|error| DbError::Rejected(error.to_string()))?))
        })
        .await
    }
}

fn decode(json: &str) -> Result<SharedRoster, DbError> {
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
