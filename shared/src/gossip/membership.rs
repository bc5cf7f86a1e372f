//! Overlay membership with `HyParView` (Leitão, Pereira, Rodrigues, DSN 2007).
//!
//! The passive view is in the [`address_book`]. The active view consists of the neighbours in [`super::links`], and
//! [`active_view`] holds its admission and eviction policy.
//!
//! Differences from the paper:
//!
//! - A joining node also learns some neighbours of its contact node, and dials them if its random walks find too few
//!   peers. In small overlays, walks often end where they started.
//! - A shuffle reply retraces the walk instead of using a new connection.
//! - Failed peers are probed periodically so that partitions heal.
//! - There is no high-priority neighbour request. A node that loses all neighbours joins again.
//! - Active views have slack, so a join rarely evicts a neighbour.
//! - The last peer of a walk dials the joining node, which may be full by then.

use std::net::SocketAddr;
use std::time::Duration;

use crate::gossip::census::Census;
use crate::gossip::close_reason::Reason;
use crate::gossip::config::{Shuffle, Views};
use crate::gossip::deadlines::Deadline;
use crate::gossip::io::{LinkId, NodeEvent};
use crate::gossip::legacy_peers::LegacyPeers;
use crate::gossip::links::{Link, Role};
use crate::gossip::membership::active_view::Reachability;
use crate::gossip::membership::dial_policy::{CloseKind, Contacts};
use crate::gossip::membership::shuffle_walks::{ReturnPath, ShuffleWalks};
use crate::gossip::plumtree::Tree;
use crate::gossip::runtime::Runtime;
use crate::ids::PeerId;
use crate::time::Instant;
use crate::wire::peer::{PeerMessage, Purpose};

pub mod active_view;
mod address_book;
pub(crate) mod dial_policy;
mod seed_hosts;
mod shuffle_walks;

/// How long a node may have no neighbours before it reports isolation. Joins take about a second, restarts a few.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Membership {
    config: Views,
    pub contacts: Contacts,
    walks: ShuffleWalks,
    /// When the active view became empty.
    isolated_since: Option<Instant>,
}

impl Membership {
    pub fn new(config: Views, rt: &mut Runtime) -> Self {
        let contacts = Contacts::new(config.clone(), rt);
        let delay = config.shuffle.every.delay(0, &mut rt.rng);
        rt.deadlines.set(Deadline::Shuffle, rt.now + delay);
        rt.deadlines.set(Deadline::Alone, rt.now + ISOLATION_TIMEOUT);
        Self { config, contacts, walks: ShuffleWalks::default(), isolated_since: Some(rt.now) }
    }

    /// Records that the peer on `link` entered the active view.
    pub(crate) fn linked(&mut self, link: LinkId, rt: &mut Runtime) {
        let Some(Link { role, content, .. }) = rt.links.get(link) else { return };
        let (&Role::Neighbour { peer, addr }, content) = (role, *content) else { return };
        let dialled = rt.links.get(link).and_then(Link::dialled_addr);
        self.isolated_since = None;
        rt.deadlines.stop(Deadline::Alone);
        self.contacts.linked(addr, dialled, rt);
        rt.event(NodeEvent::NeighbourUp { peer, addr, content });
    }

    /// Updates the address book after a link closes, and seeks a replacement if it led to a neighbour.
    pub(crate) fn closed(&mut self, link: &Link, reason: Reason, close_kind: CloseKind, rt: &mut Runtime) {
        let announced = link.role.peer().map(|(_, addr)| addr);
        let dialled = link.dialled_addr().filter(|dialled| Some(*dialled) != announced);
        if link.dialled.is_some() && !matches!(link.role, Role::Neighbour { .. }) {
            self.contacts.not_taken(dialled.or(announced), &reason, rt);
        }
        for addr in [announced, dialled].into_iter().flatten().chain(link.aliases.iter().copied()) {
            self.contacts.unlinked(addr, close_kind, rt);
        }
        if let Role::Neighbour { peer, addr } = link.role {
            rt.event(NodeEvent::NeighbourDown { peer, addr, reason });
            self.on_neighbour_down(rt);
        }
    }

