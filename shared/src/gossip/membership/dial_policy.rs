//! Chooses which peers to dial, both to fill the active view (`HyParView`, section 4.3) and to heal partitions.

use std::net::SocketAddr;

use crate::gossip::census::Census;
use crate::gossip::close_reason::Reason;
use crate::gossip::config::{IntervalBounds, Views};
use crate::gossip::deadlines::Deadline;
use crate::gossip::io::{HostName, LinkId, NodeEvent, Output};
use crate::gossip::legacy_peers::LegacyPeers;
use crate::gossip::links::Role;
use crate::gossip::membership::address_book::{AddressBook, AddressPool};
use crate::gossip::membership::seed_hosts::SeedHosts;
use crate::gossip::runtime::Runtime;
use crate::time::Instant;
use crate::wire::peer::Purpose;

/// Maximum alternative addresses tracked per linked peer. Enough for two dual-stack networks, with headroom.
const MAX_ALIASES: usize = 8;

/// A node's known addresses and seed host names, and the policy for dialling them.
#[derive(Debug)]
pub struct Contacts {
    config: Views,
    book: AddressBook,
    seed_hosts: SeedHosts,
    /// Consecutive failed attempts to find a neighbour.
    failed: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseKind {
    /// The link was closed gracefully, for example because an active view was full or the link was a duplicate.
    Peacefully,
    /// The remote peer failed or violated the protocol.
    Broken,
    /// The remote peer left the overlay.
    Left,
}

impl Contacts {
    pub fn new(config: Views, rt: &mut Runtime) -> Self {
        let (now, IntervalBounds { shortest, longest }) = (rt.now, config.probe_every);
        rt.deadlines.set(Deadline::Seek, now);
        rt.deadlines.set(Deadline::Probe, now + rt.rng.duration(shortest, longest));
        let book = AddressBook::new(rt.me.listen, config.clone());
        Self { config, book, seed_hosts: SeedHosts::default(), failed: 0 }
    }

    pub(crate) fn book(&self) -> &AddressBook {
        &self.book
    }

    pub fn is_empty(&self) -> bool {
        self.book.is_empty() && self.seed_hosts.is_empty()
    }

    pub(crate) fn has_seeds(&self) -> bool {
        !self.seed_hosts.is_empty() || self.book.seeds().next().is_some()
    }

    /// Whether the operator has configured `addr`, or a host name that last led to it.
    pub(crate) fn is_seed(&self, addr: &SocketAddr) -> bool {
        self.book.is_named(addr) || self.seed_hosts.that_led_to(addr).is_some()
    }

    /// Adds addresses to the passive view, skipping those of legacy peers.
    pub(crate) fn learn(&mut self, addrs: Vec<SocketAddr>, legacy_peers: &LegacyPeers, rt: &mut Runtime) {
        for addr in addrs {
            if !legacy_peers.knows(&addr) && self.book.learn(addr, rt.now, &mut rt.rng) {
                rt.event(NodeEvent::Learned { addr });
                if rt.links.active() < self.config.active {
                    self.seek_soon(rt);
                }
            }
        }
    }

    /// Restores addresses saved before a restart, without emitting [`NodeEvent::Learned`].
    pub(crate) fn recall(&mut self, addrs: &[SocketAddr], rt: &mut Runtime) {
        for addr in addrs {
            self.book.learn(*addr, rt.now, &mut rt.rng);
        }
        rt.deadlines.set(Deadline::Seek, rt.now);
    }

    /// Adds a seed address and starts looking for neighbours.
    pub(crate) fn named(&mut self, addr: SocketAddr, rt: &mut Runtime) {
        self.pin(addr, rt);
        rt.deadlines.set(Deadline::Seek, rt.now);
    }

    /// Marks an already connected address as a seed.
    pub(crate) fn pin(&mut self, addr: SocketAddr, rt: &mut Runtime) {
        self.book.name(addr, rt.now, &mut rt.rng);
    }

    /// Adds a seed host name and starts looking for neighbours.
    pub(crate) fn host_named(&mut self, name: HostName, rt: &mut Runtime) {
        self.seed_hosts.add(name);
        rt.deadlines.set(Deadline::Seek, rt.now);
    }

