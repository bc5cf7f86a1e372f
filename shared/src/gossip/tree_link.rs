//! Per-link Plumtree state: eager or lazy push, and the timing of `IHave` announcements.
//!
//! An announcement is delayed by at least the link's round-trip timeout (RTO), and the delay doubles with each
//! announcement ([`Broadcast::lazy_push`]). It resets when the tree or the active view changes, because gaps are likely
//! then. A large backlog is announced early ([`Broadcast::lazy_push_batch`]). Broadcasts that the neighbour has itself
//! announced or pushed are not announced back.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::backoff::Backoff;
use crate::gossip::config::{Batch, Broadcast};
use crate::gossip::liveness::local_health::LAG_TOLERANCE;
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::broadcast::{Announced, IdRange, MessageId, Source};
use crate::wire::peer::MAX_RANGES;

/// Round-trip timeout of a link before its first measurement. Lower than RFC 6298's initial 1 s, because a premature
/// graft only costs a retransmission.
pub(crate) const INITIAL_RTO: Duration = Duration::from_millis(100);
/// Upper bound on a link's round-trip timeout, equal to RFC 6298's initial RTO. An estimate inflated by a burst of
/// joins is not corrected while the link is idle.
pub(crate) const MAX_RTO: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Branch {
    /// Whether this node pushes broadcasts to the neighbour. The neighbour sets this with `Graft` and `Prune`.
    outbound_eager: bool,
    /// Whether this node has asked the neighbour for eager push, making the neighbour a parent.
    inbound_eager: bool,
    /// Whether the neighbour was just grafted to replace another parent. The broadcasts it forwarded before receiving
    /// the graft are unknown until its next announcement.
    becoming_parent: bool,
    /// While the link is congested, the number of broadcasts that were neither pushed nor announced.
    withheld: Option<u64>,
    /// When the neighbour last sent `Prune`, or was last asked to accept eager push again.
    pruned_at: Option<Instant>,
    /// When missing broadcasts were last requested from the neighbour.
    last_graft: Option<Instant>,
    /// When a duplicate on this link last triggered a search for a link to prune.
    last_prune_check: Option<Instant>,
    /// Broadcasts to include in the next `IHave` announcement (lazy push).
    lazy_queue: BTreeMap<Source, Run>,
    /// Approximate number of broadcasts in `lazy_queue`.
    lazy_count: u32,
    last_lazy_push: Option<Instant>,
    lazy_push_at: Option<Instant>,
    /// Announcements since the tree or active view last changed. Used as the backoff exponent.
    backoff_step: u32,
    /// Round-trip timeout of the link.
    wait: Duration,
}

/// A range of sequence numbers from one source, announced together.
#[derive(Debug, Clone, Copy)]
struct Run {
    first: u64,
    last: u64,
    /// Hop count of the last broadcast in the range.
    hops: u16,
}

impl Branch {
    /// Creates the state of a new link: eager in both directions if `in_tree`, otherwise lazy.
    pub(crate) fn new(in_tree: bool) -> Self {
        Self {
            outbound_eager: in_tree,
            inbound_eager: in_tree,
            becoming_parent: false,
            withheld: None,
            pruned_at: None,
            last_graft: None,
            last_prune_check: None,
            lazy_queue: BTreeMap::new(),
            lazy_count: 0,
            last_lazy_push: None,
            lazy_push_at: None,
            backoff_step: 0,
            wait: INITIAL_RTO,
        }
    }

    /// Whether this node eagerly pushes broadcasts to the neighbour.
    pub(crate) fn is_outbound_eager(&self) -> bool {
        self.outbound_eager
    }

    /// Whether the neighbour is a parent, meaning that it eagerly pushes broadcasts to this node.
    pub(crate) fn is_inbound_eager(&self) -> bool {
        self.inbound_eager
    }

    /// Returns the link's round-trip timeout.
    pub(crate) fn wait(&self) -> Duration {
        self.wait
    }

    /// Updates the round-trip timeout, capped at [`MAX_RTO`].
    pub(crate) fn measured(&mut self, wait: Duration) {
        self.wait = wait.min(MAX_RTO);
    }

    /// Adds the link to the broadcast tree by enabling eager push in both directions.
    pub(crate) fn join_the_tree(&mut self) {
        (self.outbound_eager, self.inbound_eager) = (true, true);
    }

    /// Whether the neighbour can replace a parent: it is not a parent yet, and its link is not congested.
    pub(crate) fn can_become_parent(&self) -> bool {
        !self.inbound_eager && self.withheld.is_none()
    }