    /// Reacts to losing a neighbour: seeks a replacement immediately and shortens the shuffle interval.
    fn on_neighbour_down(&mut self, rt: &mut Runtime) {
        if rt.links.active() == 0 {
            self.isolated_since = Some(rt.now);
            rt.deadlines.set(Deadline::Alone, rt.now + ISOLATION_TIMEOUT);
        }
        self.contacts.seek_anew(rt);
        self.walks.hasten();
    }

    /// Emits [`NodeEvent::Alone`] if the node knows peer addresses but has no neighbours.
    pub(crate) fn tell_that_i_am_alone(&self, rt: &mut Runtime) {
        let Some(since) = self.isolated_since.filter(|_| !rt.leaving) else { return };
        rt.deadlines.set(Deadline::Alone, rt.now + ISOLATION_TIMEOUT);
        if !self.contacts.is_empty() {
            rt.event(NodeEvent::Alone { time: rt.now - since });
        }
    }

    // Joins (section 4.2)

    /// Whether to admit `peer`, which dialled with `purpose`, to the active view.
    pub(crate) fn takes(&self, purpose: Purpose, peer: PeerId, census: &Census, rt: &Runtime) -> bool {
        active_view::admits(purpose, rt.links.active(), &self.config, || match census.is_on() {
            false => Reachability::Unknown,
            true if census.overlay_of(rt.me.peer).contains(&peer) => Reachability::Mine,
            true => Reachability::Another,
        })
    }

    /// Returns the neighbour to evict if admitting `newcomer` overfilled the active view.
    pub(crate) fn whom_to_drop(&self, newcomer: (LinkId, Purpose), tree: &Tree, rt: &mut Runtime) -> Option<LinkId> {
        active_view::select_eviction(newcomer, &rt.links, &self.config, |link| tree.uses(link), &mut rt.rng)
    }

    /// Samples the active and passive views for addresses to include in `Welcome`.
    pub(crate) fn others_for_neighbour(&self, rt: &mut Runtime) -> Vec<SocketAddr> {
        let Shuffle { active, passive, .. } = self.config.shuffle;
        let mut others: Vec<SocketAddr> = rt.links.neighbours().map(|neighbour| neighbour.addr).collect();
        others.extend(self.contacts.book().sample(passive, &mut rt.rng));
        rt.rng.sample(others, active + passive)
    }

    /// Samples the passive view for addresses to include in `Goodbye`.
    pub(crate) fn others_for_stranger(&self, rt: &mut Runtime) -> Vec<SocketAddr> {
        if rt.leaving { Vec::new() } else { self.contacts.book().sample(self.config.shuffle.passive, &mut rt.rng) }
    }

    /// Sends `ForwardJoin` for a joining peer to all other neighbours.
    pub(crate) fn announce_newcomer(&self, newcomer: LinkId, addr: SocketAddr, rt: &mut Runtime) {
        let others = rt.links.neighbours_but(newcomer);
        rt.send(others, PeerMessage::ForwardJoin { addr, ttl: self.config.join_walk });
    }

    /// Handles `ForwardJoin`: forwards it, or dials the joining peer if the walk ends here.
    pub(crate) fn forward_join(
        &mut self,
        from: LinkId,
        (addr, ttl): (SocketAddr, u8),
        legacy_peers: &LegacyPeers,
        rt: &mut Runtime,
    ) {
        let is_self_or_neighbour =
            addr == rt.me.listen || rt.links.neighbours().any(|neighbour| neighbour.addr == addr);
        let next = rt.rng.pick(rt.links.neighbours_but(from)).filter(|_| ttl > 0);
        // Some dialled peers will be full, so allow up to twice the maximum view size.
        let has_capacity = self.contacts.under_way(rt) < 2 * self.config.active_max;
        if ttl == self.config.passive_walk {
            self.contacts.learn(vec![addr], legacy_peers, rt);
        }
        if let Some(next) = next {
            let ttl = ttl.min(self.config.join_walk) - 1;
            rt.send(vec![next], PeerMessage::ForwardJoin { addr, ttl });
        } else if !is_self_or_neighbour {
            self.contacts.learn(vec![addr], legacy_peers, rt);
            if has_capacity && self.contacts.book().is_idle(&addr) {
                self.contacts.dial(addr, Purpose::Neighbour, legacy_peers, rt);
            }
        }
    }