    /// Removes an address. Returns whether it was a configured seed.
    pub(crate) fn forget(&mut self, addr: &SocketAddr) -> bool {
        self.book.forget(addr)
    }

    /// Marks `addr` as this node's own, so that it is not dialled again.
    pub(crate) fn is_own(&mut self, addr: SocketAddr) {
        self.book.is_own(addr);
    }

    /// Learns `addr` and probes it, unless it is already connected or being dialled.
    pub(crate) fn look_up(&mut self, addr: SocketAddr, legacy_peers: &LegacyPeers, rt: &mut Runtime) {
        self.book.learn(addr, rt.now, &mut rt.rng);
        if self.book.is_idle(&addr) {
            self.dial(addr, Purpose::Probe, legacy_peers, rt);
        }
    }

    /// Dials peers until neighbours and pending dials reach the target size of the active view.
    pub(crate) fn seek(&mut self, legacy_peers: &LegacyPeers, rt: &mut Runtime) {
        let now = rt.now;
        let is_isolated = rt.links.active() == 0;
        let purpose = if is_isolated { Purpose::Join } else { Purpose::Neighbour };
        // An isolated node dials all its seeds, and beside them one other address at a time. Either kind may be silent, as the
        // addresses of deleted machines are, and must not delay the other.
        let wanted = if is_isolated { self.dial_seeds(legacy_peers, rt) + 1 } else { self.config.active };

        let mut active_or_pending = self.under_way(rt);
        while active_or_pending < wanted && !rt.leaving {
            if let Some(addr) = self.book.pick(AddressPool::Passive, now, &mut rt.rng) {
                self.dial(addr, purpose, legacy_peers, rt);
            } else if let Some(name) = self.seed_hosts.pick(now, |addr| self.is_in_use(addr, legacy_peers)) {
                self.dial_name(name, purpose, rt);
            } else if let Some(addr) = self.book.pick(AddressPool::Reserve, now, &mut rt.rng) {
                self.dial(addr, purpose, legacy_peers, rt);
            } else {
                break;
            }
            active_or_pending += 1;
        }
        let due = [AddressPool::Passive, AddressPool::Reserve].into_iter().filter_map(|pool| self.book.next_due(pool));
        let due = due.chain(self.seed_hosts.next_due(|addr| self.is_in_use(addr, legacy_peers)));
        let delay = self.config.seek.delay(self.failed, &mut rt.rng);
        let again_at = match due.min() {
            Some(due) if rt.links.active() < self.config.active => due.max(now + delay),
            _ => now + self.config.seek.longest,
        };
        rt.deadlines.set(Deadline::Seek, again_at);
        self.hasten_seeds(rt);
    }

    /// Joins through every seed whose backoff has expired. Returns the number of seeds that are being dialled.
    fn dial_seeds(&mut self, legacy_peers: &LegacyPeers, rt: &mut Runtime) -> usize {
        if rt.leaving {
            return 0;
        }

        let due: Vec<_> = self.book.seeds().filter(|(_, due)| due.is_some_and(|due| due <= rt.now)).collect();
        for (addr, _) in due {
            self.dial(addr, Purpose::Join, legacy_peers, rt);
        }
        while let Some(name) = self.seed_hosts.pick(rt.now, |addr| self.is_in_use(addr, legacy_peers)) {
            self.dial_name(name, Purpose::Join, rt);
        }

        let joining = self.book.seeds().filter(|(addr, _)| self.book.purpose(addr) == Some(Purpose::Join));
        joining.count() + self.seed_hosts.seeking()
    }

    /// However often other addresses refuse an isolated node, its seeds are dialled as soon as their own backoff allows.
    fn hasten_seeds(&self, rt: &mut Runtime) {
        if rt.links.active() > 0 {
            return;
        }

        let names = self.seed_hosts.next_due(|addr| self.book.is_in_use(addr));
        if let Some(due) = self.book.seeds().filter_map(|(_, due)| due).chain(names).min() {
            rt.deadlines.hasten(Deadline::Seek, due.max(rt.now + self.config.seek.first));
        }
    }

