//! Delta transfer within a chunk, for peers up to Grapevine 0.4.0. Such a downloader sends a checksum for each fixed-size block
//! (leaf) of its old data and receives only the leaves that differ.
//!
//! Unlike rsync (Tridgell, 1999), leaves are compared only at the same offset, because chunking already finds moved
//! data.

use std::iter::repeat;
use std::ops::Range;

use crate::wire::content::{LEAF_BYTES, Run, SUM_BYTES};

/// Returns the leaves (4 KiB blocks) of `bytes` whose checksums differ from `sums`, in order.
pub fn changed(bytes: &[u8], sums: &[u8]) -> Vec<Run> {
    let known = sums.as_chunks().0.iter().map(Some).chain(repeat(None));
    let mut changed: Vec<Run> = Vec::new();
    for (number, (leaf, known)) in (0..).zip(bytes.chunks(LEAF_BYTES).zip(known)) {
        match changed.last_mut() {
            _ if known == Some(&checksum(leaf)) => {}
            Some(run) if run.end() == number => run.count += 1,
            _ => changed.push(Run { first: number, count: 1 }),
        }
    }
    changed
}

/// Returns the total size of `leaves` (4 KiB blocks) within a chunk of `chunk_bytes`.
pub fn len_bytes(leaves: &[Run], chunk_bytes: u32) -> u32 {
    let chunk_bytes = usize::try_from(chunk_bytes).unwrap_or(usize::MAX);
    let bytes = leaves.iter().map(|run| byte_range(*run, chunk_bytes).len()).sum::<usize>();
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// Copies the given leaves (4 KiB blocks) out of a chunk and concatenates them.
pub fn take(bytes: &[u8], leaves: &[Run]) -> Vec<u8> {
    leaves.iter().flat_map(|run| bytes.get(byte_range(*run, bytes.len())).unwrap_or_default()).copied().collect()
}

pub(crate) fn checksum(leaf: &[u8]) -> [u8; SUM_BYTES] {
    let hash = blake3::hash(leaf);
    hash.as_bytes().first_chunk().copied().unwrap_or_default()
}

pub(crate) fn byte_range(leaves: Run, chunk_bytes: usize) -> Range<usize> {
    let at = |leaf| usize::try_from(leaf).unwrap_or(usize::MAX).saturating_mul(LEAF_BYTES).min(chunk_bytes);
    at(leaves.first)..at(leaves.end())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn delta_reconstructs_new_bytes(
            len in 1..40_000_usize,
            former_len in 0..40_000_usize,
            places in vec(0..40_000_usize, 0..6),
        ) {
            let new: Vec<u8> = (0..len).map(|place| u8::try_from(place % 251).unwrap()).collect();
            let mut former = new.clone();
            for place in places.iter().filter(|place| **place < len) {
                former[*place] = !former[*place];
            }
            former.resize(former_len, 0);
            let changed = changed(&new, &sums(&former));
            let moved = take(&new, &changed);
            let chunk_bytes = u32::try_from(len).unwrap();
            prop_assert_eq!(moved.len(), usize::try_from(len_bytes(&changed, chunk_bytes)).unwrap());
            if former_len == len {
                prop_assert!(moved.len() <= places.len() * LEAF_BYTES);
            }
            former.resize(len, 0);
            put(&mut former, &changed, &moved);
            prop_assert!(former == new);
        }
    }
}
