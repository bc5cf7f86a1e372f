//! Tracks announced but missing broadcasts and decides when to request them with `Graft` (Plumtree, section 3.5).
//!
//! Most announced broadcasts arrive by eager push moments later, and a premature graft duplicates them all. Hence:
//!
//! - A parent that was not grafted recently only announces broadcasts it will not push, so it is grafted after one
//!   round trip (see [`crate::gossip::tree_link::Branch::wait_for_announced`]).
//! - Other announcers are grafted after the longest recent delay between announcement and push, plus twice this node's
//!   scheduling lag ([`GraftTimers::graft_timeout`]). Jitter can double the timeout: all peers in a detached subtree
//!   miss the same broadcasts, and the first graft repairs them all.
//! - Each new announcer restarts the timer, because the broadcast is still spreading. The timeout also grows with the
//!   total number of missing broadcasts, which indicates load.
//! - The graft is postponed while the gap is filling, and once if this node was stalled and has unread input.
//! - Among the announcers that have the start of the gap, parents are tried first, with one graft for all due ranges.
//!   Retries go to the next announcer with exponential backoff, or immediately if the link closes. After
//!   `MAX_ATTEMPTS` attempts the gap is left to anti-entropy.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::gossip::io::LinkId;
use crate::gossip::latency::DecayingMax;
use crate::gossip::liveness::local_health::LAG_TOLERANCE;
use crate::gossip::tree_link::MAX_RTO;
use crate::time::Instant;
use crate::wire::broadcast::{IdRange, MessageId, Source};

/// Maximum `Graft` requests for a range of missing broadcasts before it is left to anti-entropy.
const MAX_ATTEMPTS: u32 = 8;
/// Maximum neighbours remembered as having announced a range of missing broadcasts.
const MAX_ANNOUNCERS: usize = 8;
/// Minimum graft timeout. Allows for the parent's scheduling jitter, since a premature graft duplicates all broadcasts
/// in flight.
const MIN_TIMEOUT: Duration = LAG_TOLERANCE;
/// Cap on the adaptive part of the graft timeout. A heuristic; a link's round-trip timeout may exceed it.
const MAX_TIMEOUT: Duration = Duration::from_millis(500);

/// Extra graft delay per missing broadcast, since a large backlog means that peers are busy. This is the time that 128
/// peers on two cores take to process one broadcast.
const DELAY_PER_MISSING: Duration = Duration::from_micros(250);
/// Cap on that delay. A graft in a burst resends thousands of broadcasts, which slows every peer further. The
/// cap is reached when half of the broadcast cache is missing.
const MAX_BACKLOG_DELAY: Duration = Duration::from_secs(1);

/// Graft timers for missing broadcasts, one per source.
#[derive(Debug)]
pub(crate) struct GraftTimers {
    gaps: BTreeMap<Source, Gap>,
    sources_max: usize,
    /// Longest recent delay between a broadcast's announcement and its arrival by eager push.
    push_delay: DecayingMax,
    /// How late this node's timers have recently fired.
    lag: Duration,
}

/// When to send a graft for missing broadcasts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GraftDeadline {
    pub at: Instant,
    /// Whether the broadcasts will arrive only on request. If false, each new announcer restarts the timer.
    pub urgent: bool,
}

/// The missing broadcasts of one source.
#[derive(Debug)]
pub(crate) struct Gap {
    /// A range that covers all the missing broadcasts.
    pub range: IdRange,
    /// Sequence number and announcement time of one broadcast, used to sample the push delay.
    timed: Option<(u64, Instant)>,
    /// When the next graft is due.
    at: Instant,
    /// Whether the missing broadcasts must be requested, because no neighbour is expected to push them.
    urgent: bool,
    /// Whether the graft was postponed because this node was stalled.
    deferred: bool,
    /// Delay added so far for the backlog of missing broadcasts.
    backlog_delay: Duration,
    attempts: u32,
    last_grafted: Option<LinkId>,
    /// Neighbours that announced the missing broadcasts, each with its highest announced sequence number. A neighbour
    /// moves to the back when it is sent a `Graft`.
    announcers: VecDeque<(LinkId, u64)>,
}