    /// Marks the neighbour as this node's new parent in the broadcast tree, replacing an earlier one.
    pub(crate) fn become_parent(&mut self) {
        self.join_the_tree();
        self.becoming_parent = true;
    }

    /// Records that this node sent `Prune` to the neighbour.
    pub(crate) fn give_up(&mut self) {
        (self.inbound_eager, self.becoming_parent) = (false, false);
        self.backoff_step = 0;
    }

    /// Handles the neighbour's `Prune` by switching to lazy push.
    pub(crate) fn pruned(&mut self, now: Instant) {
        (self.outbound_eager, self.pruned_at) = (false, Some(now));
        self.backoff_step = 0;
    }

    /// Handles the neighbour's `Graft` by switching to eager push. `misses` is true if the graft requests broadcasts.
    /// Returns whether to send a graft back, making the link eager in both directions.
    pub(crate) fn grafted(&mut self, misses: bool, now: Instant) -> bool {
        self.outbound_eager = true;
        // Broadcasts queued before the graft will not be pushed, so announce them now.
        self.lazy_push_at = self.lazy_push_at.map(|at| at.min(now));
        if misses {
            self.backoff_step = 0;
        }
        let reciprocate = !misses && !self.inbound_eager;
        self.inbound_eager |= reciprocate;
        reciprocate
    }

    /// Records that this node sent a `Graft` for missing broadcasts, which also makes the neighbour a parent.
    pub(crate) fn ask(&mut self, now: Instant) {
        (self.inbound_eager, self.backoff_step, self.last_graft) = (true, 0, Some(now));
    }

    /// Returns whether to send another `Graft` because the link has been eager only inbound for more than a round trip.
    /// A tree shared by all sources needs both directions.
    pub(crate) fn ask_for_both_ways(&mut self, now: Instant) -> bool {
        let one_way = self.inbound_eager && !self.outbound_eager && self.rto_elapsed(self.pruned_at, now);
        if one_way {
            self.pruned_at = Some(now);
        }
        one_way
    }

    /// Returns whether a duplicate broadcast should trigger a search for a link to prune, which happens at most once
    /// per round trip.
    pub(crate) fn prune_check_due(&mut self, now: Instant) -> bool {
        let due = self.rto_elapsed(self.last_prune_check, now);
        if due {
            self.last_prune_check = Some(now);
        }
        due
    }

    /// Whether messages that were in flight at `then` should have arrived by `now`.
    fn rto_elapsed(&self, then: Option<Instant>, now: Instant) -> bool {
        then.is_none_or(|then| now - then > self.wait.max(LAG_TOLERANCE))
    }

    /// Suspends pushes and announcements until [`Branch::drained`].
    pub(crate) fn congested(&mut self) {
        self.withheld.get_or_insert(0);
        self.lazy_queue.clear();
        self.lazy_push_at = None;
        self.lazy_count = 0;
    }

    /// Resumes sending after congestion. Returns the number of broadcasts withheld.
    pub(crate) fn drained(&mut self) -> u64 {
        self.withheld.take().unwrap_or(0)
    }

    /// Returns whether to push a broadcast on this link. Otherwise queues an announcement or, if the link is congested,
    /// counts the broadcast as withheld.
    pub(crate) fn pass_on(
        &mut self,
        id: MessageId,
        hops: u16,
        config: &Broadcast,
        now: Instant,
        rng: &mut Rng,
    ) -> bool {
        if let Some(withheld) = &mut self.withheld {
            *withheld += 1;
            return false;
        }
        if !self.outbound_eager {
            self.push_lazily(id, hops, config, now, rng);
        }
        self.outbound_eager
    }

    /// Queues a broadcast for announcement. A full batch is announced early: see [`Broadcast::lazy_push_batch`].
    fn push_lazily(&mut self, id: MessageId, hops: u16, config: &Broadcast, now: Instant, rng: &mut Rng) {
        let run = self.lazy_queue.entry(id.source).or_insert(Run { first: id.seq, last: id.seq, hops });
        run.first = run.first.min(id.seq);
        if id.seq >= run.last {
            (run.last, run.hops) = (id.seq, hops);
        }
        let planned = self.lazy_push_at.unwrap_or_else(|| {
            let first = config.lazy_push.first.max(self.wait);
            now + Backoff { first, ..config.lazy_push }.delay(self.backoff_step, rng)
        });
        self.lazy_count = self.lazy_count.saturating_add(1);
        let Batch { count, pause } = config.lazy_push_batch;
        let soon = (self.lazy_count >= count).then(|| self.last_lazy_push.map_or(now, |last| now.max(last + pause)));
        self.lazy_push_at = Some(soon.map_or(planned, |soon| soon.min(planned)));
    }

