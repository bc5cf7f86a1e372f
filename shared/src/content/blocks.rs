//! Finds the blocks of an old version in new data, wherever they have moved, with a rolling checksum (Tridgell, 1999).
//!
//! A block has one 64-bit checksum, and no cryptographic one. The receiver of a patch must verify its result.

use std::ops::Range;

use crate::content::block_patch::{BLOCK_BYTES, Checksums};
use crate::content::manifest::Manifest;
use crate::content::sharing::{Match, Matches};

const BLOCK: u64 = BLOCK_BYTES as u64;
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
const READ_BYTES: usize = 128 << 10;

/// The weight of each byte of a block: descending powers of [`MULTIPLIER`], down to the first.
static WEIGHTS: [u64; BLOCK_BYTES] = {
    let mut weights = [0; BLOCK_BYTES];
    let mut power = MULTIPLIER;
    let mut left = weights.as_mut_slice();
    while let [rest @ .., last] = left {
        *last = power;
        power = power.wrapping_mul(MULTIPLIER);
        left = rest;
    }
    weights
};

/// Looks blocks up by their checksums, in 36 bytes for each.
#[derive(Debug)]
pub struct BlockIndex {
    /// Each block's checksum and offset, in the order of the old version.
    blocks: Vec<(u64, u64)>,
    /// Each checksum with its first place in `blocks`, sorted.
    places: Vec<(u64, usize)>,
    /// A Bloom filter, which spares all but about one position in 200 a search of `places`.
    filter: Vec<u64>,
}

fn checksum(block: &[u8; BLOCK_BYTES]) -> u64 {
    block.iter().zip(&WEIGHTS).fold(0, |sum, (byte, weight)| sum.wrapping_add(weight.wrapping_mul(u64::from(*byte))))
}

/// Returns the checksums of the blocks that overlap the ascending `chunks` of a blob, until these exceed `max_bytes`.
/// `read` fills a buffer from an offset of the blob.
///
/// # Errors
/// Fails if `read` does.
pub fn checksums<E>(
    manifest: &Manifest,
    chunks: impl Iterator<Item = u32>,
    max_bytes: u64,
    mut read: impl FnMut(&mut [u8], u64) -> Result<(), E>,
) -> Result<Vec<Checksums>, E> {
    let mut ranges = Vec::new();
    let mut total_bytes = 0;
    for chunk in chunks.map_while(|number| manifest.chunk(number)) {
        total_bytes += u64::from(chunk.len_bytes);
        if total_bytes > max_bytes {
            break;
        }
        let end = (chunk.offset + u64::from(chunk.len_bytes)).next_multiple_of(BLOCK);
        ranges.push(chunk.offset / BLOCK * BLOCK..end.min(manifest.size_bytes()));
    }

    let mut buffer = vec![0; READ_BYTES];
    let mut runs = Vec::new();
    for range in merge(ranges) {
        let mut run = Checksums { offset: range.start, sums: Vec::new() };
        for offset in range.clone().step_by(READ_BYTES) {
            let len = usize::try_from(range.end - offset).map_or(READ_BYTES, |left| left.min(READ_BYTES));
            let part = buffer.get_mut(..len).unwrap_or_default();
            read(part, offset)?;
            append_checksums(part, &mut run.sums);
        }
        runs.push(run);
    }
    Ok(runs)
}

/// Not part of the generic caller, which debug builds do not optimise.
#[inline(never)]
fn append_checksums(data: &[u8], sums: &mut Vec<u64>) {
    sums.extend(data.as_chunks().0.iter().map(checksum));
}

/// Sorts `ranges`, and joins those that touch or overlap.
pub(crate) fn merge(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches {
            kept.end = kept.end.max(next.end);
        }
        touches
    });
    ranges
}

impl BlockIndex {
    pub fn new(runs: &[&Checksums]) -> Self {
        let mut blocks = Vec::with_capacity(runs.iter().map(|run| run.sums.len()).sum());
        for run in runs {
            blocks.extend(run.sums.iter().zip(0..).map(|(sum, number)| (*sum, run.offset + number * BLOCK)));
        }

        let mut places: Vec<_> = blocks.iter().map(|(sum, _)| *sum).zip(0..).collect();
        places.sort_unstable();
        places.dedup_by_key(|(sum, _)| *sum);

        let mut filter = vec![0; (places.len() / 2).next_power_of_two()];
        for (sum, _) in &places {
            let (word, bits) = filter_bits(*sum, filter.len());
            if let Some(word) = filter.get_mut(word) {
                *word |= bits;
            }
        }
        Self { blocks, places, filter }
    }

