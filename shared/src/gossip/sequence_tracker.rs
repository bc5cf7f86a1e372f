//! Tracks received broadcasts by source: a contiguous prefix of sequence numbers, plus out-of-order runs. This detects
//! gaps and arbitrarily old duplicates in memory proportional to the number of sources.

use std::collections::BTreeMap;

use crate::time::Instant;
use crate::wire::broadcast::{IdRange, MessageId, Source};

/// How many of an unknown source's latest announced broadcasts count as missing: roughly one link's traffic in flight.
/// Earlier ones, like those before the first broadcast received, are left to anti-entropy.
const MAX_BACKFILL: u64 = 64;
/// When the table of broadcast sources is full, its size divided by this value is the number evicted.
const EVICTION_DIVISOR: usize = 4;

#[derive(Debug)]
pub(crate) struct SequenceTracker {
    known: BTreeMap<Source, SourceState>,
    sources_max: usize,
    gaps_max: usize,
}

/// The sequence numbers received from one source. Kept small because there is one per peer.
#[derive(Debug)]
struct SourceState {
    /// Every sequence number up to this one was received or abandoned.
    contiguous_to: u64,
    /// Runs of sequence numbers received after a gap.
    ahead: Option<Box<Runs>>,
    last_seen: Instant,
}

/// Maps the first sequence number of each run to its last.
type Runs = BTreeMap<u64, u64>;

impl SequenceTracker {
    pub(crate) fn new(sources_max: usize, gaps_max: usize) -> Self {
        Self { known: BTreeMap::new(), sources_max, gaps_max }
    }

    /// Records a received broadcast. Returns false if it is a duplicate.
    pub(crate) fn note(&mut self, id: MessageId, now: Instant) -> bool {
        if !self.known.contains_key(&id.source) {
            self.evict_if_full();
            self.known.insert(
                id.source,
                SourceState { contiguous_to: id.seq.saturating_sub(1), ahead: None, last_seen: now },
            );
        }
        let Some(state) = self.known.get_mut(&id.source) else { return false };
        let fresh = state.insert(id.seq, self.gaps_max);
        if fresh {
            state.last_seen = now;
        }
        fresh
    }

    /// Stops waiting for missing broadcasts up to the end of `range`, leaving them to anti-entropy.
    pub(crate) fn give_up(&mut self, range: IdRange) {
        if let Some(state) = self.known.get_mut(&range.source) {
            state.contiguous_to = state.contiguous_to.max(range.last);
            state.advance_prefix();
        }
    }

    /// Returns the subranges of `range` that have not been received.
    pub(crate) fn missing(&self, range: IdRange) -> Vec<IdRange> {
        let IdRange { source, first, last } = range;
        let Some(state) = self.known.get(&source) else {
            let first = if last <= MAX_BACKFILL { first } else { first.max(last - MAX_BACKFILL + 1) };
            return if first <= last { vec![IdRange { source, first, last }] } else { Vec::new() };
        };
        let mut missing = Vec::new();
        let Some(successor) = state.contiguous_to.checked_add(1) else { return missing };
        let mut next = first.max(successor);
        for (from, to) in state.ahead.iter().flat_map(|ahead| ahead.range(..=last)) {
            if *to < next {
                continue;
            }
            if *from > next {
                missing.push(IdRange { source, first: next, last: from - 1 });
            }
            let Some(successor) = to.checked_add(1) else { return missing };
            next = successor;
        }
        if next <= last {
            missing.push(IdRange { source, first: next, last });
        }
        missing
    }

    pub(crate) fn count_missing(&self, range: IdRange) -> u64 {
        self.missing(range)
            .iter()
            .map(|range| (range.last - range.first).saturating_add(1))
            .fold(0, u64::saturating_add)
    }

    /// Counts the broadcasts in `range` that were received or abandoned.
    pub(crate) fn received(&self, range: IdRange) -> u64 {
        let IdRange { source, first, last } = range;
        let Some(state) = self.known.get(&source) else { return 0 };
        let count =
            |from: u64, to: u64| to.min(last).checked_sub(from.max(first)).map_or(0, |more| more.saturating_add(1));
        let beyond: u64 =
            state.ahead.iter().flat_map(|ahead| ahead.range(..=last)).map(|(from, to)| count(*from, *to)).sum();
        count(first, state.contiguous_to).saturating_add(beyond)
    }

    /// Makes `range` open-ended if it extends past the newest broadcast received.
    pub(crate) fn open(&self, range: &mut IdRange) {
        let newest = self.known.get(&range.source).map_or(0, SourceState::newest);
        if newest < range.last {
            range.last = u64::MAX;
        }
    }

    /// Returns the range from the first missing broadcast to just before `id`, if there is a gap.
    pub(crate) fn gap_before(&self, id: MessageId) -> Option<IdRange> {
        let state = self.known.get(&id.source)?;
        let first = state.contiguous_to.checked_add(1)?;
        let range = IdRange { source: id.source, first, last: id.seq.checked_sub(1)? };
        (range.first <= range.last).then_some(range)
    }

    /// Evicts the least recently active sources if the table is full. Evicting in batches amortises the scan under a
    /// flood of forged sources.
    fn evict_if_full(&mut self) {
        if self.known.len() < self.sources_max {
            return;
        }
        let mut by_age: Vec<_> = self.known.iter().map(|(source, state)| (state.last_seen, *source)).collect();
        by_age.sort_unstable();
        for (_, source) in by_age.iter().take((self.sources_max / EVICTION_DIVISOR).max(1)) {
            self.known.remove(source);
        }
    }
}

