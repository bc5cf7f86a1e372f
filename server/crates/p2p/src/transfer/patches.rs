//! What a process keeps in order to send patches: the recent ones, and the old versions that they are made from.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use grapevine_blob::{Blob, directory};
use grapevine_storage::blobs::manifests;
use parking_lot::Mutex;
use shared::content::manifest::Manifest;
use shared::content::patch::Base;
use shared::ids::ChunkHash;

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
    versions: Mutex<VecDeque<Arc<(Manifest, Blob)>>>,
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

    /// Reads a base that a requester has named, if one of `dirs` has it and the requester has proved that it knows it.
    /// Blocking.
    pub(super) fn read_base(&self, dirs: &[PathBuf], base: &Base) -> Option<Vec<u8>> {
        let open = self.versions.lock().iter().find(|it| it.0.content() == base.content).cloned();
        let load =
            |dir: &PathBuf| Some((manifests::load_any(dir, base.content)?, directory::open(dir, base.content).ok()?));
        let version = open.or_else(|| {
            let version = Arc::new(dirs.iter().find_map(load)?);
            let mut versions = self.versions.lock();
            versions.push_back(Arc::clone(&version));
            if versions.len() > MAX_OPEN_VERSIONS {
                versions.pop_front();
            }
            Some(version)
        })?;
        let (manifest, blob) = &*version;
        let mut bytes = base.is_within(manifest).then(|| vec![0; base.len_bytes as usize])?;
        blob.read_exact_at(&mut bytes, base.offset).ok()?;
        Some(bytes)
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