    /// Returns the number of neighbours plus pending neighbour requests.
    pub(crate) fn under_way(&self, rt: &Runtime) -> usize {
        rt.links.active() + self.pending_requests(rt)
    }

    /// Counts the pending dials and handshakes that could add a neighbour.
    fn pending_requests(&self, rt: &Runtime) -> usize {
        let handshaking = rt.links.iter().filter(|(_, link)| matches!(link.role, Role::Stranger | Role::Asked { .. }));
        let awaited =
            handshaking.filter(|(_, link)| link.purpose().is_some_and(|purpose| purpose != Purpose::Probe)).count();
        awaited.max(self.book.seeking()) + self.seed_hosts.seeking()
    }

    fn seek_soon(&self, rt: &mut Runtime) {
        let delay = self.config.seek.delay(self.failed, &mut rt.rng);
        rt.deadlines.hasten(Deadline::Seek, rt.now + delay);
    }

    /// Schedules a prompt join attempt if the node is isolated. Called when a legacy peer, possibly its only source of
    /// addresses, supplies new ones.
    pub(crate) fn seek_alone(&self, rt: &mut Runtime) {
        if rt.links.active() == 0 {
            let delay = self.config.redial.delay(0, &mut rt.rng);
            rt.deadlines.hasten(Deadline::Seek, rt.now + delay);
        }
    }

    /// Resets the backoff and looks for a neighbour immediately.
    pub(crate) fn seek_anew(&mut self, rt: &mut Runtime) {
        self.failed = 0;
        rt.deadlines.set(Deadline::Seek, rt.now);
    }

    /// Backs off after a failed attempt to find a neighbour.
    pub(crate) fn seek_later(&mut self, rt: &mut Runtime) {
        self.failed = self.failed.saturating_add(1);
        let delay = self.config.seek.delay(self.failed, &mut rt.rng) / 4;
        rt.deadlines.set(Deadline::Seek, rt.now + delay);
        self.hasten_seeds(rt);
    }

    /// Tries the next candidate neighbour immediately after a dial reached a legacy peer.
    pub(crate) fn found_an_original(&mut self, rt: &mut Runtime) {
        self.failed = self.failed.saturating_add(1);
        rt.deadlines.set(Deadline::Seek, rt.now);
    }

    /// Delays further dials after a join, so that its `ForwardJoin` walks can finish. They find better neighbours than
    /// the contact node's own, even if the contact has since evicted this node.
    pub(crate) fn await_walks(&self, joined: Instant, rt: &mut Runtime) {
        rt.deadlines.set(Deadline::Seek, rt.now.max(joined + self.config.join_patience));
    }

    /// Dials `addr`, unless it belongs to a legacy peer: [`LegacyPeers`] dials those.
    pub(crate) fn dial(&mut self, addr: SocketAddr, purpose: Purpose, legacy_peers: &LegacyPeers, rt: &mut Runtime) {
        if legacy_peers.knows(&addr) {
            return;
        }
        self.book.dialling(addr, purpose);
        rt.push(Output::Dial { addr });
    }

    fn dial_name(&mut self, name: HostName, purpose: Purpose, rt: &mut Runtime) {
        self.seed_hosts.dialling(&name, purpose, rt.now, (self.config.redial_name, &mut rt.rng));
        rt.push(Output::DialName { name });
    }

    /// Returns the purpose of the pending dial to `addr`, defaulting to a neighbour request.
    pub fn purpose(&self, addr: &SocketAddr) -> Purpose {
        self.book.purpose(addr).unwrap_or(Purpose::Neighbour)
    }

    /// Marks `addr` as failed and, unless the dial was a partition probe, tries the next candidate neighbour.
    pub(crate) fn dial_failed(&mut self, addr: SocketAddr, rt: &mut Runtime) {
        let probe = self.book.purpose(&addr) == Some(Purpose::Probe);
        self.book.lost(addr, rt.now, &mut rt.rng);
        self.hasten_probe(rt);
        if !probe {
            // No backoff is needed, because a failed dial puts no load on any peer.
            rt.deadlines.set(Deadline::Seek, rt.now);
        }
    }

