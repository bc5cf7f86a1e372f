//! Elects the root: the broadcast source for which the shared tree is optimised.
//!
//! A shortcut for one source is a detour for another, so optimising for every source would never converge. All peers
//! instead derive one root from the broadcasts they receive: the first source seen, replaced by any source that sends a
//! clear majority. When two overlays merge, the root with the smaller ID wins.
//!
//! The root affects only the shape of the tree. An idle root sends periodic beacons while other peers broadcast, and is
//! replaced if they stop.

use std::time::Duration;

use crate::backoff::Backoff;
use crate::gossip::io::LinkId;
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::broadcast::{MessageId, Source};
use crate::wire::peer::Payload;

/// How long the broadcast tree's root may be silent before another source replaces it. Several times the longest beacon
/// interval.
const ROOT_TIMEOUT: Duration = Duration::from_mins(1);
/// Lead in broadcasts over all other sources combined that makes a source the root. Unlikely to arise at random among
/// three equally active sources.
const TAKEOVER_LEAD: u32 = 16;

/// The incoming link and hop count of a broadcast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Arrival {
    pub id: MessageId,
    /// The incoming link, or `None` for this node's own broadcasts.
    pub link: Option<LinkId>,
    pub hops: u16,
}

/// A node's local view of which source is the root of the broadcast tree.
#[derive(Debug)]
pub(crate) struct RootElection {
    own: Source,
    /// The newest broadcast from the root of the broadcast tree, and when that peer was last active.
    chosen: Option<(Arrival, Instant)>,
    /// Candidate for the most active source, with its margin in `lead` (Boyer-Moore majority vote, 1981).
    leader: Option<Source>,
    lead: u32,
    beacon: Backoff,
    last_published: Instant,
    beacon_at: Option<Instant>,
    /// Beacons that this node has sent since it became the root of the broadcast tree.
    beacons: u32,
}

impl RootElection {
    /// Creates an election with no root yet. `beacon` sets the interval between beacons.
    pub(crate) fn new(own: Source, beacon: Backoff) -> Self {
        let (chosen, leader, lead) = (None, None, 0);
        Self { own, chosen, leader, lead, beacon, last_published: Instant::START, beacon_at: None, beacons: 0 }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.chosen.is_none()
    }

    /// Whether `source` is the current root of the broadcast tree.
    pub(crate) fn is(&self, source: Source) -> bool {
        self.chosen.is_some_and(|(newest, _)| newest.id.source == source)
    }

    /// Returns the incoming link and hop count of the newest broadcast from the tree's root.
    pub(crate) fn newest(&self) -> Option<Arrival> {
        self.chosen.map(|(newest, _)| newest)
    }

    /// Updates the root election with a broadcast. A beacon means that its source considers itself the root.
    pub(crate) fn heard(&mut self, arrival: Arrival, payload: &Payload, now: Instant, rng: &mut Rng) {
        let (source, beacon) = (arrival.id.source, matches!(payload, Payload::Beacon));
        if !beacon {
            self.count(source);
        }
        match self.chosen.filter(|(newest, _)| newest.id.source == source) {
            Some((newest, _)) => self.chosen = Some((if arrival.id > newest.id { arrival } else { newest }, now)),
            None if self.yields_to(source, beacon, now) => self.chosen = Some((arrival, now)),
            None => {}
        }
        if source == self.own {
            (self.last_published, self.beacon_at) = (now, None);
        } else if !matches!(payload, Payload::Record(_)) {
            // Census traffic alone does not justify optimising the tree.
            self.schedule_beacon(now, rng);
        }
    }

    /// Whether `source` should replace the current root of the broadcast tree.
    fn yields_to(&self, source: Source, beacon: bool, now: Instant) -> bool {
        self.chosen.is_none_or(|(newest, last_seen)| {
            (beacon && source < newest.id.source) || now - last_seen > ROOT_TIMEOUT || self.is_ahead(source)
        })
    }

    /// Returns when this node must next send a beacon, the empty broadcast that identifies the tree's root.
    pub(crate) fn next_wake(&self) -> Option<Instant> {
        self.beacon_at
    }

    /// Returns whether this node is the root and must send a beacon now. Clears the expired timer.
    pub(crate) fn beacon_due(&mut self, now: Instant) -> bool {
        let due = self.beacon_at.take_if(|at| *at <= now).is_some() && self.is(self.own);
        self.beacons = self.beacons.saturating_add(u32::from(due));
        due
    }

    /// Schedules a beacon if this node is the root. Called when another source broadcasts.
    fn schedule_beacon(&mut self, now: Instant, rng: &mut Rng) {
        if !self.is(self.own) {
            self.beacons = 0;
        } else if self.beacon_at.is_none() {
            self.beacon_at = Some(now.max(self.last_published + self.beacon.delay(self.beacons, rng)));
        }
    }

    fn is_ahead(&self, source: Source) -> bool {
        self.leader == Some(source) && self.lead >= TAKEOVER_LEAD
    }

    fn count(&mut self, source: Source) {
        if self.leader == Some(source) {
            self.lead = (self.lead + 1).min(TAKEOVER_LEAD);
        } else if self.lead == 0 {
            (self.leader, self.lead) = (Some(source), 1);
        } else {
            self.lead -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::PeerId;

    const OWN: Source = Source(3);
    const FIRST: Source = Source(5);
    const OTHER: Source = Source(7);
    const BEACON: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(8) };

    fn at(seconds: u64) -> Instant {
        Instant::START + Duration::from_secs(seconds)
    }

    fn receive(root: &mut RootElection, source: Source, beacon: bool, second: u64) {
        let arrival = Arrival { id: MessageId { source, seq: 1 }, link: None, hops: 0 };
        let payload = if beacon { Payload::Beacon } else { Payload::Suspect(PeerId([0; 32]).into()) };
        root.heard(arrival, &payload, at(second), &mut Rng::from_seed(1));
    }

    fn rooted() -> RootElection {
        let mut root = RootElection::new(OWN, BEACON);
        receive(&mut root, FIRST, false, 0);
        root
    }

    #[test]
    fn first_source_stays_root_without_majority() {
        let mut root = rooted();
        for round in 0..50 {
            receive(&mut root, Source(100 + round % 3), false, 1);
        }
        assert!(root.is(FIRST));
    }

    #[test]
    fn majority_source_becomes_root() {
        let mut root = rooted();
        for _ in 0..=TAKEOVER_LEAD {
            receive(&mut root, OTHER, false, 1);
        }
        assert!(root.is(OTHER));
    }

    #[test]
    fn silent_root_is_replaced() {
        let mut root = rooted();
        receive(&mut root, OTHER, false, 61);
        assert!(root.is(OTHER));
    }

    #[test]
    fn smaller_source_wins_between_competing_roots() {
        let mut root = rooted();
        receive(&mut root, OTHER, true, 1);
        assert!(root.is(FIRST));
        receive(&mut root, Source(1), true, 1);
        assert!(root.is(Source(1)));
    }

    #[test]
    fn root_sends_beacons_only_while_others_broadcast() {
        let mut root = RootElection::new(OWN, BEACON);
        receive(&mut root, OWN, false, 0);
        assert!(root.next_wake().is_none());
        receive(&mut root, OTHER, false, 10);
        assert!(root.beacon_due(at(10)));
        receive(&mut root, OWN, true, 10);
        assert!(!root.beacon_due(at(100)));
    }
}
