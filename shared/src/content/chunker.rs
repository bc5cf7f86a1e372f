//! Content-defined chunking with `FastCDC` 2020 (Xia et al., "The Design of Fast Content-Defined Chunking for Data
//! Deduplication Based Storage Systems", IEEE TPDS 31). An insertion changes only the chunks around it.
//!
//! The tables and masks come from the `fastcdc` crate. That crate needs a maximum-size chunk in contiguous memory,
//! whereas this implementation streams without buffering. Unlike the crate, it also hashes the final byte of an
//! odd-length last chunk.
//!
//! Chunk sizes depend on the offset rather than the total size, which is unknown while streaming. Appending to a file
//! therefore preserves its earlier boundaries.

use fastcdc::v2020::{MASKS, get_gear_with_seed};

/// Gear table seed (ASCII "grapevin"), so that boundaries differ from those of the stock tables.
const SEED: u64 = 0x6772_6170_6576_696e;
/// Average size of chunks that start below [`DOUBLED_FROM`].
const AVERAGE_BYTES: u32 = 64 << 10;
/// The average chunk size doubles at this offset, and again each time the offset doubles.
const DOUBLED_FROM: u64 = 1 << 30;
/// Caps the average chunk size at 1 MiB, so a 64 GiB blob has about 100,000 chunks.
const MAX_DOUBLINGS: u32 = 4;
/// Normalized chunking level (`FastCDC`, section 3.3): bits added to the boundary mask below the average chunk size and
/// removed above it.
const NORMALIZATION: u32 = 2;

#[derive(Debug)]
pub struct Chunker {
    tables: Box<GearTables>,
    params: ChunkParams,
    /// Start offset of the current chunk.
    offset: u64,
    /// Bytes consumed in the current chunk.
    len_bytes: u32,
    /// Rolling hash of the bytes past the minimum chunk size.
    hash: u64,
}

/// The byte range of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkSpan {
    pub offset: u64,
    /// Length of the chunk, never zero.
    pub len_bytes: u32,
}

/// Size limits and boundary masks for one chunk.
#[derive(Debug, Clone, Copy)]
struct ChunkParams {
    min_bytes: u32,
    average_bytes: u32,
    max_bytes: u32,
    /// Boundary mask used below the average size.
    strict: u64,
    /// Boundary mask used above the average size.
    loose: u64,
}

/// Gear hash tables for the two bytes of a pair. `first` is `second` shifted left by one bit.
#[derive(Debug)]
struct GearTables {
    second: [u64; 256],
    first: [u64; 256],
}

impl Default for Chunker {
    fn default() -> Self {
        Self::at(0)
    }
}

impl Chunker {
    /// Resumes chunking at `offset`, which must be a chunk boundary.
    pub(crate) fn at(offset: u64) -> Self {
        Self { tables: Box::new(GearTables::new()), params: ChunkParams::at(offset), offset, len_bytes: 0, hash: 0 }
    }

    /// Consumes bytes up to the next boundary. Returns the number consumed and the completed chunk, if any. The caller
    /// must push unconsumed bytes again.
    pub fn push(&mut self, bytes: &[u8]) -> (usize, Option<ChunkSpan>) {
        let mut rest = bytes;
        while let Some((mask, limit)) = self.params.mask_at(self.len_bytes) {
            let (head, tail) = rest.split_at_checked(limit).unwrap_or((rest, &[]));
            let found = mask.and_then(|mask| self.tables.find(&mut self.hash, head, mask));
            let taken = found.unwrap_or(head.len());
            self.len_bytes += u32::try_from(taken).unwrap_or(u32::MAX);
            if found.is_some() {
                return (bytes.len() - rest.len() + taken, Some(self.cut()));
            }
            rest = tail;
            if rest.is_empty() && head.len() < limit {
                return (bytes.len(), None);
            }
        }
        (bytes.len() - rest.len(), Some(self.cut()))
    }

    /// Ends the stream and returns the final chunk, if any bytes are pending.
    pub fn finish(mut self) -> Option<ChunkSpan> {
        (self.len_bytes > 0).then(|| self.cut())
    }

