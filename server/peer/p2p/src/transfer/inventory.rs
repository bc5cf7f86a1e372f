//! The index of a peer's blobs, used to serve requests. Complete blobs are opened on demand.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::Mutex;
use shared::ids::{ContentHash, ManifestHash};

use crate::transfer::blob_dir::{BlobDir, CompleteBlob};
use crate::transfer::local_blob::LocalBlob;

/// Number of complete blobs kept open. Should exceed the number requested concurrently.
const MAX_OPEN_BLOBS: usize = 16;

#[derive(Debug)]
pub(super) struct BlobInventory {
    pub(super) blob_dir: BlobDir,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    complete: BTreeMap<ManifestHash, CompleteBlob>,
    /// Number of manifests per complete blob. Other peers may chunk the same content differently.
    ref_counts: BTreeMap<ContentHash, u32>,
    /// Total size of the complete blobs.
    size_bytes: u64,
    /// Downloads in progress.
    partial: BTreeMap<ManifestHash, Arc<LocalBlob>>,
    /// Cache of open complete blobs, oldest first.
    open: VecDeque<Arc<LocalBlob>>,
    /// If the directory is a cache, the blobs that peers have read recently.
    served: BTreeSet<ContentHash>,
}

impl BlobInventory {
    pub(super) fn new(blob_dir: BlobDir) -> Self {
        Self { blob_dir, inner: Mutex::default() }
    }

    /// Registers a complete blob that is stored under its final name.
    pub(super) fn insert_complete(&self, name: ManifestHash, info: CompleteBlob) {
        let mut inner = self.inner.lock();
        inner.partial.remove(&name);
        if inner.complete.insert(name, info).is_none() {
            let ref_count = inner.ref_counts.entry(info.content).or_default();
            *ref_count += 1;
            if *ref_count == 1 {
                inner.size_bytes += info.size_bytes;
            }
        }
    }

    pub(super) fn insert_partial(&self, blob: Arc<LocalBlob>) {
        self.inner.lock().partial.insert(blob.manifest.name(), blob);
    }

    pub(super) fn partial(&self, name: ManifestHash) -> Option<Arc<LocalBlob>> {
        self.inner.lock().partial.get(&name).cloned()
    }

    /// Returns the space that the complete blobs occupy. A pack counts once, however many of them share it.
    pub(super) fn size_bytes(&self) -> u64 {
        let inner = self.inner.lock();
        let layered = self.blob_dir.layered.lock();
        let is_stored = |content: &ContentHash| inner.ref_counts.contains_key(content);
        let stored = || layered.iter().filter(|(content, _)| is_stored(content)).map(|(_, blob)| blob);
        // A plain blob is the pack that is named after its hash.
        let is_plain = |name: &str| name.parse().is_ok_and(|it| is_stored(&it) && !layered.contains_key(&it));
        let packs = stored().flat_map(|blob| &blob.packs).filter(|pack| !is_plain(&pack.name));
        let packs: BTreeMap<_, _> = packs.map(|pack| (&pack.name, pack.data_bytes)).collect();
        inner.size_bytes.saturating_sub(stored().map(|blob| blob.size_bytes).sum()) + packs.values().sum::<u64>()
    }

    pub(super) fn all_partial(&self) -> Vec<Arc<LocalBlob>> {
        self.inner.lock().partial.values().cloned().collect()
    }

    /// Unregisters a blob. Returns it if it was complete and no other manifest refers to it.
    pub(super) fn remove(&self, name: ManifestHash) -> Option<CompleteBlob> {
        let mut inner = self.inner.lock();
        inner.partial.remove(&name);
        inner.open.retain(|blob| blob.manifest.name() != name);
        let info = inner.complete.remove(&name)?;
        let ref_count = inner.ref_counts.get_mut(&info.content)?;
        *ref_count -= 1;
        (*ref_count == 0).then(|| {
            inner.ref_counts.remove(&info.content);
            inner.size_bytes = inner.size_bytes.saturating_sub(info.size_bytes);
            info
        })
    }

    /// Returns up to `count` complete blobs after `name`, ordered by manifest hash.
    pub(super) fn complete_after(&self, name: ManifestHash, count: usize) -> Vec<(ManifestHash, CompleteBlob)> {
        let range = (Bound::Excluded(name), Bound::Unbounded);
        self.inner.lock().complete.range(range).take(count).map(|(name, info)| (*name, *info)).collect()
    }

    pub(super) fn complete_where(&self, selects: impl Fn(ContentHash) -> bool) -> Vec<(ManifestHash, CompleteBlob)> {
        self.inner
            .lock()
            .complete
            .iter()
            .filter(|(_, info)| selects(info.content))
            .map(|(name, info)| (*name, *info))
            .collect()
    }

    /// Makes the next request for a complete blob open its file again.
    pub(super) fn close(&self, name: ManifestHash) {
        self.inner.lock().open.retain(|blob| blob.manifest.name() != name);
    }

    pub(super) fn complete(&self, name: ManifestHash) -> Option<CompleteBlob> {
        self.inner.lock().complete.get(&name).copied()
    }

    pub(super) fn take_served(&self) -> BTreeSet<ContentHash> {
        std::mem::take(&mut self.inner.lock().served)
    }

    /// Returns a complete or partial blob for reading. May block to open its file.
    pub(super) fn find(&self, name: ManifestHash) -> Option<Arc<LocalBlob>> {
        let info = {
            let mut inner = self.inner.lock();
            if self.blob_dir.shared_blobs.cache.is_some() {
                let content = inner.complete.get(&name).map(|info| info.content);
                inner.served.extend(content);
            }
            // Placed files are opened by name, so they are gone once a plain copy has replaced their blob.
            let is_stale = |blob: &LocalBlob| blob.has_placed_files() && blob.is_unusable();
            inner.open.retain(|blob| blob.manifest.name() != name || !is_stale(blob));
            let open = inner.open.iter().find(|blob| blob.manifest.name() == name);
            if let Some(blob) = inner.partial.get(&name).or(open) {
                return Some(Arc::clone(blob));
            }
            *inner.complete.get(&name)?
        };
        let opened = Arc::new(self.blob_dir.open(name, info.content, info.size_bytes)?);
        let mut inner = self.inner.lock();
        if inner.open.len() >= MAX_OPEN_BLOBS {
            inner.open.pop_front();
        }
        inner.open.push_back(Arc::clone(&opened));
        Some(opened)
    }
}