    /// Returns the parts of `data` that have the checksums of old blocks.
    pub fn find(&self, data: &[u8]) -> Matches {
        let mut matches = Matches::default();
        let mut start = 0;
        let mut expected = 0;
        while let Some((skipped, place)) = data.get(start..).and_then(|rest| self.first_block(rest, expected))
            && let Some(&(_, from)) = self.blocks.get(place)
        {
            matches.push(Match { to: (start + skipped) as u64, from, len: BLOCK });
            start += skipped + BLOCK_BYTES;
            expected = place + 1;
        }
        matches
    }

    /// Returns the position of the first old block in `data`, and its place in `blocks`. Of repeated blocks, such as
    /// zeros, the `expected` one continues the last match.
    fn first_block(&self, data: &[u8], expected: usize) -> Option<(usize, usize)> {
        let (first, rest) = data.split_first_chunk()?;
        let mut sum = checksum(first);
        if self.blocks.get(expected).is_some_and(|block| block.0 == sum) {
            return Some((0, expected));
        }

        let [first_weight, ..] = WEIGHTS;
        for (position, (leaving, entering)) in data.iter().zip(rest).enumerate() {
            if let Some(place) = self.place(sum) {
                return Some((position, place));
            }
            let change = u64::from(*entering).wrapping_sub(first_weight.wrapping_mul(u64::from(*leaving)));
            sum = sum.wrapping_add(change).wrapping_mul(MULTIPLIER);
        }
        Some((rest.len(), self.place(sum)?))
    }

    #[inline]
    fn place(&self, sum: u64) -> Option<usize> {
        let (word, bits) = filter_bits(sum, self.filter.len());
        self.filter.get(word).filter(|word| *word & bits == bits)?;
        let found = self.places.binary_search_by_key(&sum, |(sum, _)| *sum).ok()?;
        Some(self.places.get(found)?.1)
    }
}

/// Uses the upper half of the checksum, because its lowest bits depend only on those of each byte.
fn filter_bits(sum: u64, words: usize) -> (usize, u64) {
    ((sum >> 32) as usize & (words - 1), (1 << (sum >> 58)) | (1 << ((sum >> 52) & 63)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::block_patch;
    use crate::rng::Rng;

    fn noise(seed: u64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof().fill(&mut bytes);
        bytes
    }

    fn index(old: &[u8]) -> BlockIndex {
        let mut run = Checksums { offset: 0, sums: Vec::new() };
        append_checksums(old, &mut run.sums);
        BlockIndex::new(&[&run])
    }

    #[test]
    fn checksum_is_the_documented_polynomial() {
        let block = noise(0, BLOCK_BYTES);
        let step = |sum: u64, byte: &u8| sum.wrapping_add((*byte).into()).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        assert_eq!(checksum(block.first_chunk().unwrap()), block.iter().fold(0, step));
    }

    #[test]
    fn repeated_blocks_form_one_match_and_the_last_position_counts() {
        let old = [noise(0, 512), vec![0; 5120], noise(1, 512)].concat();
        assert_eq!(index(&old).find(&old).as_slice(), [Match { to: 0, from: 0, len: 6144 }]);

        let new = [&b"abc"[..], &old[5632..]].concat();
        assert_eq!(index(&old).find(&new).as_slice(), [Match { to: 3, from: 5632, len: 512 }]);
        assert_eq!(index(&[]).find(&old), Matches::default());
    }

    #[test]
    fn moved_parts_cost_at_most_a_block_at_each_end() {
        let old = noise(0, 200_000);
        let index = index(&old);
        for seed in 1..200 {
            let mut rng = Rng::from_seed(seed);
            let mut below = |limit| usize::try_from(rng.below(limit)).unwrap();
            let mut new = Vec::new();
            for _ in 0..5 {
                new.extend(&old[below(150_000)..][..below(50_000)]);
                new.extend(noise(seed, below(10)));
            }

            let patch = block_patch::encode(&new, &index.find(&new));
            assert!(patch.len() < 5 * (2 * BLOCK_BYTES + 40), "seed {seed}: {}", patch.len());
            let rebuilt = block_patch::apply(&patch, |buffer, offset| {
                buffer.copy_from_slice(&old[usize::try_from(offset).unwrap()..][..buffer.len()]);
                true
            });
            assert!(rebuilt == Ok(new), "seed {seed}");
        }
    }
}
