//! Detects files or versions that peers have but the catalogue lacks. This happens after an older catalogue is
//! restored, or when another origin publishes under the same file IDs. The API and the peers then disagree.

use std::collections::BTreeMap;
use std::sync::Arc;

use shared::ids::{FileId, PeerId, Version};
use shared::wire::condition::Condition;
use shared::wire::update::FileUpdate;
use tracing::warn;

use crate::sql::Sql;
use crate::store::error::StoreError;
use crate::store::{Store, metadata};

/// Maximum number of files listed in the condition message.
const MAX_LISTED: usize = 3;
/// Files compared per transaction, so that other readers are not starved.
const BATCH_SIZE: usize = 10_000;
/// Maximum number of updates queued for the once-per-second comparison. Any excess is compared at the next start.
const MAX_QUEUED: usize = 100_000;

/// Versions that peers have and the catalogue lacks.
#[derive(Debug, Default)]
pub(super) struct Divergence {
    /// Updates received by the origin peer and not compared yet.
    queued: BTreeMap<FileId, Arc<FileUpdate>>,
    files: BTreeMap<FileId, VersionGap>,
    /// The entries behind `files`, and those of other servers' files.
    entries: BTreeMap<FileId, Arc<FileUpdate>>,
    /// Whether signatures prove that the other servers belong to this fleet.
    pub(super) are_signed: bool,
}

/// An update from peers, and how it relates to the catalogue.
type Comparison = (Arc<FileUpdate>, Finding);

#[derive(Debug, Clone, Copy)]
enum Finding {
    UpToDate,
    Behind(VersionGap),
    /// A live file of another server.
    Foreign,
}

/// The catalogue's version of a file and the newer one that peers have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct VersionGap {
    /// The catalogue's version, or `None` if it lacks the file.
    local: Option<Version>,
    peer_version: Version,
}

impl Divergence {
    /// Returns the peers' version of a file if it may be newer than the catalogue's.
    pub(super) fn peer_version(&self, file: &FileId) -> Option<Version> {
        let queued = self.queued.get(file).map(|update| update.version);
        queued.max(self.files.get(file).map(|gap| gap.peer_version))
    }

    /// Returns the peers' entry for a file if the catalogue may lack it.
    pub(super) fn peer_entry(&self, file: &FileId) -> Option<&Arc<FileUpdate>> {
        self.queued.get(file).or_else(|| self.entries.get(file))
    }

    /// Returns the entries that the catalogue may lack and that `selects` accepts, oldest file first.
    pub(super) fn peer_entries(&self, selects: impl Fn(&FileUpdate) -> bool) -> Vec<Arc<FileUpdate>> {
        let compared =
            self.entries.values().filter(|update| selects(update) && !self.queued.contains_key(&update.file));
        let mut found: Vec<_> =
            compared.chain(self.queued.values().filter(|update| selects(update))).cloned().collect();
        found.sort_by(|a, b| a.file.cmp(&b.file));
        found
    }

    /// Records comparison results without overwriting newer updates that arrived in the meantime. A queued update
    /// is the origin peer's current entry even if its version is lower, because it may have replaced an untrusted one.
    fn record(&mut self, found: Vec<Comparison>) {
        for (update, finding) in found {
            if self.queued.get(&update.file).is_some_and(|queued| Arc::ptr_eq(queued, &update)) {
                self.queued.remove(&update.file);
            } else if self.files.get(&update.file).is_some_and(|gap| gap.peer_version > update.version) {
                continue;
            }
            match finding {
                Finding::Behind(gap) => drop(self.files.insert(update.file.clone(), gap)),
                Finding::UpToDate | Finding::Foreign => drop(self.files.remove(&update.file)),
            }
            match finding {
                Finding::Behind(_) | Finding::Foreign => drop(self.entries.insert(update.file.clone(), update)),
                Finding::UpToDate => drop(self.entries.remove(&update.file)),
            }
        }
    }

    /// Returns the condition message, or `None` if the catalogue is up to date.
    fn explain(&self) -> Option<String> {
        let local = |gap: &VersionGap| gap.local.map_or_else(|| "none".to_owned(), |local| format!("v{local}"));
        let hint = |file: &FileId| {
            let sealed = self.entries.get(file).filter(|it| it.content.is_none() && it.size_bytes > 0 && !it.deleted);
            sealed.map_or_default(|it| format!("; if no reader has the confidential {:?}, push it again", it.name))
        };
        let named = self.files.iter().take(MAX_LISTED);
        let named: Vec<String> = named
            .map(|(file, gap)| {
                format!("{file} (catalogue: {}, peers: v{}{})", local(gap), gap.peer_version, hint(file))
            })
            .collect();
        let more = if self.files.len() > MAX_LISTED { ", and others" } else { "" };
        (!named.is_empty()).then(|| {
            format!(
                "the catalogue is behind the peers for {} file(s): {}{more}. Either an older catalogue was \
                 restored or another server published them. Recover this server's files with POST /recover or \
                 from the dashboard, or restore a newer copy of the catalogue. Until then, a name that the catalogue \
                 lacks has no policy",
                self.files.len(),
                named.join(", ")
            )
        })
    }
}

