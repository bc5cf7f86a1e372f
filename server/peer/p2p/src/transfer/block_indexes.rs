//! Indexes the chunks of an old version that a new one has replaced, where a store looks for moved data.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::Blob;
use parking_lot::Mutex;
use shared::content::blocks::{BlockIndex, checksums};
use shared::content::manifest::Manifest;
use shared::content::sharing::ChunkIndex;
use shared::ids::ManifestHash;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Bounds the time that entirely new content loses to the search, and an index to 4.5 MiB.
const MAX_INDEXED_BYTES: u64 = 64 << 20;
const MAX_INDEXES: usize = 4;
/// An index is dropped only after this time without use, and never to make room. Otherwise, more deliveries than
/// indexes would build one for every chunk.
const MAX_IDLE: Duration = Duration::from_secs(3);
/// A requester leaves a source that is silent for 2 s. On a slow disk, the first chunks therefore go without an index.
const MAX_WAIT: Duration = Duration::from_millis(700);

/// By the new and the old version.
#[derive(Debug, Default)]
pub(super) struct BlockIndexes(Mutex<BTreeMap<[ManifestHash; 2], Slot>>);

#[derive(Debug, Clone)]
struct Slot {
    /// Closed once the index is built, or the old version has turned out to be unreadable.
    index: watch::Receiver<Option<Arc<BlockIndex>>>,
    started_at: Instant,
    used_at: Instant,
}

impl BlockIndexes {
    /// If too much was replaced, the index covers the surroundings of the first caller's `offset` in the old version.
    pub(super) async fn get(
        &self,
        new: &Manifest,
        old: &Arc<Manifest>,
        blob: &Blob,
        offset: u64,
    ) -> Option<Arc<BlockIndex>> {
        let mut slot = {
            let mut slots = self.0.lock();
            let has_room = slots.len() < MAX_INDEXES;
            let slot = match slots.entry([new.name(), old.name()]) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) if has_room => {
                    entry.insert(Slot::start(Arc::clone(old), blob.clone(), replaced_chunks(new, old, offset)))
                }
                Entry::Vacant(_) => return None,
            };
            slot.used_at = Instant::now();
            slot.clone()
        };

        timeout_at(slot.started_at + MAX_WAIT, slot.index.wait_for(Option::is_some)).await.ok()?.ok()?.clone()
    }

    pub(super) fn drop_idle(&self) {
        let is_building = |slot: &Slot| slot.index.has_changed().is_ok();
        self.0.lock().retain(|_, slot| slot.used_at.elapsed() < MAX_IDLE || is_building(slot));
    }
}

impl Slot {
    fn start(old: Arc<Manifest>, blob: Blob, chunks: Vec<u32>) -> Self {
        let (built, index) = watch::channel(None);
        drop(spawn_blocking(move || {
            let read = |buffer: &mut [u8], offset| blob.read_exact_at(buffer, offset);
            if let Ok(runs) = checksums(&old, chunks.into_iter(), MAX_INDEXED_BYTES, read) {
                built.send_replace(Some(Arc::new(BlockIndex::new(&runs.iter().collect::<Vec<_>>()))));
            }
        }));
        Self { index, started_at: Instant::now(), used_at: Instant::now() }
    }
}

/// Returns the chunks of `old` that `new` lacks, in order: as many as an index holds, and those nearest to `offset`.
fn replaced_chunks(new: &Manifest, old: &Manifest, offset: u64) -> Vec<u32> {
    let kept = ChunkIndex::new(new);
    let replaced = (0_u32..).zip(old.hashes()).filter(|(_, hash)| kept.find(new, **hash).next().is_none());
    let mut chunks: Vec<_> = replaced.map(|(number, _)| number).collect();

    let centre = old.chunk_at(offset);
    chunks.sort_unstable_by_key(|number| number.abs_diff(centre));
    let mut total_bytes = 0;
    chunks.retain(|number| {
        total_bytes += u64::from(old.len_bytes(*number));
        total_bytes <= MAX_INDEXED_BYTES
    });
    chunks.sort_unstable();
    chunks
}
