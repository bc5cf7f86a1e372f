//! Finds the bytes that a blob has in common with an earlier one, its *base*, and decides which packs it shares.

use std::ops::Range;

use crate::content::manifest::{ChunkLocation, Manifest};
use crate::ids::ChunkHash;
use crate::wire::layout::{Extent, Layout, MAX_PACKS, Pack};

/// Smaller blobs are always stored whole, which costs less than the extra files and syncs.
pub const MIN_SHARED_BYTES: u64 = 4 << 20;
/// The packs of a blob hold at most its size divided by this in data that it does not use. Reinstalling a Python environment
/// changes 30% of its chunks, so with a limit of a quarter, every host would copy the rest each time.
const UNUSED_DIVISOR: u64 = 2;

/// The `len` bytes at `to` in a blob equal those at `from` in its base.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Match {
    pub to: u64,
    pub from: u64,
    pub len: u64,
}

/// Matches in the order of the blob. Adjacent ones are merged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Matches(Vec<Match>);

/// Iterates over the chunks of a complete manifest.
pub fn chunks(manifest: &Manifest) -> impl Iterator<Item = ChunkLocation> {
    (0..manifest.chunks()).filter_map(|number| manifest.chunk(number))
}

/// Finds the chunks of a complete manifest by their hash, in 8 bytes for each: the start of the hash, and the number.
#[derive(Debug)]
pub struct ChunkIndex(Vec<(u32, u32)>);

impl ChunkIndex {
    pub fn new(manifest: &Manifest) -> Self {
        let mut entries = Vec::with_capacity(manifest.chunks() as usize);
        entries.extend(chunks(manifest).map(|chunk| Self::key(chunk.hash)).zip(0..));
        entries.sort_unstable();
        Self(entries)
    }

    /// Returns the numbers of the chunks with `hash`, in order. `manifest` must be the indexed one.
    pub fn find(&self, manifest: &Manifest, hash: ChunkHash) -> impl Iterator<Item = u32> {
        let key = Self::key(hash);
        let entries = self.0.get(self.0.partition_point(|entry| entry.0 < key)..).unwrap_or_default();
        let numbers = entries.iter().take_while(move |entry| entry.0 == key).map(|entry| entry.1);
        numbers.filter(move |number| manifest.chunk(*number).is_some_and(|chunk| chunk.hash == hash))
    }

    fn key(ChunkHash([a, b, c, d, ..]): ChunkHash) -> u32 {
        u32::from_be_bytes([a, b, c, d])
    }
}

impl Matches {
    /// Matches the chunks that two blobs have in common.
    pub fn between(manifest: &Manifest, base: &Manifest) -> Self {
        let index = ChunkIndex::new(base);
        let mut matches = Self::default();
        for chunk in chunks(manifest) {
            // Of repeated chunks, such as zeros, the one that continues the last match keeps the extents few.
            let next = matches.0.last().and_then(|last| base.chunk(base.chunk_at(last.from + last.len)));
            let next = next.filter(|next| next.hash == chunk.hash).map(|next| next.offset);
            if let Some(from) = next.or_else(|| Some(base.chunk(index.find(base, chunk.hash).next()?)?.offset)) {
                matches.push(Match { to: chunk.offset, from, len: chunk.len_bytes.into() });
            }
        }
        matches
    }

    /// Adds a match that follows all others.
    pub fn push(&mut self, next: Match) {
        match self.0.last_mut() {
            Some(last) if (last.to + last.len, last.from + last.len) == (next.to, next.from) => last.len += next.len,
            _ if next.len > 0 => self.0.push(next),
            _ => {}
        }
    }

    pub fn as_slice(&self) -> &[Match] {
        &self.0
    }

    /// Returns the match that contains the blob's byte at `offset`.
    pub fn at(&self, offset: u64) -> Option<Match> {
        self.0.get(self.0.partition_point(|found| found.to + found.len <= offset)).copied().filter(|it| it.to <= offset)
    }

    /// Returns the matches in a range of the blob, cut to that range.
    pub fn within(&self, range: Range<u64>) -> impl Iterator<Item = Match> {
        let first = self.0.partition_point(|found| found.to + found.len <= range.start);
        self.0.get(first..).unwrap_or_default().iter().map_while(move |found| {
            let to = found.to.max(range.start);
            let end = range.end.min(found.to + found.len);
            (to < end).then(|| Match { to, from: found.from + (to - found.to), len: end - to })
        })
    }

    /// Returns the parts of a range of the blob that no match covers.
    pub fn gaps(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let mut gaps = Vec::new();
        let mut start = range.start;
        for found in self.within(range.clone()) {
            gaps.push(start..found.to);
            start = found.to + found.len;
        }
        gaps.push(start..range.end);
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }

    /// Returns whether one of the matches includes `other`.
    pub fn covers(&self, other: Match) -> bool {
        let is_covered = |found: Match| {
            found.from + (other.to - found.to) == other.from
                && other.to.saturating_add(other.len) <= found.to + found.len
        };
        other.len == 0 || self.at(other.to).is_some_and(is_covered)
    }
}

/// How the data of a blob's own pack is arranged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Packing {
    /// At its offsets in the blob, in a file with holes.
    Sparse,
    /// Concatenated.
    Dense,
}