impl SourceState {
    fn newest(&self) -> u64 {
        self.ahead.as_ref().and_then(|ahead| ahead.values().next_back().copied()).unwrap_or(self.contiguous_to)
    }

    fn insert(&mut self, seq: u64, gaps_max: usize) -> bool {
        if seq <= self.contiguous_to {
            return false;
        }
        if seq == self.contiguous_to + 1 {
            self.contiguous_to = seq;
        } else if !self.insert_ahead(seq, gaps_max) {
            return false;
        }
        self.advance_prefix();
        true
    }

    fn insert_ahead(&mut self, seq: u64, gaps_max: usize) -> bool {
        let ahead = self.ahead.get_or_insert_default();
        let before = ahead.range(..=seq).next_back().map(|(first, last)| (*first, *last));
        if before.is_some_and(|(_, last)| last >= seq) {
            return false;
        }
        let first = before.filter(|(_, last)| last + 1 == seq).map_or(seq, |(first, _)| first);
        let last = seq.checked_add(1).and_then(|after| ahead.remove(&after)).unwrap_or(seq);
        ahead.insert(first, last);
        if ahead.len() > gaps_max {
            // Leave the oldest gap to anti-entropy.
            self.contiguous_to = ahead.first_key_value().map_or(self.contiguous_to, |(first, _)| first - 1);
        }
        true
    }

    /// Advances `contiguous_to` over sequence numbers that arrived early and no longer follow a gap.
    fn advance_prefix(&mut self) {
        let Some(ahead) = &mut self.ahead else { return };
        while let Some(run) = ahead.first_entry().filter(|run| *run.key() <= self.contiguous_to.saturating_add(1)) {
            self.contiguous_to = self.contiguous_to.max(run.remove());
        }
        if ahead.is_empty() {
            self.ahead = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;

    const SOURCE: Source = Source(1);

    proptest! {
        #[test]
        fn convergence_each_broadcast_is_new_once_in_any_order(seqs in proptest::collection::vec(1..60_u64, 1..200)) {
            let mut streams = SequenceTracker::new(8, 64);
            let mut seen = BTreeSet::from([1]);
            streams.note(MessageId { source: SOURCE, seq: 1 }, Instant::START);
            for seq in seqs {
                let fresh = streams.note(MessageId { source: SOURCE, seq }, Instant::START);
                prop_assert_eq!(fresh, seen.insert(seq));
                let missing: Vec<u64> = streams.missing(IdRange { source: SOURCE, first: 1, last: 64 })
                    .into_iter().flat_map(|range| range.first..=range.last).collect();
                let expected: Vec<u64> = (1..=64).filter(|seq| !seen.contains(seq)).collect();
                prop_assert_eq!(missing, expected);
                let few = IdRange { source: SOURCE, first: 20, last: 40 };
                let received = u64::try_from(seen.range(20..=40).count()).unwrap();
                prop_assert_eq!((streams.received(few), streams.count_missing(few)), (received, 21 - received));
                let mut open = few;
                streams.open(&mut open);
                prop_assert_eq!(open.last, if seen.range(40..).next().is_some() { 40 } else { u64::MAX });
            }
        }

        #[test]
        fn bounded_memory_run_count_is_limited(seqs in proptest::collection::vec(1..u64::MAX, 1..200)) {
            let mut streams = SequenceTracker::new(8, 16);
            for seq in seqs {
                streams.note(MessageId { source: SOURCE, seq }, Instant::START);
                prop_assert_eq!(streams.known[&SOURCE].ahead.as_ref().is_none_or(|ahead| ahead.len() <= 16), true);
            }
        }
    }

    #[test]
    fn abandoned_ranges_are_not_missing() {
        let mut tracker = SequenceTracker::new(8, 64);
        for seq in [1, 4, 5, 9] {
            tracker.note(MessageId { source: SOURCE, seq }, Instant::START);
        }
        let everything = IdRange { source: SOURCE, first: 1, last: 9 };
        assert_eq!(tracker.missing(everything).len(), 2);
        tracker.give_up(IdRange { last: 3, ..everything });
        assert_eq!(tracker.missing(everything), [IdRange { first: 6, last: 8, ..everything }]);
        tracker.give_up(everything);
        assert_eq!(tracker.missing(everything), []);
    }

    #[test]
    fn bounded_memory_least_recent_source_is_evicted() {
        let mut tracker = SequenceTracker::new(4, 16);
        for number in 0..100 {
            let id = MessageId { source: Source(number), seq: 1 };
            assert!(tracker.note(id, Instant::from_micros(number)));
        }
        assert_eq!(tracker.known.keys().map(|source| source.0).collect::<Vec<_>>(), [96, 97, 98, 99]);
    }

    #[test]
    fn bounded_memory_eviction_removes_a_quarter_of_sources() {
        let mut tracker = SequenceTracker::new(16, 16);
        for number in 0..17 {
            tracker.note(MessageId { source: Source(number), seq: 1 }, Instant::from_micros(number));
        }
        assert_eq!(tracker.known.keys().map(|source| source.0).collect::<Vec<_>>(), (4..17).collect::<Vec<_>>());
    }
}
