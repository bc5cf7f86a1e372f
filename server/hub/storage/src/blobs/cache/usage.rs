//! Decides which cached blobs to evict. Does no I/O.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use grapevine_base::timers::scaled;
use shared::ids::ContentHash;
use tokio::time::Instant;

/// A blob stays for this long after its last use, so that transfers finish even if they do not fit the cache together.
const MIN_IDLE: Duration = Duration::from_secs(10);
/// Bounds the memory of the index, about 20 MB.
const MAX_BLOBS: usize = 100_000;

#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Size and last use of each blob.
    blobs: HashMap<ContentHash, (u64, Instant)>,
    by_use: BTreeSet<(Instant, ContentHash)>,
    bytes: u64,
}

impl Usage {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn hashes(&self) -> Vec<ContentHash> {
        self.blobs.keys().copied().collect()
    }

    pub(super) fn insert(&mut self, hash: ContentHash, size_bytes: u64, now: Instant) {
        self.remove(hash);
        self.blobs.insert(hash, (size_bytes, now));
        self.by_use.insert((now, hash));
        self.bytes += size_bytes;
    }

    pub(super) fn touch(&mut self, hash: ContentHash, now: Instant) {
        if let Some(&(size_bytes, _)) = self.blobs.get(&hash) {
            self.insert(hash, size_bytes, now);
        }
    }

    pub(super) fn remove(&mut self, hash: ContentHash) {
        if let Some((size_bytes, used_at)) = self.blobs.remove(&hash) {
            self.by_use.remove(&(used_at, hash));
            self.bytes -= size_bytes;
        }
    }

    /// Removes and returns the least recently used idle blobs while the rest exceeds a limit.
    pub(super) fn evict(&mut self, limit_bytes: u64, now: Instant) -> Vec<ContentHash> {
        let mut evicted = Vec::new();
        while (self.bytes > limit_bytes || self.blobs.len() > MAX_BLOBS)
            && let Some(&(_, hash)) = self.by_use.first().filter(|(used_at, _)| now >= *used_at + scaled(MIN_IDLE))
        {
            self.remove(hash);
            evicted.push(hash);
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_idle_blobs_are_evicted() {
        let (mut usage, start) = (Usage::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let [a, b, c] = [1, 2, 3].map(|byte| ContentHash([byte; 32]));
        for (second, hash) in (0..).zip([a, b, c]) {
            usage.insert(hash, 10, at(second));
        }
        usage.touch(a, at(5));
        assert_eq!(usage.evict(0, at(9)), []);
        assert_eq!(usage.evict(30, at(99)), []);
        assert_eq!(usage.evict(20, at(99)), [b]);
        assert_eq!((usage.evict(0, at(14)), usage.bytes()), (vec![c], 10));
    }
}
