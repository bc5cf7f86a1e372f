//! The *moved ranges* of a patch: data of the old version outside the base, such as a file that has been renamed.
//!
//! Only the source has both versions, so it chooses them, and lists them in a skippable Zstandard frame before the patch.

use std::ops::Range;

use crate::content::block_patch::BLOCK_BYTES;
use crate::content::blocks::merge;
use crate::content::patch::Base;
use crate::content::sharing::Matches;

const SKIPPABLE_FRAME: [u8; 4] = 0x184d_2a50_u32.to_le_bytes();
/// An offset and a length.
const RANGE_BYTES: usize = 8 + 4;
const MAX_RANGES: usize = 256;
/// Enough for the largest chunk, and the margins of every range.
pub const MAX_MOVED_BYTES: u64 = 5 << 20;
/// Added on each side of the blocks that were found. It covers an edited block, and the tar header before it.
const MARGIN_BYTES: u64 = 2 * BLOCK_BYTES as u64;

/// The offset and length of each range.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Moved(Vec<(u64, u32)>);

impl Moved {
    /// Returns the ranges around the blocks of one chunk that were `found` outside `base`, in a blob of `size_bytes`.
    pub fn around(found: &Matches, base: &Base, size_bytes: u64) -> Self {
        let is_outside = |it: &Range<u64>| it.start < base.offset || it.end > base.offset + u64::from(base.len_bytes);
        let widen = |it: Range<u64>| it.start.saturating_sub(MARGIN_BYTES)..size_bytes.min(it.end + MARGIN_BYTES);
        let ranges = found.as_slice().iter().map(|it| it.from..it.from + it.len).filter(is_outside).map(widen);

        let mut left_bytes = MAX_MOVED_BYTES;
        let admit = |range: Range<u64>| {
            left_bytes = left_bytes.checked_sub(range.end - range.start)?;
            Some((range.start, u32::try_from(range.end - range.start).ok()?))
        };
        Self(merge(ranges.collect()).into_iter().take(MAX_RANGES).map_while(admit).collect())
    }

    pub fn len_bytes(&self) -> u64 {
        self.0.iter().map(|(_, len)| u64::from(*len)).sum()
    }

    /// Returns the data of `base` and of each range, which is the patch's prefix. `read` fills a buffer from an offset.
    ///
    /// # Errors
    /// Fails if `read` does.
    pub fn read_prefix<E>(
        &self,
        base: &Base,
        mut read: impl FnMut(&mut [u8], u64) -> Result<(), E>,
    ) -> Result<Vec<u8>, E> {
        let parts = || [(base.offset, base.len_bytes)].into_iter().chain(self.0.iter().copied());
        let mut prefix = vec![0; parts().map(|(_, len)| len as usize).sum()];
        let mut left = prefix.as_mut_slice();
        for (offset, len) in parts() {
            read(left.split_off_mut(..len as usize).unwrap_or_default(), offset)?;
        }
        Ok(prefix)
    }

    /// Returns the frame that precedes the patch.
    pub fn encode(&self) -> Vec<u8> {
        let mut frame = SKIPPABLE_FRAME.to_vec();
        frame.extend(u32::try_from(self.0.len() * RANGE_BYTES).unwrap_or(u32::MAX).to_le_bytes());
        for (offset, len) in &self.0 {
            frame.extend(offset.to_be_bytes());
            frame.extend(len.to_be_bytes());
        }
        frame
    }

    /// Splits a patch into its moved ranges, if any, and its data. Returns `None` if they are malformed or too large.
    pub fn split(patch: &[u8]) -> Option<(Self, &[u8])> {
        let Some(rest) = patch.strip_prefix(&SKIPPABLE_FRAME) else { return Some((Self::default(), patch)) };
        let (len, rest) = rest.split_first_chunk()?;
        let (list, data) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        let (ranges, []) = list.as_chunks::<RANGE_BYTES>() else { return None };
        if ranges.len() > MAX_RANGES {
            return None;
        }

        let decode = |range: &[u8; RANGE_BYTES]| {
            let offset = u64::from_be_bytes(*range.first_chunk()?);
            let len = u32::from_be_bytes(*range.last_chunk()?);
            offset.checked_add(len.into()).map(|_end| (offset, len))
        };
        let moved = Self(ranges.iter().map(decode).collect::<Option<_>>()?);
        (moved.len_bytes() <= MAX_MOVED_BYTES).then_some((moved, data))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::sharing::Match;

    #[test]
    fn ranges_outside_the_base_are_widened_and_joined() {
        let mut base = Base::decode(&[0; 60]).unwrap();
        base.len_bytes = 10_000;
        let mut found = Matches::default();
        for (number, from) in (0..).zip([51_200, 512, 20_480, 21_504]) {
            found.push(Match { to: 512 * number, from, len: 512 });
        }

        let moved = Moved::around(&found, &base, 52_000);
        assert_eq!(moved.0, [(19_456, 3584), (50_176, 1824)]);
        let patch = [&moved.encode()[..], b"data"].concat();
        assert_eq!(Moved::split(&patch), Some((moved, &b"data"[..])));
        assert_eq!(Moved::split(b"data"), Some((Moved::default(), &b"data"[..])));
    }

    #[test]
    fn source_cannot_make_a_receiver_read_much() {
        for ranges in [vec![(0, 3 << 20); 2], vec![(0, 1); MAX_RANGES + 1], vec![(u64::MAX, 1)]] {
            assert_eq!(Moved::split(&Moved(ranges).encode()), None);
        }
    }
}