    // Shuffles (section 4.4)

    /// Starts a shuffle, which exchanges addresses with the peer at the end of a random walk.
    pub(crate) fn shuffle(&mut self, rt: &mut Runtime) {
        let Shuffle { walk: ttl, active, passive, every, soon } = self.config.shuffle;
        let delay = every.delay(self.walks.doublings(soon), &mut rt.rng);
        rt.deadlines.set(Deadline::Shuffle, rt.now + delay);
        let Some(next) = rt.rng.pick(rt.links.neighbour_links()) else { return };
        let walk = self.walks.begin(&mut rt.rng);
        let neighbours = rt.links.neighbours().map(|neighbour| neighbour.addr).collect();
        let mut addrs = rt.rng.sample(neighbours, active);
        addrs.extend(self.contacts.book().sample(passive, &mut rt.rng));
        addrs.push(rt.me.listen);
        rt.send(vec![next], PeerMessage::Shuffle { walk, ttl, addrs });
    }

    /// Handles `Shuffle`: forwards it, or replies if the walk ends here.
    pub(crate) fn shuffled(
        &mut self,
        from: LinkId,
        (walk, ttl): (u64, u8),
        addrs: Vec<SocketAddr>,
        legacy_peers: &LegacyPeers,
        rt: &mut Runtime,
    ) {
        let ttl = ttl.min(self.config.shuffle.walk);
        let next = rt.rng.pick(rt.links.neighbours_but(from)).filter(|_| ttl > 1);
        if let Some(next) = next {
            self.walks.remember(walk, ReturnPath::To(from));
            return rt.send(vec![next], PeerMessage::Shuffle { walk, ttl: ttl - 1, addrs });
        }
        let mut reply = self.contacts.book().sample(addrs.len().saturating_sub(1), &mut rt.rng);
        reply.push(rt.me.listen);
        rt.send(vec![from], PeerMessage::ShuffleReply { walk, addrs: reply });
        self.contacts.learn(addrs, legacy_peers, rt);
    }

    /// Handles `ShuffleReply`: relays it towards the initiator, or learns its addresses if this node is the initiator.
    pub(crate) fn shuffle_replied(
        &mut self,
        walk: u64,
        addrs: Vec<SocketAddr>,
        legacy_peers: &LegacyPeers,
        rt: &mut Runtime,
    ) {
        match self.walks.back(walk) {
            Some(ReturnPath::To(back)) => rt.send(vec![back], PeerMessage::ShuffleReply { walk, addrs }),
            Some(ReturnPath::Here) => self.contacts.learn(addrs, legacy_peers, rt),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::gossip::io::Output;

    fn addr(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 1))
    }

    fn legacy_peers() -> LegacyPeers {
        LegacyPeers::new(Views::default().redial_lost)
    }

    /// Creates membership state with `hosts` in the passive view.
    fn membership(hosts: &[u8], rt: &mut Runtime) -> Membership {
        let mut membership = Membership::new(Views::default(), rt);
        membership.contacts.learn(hosts.iter().copied().map(addr).collect(), &legacy_peers(), rt);
        rt.outputs();
        membership
    }

    fn dialled(rt: &mut Runtime) -> Vec<SocketAddr> {
        let dial = |output| match output {
            Output::Dial { addr } => Some(addr),
            _ => None,
        };
        rt.outputs().into_iter().filter_map(dial).collect()
    }

