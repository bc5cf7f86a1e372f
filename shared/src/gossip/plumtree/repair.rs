//! Tree repair: requests missing broadcasts with `Graft` (Plumtree, section 3.5).

use std::collections::BTreeMap;

use crate::gossip::graft_timers::GraftDeadline;
use crate::gossip::io::LinkId;
use crate::gossip::plumtree::Tree;
use crate::gossip::tree_link::{Branch, INITIAL_RTO};
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::broadcast::IdRange;
use crate::wire::peer::{MAX_RANGES, PeerMessage};

impl Tree {
    /// Starts a graft timer for broadcasts that `announcer` has and this node lacks.
    pub(super) fn schedule_graft(&mut self, range: IdRange, announcer: LinkId, now: Instant, rng: &mut Rng) {
        let branch = self.branches.get(&announcer);
        let wait = branch.map_or(Some(INITIAL_RTO), |branch| branch.wait_for_announced(now));
        let urgent = wait.is_some();
        let wait = wait.unwrap_or_else(|| {
            // All peers in a detached subtree miss the same broadcast. With jitter, the first graft repairs them all
            // (request timers in Floyd et al., "A Reliable Multicast Framework", SIGCOMM 1995, section 3.2).
            let graft_timeout = self.graft_timers.graft_timeout(branch.map_or(INITIAL_RTO, Branch::wait), now);
            rng.duration(graft_timeout, graft_timeout * 2)
        });
        self.graft_timers.add(range, announcer, GraftDeadline { at: now + wait, urgent }, now);
    }

    pub(super) fn send_due_grafts(&mut self, now: Instant) {
        if self.graft_timers.next_wake().is_none_or(|at| now < at) {
            return;
        }
        let mut requests: BTreeMap<LinkId, Vec<IdRange>> = BTreeMap::new();
        let missing =
            self.graft_timers.ranges().map(|range| self.sequences.count_missing(range)).fold(0, u64::saturating_add);
        for mut gap in self.graft_timers.due(now) {
            let mut wanted = self.sequences.missing(gap.range);
            let Some(first) = wanted.first().map(|range| range.first) else { continue };
            if gap.may_wait(first, now) {
                let announcer = gap.announcer().and_then(|link| self.branches.get(&link));
                let graft_timeout = self.graft_timers.graft_timeout(announcer.map_or(INITIAL_RTO, Branch::wait), now);
                self.graft_timers.put_back(gap, now + graft_timeout);
                continue;
            }
            let more = gap.extra_wait(missing);
            if !more.is_zero() {
                self.graft_timers.put_back(gap, now + more);
                continue;
            }
            // Prefer an existing parent, because each extra eager link adds a cycle to the tree.
            let pushes = |link| self.branches.get(&link).is_some_and(Branch::is_inbound_eager);
            let Some(announcer) = gap.next_announcer(|link| self.branches.contains_key(&link), pushes) else {
                self.sequences.give_up(gap.range);
                continue;
            };
            let Some(branch) = self.branches.get_mut(&announcer) else { continue };
            branch.ask(now);
            let again_after = gap.backed_off(self.graft_timers.graft_timeout(branch.wait() * 2, now));
            self.graft_timers.put_back(gap, now + again_after);
            if let Some(end) = wanted.last_mut() {
                self.sequences.open(end);
            }
            wanted.truncate(MAX_RANGES);
            requests.entry(announcer).or_default().append(&mut wanted);
        }
        for (announcer, wanted) in requests {
            let grafts = wanted.chunks(MAX_RANGES).map(|ranges| PeerMessage::Graft(ranges.to_vec()));
            self.outgoing.extend(grafts.map(|graft| (vec![announcer], graft)));
        }
    }
}
