//! A cache of recent broadcasts for serving grafts.

use std::collections::VecDeque;

use crate::gossip::config::Retention;
use crate::gossip::io::LinkId;
use crate::time::Instant;
use crate::wire::broadcast::{IdRange, MessageId};
use crate::wire::peer::Payload;

#[derive(Debug, Clone)]
pub struct Pushed {
    pub hops: u16,
    pub payload: Payload,
}

/// The path by which a broadcast first arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The incoming link, or `None` for this node's own broadcasts.
    pub from: Option<LinkId>,
    pub hops: u16,
}

/// Recent broadcasts, kept for neighbours that missed them. Few are ever requested, so lookups are linear.
#[derive(Debug)]
pub(crate) struct BroadcastCache {
    /// Cached broadcasts in arrival order.
    entries: VecDeque<CacheEntry>,
    limits: Retention,
}

#[derive(Debug)]
struct CacheEntry {
    id: MessageId,
    received_at: Instant,
    /// The incoming link, or `None` for this node's own broadcasts.
    from: Option<LinkId>,
    pushed: Pushed,
}

impl BroadcastCache {
    pub(crate) fn new(limits: Retention) -> Self {
        Self { entries: VecDeque::new(), limits }
    }

    /// Caches a broadcast, evicting the oldest if the cache is full.
    pub(crate) fn keep(&mut self, id: MessageId, from: Option<LinkId>, pushed: Pushed, now: Instant) {
        while self.entries.len() >= self.limits.count {
            self.entries.pop_front();
        }
        self.entries.push_back(CacheEntry { id, received_at: now, from, pushed });
    }

    /// Returns the incoming link and hop count of a cached broadcast. Scans from newest to oldest.
    pub(crate) fn route_of(&self, id: MessageId) -> Option<Route> {
        let entry = self.entries.iter().rev().find(|entry| entry.id == id)?;
        Some(Route { from: entry.from, hops: entry.pushed.hops })
    }

    /// Evicts expired broadcasts and releases the capacity left over from a burst.
    pub(crate) fn forget_the_old(&mut self, now: Instant) {
        while self.entries.front().is_some_and(|entry| now - entry.received_at > self.limits.time) {
            self.entries.pop_front();
        }
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
    }

    /// Returns the cached broadcasts within `ranges`, once each and in arrival order. Overlapping ranges, which correct
    /// peers never request, may match only in part.
    pub(crate) fn of_ranges(&self, ranges: &[IdRange]) -> impl Iterator<Item = (MessageId, &Pushed)> {
        let mut ranges = ranges.to_vec();
        ranges.sort_unstable_by_key(|range| (range.source, range.first));
        let is_wanted = move |id: MessageId| {
            let after = ranges.partition_point(|range| (range.source, range.first) <= (id.source, id.seq));
            let range = after.checked_sub(1).and_then(|index| ranges.get(index));
            range.is_some_and(|range| range.source == id.source && id.seq <= range.last)
        };
        self.entries.iter().filter(move |entry| is_wanted(entry.id)).map(|entry| (entry.id, &entry.pushed))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;
    use crate::wire::broadcast::Source;

    const LONG: Duration = Duration::from_secs(10);

    fn entries(cache: &BroadcastCache) -> Vec<(u64, u64)> {
        let everything = [2, 0, 1].map(|source| IdRange { source: Source(source), first: 0, last: u64::MAX });
        cache.of_ranges(&everything).map(|(id, _)| (id.source.0, id.seq)).collect()
    }

    proptest! {
        #[test]
        fn bounded_memory_cache_keeps_latest_arrivals(
            ids in proptest::collection::vec((0..3_u64, 1..20_u64, 0..4_u64), 0..60),
            limit in 1..30_usize,
            (first, length) in (1..20_u64, 0..20_u64),
        ) {
            let mut recent = BroadcastCache::new(Retention { count: limit, time: LONG });
            let mut expected: Vec<(u64, u64, Instant)> = Vec::new();
            let mut now = Instant::START;
            for (source, seq, pause) in ids {
                now = now + Duration::from_secs(pause);
                recent.forget_the_old(now);
                expected.retain(|(_, _, came)| now - *came <= LONG);
                let id = MessageId { source: Source(source), seq };
                recent.keep(id, Some(LinkId(seq)), Pushed { hops: 7, payload: Payload::Beacon }, now);
                expected.push((source, seq, now));
                expected.drain(..expected.len().saturating_sub(limit));
            }
            let mut expected: Vec<(u64, u64)> = expected.into_iter().map(|(source, seq, _)| (source, seq)).collect();
            prop_assert_eq!(entries(&recent), expected.clone());
            for (source, seq) in (0..3).flat_map(|source| (1..20).map(move |seq| (source, seq))) {
                let way = expected.contains(&(source, seq)).then_some(Route { from: Some(LinkId(seq)), hops: 7 });
                prop_assert_eq!(recent.route_of(MessageId { source: Source(source), seq }), way);
            }

            let last = first + length;
            let few = [IdRange { source: Source(2), first: 4, last: 4 }, IdRange { source: Source(1), first, last }];
            let found: Vec<_> = recent.of_ranges(&few).map(|(id, _)| (id.source.0, id.seq)).collect();
            expected.retain(|(source, seq)| (*source, *seq) == (2, 4) || *source == 1 && (first..=last).contains(seq));
            prop_assert_eq!(found, expected);
        }
    }
}
