//! Plumtree (Leitão, Pereira, Rodrigues, "Epidemic Broadcast Trees", SRDS 2007). Broadcasts are pushed along a spanning
//! tree (eager push) and announced on all other links (lazy push), so that peers can request any they miss.
//!
//! All sources share one tree (section 3.8), which delivers each broadcast once per peer. Differences from the paper:
//!
//! - Message IDs are (source, sequence number) pairs. Announcements are therefore ranges instead of hash lists, and
//!   duplicate detection does not expire ([`super::sequence_tracker`]).
//! - Announcements are delayed, by milliseconds after a tree change and up to seconds on a stable, quiet tree. They are
//!   dropped if the neighbour announces the same range first. Section 3.4 leaves this policy open.
//! - The graft timeout adapts to the round-trip time and to recent push delays. Section 3.5 uses a constant.
//! - The receiver alone decides whether each direction of a link is eager. A duplicate prunes the longer path rather
//!   than the slower one, and never the last ([`Tree::on_duplicate`]), so bursts rarely detach peers.
//! - The tree is optimised (section 3.8) only for one elected source ([`super::root_election`]), so that it converges.
//! - When a tree link fails, all other links become eager until pruned, since several neighbours may have failed.
//!   Section 3.6 waits for announcements.
//! - A congested link is skipped ([`Tree::congested`]) and reconciled once it drains.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::gossip::broadcast_cache::{BroadcastCache, Pushed, Route};
use crate::gossip::config::Broadcast;
use crate::gossip::graft_timers::GraftTimers;
use crate::gossip::io::LinkId;
use crate::gossip::root_election::{Arrival, RootElection};
use crate::gossip::runtime::pop_and_rewind;
use crate::gossip::sequence_tracker::SequenceTracker;
use crate::gossip::tree_link::Branch;
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::broadcast::{Announced, IdRange, MessageId, Source};
use crate::wire::peer::{Payload, PeerMessage};

mod repair;

/// One node's Plumtree state.
#[derive(Debug)]
pub struct Tree {
    config: Broadcast,
    own: Source,
    published: u64,
    sequences: SequenceTracker,
    root: RootElection,
    cache: BroadcastCache,
    graft_timers: GraftTimers,
    branches: BTreeMap<LinkId, Branch>,
    outgoing: VecDeque<(Vec<LinkId>, PeerMessage)>,
    /// Number of duplicate broadcasts received.
    pub duplicates: u64,
}

impl Tree {
    pub fn new(own: Source, config: Broadcast) -> Self {
        Self {
            own,
            published: 0,
            sequences: SequenceTracker::new(config.sources, config.gaps),
            root: RootElection::new(own, config.beacon),
            cache: BroadcastCache::new(config.kept),
            graft_timers: GraftTimers::new(config.gaps),
            branches: BTreeMap::new(),
            outgoing: VecDeque::new(),
            duplicates: 0,
            config,
        }
    }

    pub fn poll_outgoing(&mut self) -> Option<(Vec<LinkId>, PeerMessage)> {
        pop_and_rewind(&mut self.outgoing)
    }

    pub(crate) fn outgoing_count(&self) -> usize {
        self.outgoing.len()
    }

    /// Returns when [`Tree::tick`] is next due.
    pub fn next_wake(&self) -> Option<Instant> {
        let announcements = self.branches.values().filter_map(Branch::lazy_push_at);
        announcements.chain(self.graft_timers.next_wake()).chain(self.root.next_wake()).min()
    }

    /// Returns the links on which this node eagerly pushes broadcasts.
    pub fn eager(&self) -> impl Iterator<Item = LinkId> {
        self.branches.iter().filter(|(_, branch)| branch.is_outbound_eager()).map(|(link, _)| *link)
    }

    /// Whether `link` is part of the broadcast tree: it uses eager push in at least one direction.
    pub(crate) fn uses(&self, link: LinkId) -> bool {
        self.branches.get(&link).is_some_and(|branch| branch.is_outbound_eager() || branch.is_inbound_eager())
    }

    /// Adds a neighbour. Its link starts eager only if no tree has formed yet or this node has no parent. In Plumtree
    /// (section 3.6), every new link starts eager.
    pub fn linked(&mut self, link: LinkId) {
        let in_tree = self.root.is_unknown() || !self.branches.values().any(Branch::is_inbound_eager);
        self.branches.insert(link, Branch::new(in_tree));
        if in_tree {
            self.request_eager_push(vec![link]);
        }
        self.reset_lazy_backoff();
    }