    /// Handles a connection made through a seed host name. Returns whether to keep it: false if the resolved address is
    /// already in use or is this node's own.
    pub(crate) fn name_reached(
        &mut self,
        name: &HostName,
        addr: SocketAddr,
        legacy_peers: &LegacyPeers,
        rt: &mut Runtime,
    ) -> bool {
        let purpose = self.seed_hosts.reached(name, addr).unwrap_or(Purpose::Neighbour);
        let is_wanted = !self.is_in_use(&addr, legacy_peers) && self.book.is_dialable(&addr);
        if is_wanted {
            self.book.learn(addr, rt.now, &mut rt.rng);
            self.book.dialling(addr, purpose);
        }
        is_wanted
    }

    /// Reports a failed dial of a seed host name and schedules another attempt.
    pub(crate) fn name_failed(&mut self, name: &HostName, reason: String, rt: &mut Runtime) {
        rt.event(NodeEvent::Unreached { place: name.0.to_string(), reason, is_named: true });
        self.seed_hosts.failed(name);
        self.seek_soon(rt);
        self.hasten_seeds(rt);
    }

    fn is_in_use(&self, addr: &SocketAddr, legacy_peers: &LegacyPeers) -> bool {
        self.book.is_in_use(addr) || legacy_peers.knows(addr)
    }

    /// Emits [`NodeEvent::Unreached`] for a failed or rejected dial, if the target is a seed or this node is isolated.
    /// Routine rejections (full view, duplicate link) are not reported.
    pub(crate) fn not_taken(&self, addr: Option<SocketAddr>, reason: &Reason, rt: &mut Runtime) {
        let Some(addr) = addr.filter(|_| !reason.is_no_fault() && !rt.leaving) else { return };
        let name = self.seed_hosts.that_led_to(&addr);
        let is_named = self.is_seed(&addr);
        if !is_named && rt.links.active() > 0 {
            return;
        }
        let place = name.map_or_else(|| addr.to_string(), |name| format!("{} ({addr})", name.0));
        rt.event(NodeEvent::Unreached { place, reason: reason.to_string(), is_named });
    }

    /// Records a new neighbour that advertises `addr`. `dialled` is the address that this node dialled, if any.
    pub(crate) fn linked(&mut self, addr: SocketAddr, dialled: Option<SocketAddr>, rt: &mut Runtime) {
        if let Some(alias) = dialled.filter(|dialled| *dialled != addr && !self.book.is_named(dialled)) {
            self.book.forget(&alias);
        }
        if self.book.learn(addr, rt.now, &mut rt.rng) {
            rt.event(NodeEvent::Learned { addr });
        }
        self.book.linked(addr, rt.now);
        self.seed_hosts.settled(addr);
        self.seed_hosts.settled(dialled.unwrap_or(addr));
        self.failed = 0;
    }

    /// Records alternative addresses of the peer on `link`, so that they are not dialled while the link is open.
    pub(crate) fn is_also_at(&mut self, link: LinkId, addrs: [Option<SocketAddr>; 2], rt: &mut Runtime) {
        let Some(link) = rt.links.get_mut(link) else { return };
        let announced = link.role.peer().map(|(_, addr)| addr);
        for addr in addrs.into_iter().flatten() {
            if !self.book.is_dialable(&addr) {
                continue;
            }
            let is_known = [announced, link.dialled_addr()].contains(&Some(addr)) || link.aliases.contains(&addr);
            if !is_known && link.aliases.len() >= MAX_ALIASES {
                continue;
            }
            if !is_known {
                link.aliases.push(addr);
            }
            self.book.linked(addr, rt.now);
        }
    }

    /// Updates the address book after the link to `addr` closes.
    pub(crate) fn unlinked(&mut self, addr: SocketAddr, close_kind: CloseKind, rt: &mut Runtime) {
        match close_kind {
            CloseKind::Peacefully => self.book.released(addr, rt.now, &mut rt.rng),
            CloseKind::Broken => self.book.lost(addr, rt.now, &mut rt.rng),
            CloseKind::Left => self.book.left(addr, rt.now, &mut rt.rng),
        }
    }

