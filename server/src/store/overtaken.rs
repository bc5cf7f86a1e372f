//! Detects files or versions that peers have but the catalogue lacks. This happens after an older catalogue is
//! restored, or when another origin publishes under the same file IDs. The API and the peers then disagree.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, PoisonError};

use rusqlite::Connection;
use shared::ids::{FileId, PeerId, Version};
use shared::wire::condition::Condition;
use shared::wire::update::FileUpdate;
use tracing::warn;

use crate::store::error::StoreError;
use crate::store::{Keeper, Store, metadata};

/// Maximum number of files listed in the condition message.
const NAMED: usize = 3;
/// Files compared per transaction, so that other readers are not starved.
const COMPARED: usize = 10_000;
/// Maximum number of updates queued for the once-per-second comparison. Any excess is compared at the next start.
const HEARD: usize = 100_000;

/// Versions that peers have and the catalogue lacks.
#[derive(Debug, Default)]
pub(super) struct Overtaken {
    /// Updates received by the origin peer and not compared yet.
    heard: BTreeMap<FileId, Arc<FileUpdate>>,
    files: BTreeMap<FileId, Ahead>,
}

/// An update from peers, and the version gap if the catalogue is behind it.
type Compared = (Arc<FileUpdate>, Option<Ahead>);

/// The catalogue's version of a file and the newer one that peers have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ahead {
    /// The catalogue's version, or `None` if it lacks the file.
    here: Option<Version>,
    there: Version,
}

impl Overtaken {
    /// Returns the peers' version of a file if it may be newer than the catalogue's.
    pub(super) fn there(&self, file: &FileId) -> Option<Version> {
        let heard = self.heard.get(file).map(|update| update.version);
        heard.max(self.files.get(file).map(|ahead| ahead.there))
    }

    /// Records comparison results without overwriting newer updates that arrived in the meantime.
    fn note(&mut self, found: Vec<Compared>) {
        for (update, ahead) in found {
            if self.heard.get(&update.file).is_some_and(|heard| Arc::ptr_eq(heard, &update)) {
                self.heard.remove(&update.file);
            }
            if self.files.get(&update.file).is_some_and(|known| known.there > update.version) {
                continue;
            }
            match ahead {
                Some(ahead) => drop(self.files.insert(update.file.clone(), ahead)),
                None => drop(self.files.remove(&update.file)),
            }
        }
    }

    /// Returns the condition message, or `None` if the catalogue is up to date.
    fn explain(&self) -> Option<String> {
        let here = |ahead: &Ahead| ahead.here.map_or_else(|| "none".to_owned(), |here| format!("v{here}"));
        let named = self.files.iter().take(NAMED);
        let named: Vec<String> = named
            .map(|(file, ahead)| format!("{file} (catalogue: {}, peers: v{})", here(ahead), ahead.there))
            .collect();
        let more = if self.files.len() > NAMED { ", ..." } else { "" };
        (!named.is_empty()).then(|| {
            format!(
                "the catalogue is behind the peers for {} files: {}{more}. Either an older catalogue was \
                 restored or another server published them. Recover this server's files with POST /recover or \
                 from the dashboard, or restore the newer grapevine.db (without the current -wal file)",
                self.files.len(),
                named.join(", ")
            )
        })
    }
}

impl Store {
    /// Queues an update received by the origin peer for comparison with the catalogue.
    pub fn heard(&self, update: &Arc<FileUpdate>) {
        let mut overtaken = self.keeper.overtaken();
        if overtaken.heard.len() < HEARD {
            overtaken.heard.insert(update.file.clone(), Arc::clone(update));
        }
    }

    /// Compares the catalogue with the origin peer's files, and raises or clears [`Condition::CatalogueBehind`].
    pub async fn compare(&self, known: &[Arc<FileUpdate>]) {
        for some in known.chunks(COMPARED) {
            let (some, here) = (some.to_vec(), self.node());
            match self.db().read(move |connection| ahead(connection, some, here)).await {
                Ok(found) => self.keeper.overtaken().note(found),
                Err(error) => {
                    warn!(error = &error as &dyn std::error::Error, "failed to compare the catalogue with the peers");
                }
            }
        }
        let detail = self.keeper.overtaken().explain();
        match detail {
            Some(detail) => self.keeper.hub.raise(Condition::CatalogueBehind, detail),
            None => self.keeper.hub.clear(Condition::CatalogueBehind),
        }
    }

    /// Compares the catalogue with the updates queued since the last comparison.
    pub(super) async fn compare_heard(&self) {
        let heard: Vec<_> = self.keeper.overtaken().heard.values().cloned().collect();
        if !heard.is_empty() {
            self.compare(&heard).await;
        }
    }
}

impl Keeper {
    pub(super) fn overtaken(&self) -> MutexGuard<'_, Overtaken> {
        self.overtaken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Pairs each update with its version gap. A gap exists if the catalogue has an older version, or lacks a file that
/// this server created. Locally deleted files are ignored because they cannot get new versions.
fn ahead(connection: &Connection, known: Vec<Arc<FileUpdate>>, here: PeerId) -> Result<Vec<Compared>, StoreError> {
    let compare = |update: Arc<FileUpdate>| {
        let there = update.version;
        let ahead = match metadata::standing(connection, &update.file)? {
            Some(standing) if standing.is_deleted || standing.version >= there => None,
            Some(standing) => Some(Ahead { here: Some(standing.version), there }),
            None => {
                let is_missed = update.origin == here && update.owner.is_some() && !update.deleted;
                is_missed.then_some(Ahead { here: None, there })
            }
        };
        Ok((update, ahead))
    };
    known.into_iter().map(compare).collect()
}

#[cfg(test)]
mod tests {
    use shared::stamp::Stamp;

    use super::*;

    #[test]
    fn stale_comparison_does_not_hide_newer_update() {
        let update = |version| {
            let file = "f".parse().unwrap();
            Arc::new(FileUpdate::injected(file, Version(version), Stamp(0), PeerId([1; 32])))
        };
        let (old, new) = (update(2), update(3));
        let ahead = |there| Some(Ahead { here: Some(Version(1)), there: Version(there) });
        let mut overtaken = Overtaken::default();
        overtaken.heard.insert(new.file.clone(), Arc::clone(&new));
        overtaken.note(vec![(Arc::clone(&old), ahead(2))]);
        assert_eq!(overtaken.there(&old.file), Some(Version(3)), "queued updates count before they are compared");
        overtaken.note(vec![(Arc::clone(&new), ahead(3))]);
        overtaken.note(vec![(old, None)]);
        assert!(overtaken.heard.is_empty() && overtaken.explain().is_some_and(|told| told.contains("peers: v3")));
        overtaken.note(vec![(new, None)]);
        assert_eq!(overtaken.explain(), None);
    }
}
