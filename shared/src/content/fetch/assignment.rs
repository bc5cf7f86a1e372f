//! Divides a blob among the peers downloading it, so that a seed uploads each chunk about once.
//!
//! Each block of chunks is assigned to one downloader by rendezvous hashing (Thaler and Ravishankar, "Using Name-Based
//! Mappings to Increase Hit Rates", 1998). Peers that know the same downloaders agree without coordination.

use crate::content::bitset::BitSet;
use crate::ids::PeerId;
use crate::wire::content::Run;

/// Chunks per block: 512 KiB on average, the size of one request.
const BLOCK_CHUNKS: u32 = 8;
const BLOCKS_PER_WORD: u32 = u64::BITS / BLOCK_CHUNKS;

/// Number of a peer's remaining blocks that are never stolen, because the peer has probably requested them already: the
/// minimum request window plus one.
const RESERVED_BLOCKS: u32 = 3;

/// Assigns each block of a blob to the downloader responsible for fetching it from a seed.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    others: Vec<PeerId>,
    chunks: u32,
    /// Chunks that this peer is responsible for fetching from a seed.
    mine: BitSet,
    /// The first- and second-choice downloader of each block, as indices into `others`. `others.len()` means this peer.
    blocks: Vec<(usize, usize)>,
    /// This peer's rendezvous hash key.
    key: u64,
}

impl Assignment {
    /// Recomputes the assignment if the downloaders or the chunk count changed.
    pub(super) fn update(&mut self, me: PeerId, others: Vec<PeerId>, chunks: u32) {
        if (&self.others, self.chunks) == (&others, chunks) {
            return;
        }
        let keys: Vec<_> = others.iter().copied().chain([me]).map(key).collect();
        let my_index = others.len();
        (self.others, self.chunks, self.mine, self.key) = (others, chunks, BitSet::default(), key(me));
        self.blocks = (0..chunks.div_ceil(BLOCK_CHUNKS)).map(|block| top_two(&keys, block)).collect();
        for (block, (owner, _)) in (0..).zip(&self.blocks) {
            if *owner == my_index {
                self.mine.insert_run(run(block, chunks));
            }
        }
    }

    pub(super) fn mine(&self) -> &BitSet {
        &self.mine
    }

    /// Picks a block to steal from a peer with a backlog, and returns its first chunk in the bitset `open`.
    ///
    /// Owners work from the front, so this prefers the last block for which this peer is runner-up. Otherwise it picks
    /// by peer key, so that different peers steal different blocks.
    pub(super) fn steal(&self, open: impl Fn(u32) -> u64) -> Option<u32> {
        let in_block = |block: u32| {
            let bits = open(block / BLOCKS_PER_WORD) >> (block % BLOCKS_PER_WORD * BLOCK_CHUNKS)
                & (u64::MAX >> (u64::BITS - BLOCK_CHUNKS));
            (bits != 0).then(|| block * BLOCK_CHUNKS + bits.trailing_zeros())
        };
        let blocks = self.blocks.iter().zip(0_u32..);
        let open: Vec<_> =
            blocks.filter_map(|((owner, next), block)| Some((*owner, *next, in_block(block)?))).collect();
        let mut left = vec![0; self.others.len() + 1];
        for (owner, ..) in &open {
            if let Some(left) = left.get_mut(*owner) {
                *left += 1;
            }
        }
        let is_stealable =
            |(owner, ..): &&(usize, usize, u32)| left.get(*owner).is_some_and(|left| *left > RESERVED_BLOCKS);
        let stealable: Vec<_> = open.iter().filter(is_stealable).collect();
        let mine = stealable.iter().rfind(|(_, next, _)| *next == self.others.len());
        let fallback = usize::try_from(self.key % u64::try_from(stealable.len()).ok()?.max(1)).ok()?;
        mine.or_else(|| stealable.get(fallback)).map(|(.., first)| *first)
    }
}

/// Returns the indices of the two keys with the highest weight for `block`.
fn top_two(keys: &[u64], block: u32) -> (usize, usize) {
    let mut all = [(0, 0); 2];
    for (index, key) in keys.iter().enumerate() {
        let weight = weight(*key, block);
        let [first, second] = all;
        if weight >= first.0 {
            all = [(weight, index), first];
        } else if weight >= second.0 {
            all = [first, (weight, index)];
        }
    }
    let [(_, first), (_, second)] = all;
    (first, second)
}

fn run(block: u32, chunks: u32) -> Run {
    let first = block * BLOCK_CHUNKS;
    Run { first, count: BLOCK_CHUNKS.min(chunks - first) }
}

fn key(peer: PeerId) -> u64 {
    peer.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Computes the rendezvous weight with the `SplitMix64` finalizer (Steele, Lea and Flood, 2014).
fn weight(key: u64, block: u32) -> u64 {
    let mixed = (key ^ u64::from(block).wrapping_mul(0x9e37_79b9_7f4a_7c15)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_partitioned_evenly() {
        let peers: Vec<_> = (0_u8..8).map(|number| PeerId(*blake3::hash(&[number]).as_bytes())).collect();
        let assignment: Vec<_> = peers
            .iter()
            .map(|me| {
                let mut assignment = Assignment::default();
                assignment.update(*me, peers.iter().copied().filter(|peer| peer != me).collect(), 8001);
                assignment
            })
            .collect();
        for chunk in 0..8001 {
            assert_eq!(assignment.iter().filter(|assignment| assignment.mine().contains(chunk)).count(), 1);
        }
        assert!(assignment.iter().all(|assignment| (700..1300).contains(&assignment.mine().count())));
    }

    #[test]
    fn runner_up_steals_from_the_end_but_leaves_last_blocks() {
        let mut assignment = Assignment::default();
        assignment.update(PeerId([1; 32]), vec![PeerId([2; 32])], 8 * 100);
        let theirs: Vec<u32> = (0..100).filter(|block| !assignment.mine().contains(block * 8)).collect();
        let byte = |open: &[u32], block| if open.contains(&block) { 0xff << (block % 8 * 8) } else { 0 };
        let word = |open: &[u32], index: u32| (index * 8..index * 8 + 8).map(|block| byte(open, block)).sum();
        let steal = |open: &[u32]| assignment.steal(|index| word(open, index));
        assert_eq!(steal(&theirs), theirs.last().map(|block| block * 8));
        assert_eq!(steal(&theirs[..4]), Some(theirs[3] * 8));
        assert_eq!(steal(&theirs[..3]), None);
    }

    #[test]
    fn sole_downloader_is_assigned_all_chunks() {
        let mut assignment = Assignment::default();
        assignment.update(PeerId([1; 32]), Vec::new(), 77);
        assert_eq!(assignment.mine().count(), 77);
    }
}
