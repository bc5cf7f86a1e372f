//! Tracks a peer's catalogue for its own dashboard.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::stats::Stats;
use shared::ids::FileId;
use shared::wire::event::PeerState;
use shared::wire::update::FileUpdate;

use crate::peer::PeerError;
use crate::peer::observer::{Observer, PeerEndpoint};

/// The latest version of each file that is not deleted.
#[derive(Debug, Default)]
pub struct KnownFiles {
    files: Mutex<BTreeMap<FileId, Arc<FileUpdate>>>,
}

impl KnownFiles {
    /// Returns the files that match the predicate, newest first (file IDs are time-ordered).
    pub fn which(&self, predicate: impl Fn(&FileUpdate) -> bool) -> Vec<Arc<FileUpdate>> {
        self.files.lock().values().rev().filter(|update| predicate(update)).cloned().collect()
    }
}

impl Observer for KnownFiles {
    fn started(&self, _at: PeerEndpoint, catalogue: &Catalogue) {
        let live = catalogue.iter().filter(|update| !update.deleted);
        *self.files.lock() = live.map(|update| (update.file.clone(), Arc::clone(update))).collect();
    }

    fn observe(&self, _at: PeerEndpoint, event: &NodeEvent) {
        if let NodeEvent::Applied { update, .. } = event {
            if update.deleted {
                self.files.lock().remove(&update.file);
            } else {
                self.files.lock().insert(update.file.clone(), Arc::clone(update));
            }
        }
    }

    fn stopped(&self, _at: PeerEndpoint, _state: PeerState, _stats: &Stats) {}

    fn state_was_damaged(&self, _quarantined: &Path, _cause: &PeerError) {}
}
