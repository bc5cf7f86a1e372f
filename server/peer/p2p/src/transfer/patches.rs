//! Encodes patches and caches the recent ones. Keeps the old versions open that they are encoded against.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_blob::manifests;
use grapevine_blob::{Blob, directory};
use parking_lot::Mutex;
use shared::content::manifest::Manifest;
use shared::content::moved::Moved;
use shared::content::patch::Base;
use shared::ids::{ChunkHash, ContentHash};

use crate::transfer::block_indexes::BlockIndexes;
use crate::transfer::compression::{Pacing, SMALL_PATCH_DIVISOR, make_patch};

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
    versions: Mutex<VecDeque<OpenVersion>>,
    indexes: BlockIndexes,
    read_at: Mutex<Option<Instant>>,
}

/// Lets a patch use data that has moved between its old version and the `new` one.
pub(super) struct Search<'a> {
    pub(super) new: &'a Manifest,
    pub(super) pacing: &'a mut Pacing,
}

#[derive(Debug, Clone)]
struct OpenVersion {
    manifest: Arc<Manifest>,
    blob: Blob,
    /// Checks each chunk once. A patch against damaged data would make its receivers give up patches.
    verifying: Blob,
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
        let recent = self.recent.lock();
        if let Some(patch) = recent.patches.get(key) {
            return Some(Arc::clone(patch));
        }

        // A patch that was allowed to have moved ranges, and has none, also suits an older requester. The reverse would
        // let an older requester's patch replace the search for everyone.
        let ((patched, base), patch) = recent.patches.range(key..).next()?;
        let is_plain = Moved::split(patch).is_some_and(|(_, data)| data.len() == patch.len());
        (is_plain && (*patched, base.without_moves()) == *key).then(|| Arc::clone(patch))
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

    /// Returns a patch for `chunk`, if one of `dirs` has its base and the requester has proved that it knows it.
    /// Blocks, apart from building an index.
    pub(super) async fn encode(
        &self,
        dirs: &[PathBuf],
        (patched, base): &Key,
        chunk: &[u8],
        search: Option<Search<'_>>,
    ) -> Option<Vec<u8>> {
        let OpenVersion { manifest: old, blob, verifying } =
            self.open(dirs, base.content).filter(|old| base.is_within(&old.manifest, *patched))?;
        let patch_with = |moved: &Moved| {
            make_patch(chunk, &moved.read_prefix(base, |buffer, offset| verifying.read_exact_at(buffer, offset)).ok()?)
        };
        let aligned = patch_with(&Moved::default())?;

        let small_bytes = chunk.len() / SMALL_PATCH_DIVISOR as usize;
        let may_search = aligned.len() > small_bytes && base.allows_moves(&old, *patched);
        let (true, Some(Search { new, pacing })) = (may_search, search) else { return Some(aligned) };

        if pacing.is_due()
            && let Some(index) = self.indexes.get(new, &old, &blob, base.offset).await
            && let moved = Moved::around(&index.find(chunk), base, old.size_bytes())
            && moved.len_bytes() > small_bytes as u64
            && let Some(patch) = patch_with(&moved).map(|data| [moved.encode(), data].concat())
            && patch.len() < aligned.len()
        {
            // A recompiled program has a little moved data in most chunks, which does not pay for the search.
            pacing.record(patch.len() < aligned.len() / 2);
            return Some(patch);
        }
        pacing.record(false);
        Some(aligned)
    }

    fn open(&self, dirs: &[PathBuf], content: ContentHash) -> Option<OpenVersion> {
        let mut versions = self.versions.lock();
        let open = versions.iter().find(|it| it.manifest.content() == content).cloned();
        let version = open.or_else(|| {
            let load = |dir: &PathBuf| Some((directory::open(dir, content).ok()?, manifests::load_any(dir, content)?));
            let (blob, manifest) = dirs.iter().find_map(load)?;
            versions.retain(|other| other.manifest.chunks() <= MAX_SMALL_CHUNKS);
            if versions.len() == MAX_OPEN_VERSIONS {
                versions.pop_front();
            }
            let manifest = Arc::new(manifest);
            versions.push_back(OpenVersion { verifying: blob.verifying(Arc::clone(&manifest)), manifest, blob });
            versions.back().cloned()
        })?;
        drop(versions);
        *self.read_at.lock() = Some(Instant::now());
        Some(version)
    }

    /// Closes the old versions unless one was read within `idle`, so that deleting them frees their space.
    pub(super) fn close_versions(&self, idle: Duration) {
        self.indexes.drop_idle();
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