/// Lays out a blob of `size_bytes` over the packs of its `base`. Its own pack, which has no name yet, gets the unmatched
/// bytes, and those of the packs that are not worth sharing. That compacts the packs as versions are written.
pub fn plan(size_bytes: u64, matches: &Matches, base: &Layout, packing: Packing) -> Layout {
    let shared = || {
        matches.0.iter().flat_map(|found| {
            let moved = |extent: Extent| Extent { start: found.to + (extent.start - found.from), ..extent };
            base.extents_in(found.from..found.from + found.len).map(moved)
        })
    };
    let usage = |(pack, stored): (usize, &Pack)| {
        let used = shared().filter(|extent| extent.pack == pack).map(|extent| extent.len).sum();
        Usage { pack, used, unused: stored.data_bytes.saturating_sub(used) }
    };
    let kept = select(size_bytes, base.packs.iter().enumerate().map(usage).collect());

    let mut extents = Vec::new();
    let mut own_bytes = 0;
    let mut fill = |extents: &mut Vec<Extent>, end: u64| {
        let start = extents.last().map_or(0, Extent::end);
        if start < end {
            let offset = if packing == Packing::Dense { own_bytes } else { start };
            extents.push(Extent { start, len: end - start, pack: 0, offset });
            own_bytes += end - start;
        }
    };
    for extent in shared() {
        if let Some(position) = kept.iter().position(|pack| *pack == extent.pack) {
            fill(&mut extents, extent.start);
            extents.push(Extent { pack: position + 1, ..extent });
        }
    }
    fill(&mut extents, size_bytes);
    let own = Pack { name: String::new(), data_bytes: own_bytes };
    let packs = std::iter::once(own).chain(kept.iter().filter_map(|pack| base.packs.get(*pack).cloned())).collect();
    Layout { packs, extents }
}

struct Usage {
    pack: usize,
    used: u64,
    unused: u64,
}

/// Returns the packs to share.
fn select(size_bytes: u64, mut packs: Vec<Usage>) -> Vec<usize> {
    packs.retain(|usage| usage.used > 0 && size_bytes >= MIN_SHARED_BYTES);
    // The packs at the end free the most space for each byte that is copied.
    packs.sort_by(|a, b| (u128::from(a.unused) * u128::from(b.used)).cmp(&(u128::from(b.unused) * u128::from(a.used))));
    while packs.iter().map(|usage| u128::from(usage.unused)).sum::<u128>() > (size_bytes / UNUSED_DIVISOR).into() {
        packs.pop();
    }
    if packs.len() >= MAX_PACKS {
        // Merging packs of similar sizes, as in a log-structured merge tree, copies each byte only a few times.
        packs.sort_by_key(|usage| std::cmp::Reverse(usage.used));
        let mut merged = packs.pop().map_or(0, |smallest| 2 * smallest.used);
        while let Some(next) = packs.pop_if(|next| next.used <= merged) {
            merged += next.used;
        }
    }
    packs.into_iter().map(|usage| usage.pack).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const SIZE: u64 = 1 << 30;
    const CHANGE: u64 = 256 << 10;

    #[test]
    fn small_changes_keep_packs_few_and_full_and_copy_little() {
        let mut rng = Rng::from_seed(1);
        let mut layout = Layout::whole("first".to_owned(), SIZE);
        let mut written = 0;
        for _ in 0..3000 {
            let changed = rng.below(SIZE - CHANGE);
            let rest = changed + CHANGE;
            let mut matches = Matches::default();
            matches.push(Match { to: 0, from: 0, len: changed });
            matches.push(Match { to: rest, from: rest, len: SIZE - rest });
            layout = plan(SIZE, &matches, &layout, Packing::Dense);
            assert_eq!(Layout::decode(&layout.encode(&[])).map(|(it, _)| it.size_bytes()), Some(SIZE));
            assert!(layout.packs.iter().map(|pack| pack.data_bytes).sum::<u64>() <= SIZE + SIZE / 2);
            written += layout.packs[0].data_bytes;
        }
        assert!(written / 3000 < SIZE / 300, "{} bytes per version", written / 3000);
    }

    #[test]
    fn rebuilds_write_only_the_third_that_they_change() {
        let mut matches = Matches::default();
        matches.push(Match { to: SIZE / 3, from: SIZE / 3, len: SIZE - SIZE / 3 });
        let mut layout = Layout::whole("first".to_owned(), SIZE);
        for _ in 0..3 {
            layout = plan(SIZE, &matches, &layout, Packing::Dense);
            assert_eq!(Vec::from_iter(layout.packs.iter().map(|pack| pack.data_bytes)), [SIZE / 3, SIZE]);
        }
    }

    #[test]
    fn a_blob_that_uses_little_of_its_base_is_stored_whole() {
        let mut matches = Matches::default();
        matches.push(Match { to: 5, from: 0, len: SIZE / 3 });
        let planned = plan(SIZE, &matches, &Layout::whole("base".to_owned(), SIZE), Packing::Sparse);
        assert_eq!(planned, Layout::whole(String::new(), SIZE));
        assert_eq!(matches.gaps(0..SIZE), [0..5, SIZE / 3 + 5..SIZE]);
    }
}