    #[test]
    fn forward_join_is_forwarded_until_ttl_expires() {
        let mut rt = Runtime::with_neighbours(2);
        let mut membership = membership(&[], &mut rt);
        membership.forward_join(LinkId(1), (addr(50), 4), &legacy_peers(), &mut rt);
        assert_eq!(rt.sent(), [(LinkId(2), PeerMessage::ForwardJoin { addr: addr(50), ttl: 3 })]);
        membership.forward_join(LinkId(1), (addr(50), 0), &legacy_peers(), &mut rt);
        assert_eq!(dialled(&mut rt), [addr(50)]);
        membership.forward_join(LinkId(1), (addr(2), 0), &legacy_peers(), &mut rt);
        assert_eq!(dialled(&mut rt), [], "the peer is already a neighbour");
    }

    #[test]
    fn shuffle_reply_retraces_the_walk() {
        let mut rt = Runtime::with_neighbours(2);
        let mut membership = membership(&[60], &mut rt);
        membership.shuffled(LinkId(1), (7, 3), vec![addr(70)], &legacy_peers(), &mut rt);
        assert!(matches!(rt.sent().as_slice(), [(LinkId(2), PeerMessage::Shuffle { walk: 7, ttl: 2, .. })]));
        assert!(!membership.contacts.book().knows(&addr(70)), "a forwarded shuffle must not change the passive view");
        membership.shuffle_replied(7, vec![addr(80)], &legacy_peers(), &mut rt);
        assert!(matches!(rt.sent().as_slice(), [(LinkId(1), PeerMessage::ShuffleReply { walk: 7, .. })]));
        membership.shuffled(LinkId(1), (8, 1), vec![addr(70)], &legacy_peers(), &mut rt);
        let reply = PeerMessage::ShuffleReply { walk: 8, addrs: vec![rt.me.listen] };
        assert_eq!(rt.sent(), [(LinkId(1), reply)]);
        assert!(membership.contacts.book().knows(&addr(70)));
    }

    #[test]
    fn shuffle_sends_own_address_and_learns_from_reply() {
        let mut rt = Runtime::with_neighbours(1);
        let mut membership = membership(&[60], &mut rt);
        membership.shuffle(&mut rt);
        let sent = rt.sent();
        let [(LinkId(1), PeerMessage::Shuffle { walk, addrs, .. })] = sent.as_slice() else { panic!("{sent:?}") };
        assert_eq!(*addrs, [addr(1), addr(60), rt.me.listen]);
        membership.shuffle_replied(*walk, vec![addr(70)], &legacy_peers(), &mut rt);
        assert!(membership.contacts.book().knows(&addr(70)));
    }

    #[test]
    fn isolation_is_reported_only_with_known_addresses() {
        let mut rt = Runtime::with_neighbours(0);
        for (hosts, reported) in [(&[60][..], true), (&[], false)] {
            let membership = membership(hosts, &mut rt);
            rt.pass(ISOLATION_TIMEOUT);
            assert!(rt.deadlines.is_due(Deadline::Alone, rt.now));
            membership.tell_that_i_am_alone(&mut rt);
            let event = Output::Event(NodeEvent::Alone { time: ISOLATION_TIMEOUT });
            assert_eq!(rt.outputs().contains(&event), reported);
        }
    }

    #[test]
    fn failed_neighbour_is_remembered_and_replaced() {
        let mut rt = Runtime::with_neighbours(1);
        let mut membership = membership(&[], &mut rt);
        membership.linked(LinkId(1), &mut rt);
        let link = rt.links.close(LinkId(1)).unwrap();
        rt.pass(Duration::from_secs(1));
        membership.closed(&link, Reason::Silent, CloseKind::Broken, &mut rt);
        assert!(membership.contacts.book().is_idle(&addr(1)));
        assert!(rt.deadlines.is_due(Deadline::Seek, rt.now));
        membership.closed(&link, Reason::Leaving, CloseKind::Left, &mut rt);
        assert!(!membership.contacts.book().knows(&addr(1)));
    }
}