    /// Dials one peer outside the active view to heal a possible partition. Prefers the reserve, then seed host names,
    /// then the passive view.
    pub(crate) fn probe(&mut self, census: &Census, legacy_peers: &LegacyPeers, rt: &mut Runtime) {
        let (now, delay) = (rt.now, self.book.probe_pause(rt.now));
        rt.deadlines.set(Deadline::Probe, now + rt.rng.duration(delay / 2, delay));
        if rt.leaving {
            return;
        }
        if rt.links.active() == 0 {
            // An isolated node keeps trying to join, ignoring backoff.
            let idle = self.pending_requests(rt) == 0;
            if let Some(addr) = self.pick_join_candidate(census, rt).filter(|_| idle) {
                self.dial(addr, Purpose::Join, legacy_peers, rt);
            }
            return;
        }
        if let Some(addr) = self.book.pick(AddressPool::Reserve, now, &mut rt.rng) {
            self.dial(addr, Purpose::Probe, legacy_peers, rt);
        } else if let Some(name) = self.seed_hosts.pick(now, |addr| self.is_in_use(addr, legacy_peers)) {
            self.dial_name(name, Purpose::Probe, rt);
        } else if let Some(addr) = self.book.pick(AddressPool::Passive, now, &mut rt.rng) {
            self.dial(addr, Purpose::Probe, legacy_peers, rt);
        }
    }

    /// Picks a random address from the reserve or the census for an isolated node to join through.
    fn pick_join_candidate(&mut self, census: &Census, rt: &mut Runtime) -> Option<SocketAddr> {
        let from_reserve = self.book.pick_reserve(&mut rt.rng);
        if from_reserve.is_some() && rt.rng.chance(1, 2) {
            return from_reserve;
        }
        let from_census = rt.rng.pick(census.join_candidates());
        if let Some(addr) = from_census {
            self.book.learn(addr, rt.now, &mut rt.rng);
        }
        from_census.filter(|addr| self.book.is_idle(addr)).or(from_reserve)
    }