    fn cut(&mut self) -> ChunkSpan {
        let cut = ChunkSpan { offset: self.offset, len_bytes: self.len_bytes };
        self.offset += u64::from(self.len_bytes);
        (self.len_bytes, self.hash, self.params) = (0, 0, ChunkParams::at(self.offset));
        cut
    }
}

/// Returns the average size of a chunk starting at `offset`. Chunks range from a quarter to four times this size.
pub fn average_bytes(offset: u64) -> u32 {
    let doublings = u64::BITS - (offset / DOUBLED_FROM).leading_zeros();
    AVERAGE_BYTES << doublings.min(MAX_DOUBLINGS)
}

impl ChunkParams {
    fn at(offset: u64) -> Self {
        let average = average_bytes(offset);
        let bits = average.ilog2();
        let mask = |bits: u32| usize::try_from(bits).ok().and_then(|bits| MASKS.get(bits)).copied().unwrap_or_default();
        let (strict, loose) = (mask(bits + NORMALIZATION), mask(bits - NORMALIZATION));
        Self { min_bytes: average / 4, average_bytes: average, max_bytes: average * 4, strict, loose }
    }

    /// Returns the mask, if any, that applies after `len_bytes` bytes of a chunk, and for how many more bytes it
    /// applies. Returns `None` at the maximum size.
    fn mask_at(&self, len_bytes: u32) -> Option<(Option<u64>, usize)> {
        let (mask, end) = match len_bytes {
            len if len < self.min_bytes => (None, self.min_bytes),
            len if len < self.average_bytes => (Some(self.strict), self.average_bytes),
            len if len < self.max_bytes => (Some(self.loose), self.max_bytes),
            _ => return None,
        };
        Some((mask, usize::try_from(end - len_bytes).unwrap_or(usize::MAX)))
    }
}

impl GearTables {
    fn new() -> Self {
        let (second, first) = get_gear_with_seed(SEED);
        let mut tables = Self { second: [0; 256], first: [0; 256] };
        tables.second.iter_mut().zip(second.iter()).for_each(|(to, from)| *to = *from);
        tables.first.iter_mut().zip(first.iter()).for_each(|(to, from)| *to = *from);
        tables
    }

    /// Returns the index of the first byte at which `hash & mask` is zero. Rolls two bytes per step (section 3.4 of
    /// `FastCDC`), so for the first byte both hash and mask are shifted by one extra bit.
    fn find(&self, hash: &mut u64, bytes: &[u8], mask: u64) -> Option<usize> {
        let (pairs, last) = bytes.as_chunks::<2>();
        for (index, [first, second]) in pairs.iter().enumerate() {
            *hash = (*hash << 2).wrapping_add(gear(&self.first, *first));
            if *hash & (mask << 1) == 0 {
                return Some(index * 2);
            }
            *hash = hash.wrapping_add(gear(&self.second, *second));
            if *hash & mask == 0 {
                return Some(index * 2 + 1);
            }
        }
        let [last] = last else { return None };
        *hash = (*hash << 1).wrapping_add(gear(&self.second, *last));
        (*hash & mask == 0).then_some(pairs.len() * 2)
    }
}

