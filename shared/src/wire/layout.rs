//! The layout of a blob whose bytes are in several immutable packs, which it shares with other versions.
//!
//! The encoding is a format byte, the packs and extents in postcard, and a BLAKE3 hash of both.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::wire::checksummed;

const FORMAT: u8 = 1;
/// Maximum packs per blob. Each takes a file descriptor, or a request to the bucket.
pub const MAX_PACKS: usize = 8;

/// Maps every byte of a blob to a pack. The first pack is the one that was written for this blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub(crate) packs: Vec<Pack>,
    /// In the order of the blob, without gaps.
    pub(crate) extents: Vec<Extent>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pack {
    /// A file name or an object's key. Packs with the same name have the same data.
    pub name: String,
    /// The space that the pack occupies, including the data that this blob does not use.
    pub data_bytes: u64,
}

/// The `len` bytes of a blob from `start` on, which are at `offset` in a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    pub start: u64,
    pub len: u64,
    pub pack: usize,
    pub offset: u64,
}

impl Extent {
    pub fn end(&self) -> u64 {
        self.start + self.len
    }

    /// Returns the part of the extent that is within `range` of the blob.
    pub fn within(&self, range: &Range<u64>) -> Option<Self> {
        let start = self.start.max(range.start);
        let end = self.end().min(range.end);
        (start < end).then(|| Self {
            start,
            len: end - start,
            pack: self.pack,
            offset: self.offset + (start - self.start),
        })
    }
}

impl Layout {
    /// Returns the layout of a blob that is stored in one piece.
    pub fn whole(name: String, size_bytes: u64) -> Self {
        let extent = Extent { start: 0, len: size_bytes, pack: 0, offset: 0 };
        let extents = if size_bytes == 0 { Vec::new() } else { vec![extent] };
        Self { packs: vec![Pack { name, data_bytes: size_bytes }], extents }
    }

    pub fn size_bytes(&self) -> u64 {
        self.extents.last().map_or(0, Extent::end)
    }

    pub fn packs(&self) -> &[Pack] {
        &self.packs
    }

    pub fn is_layered(&self) -> bool {
        self.packs.len() > 1
    }

    pub fn extents(&self) -> &[Extent] {
        &self.extents
    }

    /// Returns the extents of a range of the blob, cut to that range.
    pub fn extents_in(&self, range: Range<u64>) -> impl Iterator<Item = Extent> {
        let first = self.extents.partition_point(|extent| extent.end() <= range.start);
        self.extents.get(first..).unwrap_or_default().iter().map_while(move |extent| extent.within(&range))
    }

    /// Gives the first pack its name.
    pub fn name_own_pack(&mut self, name: String) {
        if let Some(own) = self.packs.first_mut() {
            own.name = name;
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        // Serialising to a vector cannot fail.
        checksummed::seal(postcard::to_extend(self, vec![FORMAT]).unwrap_or_default())
    }

    /// Returns `None` if `bytes` are damaged or have another format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let layout: Self = postcard::from_bytes(checksummed::open(bytes)?.strip_prefix(&[FORMAT])?).ok()?;
        let mut end: u64 = 0;
        for extent in &layout.extents {
            extent.offset.checked_add(extent.len)?;
            if extent.start != end || extent.len == 0 || extent.pack >= layout.packs.len() {
                return None;
            }
            end = end.checked_add(extent.len)?;
        }
        (1..=MAX_PACKS).contains(&layout.packs.len()).then_some(layout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_and_inconsistent_layouts_are_rejected() {
        let layout = Layout::whole("a".to_owned(), 10);
        let bytes = layout.encode();
        assert_eq!(bytes[..bytes.len() - 32], [1, 1, 1, b'a', 10, 1, 0, 10, 0, 0]);
        assert_eq!(Layout::decode(&bytes), Some(layout.clone()));
        for index in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[index] ^= 1;
            assert_eq!(Layout::decode(&damaged), None);
        }
        let whole = layout.extents[0];
        for extent in [Extent { start: 1, ..whole }, Extent { pack: 1, ..whole }, Extent { offset: u64::MAX, ..whole }]
        {
            assert_eq!(Layout::decode(&Layout { extents: vec![extent], ..layout.clone() }.encode()), None);
        }
    }
}
