//! Chooses and describes the *base* of a patch: the range of an older version that a changed chunk is compressed against.

use std::ops::Range;

use crate::content::manifest::{ChunkLocation, Manifest};
use crate::content::sharing::{Match, Matches};
use crate::ids::{ChunkHash, ContentHash};
use crate::wire::manifest::MAX_CHUNK_BYTES;

/// Added on each side of the range that corresponds to a chunk, for data that has moved a little.
const MARGIN_BYTES: u64 = 64 << 10;
/// Up to this change in the length of a changed region, a base covers every position that the change allows.
const MAX_DRIFT_BYTES: u64 = 256 << 10;
/// A larger change is assumed to be spread over the region, if that is this many times as long.
const SPREAD_FACTOR: u64 = 8;
const MAX_BASE_BYTES: u64 = MAX_CHUNK_BYTES as u64 + MAX_DRIFT_BYTES + 2 * MARGIN_BYTES;

/// A range of a blob that a requester has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Base {
    pub content: ContentHash,
    pub offset: u64,
    pub len_bytes: u32,
    /// Covers the hashes of the chunks in the range, which only a reader of the blob knows. It holds for only one range and
    /// patched chunk, so a source cannot use it to probe the blob.
    proof: [u8; 16],
    /// Likewise covers all chunks of the blob, and so allows a patch to use [moved ranges](crate::content::moved).
    blob_proof: Option<[u8; 16]>,
}

impl Base {
    /// Returns the base in `old` for `chunk` of a blob of `size_bytes`. `anchors` are the chunks that both blobs have once.
    pub fn choose(chunk: &ChunkLocation, size_bytes: u64, old: &Manifest, anchors: &Matches) -> Option<Self> {
        let (before, after) =
            anchors.as_slice().split_at(anchors.as_slice().partition_point(|it| it.to <= chunk.offset));
        let start = before.last().map_or((0, 0), |Match { to, from, len }| (to + len, from + len));
        let end = after.first().map_or((size_bytes, old.size_bytes()), |it| (it.to, it.from));
        let offsets = old_offsets(chunk.offset, start.0..end.0, (start.1, end.1));
        let end = old.size_bytes().min(offsets.end + u64::from(chunk.len_bytes) + MARGIN_BYTES);
        let offset = offsets.start.saturating_sub(MARGIN_BYTES);
        Self::within(old, chunk.hash, offset, u32::try_from(end.checked_sub(offset)?).ok()?)
    }

    /// Returns whether this is a range of the blob that `manifest` describes, from a requester that knows its chunks.
    pub fn is_within(&self, manifest: &Manifest, patched: ChunkHash) -> bool {
        Self::within(manifest, patched, self.offset, self.len_bytes) == Some(self.without_moves())
    }

    /// Allows the patch of the chunk `patched` to use the rest of `old` too.
    #[must_use]
    pub fn with_moves(self, old: &Manifest, patched: ChunkHash) -> Self {
        let hash = old.root().map(|root| blake3::keyed_hash(&patched.0, &root));
        Self { blob_proof: hash.and_then(|hash| hash.as_bytes().first_chunk().copied()), ..self }
    }

    #[must_use]
    pub fn without_moves(self) -> Self {
        Self { blob_proof: None, ..self }
    }

    /// Returns whether the requester knows all chunks of the blob that `manifest` describes.
    pub fn allows_moves(&self, manifest: &Manifest, patched: ChunkHash) -> bool {
        self.blob_proof.is_some() && self.with_moves(manifest, patched) == *self
    }

