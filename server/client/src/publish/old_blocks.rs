//! Fetches the block checksums against which an upload patches its new chunks.
//!
//! The data of a changed or renamed file is in the *replaced* chunks: those of the latest version that the source lacks.
//! Their checksums come in pages, and a window of pages moves along with the upload, which bounds the memory.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::names::Name;
use shared::content::bitset::BitSet;
use shared::content::block_patch::{Checksums, MAX_REQUEST_CHUNKS};
use shared::content::blocks::BlockIndex;
use shared::content::chunker::average_bytes;
use shared::content::manifest::Manifest;
use shared::content::sharing::chunks;
use tokio::time::{Instant, timeout_at};

use crate::client::Client;
use crate::client::known_chunks::KnownChunks;

/// The content that a page covers, if its chunks have the average size.
const PAGE_BYTES: u32 = 8 << 20;
/// Pages in the window on each side of the one that corresponds to the upload's position.
const MARGIN_PAGES: usize = 2;
/// The upload sends nothing while the window moves, and a server waits only so long for a body.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// After this much new data without a useful patch, only samples are tried.
const TRIAL_BYTES: u64 = 2 << 20;
const PAUSE_DIVISOR: u64 = 8;
const MAX_PAUSE_BYTES: u64 = 256 << 20;

#[derive(Debug)]
pub(super) struct OldBlocks {
    client: Client,
    name: Name,
    /// The numbers of the replaced chunks, in pages.
    replaced: Vec<Vec<u32>>,
    alignment: Vec<Aligned>,
    /// Whether the window follows [`Aligned::backward`].
    is_backward: bool,
    pages: BTreeMap<usize, Vec<Checksums>>,
    /// Of all `pages`.
    index: Option<Arc<BlockIndex>>,
    sampling: Sampling,
}

/// The old chunk that corresponds to the new one at `offset`, counted from the shared chunk before it, and from the one
/// after it. Behind a large insertion or deletion, only the latter is right.
#[derive(Debug, Clone, Copy)]
struct Aligned {
    offset: u64,
    forward: u32,
    backward: u32,
}

/// Decides which new data is worth a search. Samples are an eighth of the data since the last useful patch apart, so
/// little of a large new file is searched, and the patches lost behind it cost a fraction of its size.
#[derive(Debug, Default)]
struct Sampling {
    unpatched_bytes: u64,
    next_sample_bytes: u64,
}

impl Sampling {
    fn is_due(&mut self, new_bytes: u64) -> bool {
        let is_due = self.unpatched_bytes >= self.next_sample_bytes;
        if is_due && self.is_failing() {
            self.next_sample_bytes = self.unpatched_bytes + MAX_PAUSE_BYTES.min(self.unpatched_bytes / PAUSE_DIVISOR);
        }
        self.unpatched_bytes += new_bytes;
        is_due
    }

    fn is_failing(&self) -> bool {
        self.unpatched_bytes > TRIAL_BYTES
    }
}

impl OldBlocks {
    /// Fetches the first window, before the server begins to wait for a body.
    pub(super) async fn new(client: Client, name: Name, known: &KnownChunks, source: &Manifest) -> Self {
        let mut old = Self {
            client,
            name,
            replaced: replaced_pages(known, source),
            alignment: align(known, source),
            is_backward: false,
            pages: BTreeMap::new(),
            index: None,
            sampling: Sampling::default(),
        };
        old.move_window(0, MARGIN_PAGES).await;
        old
    }

    /// Returns the blocks to look for in the `new_bytes` from `offset` on, unless a search is unlikely to pay.
    pub(super) async fn near(&mut self, offset: u64, new_bytes: u64) -> Option<Arc<BlockIndex>> {
        let is_sample = self.is_sampling();
        if new_bytes == 0 || !self.sampling.is_due(new_bytes) {
            return None;
        }

        // Samples alternate between both alignments, and the first that succeeds stays.
        self.is_backward ^= is_sample;
        self.move_window(offset, if is_sample { 0 } else { MARGIN_PAGES }).await;
        if self.pages.is_empty() {
            return None;
        }

        let build = || Arc::new(BlockIndex::new(&self.pages.values().flatten().collect::<Vec<_>>()));
        Some(Arc::clone(self.index.get_or_insert_with(build)))
    }