impl Store {
    /// Queues an update received by the origin peer for comparison with the catalogue.
    pub fn heard(&self, update: &Arc<FileUpdate>) {
        self.inner.host.iter().for_each(|host| host.deliveries().heard(update));
        let mut divergence = self.inner.divergence.lock();
        if divergence.queued.len() < MAX_QUEUED {
            divergence.queued.insert(update.file.clone(), Arc::clone(update));
        }
    }

    /// Compares the catalogue with the origin peer's files, and raises or clears [`Condition::CatalogueBehind`].
    pub async fn compare(&self, updates: &[Arc<FileUpdate>]) {
        for batch in updates.chunks(BATCH_SIZE) {
            if let Some(host) = &self.inner.host {
                let mut deliveries = host.deliveries();
                for update in batch {
                    deliveries.heard(update);
                }
            }
            let (batch, inner) = (batch.to_vec(), Arc::clone(&self.inner));
            match self.db.read(move |connection| find_gaps(connection, batch, &inner.origins(connection)?)).await {
                Ok(found) => self.inner.divergence.lock().record(found),
                Err(error) => {
                    warn!(error = &error as &dyn std::error::Error, "failed to compare the catalogue with the peers");
                }
            }
        }
        let detail = self.inner.divergence.lock().explain();
        match detail {
            Some(detail) => self.inner.hub.raise(Condition::CatalogueBehind, detail),
            None => self.inner.hub.clear(Condition::CatalogueBehind),
        }
    }

    /// Discards the versions received from peers so far. The next [`Store::compare`] updates the condition.
    pub fn reset_divergence(&self) {
        let mut divergence = self.inner.divergence.lock();
        *divergence = Divergence { are_signed: divergence.are_signed, ..Divergence::default() };
    }

    /// Records that the origin peer accepts only updates that a server of its cluster has signed.
    pub fn note_signatures_required(&self) {
        self.inner.divergence.lock().are_signed = true;
    }

    /// Returns the latest version of each of `files` that is in the catalogue, including deleted ones.
    pub async fn latest_versions(&self, files: &[FileId]) -> Result<BTreeMap<FileId, Version>, StoreError> {
        let mut found = BTreeMap::new();
        for batch in files.chunks(BATCH_SIZE) {
            let batch = batch.to_vec();
            let states = self.db.read(move |connection| metadata::file_states(connection, batch.iter())).await?;
            found.extend(states.into_iter().map(|(file, state)| (file, state.version)));
        }
        Ok(found)
    }

    /// Compares the catalogue again with the versions that it lacked, which another host may have recovered.
    pub(super) async fn compare_gaps(&self) {
        let behind: Vec<_> = {
            let divergence = self.inner.divergence.lock();
            divergence.files.keys().filter_map(|file| divergence.entries.get(file).cloned()).collect()
        };
        if !behind.is_empty() {
            self.compare(&behind).await;
        }
    }

    /// Compares the catalogue with the updates queued since the last comparison.
    pub(super) async fn compare_queued(&self) {
        let queued: Vec<_> = self.inner.divergence.lock().queued.values().cloned().collect();
        if !queued.is_empty() {
            self.compare(&queued).await;
        }
    }
}

/// Compares each update with the catalogue. A gap exists if the catalogue has an older version, or lacks a file that
/// one of `origins` created. Locally deleted files are ignored because they cannot get new versions.
fn find_gaps(
    connection: &dyn Sql,
    updates: Vec<Arc<FileUpdate>>,
    origins: &[PeerId],
) -> Result<Vec<Comparison>, StoreError> {
    let states = metadata::file_states(connection, updates.iter().map(|update| &update.file))?;
    let compare = |update: Arc<FileUpdate>| {
        let peer_version = update.version;
        let finding = match states.get(&update.file) {
            Some(state) if state.is_deleted || state.version >= peer_version => Finding::UpToDate,
            Some(state) => Finding::Behind(VersionGap { local: Some(state.version), peer_version }),
            None if update.owner.is_none() || update.deleted => Finding::UpToDate,
            None if origins.contains(&update.origin) => Finding::Behind(VersionGap { local: None, peer_version }),
            None => Finding::Foreign,
        };
        (update, finding)
    };
    Ok(updates.into_iter().map(compare).collect())
}

#[cfg(test)]
mod tests {
    use shared::hybrid_clock::Stamp;

    use super::*;

    #[test]
    fn stale_comparison_does_not_hide_newer_update() {
        let update = |version| {
            let file = "f".parse().unwrap();
            Arc::new(FileUpdate::injected(file, Version(version), Stamp(0), PeerId([1; 32])))
        };
        let (old, new) = (update(2), update(3));
        let gap =
            |peer_version| Finding::Behind(VersionGap { local: Some(Version(1)), peer_version: Version(peer_version) });
        let mut divergence = Divergence::default();
        divergence.queued.insert(new.file.clone(), Arc::clone(&new));
        divergence.record(vec![(Arc::clone(&old), gap(2))]);
        assert_eq!(
            divergence.peer_version(&old.file),
            Some(Version(3)),
            "queued updates count before they are compared"
        );
        divergence.record(vec![(Arc::clone(&new), gap(3))]);
        divergence.record(vec![(old, Finding::UpToDate)]);
        assert!(
            divergence.queued.is_empty() && divergence.explain().is_some_and(|detail| detail.contains("peers: v3"))
        );
        divergence.record(vec![(new, Finding::UpToDate)]);
        assert_eq!(divergence.explain(), None);
    }
}