#[expect(clippy::indexing_slicing, reason = "a u8 always indexes a 256-entry table")]
fn gear(table: &[u64; 256], byte: u8) -> u64 {
    table[usize::from(byte)]
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use fastcdc::v2020::{FastCDC, Normalization};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::rng::Rng;

    const GIB: u64 = 1 << 30;

    fn noise(seed: u64, len: usize) -> Vec<u8> {
        let mut rng = Rng::from_seed(seed);
        from_fn(|| Some(rng.any().to_le_bytes())).flatten().take(len).collect()
    }

    /// Feeds `bytes` in slices whose sizes cycle through `pieces`, and returns the chunk lengths.
    fn chunk_lengths(mut chunker: Chunker, mut bytes: &[u8], pieces: &[usize]) -> Vec<u32> {
        let (mut spans, mut offset) = (Vec::new(), chunker.offset);
        for piece in pieces.iter().cycle() {
            let (mut head, rest) = bytes.split_at((*piece).min(bytes.len()));
            loop {
                let (taken, cut) = chunker.push(head);
                head = &head[taken..];
                spans.extend(cut);
                if cut.is_none() {
                    assert_eq!(head.len(), 0);
                    break;
                }
            }
            bytes = rest;
            if bytes.is_empty() {
                break;
            }
        }
        spans.extend(chunker.finish());
        for cut in &spans {
            assert_eq!(cut.offset, offset);
            offset += u64::from(cut.len_bytes);
        }
        spans.iter().map(|cut| cut.len_bytes).collect()
    }

    fn cut(bytes: &[u8]) -> Vec<u32> {
        chunk_lengths(Chunker::default(), bytes, &[1 << 20])
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn boundaries_do_not_depend_on_read_size(seed: u64, len in 0_usize..1_000_000, pieces in vec(1_usize..200_000, 1..5)) {
            let bytes = noise(seed, len);
            let lens = chunk_lengths(Chunker::default(), &bytes, &pieces);
            prop_assert_eq!(&lens, &cut(&bytes));
            prop_assert_eq!(lens.iter().map(|len| *len as usize).sum::<usize>(), len);
            let rule = ChunkParams::at(0);
            if let Some((last, others)) = lens.split_last() {
                prop_assert!((1..=rule.max_bytes).contains(last));
                prop_assert!(others.iter().all(|len| (rule.min_bytes..=rule.max_bytes).contains(len)));
            }
        }
    }

    #[test]
    fn matches_fastcdc_crate() {
        for (seed, offset) in [(1, 0), (2, 0), (3, GIB), (4, 64 * GIB)] {
            let bytes = noise(seed, 24 << 20);
            let average = average_bytes(offset) as usize;
            let (shortest, longest) = (average / 4, average * 4);
            let level = Normalization::Level2;
            let theirs = FastCDC::with_level_and_seed(&bytes, shortest, average, longest, level, SEED);
            let theirs: Vec<_> = theirs.map(|chunk| u32::try_from(chunk.length).unwrap()).collect();
            assert_eq!(chunk_lengths(Chunker::at(offset), &bytes, &[4096, 1, 77_777]), theirs);
        }
    }

    #[test]
    fn boundaries_are_stable() {
        let near = cut(&noise(4711, 1 << 20));
        let lens =
            [79018, 66412, 96678, 76328, 83360, 32924, 118_667, 84904, 66825, 66379, 26589, 77188, 118_754, 54550];
        assert_eq!(near, lens);
        let far = chunk_lengths(Chunker::at(64 * GIB), &noise(4711, 8 << 20), &[1 << 20]);
        assert_eq!(far, [1_051_277, 1_121_234, 1_638_575, 1_199_161, 1_698_829, 1_567_256, 112_276]);
    }

    #[test]
    fn chunks_have_their_average_length() {
        let lens = cut(&noise(1, 64 << 20));
        let average = (64 << 20) / lens.len();
        assert!((56_000..80_000).contains(&average), "{average}");
    }

    #[test]
    fn data_without_boundaries_is_split_at_max_size() {
        assert_eq!(cut(&vec![0; 600_000]), [262_144, 262_144, 75_712]);
        assert_eq!(cut(&vec![0; 262_144]), [262_144]);
        assert_eq!(cut(&[]).len(), 0);
    }

    #[test]
    fn chunk_size_grows_with_offset() {
        let averages = [0, GIB - 1, GIB, 2 * GIB - 1, 2 * GIB, 4 * GIB, 8 * GIB, 64 * GIB, u64::MAX];
        assert_eq!(averages.map(|offset| average_bytes(offset) >> 10), [64, 64, 128, 128, 256, 512, 1024, 1024, 1024]);
        assert_eq!(chunk_lengths(Chunker::at(GIB - 1), &vec![0; 1 << 20], &[999]), [262_144, 524_288, 262_144]);
    }

    #[test]
    fn insertion_changes_only_nearby_chunks() {
        let old = noise(5, 4 << 20);
        let new = [&old[..10_000], &noise(6, 4096)[..], &old[10_000..]].concat();
        let (mut before, mut after) = (cut(&old), cut(&new));
        while before.last() == after.last() && before.pop().is_some() {
            after.pop();
        }
        assert!(before.len() <= 3 && after.len() <= 3, "{before:?} became {after:?}");
    }
}