    pub(super) fn is_sampling(&self) -> bool {
        self.sampling.is_failing()
    }

    pub(super) fn record_useful_patch(&mut self) {
        self.sampling = Sampling::default();
    }

    /// A page that the server refuses stays empty, and after a timeout the window stops. Both only cost traffic.
    async fn move_window(&mut self, offset: u64, margin: usize) {
        let Some(centre) = self.page_for(offset) else { return };
        self.pages.retain(|page, _| page.abs_diff(centre) <= MARGIN_PAGES);

        let deadline = Instant::now() + FETCH_TIMEOUT;
        for page in centre.saturating_sub(margin)..=centre + margin {
            if let Entry::Vacant(entry) = self.pages.entry(page)
                && let Some(chunks) = self.replaced.get(page)
            {
                self.index = None;
                let Ok(checksums) = timeout_at(deadline, self.client.checksums(&self.name, chunks)).await else {
                    return self.replaced.clear();
                };
                entry.insert(checksums.unwrap_or_default());
            }
        }
    }

    /// Returns the page that corresponds to the first new chunk from `offset` on.
    fn page_for(&self, offset: u64) -> Option<usize> {
        let aligned = self.alignment.get(self.alignment.partition_point(|it| it.offset < offset))?;
        let number = if self.is_backward { aligned.backward } else { aligned.forward };
        let page = self.replaced.partition_point(|page| page.last().is_some_and(|last| *last < number));
        Some(page.min(self.replaced.len().checked_sub(1)?))
    }
}

fn replaced_pages(known: &KnownChunks, source: &Manifest) -> Vec<Vec<u32>> {
    let mut kept = BitSet::default();
    for hash in source.hashes() {
        for number in known.in_base(*hash) {
            if kept.contains(number) {
                break;
            }
            kept.insert(number);
        }
    }

    let mut replaced = (0..known.base_chunks).filter(|number| !kept.contains(*number)).peekable();
    let mut pages = Vec::new();
    while let Some(first) = replaced.peek() {
        // Chunks grow with their offset, which the source's chunk of the same number approximates.
        let offset = source.chunk(*first).map_or(source.size_bytes(), |chunk| chunk.offset);
        let count = MAX_REQUEST_CHUNKS.min((PAGE_BYTES / average_bytes(offset)) as usize);
        pages.push(replaced.by_ref().take(count).collect());
    }
    pages
}

/// Aligns each chunk of `source` that the latest version lacks.
fn align(known: &KnownChunks, source: &Manifest) -> Vec<Aligned> {
    let mut alignment = Vec::new();
    let mut gap = Vec::new();
    let mut gap_start = 0;
    let mut end_gap = |gap: &mut Vec<u64>, anchor: u32| {
        let len = u32::try_from(gap.len()).unwrap_or(u32::MAX);
        for (offset, step) in gap.drain(..).zip(0..) {
            alignment.push(Aligned { offset, forward: gap_start + step, backward: anchor.saturating_sub(len - step) });
        }
        gap_start = anchor + 1;
    };

    for chunk in chunks(source) {
        let mut numbers = known.in_base(chunk.hash);
        match (numbers.next(), numbers.next()) {
            (Some(anchor), None) => end_gap(&mut gap, anchor),
            // Repeated chunks, such as zeros, cannot align versions.
            (Some(_), Some(_)) => {}
            (None, _) => gap.push(chunk.offset),
        }
    }
    end_gap(&mut gap, known.base_chunks);
    alignment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_of_new_content_become_rare_but_stay_close_to_its_end() {
        let mut sampling = Sampling::default();
        let sampled_mib: Vec<u64> = (0..1024).filter(|_| sampling.is_due(1 << 20)).collect();
        assert!(sampled_mib.len() < 50, "{sampled_mib:?}");
        assert!(sampled_mib.windows(2).all(|it| it[1] <= it[0] + it[0] / 8 + 1), "{sampled_mib:?}");
    }
}