impl GraftTimers {
    /// Creates timers for up to `sources_max` sources. Gaps of further sources are left to anti-entropy.
    pub(crate) fn new(sources_max: usize) -> Self {
        Self { gaps: BTreeMap::new(), sources_max, push_delay: DecayingMax::default(), lag: Duration::ZERO }
    }

    /// Returns when the next graft is due.
    pub(crate) fn next_wake(&self) -> Option<Instant> {
        self.gaps.values().map(|gap| gap.at).min()
    }

    /// Sets this node's current scheduling lag.
    pub(crate) fn slowed(&mut self, lag: Duration) {
        self.lag = lag;
    }

    /// Returns how long to wait for an announced broadcast to arrive by eager push. `rto` is the link's round-trip
    /// timeout. Local lag extends the wait because the parent may be equally slow (compare Lifeguard, section III-A).
    pub(crate) fn graft_timeout(&self, rto: Duration, now: Instant) -> Duration {
        let usual = self.push_delay.largest(now).clamp(MIN_TIMEOUT, MAX_TIMEOUT);
        rto.max(usual) + self.lag * 2
    }

    /// Records that `announcer` has a range of broadcasts that this node lacks.
    pub(crate) fn add(&mut self, range: IdRange, announcer: LinkId, deadline: GraftDeadline, now: Instant) {
        if self.gaps.len() >= self.sources_max && !self.gaps.contains_key(&range.source) {
            return;
        }
        let gap = self.gaps.entry(range.source).or_insert_with(|| Gap {
            range,
            timed: None,
            at: deadline.at,
            urgent: deadline.urgent,
            deferred: false,
            backlog_delay: Duration::ZERO,
            attempts: 0,
            last_grafted: None,
            announcers: VecDeque::new(),
        });
        let is_new_announcer = gap.add_announcer(announcer, range.last);
        if gap.attempts == 0 {
            gap.reschedule(deadline, is_new_announcer);
        }
        gap.timed.get_or_insert((range.last, now));
        gap.range.first = gap.range.first.min(range.first);
        gap.range.last = gap.range.last.max(range.last);
    }

    /// Samples the delay between a broadcast's announcement and its arrival. Graft responses are ignored because they
    /// do not measure eager push (Karn's algorithm, RFC 6298, section 3).
    pub(crate) fn came(&mut self, link: LinkId, id: MessageId, now: Instant) {
        let Some(gap) = self.gaps.get_mut(&id.source) else { return };
        let answered = gap.last_grafted == Some(link);
        if let Some((_, announced)) = gap.timed.take_if(|(seq, _)| *seq == id.seq)
            && !answered
        {
            self.push_delay.sample(now - announced, now);
        }
    }

    /// Handles a closed link. Gaps that were last requested on it, or would be next, become due immediately.
    pub(crate) fn gone(&mut self, link: LinkId, now: Instant) {
        self.expire_matching(now, |gap| [gap.announcer(), gap.last_grafted].contains(&Some(link)));
    }

    /// Makes the gaps that a new parent announced due immediately, since it will not push its earlier broadcasts.
    pub(crate) fn became_parent(&mut self, link: LinkId, now: Instant) {
        self.expire_matching(now, |gap| {
            gap.attempts == 0 && gap.announcers.iter().any(|(announcer, _)| *announcer == link)
        });
    }

    fn expire_matching(&mut self, now: Instant, predicate: impl Fn(&Gap) -> bool) {
        for gap in self.gaps.values_mut().filter(|gap| predicate(gap)) {
            (gap.at, gap.urgent) = (now, true);
        }
    }

    /// Returns the ranges that may contain missing broadcasts.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = IdRange> {
        self.gaps.values().map(|gap| gap.range)
    }

    /// Removes and returns the ranges of missing broadcasts whose graft timers have expired.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<Gap> {
        let due: Vec<Source> = self.gaps.iter().filter(|(_, gap)| gap.at <= now).map(|(source, _)| *source).collect();
        due.into_iter().filter_map(|source| self.gaps.remove(&source)).collect()
    }

    /// Restarts the graft timer for a range of missing broadcasts, to expire at `again_at`.
    pub(crate) fn put_back(&mut self, gap: Gap, again_at: Instant) {
        self.gaps.insert(gap.range.source, Gap { at: again_at, ..gap });
    }
}

