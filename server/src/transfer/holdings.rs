//! The index of a peer's blobs, used to serve requests. Complete blobs are opened on demand.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shared::ids::{ContentHash, ManifestHash};

use crate::transfer::holding::Holding;
use crate::transfer::shelf::{Shelf, Whole};

/// Number of complete blobs kept open. Should exceed the number requested concurrently.
const OPEN: usize = 16;

/// Index of a peer's complete and partial blobs.
#[derive(Debug)]
pub(super) struct Holdings {
    pub(super) shelf: Shelf,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    whole: BTreeMap<ManifestHash, Whole>,
    /// Number of manifests per complete blob. Other peers may chunk the same content differently.
    names: BTreeMap<ContentHash, u32>,
    /// Total size of the complete blobs.
    size_bytes: u64,
    /// Downloads in progress.
    coming: BTreeMap<ManifestHash, Arc<Holding>>,
    /// Cache of open complete blobs, oldest first.
    open: VecDeque<Arc<Holding>>,
}

impl Holdings {
    pub(super) fn new(shelf: Shelf) -> Self {
        Self { shelf, known: Mutex::default() }
    }

    /// Registers a complete blob that is stored under its final name.
    pub(super) fn put(&self, name: ManifestHash, whole: Whole) {
        let mut known = self.lock();
        known.coming.remove(&name);
        if known.whole.insert(name, whole).is_none() {
            let names = known.names.entry(whole.content).or_default();
            *names += 1;
            if *names == 1 {
                known.size_bytes += whole.size_bytes;
            }
        }
    }

    /// Registers a download in progress.
    pub(super) fn begin(&self, holding: Arc<Holding>) {
        self.lock().coming.insert(holding.manifest.name(), holding);
    }

    /// Returns the blob if it is being downloaded.
    pub(super) fn coming(&self, name: ManifestHash) -> Option<Arc<Holding>> {
        self.lock().coming.get(&name).cloned()
    }

    /// Returns the total size of the complete blobs.
    pub(super) fn size_bytes(&self) -> u64 {
        self.lock().size_bytes
    }

    /// Returns all downloads in progress.
    pub(super) fn all_coming(&self) -> Vec<Arc<Holding>> {
        self.lock().coming.values().cloned().collect()
    }

    /// Unregisters a blob. Returns it if it was complete and no other manifest refers to it.
    pub(super) fn remove(&self, name: ManifestHash) -> Option<Whole> {
        let mut known = self.lock();
        known.coming.remove(&name);
        known.open.retain(|holding| holding.manifest.name() != name);
        let whole = known.whole.remove(&name)?;
        let names = known.names.get_mut(&whole.content)?;
        *names -= 1;
        (*names == 0).then(|| {
            known.names.remove(&whole.content);
            known.size_bytes = known.size_bytes.saturating_sub(whole.size_bytes);
            whole
        })
    }

    /// Returns up to `count` complete blobs after `name`, ordered by manifest hash.
    pub(super) fn whole_after(&self, name: ManifestHash, count: usize) -> Vec<(ManifestHash, Whole)> {
        let behind = (Bound::Excluded(name), Bound::Unbounded);
        self.lock().whole.range(behind).take(count).map(|(name, whole)| (*name, *whole)).collect()
    }

    /// Looks up a complete blob by manifest hash.
    pub(super) fn whole(&self, name: ManifestHash) -> Option<Whole> {
        self.lock().whole.get(&name).copied()
    }

    /// Returns a complete or partial blob for reading. May block to open its file.
    pub(super) fn find(&self, name: ManifestHash) -> Option<Arc<Holding>> {
        let whole = {
            let known = self.lock();
            let open = known.open.iter().find(|holding| holding.manifest.name() == name);
            if let Some(holding) = known.coming.get(&name).or(open) {
                return Some(Arc::clone(holding));
            }
            *known.whole.get(&name)?
        };
        let opened = Arc::new(self.shelf.open(name, whole.content, whole.size_bytes)?);
        let mut known = self.lock();
        if known.open.len() >= OPEN {
            known.open.pop_front();
        }
        known.open.push_back(Arc::clone(&opened));
        Some(opened)
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
