//! Tracks missing and damaged blobs. Each is logged once, and a condition stays raised while any remain.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::events::Hub;
use grapevine_blob::damage::BlobFault;
use parking_lot::Mutex;
use shared::ids::ContentHash;
use shared::wire::condition::Condition;
use tracing::{error, info};

/// Maximum number of bad blobs tracked. Further ones are detected again on each access.
const MAX_TRACKED: usize = 10_000;

/// Maximum number of bad blobs logged individually per batch; enough to show a pattern.
const MAX_LOGGED: usize = 10;

#[derive(Debug, Clone)]
pub(crate) struct BadBlob {
    pub content: ContentHash,
    pub fault: BlobFault,
    /// Human-readable list of the affected file versions.
    pub files: String,
}

#[derive(Debug)]
pub(crate) struct BadBlobs {
    hub: Hub,
    /// Where the operator finds the other bad blobs.
    hint: &'static str,
    known: Mutex<BTreeMap<ContentHash, BadBlob>>,
    /// The known blobs whose repair has failed. Locked after `known`.
    tried: Mutex<BTreeSet<ContentHash>>,
}

impl BadBlobs {
    pub(crate) fn new(hub: Hub) -> Self {
        Self {
            hub,
            hint: "With the server stopped, `grapevine fsck` on its data directory lists them",
            known: Mutex::default(),
            tried: Mutex::default(),
        }
    }

    pub(crate) fn in_bucket(hub: Hub) -> Self {
        Self { hint: "See the server log for the other files", ..Self::new(hub) }
    }

    /// Returns the fault recorded for a blob, if any.
    pub(crate) fn of(&self, content: ContentHash) -> Option<BlobFault> {
        self.known.lock().get(&content).map(|found| found.fault)
    }

    pub(crate) fn all(&self) -> Vec<ContentHash> {
        self.known.lock().keys().copied().collect()
    }

    pub(crate) fn tried(&self, content: ContentHash) {
        let known = self.known.lock();
        self.tried.lock().extend(known.contains_key(&content).then_some(content));
    }

    pub(crate) fn is_untried(&self, content: ContentHash) -> bool {
        let known = self.known.lock();
        known.contains_key(&content) && !self.tried.lock().contains(&content)
    }

    pub(crate) fn untried(&self) -> usize {
        let known = self.known.lock();
        known.len() - self.tried.lock().len()
    }

    /// Records the bad blobs for which `is_still_bad` returns true. The check runs under the lock and repairs call
    /// [`Self::gone`] afterwards, so a concurrent repair cannot leave a stale entry.
    pub(crate) fn found(&self, found: Vec<BadBlob>, is_still_bad: impl Fn(&BadBlob) -> bool) {
        let mut known = self.known.lock();
        let is_new = |found: &BadBlob| !known.contains_key(&found.content) && is_still_bad(found);
        let new: Vec<_> = found.into_iter().filter(is_new).collect();
        if new.is_empty() {
            return;
        }
        for BadBlob { content, fault, files } in new.iter().take(MAX_LOGGED) {
            error!(%content, "cannot serve the content of {files}: {fault}");
        }
        if let Some(more) = new.len().checked_sub(MAX_LOGGED).filter(|more| *more > 0) {
            error!("{more} more blobs are missing or damaged");
        }
        let capacity = MAX_TRACKED.saturating_sub(known.len());
        known.extend(new.into_iter().take(capacity).map(|found| (found.content, found)));
        self.update_condition(&known);
    }

    /// Clears the fault of a blob that was repaired or deleted.
    pub(crate) fn gone(&self, content: ContentHash) {
        let mut known = self.known.lock();
        if let Some(BadBlob { files, .. }) = known.remove(&content) {
            self.tried.lock().remove(&content);
            info!(%content, "the content of {files} is no longer missing or damaged");
            self.update_condition(&known);
        }
    }

    fn update_condition(&self, known: &BTreeMap<ContentHash, BadBlob>) {
        let Some(BadBlob { content, fault, files }) = known.values().next() else {
            return self.hub.clear(Condition::BadContents);
        };
        let (count, more) = (known.len(), if known.len() == MAX_TRACKED { " or more" } else { "" });
        let (subject, example) = if count == 1 { ("blob is", "namely") } else { ("blobs are", "including") };
        let detail = format!(
            "{count}{more} {subject} missing or damaged, {example} {content} of {files}: {fault}. Blobs are \
             repaired automatically from other versions and peers, or when the same content is uploaded again. {}",
            self.hint
        );
        self.hub.raise(Condition::BadContents, detail);
    }
}
