//! Link setup, from a new connection through the handshake to admission to the active view.

use std::net::SocketAddr;

use crate::gossip::close_reason::Reason;
use crate::gossip::deadlines::Deadline;
use crate::gossip::handshake::duplicate_identity::SameId;
use crate::gossip::handshake::{HelloSender, LinkChoice, RemotePeer, Turn, best_link, find_duplicate_identity, turn};
use crate::gossip::io::{HostName, LinkId, NodeEvent, Output};
use crate::gossip::links::{Dialled, Link, Role};
use crate::gossip::membership::dial_policy::CloseKind;
use crate::gossip::node::Node;
use crate::gossip::node::link_teardown::DUPLICATE_EXPIRY;
use crate::gossip::{anti_entropy, liveness};
use crate::ids::PeerId;
use crate::wire::peer::{Hello, PeerMessage, Purpose};

impl Node {
    /// Registers a new connection and starts the handshake. `dialled` is `None` for an inbound connection.
    pub(super) fn link_up(&mut self, id: LinkId, remote: SocketAddr, dialled: Option<SocketAddr>) {
        if let Some(addr) = dialled.filter(|addr| self.legacy_peers.is_dialling(addr)) {
            return self.expect_legacy_peer(id, addr);
        }
        let dialled = dialled.map(|addr| Dialled { addr, purpose: self.membership.contacts.purpose(&addr) });
        let at_limit = self.rt.links.are_too_many(remote);
        self.rt.links.open(id, remote, dialled, self.rt.now);
        self.liveness.opened(&mut self.rt);
        if self.rt.leaving {
            return self.disconnect(id, Reason::Leaving, CloseKind::Left);
        }
        if at_limit && dialled.is_none() {
            return self.refuse(id, Reason::TooManyLinks);
        }
        let fleet = self.affiliation.as_ref().map(|it| it.features(self.introduction(id)));
        self.handshake.send_hello(id, fleet.unwrap_or_default(), &mut self.rt);
    }

    /// Registers an outbound connection to a presumed legacy peer, which must send the first line.
    fn expect_legacy_peer(&mut self, id: LinkId, addr: SocketAddr) {
        self.rt.links.open(id, addr, None, self.rt.now);
        self.rt.links.identify(id, Role::Expected { addr });
        self.liveness.opened(&mut self.rt);
        if self.rt.leaving {
            self.close(id, Reason::Leaving);
        }
    }

    /// Registers an inbound connection from a legacy peer or bridge, which never reads from it.
    pub(super) fn legacy_link_up(&mut self, id: LinkId, remote: SocketAddr) {
        let at_limit = self.rt.links.are_too_many(remote);
        self.rt.links.open(id, remote, None, self.rt.now);
        self.rt.links.identify(id, Role::Original { dialled: None });
        self.liveness.opened_by_original(&mut self.rt);
        if self.rt.leaving {
            self.close(id, Reason::Leaving);
        } else if at_limit {
            self.refuse(id, Reason::TooManyLinks);
        }
    }

    pub(super) fn dial_failed(&mut self, addr: SocketAddr, reason: String) {
        self.claim.end_probe(addr);
        self.membership.contacts.not_taken(Some(addr), &Reason::Lost(reason), &mut self.rt);
        if self.legacy_peers.is_dialling(&addr) {
            return self.legacy_peers.lost(addr, None, self.rt.now, &mut self.rt.rng);
        }
        self.membership.contacts.dial_failed(addr, &mut self.rt);
    }

    /// Registers a connection made through a seed host name, or closes it if the resolved address is already in use.
    pub(super) fn on_host_connected(&mut self, name: &HostName, link: LinkId, addr: SocketAddr) {
        if self.membership.contacts.name_reached(name, addr, &self.legacy_peers, &mut self.rt) {
            self.link_up(link, addr, Some(addr));
        } else {
            self.rt.push(Output::Close { link });
        }
    }

    pub(super) fn on_hello(&mut self, id: LinkId, hello: &Hello) {
        if let Some(addr) = self.rt.links.get(id).and_then(Link::dialled_addr) {
            self.claim.end_probe(addr);
        }
        match self.handshake.greeted(id, hello, &mut self.rt) {
            None => {}
            Some(HelloSender::Unfit(reason)) => self.refuse(id, reason),
            Some(HelloSender::Client) => self.rt.links.identify(id, Role::Client),
            Some(HelloSender::Myself { who, addr }) => self.on_own_id(id, who, addr),
            Some(HelloSender::Peer(sender)) => self.on_peer_hello(id, hello, sender),
        }
    }

    /// Handles a `Hello` with this node's own ID: either a self-connection or a duplicate identity.
    fn on_own_id(&mut self, id: LinkId, who: SameId, addr: SocketAddr) {
        let dialled = self.rt.links.get(id).and_then(Link::dialled_addr);
        let addr = dialled.unwrap_or(addr);
        match who {
            SameId::Itself => {
                self.disconnect(id, Reason::Myself, CloseKind::Peacefully);
                if let Some(dialled) = dialled {
                    self.membership.contacts.is_own(dialled);
                }
            }
            SameId::Older => {
                self.rt.event(NodeEvent::Twin { addr, stays_out: true });
                self.disconnect(id, Reason::IsYounger, CloseKind::Peacefully);
                self.enter_standby(addr);
            }
            SameId::Younger => {
                self.rt.event(NodeEvent::Twin { addr, stays_out: false });
                // Even a clone that published nothing gave its address to the peers that it linked to.
                if self.claim.outrank_rivals() || !self.rt.deadlines.is_set(Deadline::Twin) {
                    self.census.neighbours_changed(self.rt.now, &mut self.rt.rng);
                }
                self.rt.deadlines.set(Deadline::Twin, self.rt.now + DUPLICATE_EXPIRY);
                self.disconnect(id, Reason::Younger, CloseKind::Left);
            }
        }
    }

