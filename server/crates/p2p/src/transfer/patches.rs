//! Caches recent patches, and keeps the old versions open that new patches are encoded against.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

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
/// A version with more chunks is not kept open beside another.
const MAX_SMALL_CHUNKS: u32 = 64 << 10;

type Key = (ChunkHash, Base);

#[derive(Debug, Default)]
pub(super) struct Patches {
    recent: Mutex<Recent>,
    /// Oldest first. Locked while one is opened, because its manifest may be large.
    versions: Mutex<VecDeque<(Arc<Manifest>, Blob)>>,
    read_at: Mutex<Option<Instant>>,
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
    pub(super) fn read_base(&self, dirs: &[PathBuf], (patched, base): &Key) -> Option<Vec<u8>> {
        let mut versions = self.versions.lock();
        let open = versions.iter().find(|(manifest, _)| manifest.content() == base.content).cloned();
        let (manifest, blob) = open.or_else(|| {
            let load = |dir: &PathBuf| {
                Some((directory::open(dir, base.content).ok()?, manifests::load_any(dir, base.content)?))
            };
            let (blob, manifest) = dirs.iter().find_map(load)?;
            versions.retain(|(other, _)| other.chunks() <= MAX_SMALL_CHUNKS);
            if versions.len() == MAX_OPEN_VERSIONS {
                versions.pop_front();
            }
            versions.push_back((Arc::new(manifest), blob));
            versions.back().cloned()
        })?;
        drop(versions);
        *self.read_at.lock() = Some(Instant::now());
        let mut bytes = base.is_within(&manifest, *patched).then(|| vec![0; base.len_bytes as usize])?;
        // A patch against damaged data would make its receivers give up patches.
        blob.verifying(manifest).read_exact_at(&mut bytes, base.offset).ok()?;
        Some(bytes)
    }

    /// Closes the old versions unless one was read within `idle`, so that deleting them frees their space.
    pub(super) fn close_versions(&self, idle: Duration) {
        if self.read_at.lock().take_if(|at| at.elapsed() >= idle).is_some() {
            self.versions.lock().clear();
        }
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
