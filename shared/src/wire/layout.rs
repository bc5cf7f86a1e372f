//! The layout of a blob whose bytes are in several immutable packs, which it shares with other versions.
//!
//! The encoding is a format byte, the packs and extents in postcard, and a BLAKE3 hash of both. Format 2 adds the placed
//! files before the hash.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::wire::binary;
use crate::wire::checksummed;

const FORMAT: u8 = 1;
const PLACED_FORMAT: u8 = 2;
/// Maximum packs per blob. Each takes a file descriptor, or a request to the bucket.
pub(crate) const MAX_PACKS: usize = 8;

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

/// A large file of a peer's blob that is stored by itself, so that a release can link to it. Extents number these files
/// after the packs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedFile {
    pub name: String,
    pub size_bytes: u64,
    /// A digest of the file's path and mode in the archive.
    pub entry: u64,
    pub inode: u64,
    /// The modification time, since the Unix epoch. Any other one shows an edit.
    pub modified: Duration,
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

    /// Maps the range of `extent`, which is within the blob, to its pack.
    pub fn remap(&mut self, extent: Extent) {
        // The neighbours are included, because they may merge with it.
        let first = self.extents.partition_point(|it| it.end() < extent.start);
        let end = self.extents.partition_point(|it| it.start <= extent.end());
        let touched = self.extents.get(first..end).unwrap_or_default();
        let before = touched.iter().filter_map(|it| it.within(&(0..extent.start)));
        let after = touched.iter().filter_map(|it| it.within(&(extent.end()..u64::MAX)));
        let mut merged: Vec<Extent> = Vec::new();
        for next in before.chain([extent]).chain(after) {
            match merged.last_mut() {
                Some(last) if (last.pack, last.offset + last.len) == (next.pack, next.offset) => last.len += next.len,
                _ => merged.push(next),
            }
        }
        self.extents.splice(first..end, merged);
    }

    /// Updates the size of the first pack after [`Self::remap`].
    pub fn measure_own_pack(&mut self) {
        if let Some(own) = self.packs.first_mut() {
            own.data_bytes = self.extents.iter().filter(|it| it.pack == 0).map(|it| it.len).sum();
        }
    }

    pub fn encode(&self, placed: &[PlacedFile]) -> Vec<u8> {
        let encoded = if placed.is_empty() {
            binary::encode(&(FORMAT, self))
        } else {
            binary::encode(&(PLACED_FORMAT, self, placed))
        };
        // Serialising to a vector cannot fail.
        checksummed::seal(encoded.unwrap_or_default())
    }

    /// Returns `None` if `bytes` are damaged or have another format.
    pub fn decode(bytes: &[u8]) -> Option<(Self, Vec<PlacedFile>)> {
        let (layout, placed): (Self, Vec<PlacedFile>) = match checksummed::open(bytes)?.split_first()? {
            (&FORMAT, body) => (binary::decode(body).ok()?, Vec::new()),
            (&PLACED_FORMAT, body) => binary::decode(body).ok()?,
            _ => return None,
        };
        let mut end: u64 = 0;
        for extent in &layout.extents {
            extent.offset.checked_add(extent.len)?;
            if extent.start != end || extent.len == 0 || extent.pack >= layout.packs.len() + placed.len() {
                return None;
            }
            end = end.checked_add(extent.len)?;
        }
        (1..=MAX_PACKS).contains(&layout.packs.len()).then_some((layout, placed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remapped_ranges_split_and_merge_and_need_format_2() {
        let mut layout = Layout::whole("a".to_owned(), 10);
        let extent = |start, len, pack, offset| Extent { start, len, pack, offset };
        layout.remap(extent(2, 3, 1, 0));
        layout.remap(extent(5, 3, 1, 3));
        assert_eq!(layout.extents(), [extent(0, 2, 0, 0), extent(2, 6, 1, 0), extent(8, 2, 0, 8)]);
        let modified = Duration::new(3, 4);
        let placed = vec![PlacedFile { name: "2-1".to_owned(), size_bytes: 6, entry: 1, inode: 7, modified }];
        let bytes = layout.encode(&placed);
        assert_eq!(
            bytes[..bytes.len() - 32],
            *b"\x02\x01\x01a\x0a\x03\0\x02\0\0\x02\x06\x01\0\x08\x02\0\x08\x01\x032-1\x06\x01\x07\x03\x04"
        );
        assert_eq!(Layout::decode(&bytes), Some((layout.clone(), placed)));
        assert_eq!(Layout::decode(&layout.encode(&[])), None);
        layout.remap(extent(1, 8, 0, 1));
        assert_eq!(layout, Layout::whole("a".to_owned(), 10));
    }

    #[test]
    fn damaged_and_inconsistent_layouts_are_rejected() {
        let layout = Layout::whole("a".to_owned(), 10);
        let bytes = layout.encode(&[]);
        assert_eq!(bytes[..bytes.len() - 32], [1, 1, 1, b'a', 10, 1, 0, 10, 0, 0]);
        assert_eq!(Layout::decode(&bytes), Some((layout.clone(), Vec::new())));
        for index in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[index] ^= 1;
            assert_eq!(Layout::decode(&damaged), None);
        }
        let whole = layout.extents[0];
        for extent in [Extent { start: 1, ..whole }, Extent { pack: 1, ..whole }, Extent { offset: u64::MAX, ..whole }]
        {
            assert_eq!(Layout::decode(&Layout { extents: vec![extent], ..layout.clone() }.encode(&[])), None);
        }
    }
}