    /// Brings the next partition probe forward after a peer failure.
    pub(crate) fn hasten_probe(&self, rt: &mut Runtime) {
        let delay = self.book.probe_pause(rt.now);
        let delay = rt.rng.duration(delay / 2, delay);
        rt.deadlines.hasten(Deadline::Probe, rt.now + delay);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 1))
    }

    fn legacy_peers() -> LegacyPeers {
        LegacyPeers::new(Views::default().redial_lost)
    }

    fn contacts(hosts: &[u8], rt: &mut Runtime) -> Contacts {
        let mut contacts = Contacts::new(Views::default(), rt);
        contacts.recall(&hosts.iter().copied().map(addr).collect::<Vec<_>>(), rt);
        contacts
    }

    fn dials(rt: &mut Runtime) -> usize {
        rt.outputs().iter().filter(|output| matches!(output, Output::Dial { .. } | Output::DialName { .. })).count()
    }

    #[test]
    fn seek_dials_one_contact_if_isolated_else_fills_view() {
        let mut rt = Runtime::with_neighbours(0);
        let mut alone = contacts(&[50, 51, 52], &mut rt);
        alone.seek(&legacy_peers(), &mut rt);
        assert_eq!(dials(&mut rt), 1);
        alone.seek(&legacy_peers(), &mut rt);
        assert_eq!(dials(&mut rt), 0, "a join is already pending");

        let mut rt = Runtime::with_neighbours(3);
        let mut some = contacts(&[50, 51, 52], &mut rt);
        some.seek(&legacy_peers(), &mut rt);
        assert_eq!(dials(&mut rt), Views::default().active - 3);
    }

    #[test]
    fn seeds_are_dialled_together_while_a_remembered_address_is_silent() {
        let mut rt = Runtime::with_neighbours(0);
        let mut contacts = contacts(&[50, 51, 52], &mut rt);
        contacts.seek(&legacy_peers(), &mut rt);
        let Some(Output::Dial { addr: silent }) = rt.poll_output() else { panic!("expected a dial") };

        let name = HostName("seed:1".into());
        contacts.named(addr(60), &mut rt);
        contacts.named(addr(61), &mut rt);
        contacts.host_named(name.clone(), &mut rt);
        contacts.seek(&legacy_peers(), &mut rt);
        let seeds = [Output::Dial { addr: addr(60) }, Output::Dial { addr: addr(61) }, Output::DialName { name }];
        assert_eq!(rt.outputs(), seeds);

        contacts.dial_failed(silent, &mut rt);
        contacts.seek(&legacy_peers(), &mut rt);
        assert_eq!(dials(&mut rt), 1, "silent seeds must not delay the remembered addresses either");
    }

    #[test]
    fn refusals_elsewhere_do_not_delay_the_retry_of_a_seed() {
        let mut rt = Runtime::with_neighbours(0);
        let mut contacts = contacts(&[], &mut rt);
        contacts.named(addr(60), &mut rt);
        contacts.seek(&legacy_peers(), &mut rt);
        contacts.dial_failed(addr(60), &mut rt);
        for _ in 0..20 {
            contacts.seek_later(&mut rt);
        }

        rt.pass(Views::default().redial_lost.first);
        assert!(rt.deadlines.is_due(Deadline::Seek, rt.now));
    }

    #[test]
    fn failed_dial_triggers_seek_unless_probing() {
        let mut rt = Runtime::with_neighbours(0);
        let mut contacts = contacts(&[50, 51], &mut rt);
        contacts.seek(&legacy_peers(), &mut rt);
        let Some(Output::Dial { addr }) = rt.poll_output() else { panic!("expected a dial") };
        contacts.dial_failed(addr, &mut rt);
        assert!(rt.deadlines.is_due(Deadline::Seek, rt.now));
        contacts.seek(&legacy_peers(), &mut rt);
        assert_eq!(dials(&mut rt), 1);
        contacts.look_up(self::addr(60), &legacy_peers(), &mut rt);
        contacts.dial_failed(self::addr(60), &mut rt);
        assert!(!rt.deadlines.is_due(Deadline::Seek, rt.now));
    }

    #[test]
    fn host_name_resolving_to_neighbour_is_skipped() {
        let mut rt = Runtime::with_neighbours(1);
        let mut contacts = contacts(&[], &mut rt);
        contacts.linked(addr(1), None, &mut rt);
        let name = HostName("seed:1".into());
        contacts.host_named(name.clone(), &mut rt);
        contacts.seek(&legacy_peers(), &mut rt);
        assert!(rt.outputs().contains(&Output::DialName { name: name.clone() }));
        assert!(!contacts.name_reached(&name, addr(1), &legacy_peers(), &mut rt));
        assert!(contacts.name_reached(&name, addr(2), &legacy_peers(), &mut rt));
        assert_eq!(contacts.purpose(&addr(2)), Purpose::Neighbour);
    }

    #[test]
    fn passive_view_excludes_legacy_peers() {
        let mut rt = Runtime::with_neighbours(0);
        let (mut contacts, mut legacy) = (contacts(&[], &mut rt), legacy_peers());
        legacy.learn(addr(50), false, rt.now);
        contacts.learn(vec![addr(50), addr(51)], &legacy, &mut rt);
        assert!(!contacts.book().knows(&addr(50)) && contacts.book().knows(&addr(51)));
    }

    #[test]
    fn aliases_are_bounded_and_marked_in_use() {
        let mut rt = Runtime::with_neighbours(1);
        let mut contacts = contacts(&[], &mut rt);
        for host in 0..100 {
            contacts.is_also_at(LinkId(1), [Some(addr(100 + host)), None], &mut rt);
        }
        assert_eq!(rt.links.get(LinkId(1)).unwrap().aliases.len(), MAX_ALIASES);
        assert!(contacts.book().is_in_use(&addr(101)) && !contacts.book().knows(&addr(199)));
    }
}