    /// Handles another peer's `Hello`: resolves duplicate identities and links, then proceeds to admission.
    fn on_peer_hello(&mut self, id: LinkId, hello: &Hello, sender: RemotePeer) {
        let RemotePeer { peer, addr, purpose, .. } = sender;
        if !self.check_fleet(id, hello, addr) {
            return;
        }

        if self.legacy_peers.forget(&addr) {
            self.membership.contacts.pin(addr, &mut self.rt);
        }
        if let Some((existing, at)) = find_duplicate_identity(sender, self.liveness.longest_silence(), &mut self.rt) {
            liveness::probe(existing, &mut self.rt);
            return self.disconnect_with(id, Reason::Twin(at), CloseKind::Peacefully, vec![at]);
        }
        if !self.deduplicate_link(id, peer, addr) {
            return;
        }
        let dialled = self.rt.links.get(id).and_then(|link| link.dialled);
        match turn(dialled, purpose) {
            Turn::Theirs => self.rt.links.identify(id, Role::Asked { peer, addr }),
            Turn::Mine => self.on_neighbour_request(id, peer, addr, purpose),
            Turn::Nobodys => self.refuse(id, Reason::UnexpectedPurpose),
        }
    }

    /// If there are two links to `peer`, closes one. Returns whether the new link is kept.
    fn deduplicate_link(&mut self, id: LinkId, peer: PeerId, addr: SocketAddr) -> bool {
        match best_link(id, peer, self.rt.me.peer, &self.rt.links) {
            LinkChoice::Only => true,
            LinkChoice::NewFor(existing) => {
                self.disconnect(existing, Reason::AnotherLink, CloseKind::Peacefully);
                true
            }
            LinkChoice::Old(existing) => {
                // The peer may have dialled because it lost the existing link, for example to an address change.
                liveness::probe(existing, &mut self.rt);
                let dialled = self.rt.links.get(id).and_then(Link::dialled_addr);
                self.disconnect(id, Reason::AnotherLink, CloseKind::Peacefully);
                self.membership.contacts.is_also_at(existing, [Some(addr), dialled], &mut self.rt);
                false
            }
        }
    }

    /// Accepts or rejects a peer's request to enter the active view.
    fn on_neighbour_request(&mut self, id: LinkId, peer: PeerId, addr: SocketAddr, purpose: Purpose) {
        if !self.membership.takes(purpose, peer, &self.census, &self.rt) {
            self.rt.links.identify(id, Role::Asked { peer, addr });
            self.membership.contacts.learn(vec![addr], &self.legacy_peers, &mut self.rt);
            return self.disconnect(id, Reason::Full, CloseKind::Peacefully);
        }
        let others = self.membership.others_for_neighbour(&mut self.rt);
        self.rt.send(vec![id], PeerMessage::Welcome { others });
        self.neighbour_up(id, peer, addr);
        self.evict_excess_neighbours(id, purpose);
        if purpose == Purpose::Join {
            self.membership.announce_newcomer(id, addr, &mut self.rt);
        }
    }

    /// Handles `Welcome`: the remote peer has accepted this node as a neighbour.
    pub(super) fn on_welcome(&mut self, id: LinkId, peer: PeerId, addr: SocketAddr, others: Vec<SocketAddr>) {
        let purpose = self.rt.links.get(id).and_then(Link::purpose);
        self.neighbour_up(id, peer, addr);
        self.evict_excess_neighbours(id, purpose.unwrap_or(Purpose::Neighbour));
        self.membership.contacts.learn(others, &self.legacy_peers, &mut self.rt);
        if purpose == Some(Purpose::Join) {
            self.membership.contacts.await_walks(self.rt.now, &mut self.rt);
        }
    }

    fn neighbour_up(&mut self, id: LinkId, peer: PeerId, addr: SocketAddr) {
        let rt = &mut self.rt;
        rt.links.identify(id, Role::Neighbour { peer, addr });
        self.membership.linked(id, rt);
        self.tree.linked(id);
        self.census.neighbours_changed(rt.now, &mut rt.rng);
        // Measure the round-trip time now, because timeouts depend on it.
        liveness::probe(id, rt);
        if rt.links.get(id).is_some_and(|link| link.dialled.is_some()) {
            self.anti_entropy.compare_with(id, self.updates.trusted(), rt);
            anti_entropy::reconcile_census(id, &self.census, rt);
        }
    }

    fn evict_excess_neighbours(&mut self, newcomer: LinkId, purpose: Purpose) {
        while let Some(evicted) = self.membership.whom_to_drop((newcomer, purpose), &self.tree, &mut self.rt) {
            self.disconnect(evicted, Reason::MakingRoom, CloseKind::Peacefully);
        }
    }

    /// Handles `Goodbye`: closes the link and learns the alternative contacts in `others`.
    pub(super) fn on_goodbye(&mut self, id: LinkId, reason: Reason, leaving: bool, others: Vec<SocketAddr>) {
        let joined = self.rt.links.get(id).filter(|link| link.purpose() == Some(Purpose::Join));
        let joined = joined.filter(|link| matches!(link.role, Role::Neighbour { .. })).map(|link| link.opened);
        self.rt.push(Output::Close { link: id });
        self.drop_link(id, reason, if leaving { CloseKind::Left } else { CloseKind::Peacefully });
        self.membership.contacts.learn(others, &self.legacy_peers, &mut self.rt);
        if let Some(joined) = joined {
            self.membership.contacts.await_walks(joined, &mut self.rt);
        }
    }
}