    /// The hash of a single chunk is that of its blob, and would prove nothing.
    fn within(manifest: &Manifest, patched: ChunkHash, offset: u64, len_bytes: u32) -> Option<Self> {
        let end = offset.checked_add(len_bytes.into()).filter(|end| *end <= manifest.size_bytes())?;
        if manifest.chunks() < 2 || !(1..=MAX_BASE_BYTES).contains(&len_bytes.into()) {
            return None;
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(&patched.0).update(&offset.to_be_bytes()).update(&len_bytes.to_be_bytes());
        for number in manifest.chunk_at(offset)..=manifest.chunk_at(end - 1) {
            hasher.update(&manifest.chunk(number)?.hash.0);
        }
        Some(Self {
            content: manifest.content(),
            offset,
            len_bytes,
            proof: *hasher.finalize().as_bytes().first_chunk()?,
            blob_proof: None,
        })
    }

    /// The 60 or 76 bytes cannot be mistaken for leaf checksums, whose length is a multiple of 16.
    pub fn encode(&self) -> Vec<u8> {
        let blob_proof = self.blob_proof.as_slice().as_flattened();
        [&self.content.0[..], &self.offset.to_be_bytes(), &self.len_bytes.to_be_bytes(), &self.proof, blob_proof]
            .concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (content, bytes) = bytes.split_first_chunk()?;
        let (offset, bytes) = bytes.split_first_chunk()?;
        let (len_bytes, bytes) = bytes.split_first_chunk()?;
        let (proof, rest) = bytes.split_first_chunk()?;
        Some(Self {
            content: ContentHash(*content),
            offset: u64::from_be_bytes(*offset),
            len_bytes: u32::from_be_bytes(*len_bytes),
            proof: *proof,
            blob_proof: if rest.is_empty() { None } else { Some(rest.try_into().ok()?) },
        })
    }
}

/// Returns where the byte at `offset` of a changed `region` probably was. The region's ends were at `old_start` and
/// `old_end`, which are out of order if data has moved.
fn old_offsets(offset: u64, region: Range<u64>, (old_start, old_end): (u64, u64)) -> Range<u64> {
    let ahead = offset.saturating_sub(region.start);
    let behind = region.end.saturating_sub(offset);
    let forward = old_start + ahead;
    let backward = old_end.saturating_sub(behind);
    let drift = (forward + behind).abs_diff(old_end);
    if drift <= MAX_DRIFT_BYTES {
        return forward.min(backward)..forward.max(backward);
    }
    let middle = if drift <= (ahead + behind) / SPREAD_FACTOR {
        let weighted = u128::from(forward) * u128::from(behind) + u128::from(backward) * u128::from(ahead);
        u64::try_from(weighted / u128::from(ahead + behind)).unwrap_or(forward)
    } else if ahead <= behind {
        forward
    } else {
        backward
    };
    middle.saturating_sub(MAX_DRIFT_BYTES / 2)..middle + MAX_DRIFT_BYTES / 2
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::content::scanner::Scanner;
    use crate::content::sharing::chunks;

    const MIB: u64 = 1 << 20;

    fn manifest(seed: u8, len: usize) -> Manifest {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
        let mut scanner = Scanner::default();
        scanner.push(&bytes).unwrap();
        let finished = scanner.finish(ContentHash(*blake3::hash(&bytes).as_bytes())).unwrap();
        Manifest::from_bytes(finished.name, &finished.bytes).unwrap()
    }

    #[test]
    fn base_needs_the_hashes_of_its_chunks() {
        let [old, new] = [1, 2].map(|seed| manifest(seed, 1 << 20));
        for chunk in chunks(&new) {
            let base = Base::choose(&chunk, MIB, &old, &Matches::default()).unwrap();
            assert!(base.offset <= chunk.offset && base.len_bytes >= chunk.len_bytes);
            assert_eq!(Base::decode(&base.encode()), Some(base));
            assert!(base.is_within(&old, chunk.hash) && !base.is_within(&new, chunk.hash));
            assert!(!base.is_within(&old, ChunkHash([0; 32])));
            assert!(!Base { proof: [0; 16], ..base }.is_within(&old, chunk.hash));
            assert!(!Base { offset: base.offset + 1, ..base }.is_within(&old, chunk.hash));
            assert!(!Base { offset: u64::MAX, ..base }.is_within(&old, chunk.hash));
        }
        assert_eq!(Base::within(&manifest(1, 1000), ChunkHash([0; 32]), 0, 1000), None);
        assert_eq!([48, 64].map(|len| Base::decode(&vec![0; len])), [None; 2]);
    }

    #[test]
    fn growth_is_spread_over_a_long_region_and_placed_inside_a_short_one() {
        let middle = |range: Range<u64>| u64::midpoint(range.start, range.end) / MIB;
        assert_eq!(middle(old_offsets(55 * MIB, 0..110 * MIB, (0, 100 * MIB))), 50);
        let around_insertion = [MIB, 11 * MIB].map(|offset| old_offsets(offset, 0..12 * MIB, (0, 4 * MIB)));
        assert_eq!(around_insertion.map(middle), [1, 3]);
    }

    proptest! {
        #[test]
        fn small_change_in_length_is_covered_wherever_it_is(
            len in MIB..100 * MIB,
            growth in 0..MAX_DRIFT_BYTES,
            offset in 0..MIB,
        ) {
            let offsets = old_offsets(offset, 0..len + growth, (0, len));
            prop_assert_eq!(offsets, offset.saturating_sub(growth)..offset);
        }
    }
}