    /// Removes a neighbour. If it was a parent, grafts all lazy links and returns them; the caller must reconcile on
    /// these to recover missed broadcasts.
    pub fn unlinked(&mut self, link: LinkId, now: Instant) -> Vec<LinkId> {
        let Some(removed) = self.branches.remove(&link) else { return Vec::new() };
        self.graft_timers.gone(link, now);
        self.reset_lazy_backoff();
        if !removed.is_inbound_eager() {
            return Vec::new();
        }
        let mut grafted = Vec::new();
        for (link, branch) in self.branches.iter_mut().filter(|(_, branch)| !branch.is_inbound_eager()) {
            branch.join_the_tree();
            grafted.push(*link);
        }
        if !grafted.is_empty() {
            self.request_eager_push(grafted.clone());
        }
        grafted
    }

    /// Suspends broadcasts on `link` until [`Tree::drained`].
    pub(crate) fn congested(&mut self, link: LinkId) {
        if let Some(branch) = self.branches.get_mut(&link) {
            branch.congested();
        }
    }

    /// Resumes broadcasts on `link`. Returns the number withheld, which the caller must deliver by reconciliation.
    pub(crate) fn drained(&mut self, link: LinkId) -> u64 {
        self.branches.get_mut(&link).map_or(0, Branch::drained)
    }

    /// Updates the round-trip timeout of `link`.
    pub fn measured(&mut self, link: LinkId, wait: Duration) {
        if let Some(branch) = self.branches.get_mut(&link) {
            branch.measured(wait);
        }
    }

    fn reset_lazy_backoff(&mut self) {
        self.branches.values_mut().for_each(Branch::unsettle);
    }

    /// Sends an empty `Graft`, which asks the recipients to switch to eager push.
    fn request_eager_push(&mut self, to: Vec<LinkId>) {
        self.outgoing.push_back((to, PeerMessage::Graft(Vec::new())));
    }

    /// Broadcasts `payload` with this node as the source.
    pub fn publish(&mut self, payload: Payload, now: Instant, rng: &mut Rng) {
        self.published += 1;
        let id = MessageId { source: self.own, seq: self.published };
        self.sequences.note(id, now);
        self.forward(id, Pushed { hops: 0, payload }, None, now, rng);
    }

    /// Records a received broadcast. Returns false if it is a duplicate.
    pub fn note(&mut self, id: MessageId, now: Instant) -> bool {
        self.sequences.note(id, now)
    }

    /// Forwards a broadcast received on `link`. Call [`Tree::note`] first.
    pub fn pass_on(&mut self, link: LinkId, id: MessageId, pushed: Pushed, now: Instant, rng: &mut Rng) {
        if self.branches.get_mut(&link).is_some_and(|branch| branch.ask_for_both_ways(now)) {
            self.request_eager_push(vec![link]);
        }
        self.graft_timers.came(link, id, now);
        if let Some(gap) = self.sequences.gap_before(id) {
            self.schedule_graft(gap, link, now, rng);
        }
        self.forward(id, pushed, Some(link), now, rng);
    }

    fn forward(&mut self, id: MessageId, pushed: Pushed, from: Option<LinkId>, now: Instant, rng: &mut Rng) {
        self.root.heard(Arrival { id, link: from, hops: pushed.hops }, &pushed.payload, now, rng);
        let mut to = Vec::new();
        for (link, branch) in self.branches.iter_mut().filter(|(link, _)| Some(**link) != from) {
            if branch.pass_on(id, pushed.hops, &self.config, now, rng) {
                to.push(*link);
            }
        }
        let Pushed { hops, payload } = pushed.clone();
        if !to.is_empty() {
            self.outgoing.push_back((to, PeerMessage::Broadcast { id, hops, payload }));
        }
        self.cache.keep(id, from, pushed, now);
    }

    /// Handles `Graft`: switches `link` to eager push and resends the `wanted` broadcasts. Returns false if some have
    /// left the cache, in which case the caller must reconcile.
    pub fn grafted(&mut self, link: LinkId, wanted: &[IdRange], now: Instant) -> bool {
        let Some(branch) = self.branches.get_mut(&link) else { return true };
        if branch.grafted(!wanted.is_empty(), now) {
            self.request_eager_push(vec![link]);
        }
        let mut sent = 0;
        for (id, Pushed { hops, payload }) in self.cache.of_ranges(wanted) {
            let message = PeerMessage::Broadcast { id, hops: *hops, payload: payload.clone() };
            self.outgoing.push_back((vec![link], message));
            sent += 1;
        }
        let received = wanted.iter().map(|range| self.sequences.received(*range)).fold(0, u64::saturating_add);
        sent == received
    }

