//! Records the chunks that a store has recently sent, so that it can send every chunk once before it repeats any.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::content::bitset::BitSet;
use crate::ids::ManifestHash;
use crate::time::Instant;
use crate::wire::content::{MAX_RUNS, Run};

/// A blob's record expires this long after it last grew, so that a later group of downloaders starts afresh.
const LIFETIME: Duration = Duration::from_secs(30);
/// Maximum blobs on record. At the limit, the older half is dropped.
const MAX_BLOBS: usize = 4096;

/// The recently sent chunks of each blob.
#[derive(Debug, Default)]
pub struct SentChunks {
    blobs: BTreeMap<ManifestHash, (BitSet, Instant)>,
}

impl SentChunks {
    /// Records `chunks` as sent, unless any of them is on record.
    ///
    /// # Errors
    /// Returns up to [`MAX_RUNS`] of the blob's sent ranges, which include the first that overlaps `chunks`.
    pub fn claim(&mut self, manifest: ManifestHash, chunks: Run, now: Instant) -> Result<(), Vec<Run>> {
        let sent = self.blobs.get(&manifest).filter(|(_, grown_at)| now < *grown_at + LIFETIME);
        let Some((sent, _)) = sent.filter(|(sent, _)| (chunks.first..chunks.end()).any(|chunk| sent.contains(chunk)))
        else {
            self.record(manifest, chunks, now);
            return Ok(());
        };
        let runs: Vec<Run> = sent.runs().collect();
        let overlap = runs.partition_point(|run| run.end() <= chunks.first);
        let skipped = overlap.min(runs.len().saturating_sub(MAX_RUNS));
        Err(runs.into_iter().skip(skipped).take(MAX_RUNS).collect())
    }

    /// Records `chunks` as sent.
    pub fn record(&mut self, manifest: ManifestHash, chunks: Run, now: Instant) {
        if self.blobs.len() >= MAX_BLOBS {
            let mut times: Vec<Instant> = self.blobs.values().map(|(_, grown_at)| *grown_at).collect();
            let median = *times.select_nth_unstable(MAX_BLOBS / 2).1;
            self.blobs.retain(|_, (_, grown_at)| *grown_at > median);
        }
        let (sent, grown_at) = self.blobs.entry(manifest).or_insert((BitSet::default(), now));
        if now >= *grown_at + LIFETIME {
            *sent = BitSet::default();
        }
        if sent.insert_run(chunks) > 0 {
            *grown_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: ManifestHash = ManifestHash([1; 32]);

    fn run(first: u32, count: u32) -> Run {
        Run { first, count }
    }

    #[test]
    fn chunk_is_claimed_once_until_the_record_expires() {
        let (mut sent, now) = (SentChunks::default(), Instant::START);
        sent.record(NAME, run(0, 2), now);
        assert_eq!(sent.claim(NAME, run(5, 3), now), Ok(()));
        assert_eq!(sent.claim(NAME, run(7, 2), now), Err(vec![run(0, 2), run(5, 3)]));
        assert_eq!(sent.claim(NAME, run(8, 1), now), Ok(()));
        assert_eq!(sent.claim(NAME, run(7, 2), now + LIFETIME), Ok(()));
        assert_eq!(sent.claim(NAME, run(8, 1), now + LIFETIME), Err(vec![run(7, 2)]));
    }

    #[test]
    fn response_and_record_are_bounded() {
        let (mut sent, now) = (SentChunks::default(), Instant::START);
        (0..5000).for_each(|index| sent.record(NAME, run(2 * index, 1), now));
        let runs = sent.claim(NAME, run(6000, 1), now).unwrap_err();
        assert_eq!((runs.len(), runs.contains(&run(6000, 1))), (MAX_RUNS, true));
        for number in 0..3 * MAX_BLOBS as u64 {
            let name = ManifestHash(*blake3::hash(&number.to_be_bytes()).as_bytes());
            sent.record(name, run(0, 1), Instant::from_micros(number));
            assert!(sent.blobs.len() <= MAX_BLOBS);
        }
    }
}
