//! What a peer keeps in order to send patches: the recent ones, and the old versions that they are made from.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use shared::content::patch::Base;
use shared::ids::ChunkHash;

use crate::transfer::blob_dir::BlobDir;
use crate::transfer::local_blob::LocalBlob;

/// Memory for recent patches. They spare a relay the encoding, and outlive its old version.
const MAX_RECENT_BYTES: usize = 4 << 20;
/// Estimated memory that a patch takes beside its data.
const ENTRY_BYTES: usize = 400;
const MAX_OPEN_VERSIONS: usize = 4;

type Key = (ChunkHash, Base);

#[derive(Debug, Default)]
pub(super) struct Patches {
    recent: Mutex<Recent>,
    /// Oldest first.
    versions: Mutex<VecDeque<Arc<LocalBlob>>>,
}

#[derive(Debug, Default)]
struct Recent {
    patches: BTreeMap<Key, Arc<[u8]>>,
    /// Oldest first.
    order: VecDeque<Key>,
    bytes: usize,
}

impl Patches {
    pub(super) fn recent(&self, key: &Key) -> Option<Arc<[u8]>> {
        self.recent.lock().patches.get(key).cloned()
    }

    pub(super) fn remember(&self, key: Key, patch: &[u8]) {
        let recent = &mut *self.recent.lock();
        if recent.patches.contains_key(&key) {
            return;
        }
        recent.patches.insert(key, patch.into());
        recent.order.push_back(key);
        recent.bytes += patch.len() + ENTRY_BYTES;
        while recent.bytes > MAX_RECENT_BYTES
            && let Some(oldest) = recent.order.pop_front().and_then(|key| recent.patches.remove(&key))
        {
            recent.bytes -= oldest.len() + ENTRY_BYTES;
        }
    }

    /// Reads a base that a requester has named, if it is stored and the requester has proved that it knows it. Blocking.
    pub(super) fn read_base(&self, blob_dir: &BlobDir, base: &Base) -> Option<Vec<u8>> {
        let open = self.versions.lock().iter().find(|it| it.manifest.content() == base.content).cloned();
        let version = open.or_else(|| {
            let version = Arc::new(blob_dir.open_any(base.content)?);
            let mut versions = self.versions.lock();
            versions.push_back(Arc::clone(&version));
            if versions.len() > MAX_OPEN_VERSIONS {
                versions.pop_front();
            }
            Some(version)
        })?;
        base.is_within(&version.manifest).then(|| version.file.read(base.offset, base.len_bytes).ok())?
    }

    /// Lets the deletion of the old versions free their space.
    pub(super) fn close_versions(&self) {
        self.versions.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_patches_make_room() {
        let patches = Patches::default();
        let key = |number| (ChunkHash([number; 32]), Base::decode(&[0; 60]).unwrap());
        for number in [1, 2, 2, 3, 4] {
            patches.remember(key(number), &vec![number; MAX_RECENT_BYTES / 4]);
        }
        assert_eq!([1, 2, 3, 4].map(|number| patches.recent(&key(number)).is_some()), [false, true, true, true]);
    }
}