    /// Handles `IHave`: starts graft timers for missing broadcasts and checks for a shorter path to the root.
    pub fn announced(&mut self, link: LinkId, all: &[Announced], now: Instant, rng: &mut Rng) {
        for Announced { range, hops } in all {
            let missing = self.sequences.missing(*range);
            if let Some(branch) = self.branches.get_mut(&link) {
                branch.has(range.source, range.last);
            }
            if missing.is_empty() && self.root.is(range.source) {
                self.optimise(link, *range, *hops, now);
            }
            for range in missing {
                self.schedule_graft(range, link, now, rng);
            }
        }
        if let Some(branch) = self.branches.get_mut(&link) {
            branch.has_announced();
        }
    }

    /// Handles a duplicate broadcast by pruning a redundant link (Plumtree, section 3.5).
    pub fn on_duplicate(&mut self, link: LinkId, id: MessageId, hops: u16, now: Instant) {
        self.duplicates += 1;
        let Some(branch) = self.branches.get_mut(&link) else { return };
        branch.has(id.source, id.seq);
        if !branch.prune_check_due(now) {
            return;
        }
        if !branch.is_inbound_eager() {
            return self.prune(link);
        }
        if let Some(redundant) = self.redundant_link(link, id, hops) {
            self.prune(redundant);
        }
    }

    /// Chooses the link to prune after a duplicate arrived on `link`.
    ///
    /// Plumtree prunes the link that delivered the duplicate. Under load that link alternates, and two peers can detach
    /// from the tree by choosing each other as parent. Pruning the longer path from the root avoids this, because
    /// shortest paths form no cycle.
    fn redundant_link(&self, link: LinkId, id: MessageId, hops: u16) -> Option<LinkId> {
        let Some(Route { from: Some(first), hops: first_hops }) = self.cache.route_of(id) else { return Some(link) };
        let first_is_parent = self.branches.get(&first).is_some_and(Branch::is_inbound_eager);
        if first == link || !first_is_parent {
            return None;
        }
        if self.root.is(id.source) {
            return Some(if hops < first_hops { first } else { link });
        }
        let is_parent = self.root.newest().is_some_and(|newest| newest.link == Some(link));
        (!is_parent).then_some(link)
    }

    fn prune(&mut self, link: LinkId) {
        let Some(branch) = self.branches.get_mut(&link) else { return };
        branch.give_up();
        self.outgoing.push_back((vec![link], PeerMessage::Prune));
    }

    /// Handles `Prune` by switching `link` to lazy push.
    pub fn pruned(&mut self, link: LinkId, now: Instant) {
        if let Some(branch) = self.branches.get_mut(&link) {
            branch.pruned(now);
        }
    }

    /// Makes an announcer the parent if it is sufficiently closer to the root than the current one (Plumtree, section
    /// 3.8).
    fn optimise(&mut self, link: LinkId, range: IdRange, hops: u16, now: Instant) {
        let Some(newest) = self.root.newest().filter(|newest| newest.id.seq == range.last) else { return };
        let Some(parent) = newest.link.filter(|parent| *parent != link) else { return };
        let nearer = hops.saturating_add(1).saturating_add(self.config.optimise_hops) <= newest.hops;
        let old_is_parent = self.branches.get(&parent).is_some_and(Branch::is_inbound_eager);
        let Some(branch) = self.branches.get_mut(&link) else { return };
        if nearer && old_is_parent && branch.can_become_parent() {
            branch.become_parent();
            self.request_eager_push(vec![link]);
            self.graft_timers.became_parent(link, now);
            self.prune(parent);
        }
    }

    /// Sends due announcements, grafts and beacons. `lag` is this node's scheduling lag.
    pub fn tick(&mut self, now: Instant, lag: Duration, rng: &mut Rng) {
        self.graft_timers.slowed(lag);
        self.cache.forget_the_old(now);
        self.push_lazily(now);
        self.send_due_grafts(now);
        if self.root.beacon_due(now) {
            self.publish(Payload::Beacon, now, rng);
        }
    }

    fn push_lazily(&mut self, now: Instant) {
        for (link, branch) in &mut self.branches {
            if let Some(all) = branch.poll_lazy_push(now) {
                self.outgoing.push_back((vec![*link], PeerMessage::IHave(all)));
            }
        }
    }
}