impl Gap {
    /// Records that `announcer` has broadcasts up to `last`. Returns whether it was newly added.
    fn add_announcer(&mut self, announcer: LinkId, last: u64) -> bool {
        if let Some((_, known)) = self.announcers.iter_mut().find(|(known, _)| *known == announcer) {
            *known = last.max(*known);
            return false;
        }
        let has_capacity = self.announcers.len() < MAX_ANNOUNCERS;
        if has_capacity {
            self.announcers.push_back((announcer, last));
        }
        has_capacity
    }

    /// Updates the graft deadline after an announcement. A new announcer postpones a non-urgent graft, because the
    /// broadcast is still spreading.
    fn reschedule(&mut self, deadline: GraftDeadline, is_new_announcer: bool) {
        if deadline.urgent {
            (self.at, self.urgent) = (self.at.min(deadline.at), true);
        } else if is_new_announcer && !self.urgent {
            self.at = self.at.max(deadline.at);
        }
    }

    /// Advances the start of the gap to `first`. Returns whether to postpone the graft, either because the gap is
    /// filling or because this node was stalled and has unread input.
    pub(crate) fn may_wait(&mut self, first: u64, now: Instant) -> bool {
        if first > self.range.first {
            (self.range.first, self.attempts, self.last_grafted) = (first, 0, None);
            (self.deferred, self.urgent, self.backlog_delay) = (false, false, Duration::ZERO);
            return true;
        }
        let was_deferred = std::mem::replace(&mut self.deferred, now - self.at > LAG_TOLERANCE);
        self.deferred && !was_deferred
    }

    /// Returns the additional graft delay for a backlog of `missing` broadcasts across all gaps.
    pub(crate) fn extra_wait(&mut self, missing: u64) -> Duration {
        if self.attempts > 0 || self.urgent {
            return Duration::ZERO;
        }
        let all = DELAY_PER_MISSING.saturating_mul(u32::try_from(missing).unwrap_or(u32::MAX)).min(MAX_BACKLOG_DELAY);
        let more = all.saturating_sub(self.backlog_delay);
        self.backlog_delay += more;
        more
    }

    /// Returns the delay before retrying a graft: `wait`, doubled for each earlier attempt.
    pub(crate) fn backed_off(&self, wait: Duration) -> Duration {
        let doubled = wait.saturating_mul(1_u32.checked_shl(self.attempts.saturating_sub(1)).unwrap_or(u32::MAX));
        doubled.min(MAX_RTO)
    }

    /// Returns the link to the first queued neighbour that announced the missing broadcasts.
    pub(crate) fn announcer(&self) -> Option<LinkId> {
        self.announcers.front().map(|(announcer, _)| *announcer)
    }

    /// Picks the neighbour to graft among those that have the start of the gap, avoiding the last one tried and
    /// preferring one that already `pushes`. Returns `None` when announcers or attempts are exhausted.
    pub(crate) fn next_announcer(
        &mut self,
        is_neighbour: impl Fn(LinkId) -> bool,
        pushes: impl Fn(LinkId) -> bool,
    ) -> Option<LinkId> {
        let first = self.range.first;
        self.announcers.retain(|(announcer, last)| is_neighbour(*announcer) && *last >= first);
        let is_other = |announcer: LinkId| self.last_grafted != Some(announcer);
        let position =
            |wanted: &dyn Fn(LinkId) -> bool| self.announcers.iter().position(|(announcer, _)| wanted(*announcer));
        let best = position(&|announcer| is_other(announcer) && pushes(announcer))
            .or_else(|| position(&is_other))
            .unwrap_or(0);
        let (announcer, last) = self.announcers.remove(best).filter(|_| self.attempts < MAX_ATTEMPTS)?;
        self.attempts += 1;
        self.last_grafted = Some(announcer);
        self.announcers.push_back((announcer, last));
        Some(announcer)
    }
}