    /// Returns when [`Branch::poll_lazy_push`] is next due.
    pub(crate) fn lazy_push_at(&self) -> Option<Instant> {
        self.lazy_push_at
    }

    /// Takes the announcements that are due, up to the capacity of one `IHave` message.
    pub(crate) fn poll_lazy_push(&mut self, now: Instant) -> Option<Vec<Announced>> {
        self.lazy_push_at.filter(|at| *at <= now)?;
        let mut all = Vec::new();
        while let Some((source, Run { first, last, hops })) = self.lazy_queue.pop_first() {
            all.push(Announced { range: IdRange { source, first, last }, hops });
            if all.len() == MAX_RANGES {
                break;
            }
        }
        self.lazy_push_at = (!self.lazy_queue.is_empty()).then_some(now);
        self.backoff_step = self.backoff_step.saturating_add(1);
        (self.last_lazy_push, self.lazy_count) = (Some(now), 0);
        Some(all)
    }

    /// Resets the announcement backoff, because gaps are likely after a topology change.
    pub(crate) fn unsettle(&mut self) {
        self.backoff_step = 0;
    }

    /// Cancels a queued announcement if the neighbour already has its broadcasts. Delivery is ordered, so having `seq`
    /// implies having the earlier ones.
    pub(crate) fn has(&mut self, source: Source, seq: u64) {
        if self.lazy_queue.get(&source).is_some_and(|run| run.last <= seq) {
            self.lazy_queue.remove(&source);
            if self.lazy_queue.is_empty() {
                self.lazy_push_at = None;
                self.lazy_count = 0;
            }
        }
    }

    /// Records an `IHave` from the neighbour, which completes its takeover as parent.
    pub(crate) fn has_announced(&mut self) {
        self.becoming_parent = false;
    }

    /// Returns how long to wait before requesting a broadcast that this neighbour announced, or `None` if it may still
    /// arrive by eager push.
    pub(crate) fn wait_for_announced(&self, now: Instant) -> Option<Duration> {
        if self.becoming_parent {
            // Neither parent pushes a broadcast that reached the new one before the graft and the old one after the
            // prune.
            return Some(Duration::ZERO);
        }
        // A parent only announces broadcasts from before it was grafted, and will not push those. Just after a graft,
        // however, the response may still be in flight.
        (self.inbound_eager && self.rto_elapsed(self.last_graft, now)).then_some(self.wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: Source = Source(1);

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    fn pass_on(branch: &mut Branch, seq: u64, ms: u64) -> bool {
        let id = MessageId { source: SOURCE, seq };
        branch.pass_on(id, 3, &Broadcast::default(), at(ms), &mut Rng::from_seed(1))
    }

    #[test]
    fn lazy_push_merges_ranges_and_skips_known_broadcasts() {
        let mut branch = Branch::new(false);
        assert!(!pass_on(&mut branch, 7, 0) && !pass_on(&mut branch, 8, 0));
        let due = branch.lazy_push_at().unwrap();
        let range = IdRange { source: SOURCE, first: 7, last: 8 };
        assert_eq!(branch.poll_lazy_push(due), Some(vec![Announced { range, hops: 3 }]));
        pass_on(&mut branch, 9, 500);
        branch.has(SOURCE, 9);
        assert_eq!(branch.lazy_push_at(), None);
    }

    #[test]
    fn congested_link_counts_withheld_broadcasts() {
        let mut branch = Branch::new(true);
        assert!(pass_on(&mut branch, 1, 0));
        branch.congested();
        assert!(!pass_on(&mut branch, 2, 0) && !branch.can_become_parent());
        assert_eq!((branch.lazy_push_at(), branch.drained(), branch.drained()), (None, 1, 0));
        assert!(pass_on(&mut branch, 3, 0));
    }

    #[test]
    fn regraft_after_prune_waits_one_round_trip() {
        let mut branch = Branch::new(true);
        branch.measured(Duration::from_millis(80));
        branch.pruned(at(0));
        assert!(!branch.ask_for_both_ways(at(80)));
        assert!(branch.ask_for_both_ways(at(81)));
        assert!(!branch.ask_for_both_ways(at(82)));
    }

    #[test]
    fn empty_graft_is_reciprocated_only_if_inbound_is_lazy() {
        let mut branch = Branch::new(false);
        assert!(!branch.grafted(true, at(0)), "a graft for missing broadcasts is not reciprocated");
        assert!(branch.grafted(false, at(0)));
        assert!(branch.is_outbound_eager() && branch.is_inbound_eager());
        assert!(!branch.grafted(false, at(0)));
    }
}
