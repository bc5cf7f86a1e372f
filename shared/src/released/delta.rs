//! The downloader's side of a delta transfer by leaves.

use crate::content::delta::{byte_range, checksum};
use crate::wire::content::{LEAF_BYTES, Run};

/// Returns the concatenated checksums of each leaf (4 KiB block) in `bytes`.
pub fn sums(bytes: &[u8]) -> Vec<u8> {
    bytes.chunks(LEAF_BYTES).flat_map(checksum).collect()
}

/// Overwrites the given leaves (4 KiB blocks) of a chunk with `new`, the output of [`crate::content::delta::take`].
pub fn put(bytes: &mut [u8], leaves: &[Run], mut new: &[u8]) {
    for run in leaves {
        let place = byte_range(*run, bytes.len());
        if let Some((leaf, tail)) = new.split_at_checked(place.len())
            && let Some(bytes) = bytes.get_mut(place)
        {
            bytes.copy_from_slice(leaf);
            new = tail;
        }
    }
}
