//! One peer's protocol state machine. Call `handle(now, input)`, drain `poll_output()`, then sleep until `next_wake()`.
//!
//! The node dispatches inputs to its components and coordinates them. The components share a [`Runtime`].

use std::net::SocketAddr;
use std::time::Duration;

use crate::gossip::address_scope;
use crate::gossip::affiliation::Affiliation;
use crate::gossip::anti_entropy::{AntiEntropy, Sets};
use crate::gossip::broadcast_cache::Pushed;
use crate::gossip::catalogue::Catalogue;
use crate::gossip::census::Census;
use crate::gossip::close_reason::{Reason, Refusal};
use crate::gossip::config::Config;
use crate::gossip::deadlines::Deadline;
use crate::gossip::handshake::Handshake;
use crate::gossip::io::{Identity, Input, LinkId, NodeEvent, Output};
use crate::gossip::legacy_peers::LegacyPeers;
use crate::gossip::links::{Admission, Role};
use crate::gossip::liveness::{self, Liveness};
use crate::gossip::membership::Membership;
use crate::gossip::membership::dial_policy::CloseKind;
use crate::gossip::plumtree::Tree;
use crate::gossip::record_claim::RecordClaim;
use crate::gossip::runtime::Runtime;
use crate::gossip::stats::Stats;
use crate::gossip::updates::{self, Incoming, UpdateOutcome, Updates};
use crate::ids::PeerId;
use crate::time::Instant;
use crate::wire::peer::{Payload, PeerMessage};

mod catch_up;
mod dissemination;
mod fleets;
mod legacy_input;
mod link_setup;
mod link_teardown;
mod signed_updates;

/// Maximum outputs that one batch of messages may cause before its link is closed. Twice the size of the largest graft
/// response.
const MAX_OUTPUTS: usize = 16_384;

#[derive(Debug)]
pub struct Node {
    rt: Runtime,
    handshake: Handshake,
    /// `None` in a cluster, whose certificates keep other fleets out.
    affiliation: Option<Affiliation>,
    refused_fleet: Option<SocketAddr>,
    membership: Membership,
    liveness: Liveness,
    tree: Tree,
    updates: Updates,
    anti_entropy: AntiEntropy,
    census: Census,
    claim: RecordClaim,
    legacy_peers: LegacyPeers,
    accepts_legacy_peers: bool,
    /// While this node is on standby, the address of the older peer with the same ID.
    older_duplicate: Option<SocketAddr>,
    /// Counters that the node updates directly. [`Node::stats`] adds those of its components.
    stats: Stats,
    wake_at: Instant,
}

impl Node {
    /// Creates a node with a restored `catalogue` and no known peers. `seed` initialises its random number generator.
    pub fn new(me: Identity, config: Config, catalogue: Catalogue, seed: u64, now: Instant) -> Self {
        let mut rt = Runtime::new(me, &config, seed, now);
        Self {
            liveness: Liveness::new(config.liveness, &mut rt),
            legacy_peers: LegacyPeers::new(config.views.redial_lost),
            membership: Membership::new(config.views, &mut rt),
            handshake: Handshake::new(config.cluster),
            tree: Tree::new(rt.life.source, config.broadcast),
            updates: Updates::new(config.limits, config.reconcile_after, catalogue),
            anti_entropy: AntiEntropy::new(config.reconcile_after, config.reconcile_pause),
            census: Census::new(config.census),
            claim: RecordClaim::new(rt.life.started),
            accepts_legacy_peers: config.original,
            affiliation: None,
            refused_fleet: None,
            older_duplicate: None,
            stats: Stats::default(),
            wake_at: now,
            rt,
        }
    }

    /// Processes one input. The caller must drain [`Node::poll_output`] before the next call.
    pub fn handle(&mut self, now: Instant, input: Input) {
        debug_assert!(self.rt.waiting() == 0, "the driver must drain all outputs after each input");
        self.rt.now = now;
        self.liveness.woken(self.wake_at, &mut self.rt);
        match input {
            Input::Wake => {}
            Input::Measure => liveness::measure(&mut self.rt),
            Input::LinkUp { link, remote, dialled } => self.link_up(link, remote, dialled),
            Input::DialFailed { addr, reason } => self.dial_failed(addr, reason),
            Input::NameReached { name, link, addr } => self.on_host_connected(&name, link, addr),
            Input::NameFailed { name, reason } => self.membership.contacts.name_failed(&name, reason, &mut self.rt),
            Input::OriginalUp { link, remote } => self.legacy_link_up(link, remote),
            Input::Brought { remote, lines } => self.on_unlinked_lines(remote, lines),
            Input::TurnedAway { remote, reason } => self.report_violation(remote, Reason::Unreadable(reason)),
            Input::LinkDown { link, reason } => self.drop_link(link, Reason::Lost(reason), CloseKind::Broken),
            Input::Unreadable { link, reason } => self.on_malformed_input(link, Reason::Unreadable(reason)),
            Input::Messages { link, messages } => {
                self.prefetch_entries(&messages);
                for message in messages {
                    self.on_message(link, message);
                }
            }
            Input::Lines { link, lines } => self.on_lines(link, lines),
            Input::Recall { addrs } => self.membership.contacts.recall(&addrs, &mut self.rt),
            Input::Contact { addr } => self.add_seed(addr),
            Input::Name { name } => self.membership.contacts.host_named(name, &mut self.rt),
            Input::Publish { update } => {
                self.publish(Incoming::unsigned(&update, None));
            }
            Input::PublishSigned { signed } => {
                self.publish(Incoming::signed(&signed, None));
            }
            Input::RequireSignatures { verifier } => self.require_signatures(verifier),
            Input::Persisted { seq } => self.updates.on_persisted(seq, &mut self.rt),
            Input::Congested { link } => self.on_congested(link),
            Input::Drained { link } => self.on_drained(link),
            Input::Clock { wall_ms } => self.rt.set_wall(wall_ms),
            Input::CompareCatalogues => self.compare_catalogues(),
            Input::Leave => self.leave(),
        }
        self.tick();
        self.wake_at = self.rt.deadlines.next(self.rt.leaving).unwrap_or(now);
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        self.rt.poll_output()
    }

    /// Returns when the driver must send [`Input::Wake`] if no other input arrives.
    pub fn next_wake(&self) -> Instant {
        self.wake_at
    }

    pub fn catalogue(&self) -> &Catalogue {
        self.updates.catalogue()
    }

    pub fn census(&self) -> &Census {
        &self.census
    }

    /// Returns the IDs of the peers in the active view.
    pub fn neighbours(&self) -> impl Iterator<Item = PeerId> {
        self.rt.links.neighbours().map(|neighbour| neighbour.peer)
    }

    /// Returns the address at which this node reached `peer`, if it dialled their link.
    pub fn dialled_addr(&self, peer: PeerId) -> Option<SocketAddr> {
        self.rt.links.get(self.rt.links.with(peer)?)?.dialled_addr()
    }

    /// Returns each neighbour's ID, its round-trip time if measured, and whether its link uses eager push.
    pub fn active_view(&self) -> impl Iterator<Item = (PeerId, Option<Duration>, bool)> {
        self.rt.links.neighbours().map(|neighbour| {
            let round_trip = self.rt.links.get(neighbour.link).and_then(|link| link.detector.round_trip());
            (neighbour.peer, round_trip, self.eager().any(|link| link == neighbour.link))
        })
    }

    /// Returns the links on which this node eagerly pushes broadcasts.
    pub(crate) fn eager(&self) -> impl Iterator<Item = LinkId> {
        self.tree.eager()
    }

    /// Returns all addresses in the address book.
    pub fn known(&self) -> impl Iterator<Item = SocketAddr> {
        self.membership.contacts.book().addrs()
    }

    /// Returns the counters accumulated since the node started.
    pub fn stats(&self) -> Stats {
        Stats {
            applied: self.updates.applied(),
            received: self.updates.received(),
            rejected: self.updates.rejected().clone(),
            duplicates: self.tree.duplicates,
            not_understood: self.legacy_peers.lines_not_understood(),
            ..self.stats.clone()
        }
    }

    /// Fires expired timers and flushes pending work. Runs after every input.
    fn tick(&mut self) {
        let (now, mut previous) = (self.rt.now, None);
        while let Some(deadline) = self.rt.deadlines.due_after(previous, now) {
            self.on_timer(deadline);
            previous = Some(deadline);
        }
        self.maintain_census();
        let known = |rt: &Runtime| {
            let neighbours = rt.links.neighbours().map(|neighbour| neighbour.addr);
            neighbours.chain(self.membership.contacts.book().passive_view()).collect()
        };
        self.legacy_peers.tend(known, self.updates.trusted(), &mut self.rt);
        self.tree.tick(now, self.liveness.slowness(now), &mut self.rt.rng);
        self.flush_tree();
        let deadlines = &mut self.rt.deadlines;
        deadlines.put(Deadline::Originals, self.legacy_peers.next_wake());
        deadlines.put(Deadline::Tree, self.tree.next_wake());
    }

    fn on_timer(&mut self, deadline: Deadline) {
        match deadline {
            Deadline::Links => {
                self.check_links();
                // Closing a link can change the heartbeat partner, whose ping must then be scheduled.
                if self.rt.deadlines.is_due(Deadline::Links, self.rt.now) {
                    self.check_links();
                }
            }
            Deadline::Return => self.try_rejoin(),
            Deadline::Seek => self.membership.contacts.seek(&self.legacy_peers, &mut self.rt),
            Deadline::Probe => self.membership.contacts.probe(&self.census, &self.legacy_peers, &mut self.rt),
            Deadline::Shuffle => self.membership.shuffle(&mut self.rt),
            Deadline::Clocks => updates::clear_clock_skew(&mut self.rt),
            Deadline::Twin => self.clear_duplicate_identity(),
            Deadline::Alone => self.membership.tell_that_i_am_alone(&mut self.rt),
            // `tick` handles these after every input, because any input can make them due.
            Deadline::Record | Deadline::Originals | Deadline::Tree => {}
        }
    }

    /// Sends due pings, closes dead links and starts deferred reconciliations.
    fn check_links(&mut self) {
        let report = self.liveness.check(self.updates.trusted().total(), &mut self.rt);
        for peer in report.suspects {
            self.tree.publish(Payload::Suspect(peer.into()), self.rt.now, &mut self.rt.rng);
        }
        let is_neighbour = |id: LinkId| self.rt.links.neighbours().any(|neighbour| neighbour.link == id);
        if report.dead.iter().any(|(id, _)| is_neighbour(*id)) {
            // If this node's own address has changed, its other links are dead too.
            for id in self.rt.links.neighbour_links() {
                liveness::probe(id, &mut self.rt);
            }
        }
        for (id, reason) in report.dead {
            self.disconnect(id, reason, CloseKind::Broken);
        }
        let sets = Sets { catalogue: self.updates.trusted(), census: &self.census };
        self.anti_entropy.tick(sets, &mut self.rt);
    }

    fn add_seed(&mut self, addr: SocketAddr) {
        if self.legacy_peers.knows(&addr) {
            self.legacy_peers.learn(addr, true, self.rt.now);
        } else {
            self.membership.contacts.named(addr, &mut self.rt);
        }
    }

    /// Probes an update's origin peer if it is not in the census, so that it joins the overlay and peers can fetch its
    /// blobs.
    fn probe_origin(&mut self, origin: PeerId, addr: SocketAddr) {
        if self.census.of(origin).is_none() && self.membership.contacts.book().is_dialable(&addr) {
            self.membership.contacts.look_up(addr, &self.legacy_peers, &mut self.rt);
        }
    }

    /// Suspends broadcasts on a link whose send queue is full.
    fn on_congested(&mut self, link: LinkId) {
        self.tree.congested(link);
        self.legacy_peers.congested(link);
        if let Some(Role::Neighbour { peer, .. }) = self.rt.links.get(link).map(|link| link.role) {
            self.rt.event(NodeEvent::Slow { peer });
        }
    }

    /// Resumes sending on a link after congestion and resynchronises the remote peer.
    fn on_drained(&mut self, link: LinkId) {
        match self.rt.links.get(link).map(|link| link.role) {
            Some(Role::Original { .. }) => self.legacy_peers.drained(link, self.rt.now),
            Some(Role::Neighbour { peer, .. }) => {
                let withheld = self.tree.drained(link);
                self.rt.event(NodeEvent::KeepsUp { peer, withheld });
                self.anti_entropy.compare_with(link, self.updates.trusted(), &mut self.rt);
            }
            Some(Role::Stranger | Role::Asked { .. } | Role::Client | Role::Expected { .. }) | None => {}
        }
    }

    fn on_message(&mut self, id: LinkId, message: PeerMessage) {
        match self.rt.links.heard(id, self.rt.now) {
            Admission::Closed => {}
            Admission::TooMany => self.refuse(id, Reason::TooManyMessages),
            Admission::Admitted if self.rt.waiting() + self.tree.outgoing_count() > MAX_OUTPUTS => {
                self.refuse(id, Reason::TooMuchAsked);
            }
            Admission::Admitted => self.dispatch_message(id, message),
        }
    }

    fn dispatch_message(&mut self, id: LinkId, mut message: PeerMessage) {
        let Some((role, remote)) = self.rt.links.get(id).map(|link| (link.role, link.remote)) else { return };
        message.relocate(|addr| address_scope::resolve_advertised(addr, remote));
        let sets = Sets { catalogue: self.updates.trusted(), census: &self.census };
        match (role, message) {
            (Role::Expected { .. }, _) => self.close(id, Reason::NotAnOriginal),
            // The driver delivers legacy traffic as `Input::Lines`.
            (Role::Original { .. }, _) => {}
            (_, PeerMessage::Goodbye { reason, leaving, others }) => {
                self.on_goodbye(id, Reason::told(reason), leaving, others);
            }
            (Role::Stranger, PeerMessage::Hello(hello)) => self.on_hello(id, &hello),
            (Role::Stranger, _) => self.refuse(id, Reason::BeforeHello),
            (_, PeerMessage::Hello(_)) => self.refuse(id, Reason::SecondHello),
            (_, PeerMessage::Unknown { .. }) => self.stats.unknown += 1,
            // Handled by the driver.
            (_, PeerMessage::Revocations(_)) => {}
            (Role::Asked { peer, addr }, PeerMessage::Welcome { others }) => self.on_welcome(id, peer, addr, others),
            (_, PeerMessage::Ping { nonce, catalogue, partner }) => {
                liveness::on_ping(id, nonce, partner, sets.catalogue.total(), &mut self.rt);
                self.anti_entropy.compare_sums(id, catalogue, sets.catalogue, &mut self.rt);
            }
            (_, PeerMessage::Pong { nonce, catalogue, partner }) => {
                if let Some(wait) = liveness::on_pong(id, nonce, partner, &mut self.rt) {
                    self.tree.measured(id, wait);
                }
                self.anti_entropy.compare_sums(id, catalogue, sets.catalogue, &mut self.rt);
            }
            (_, PeerMessage::Submit { request, update, content_at }) => {
                self.on_submit(id, remote, request, Incoming::unsigned(&update, Some(id)), content_at);
            }
            (_, PeerMessage::SignedSubmit { request, signed, content_at }) => {
                self.on_submit(id, remote, request, Incoming::signed(&signed, Some(id)), content_at);
            }
            (_, PeerMessage::Reconcile(set, claims)) => self.on_claims(id, set, &claims),
            (_, PeerMessage::Request(set, wanted)) => self.on_request(id, set, &wanted),
            (Role::Neighbour { peer, .. }, message) => self.on_neighbour_message(id, peer, message),
            // Ignore messages that were in flight when the link was closed or rejected.
            (Role::Asked { .. }, _) => {}
            (Role::Client, message) if message.is_answer() => {}
            (Role::Client, _) => self.refuse(id, Reason::NoNeighbour),
        }
    }

    fn on_submit(
        &mut self,
        id: LinkId,
        remote: SocketAddr,
        request: u64,
        incoming: Incoming<'_>,
        content_at: Option<SocketAddr>,
    ) {
        // An update accepted now would not spread if this node returned to standby.
        let outcome = match self.older_duplicate {
            Some(_) => self.updates.reject(incoming.update, Refusal::StandsBy, &mut self.rt),
            None => self.publish(incoming),
        };
        if let Some(addr) = content_at.filter(|addr| !addr.ip().is_loopback() || remote.ip().is_loopback())
            && !matches!(outcome, UpdateOutcome::Refused(_))
        {
            self.probe_origin(incoming.update.origin, addr);
        }
        self.updates.submitted(id, request, outcome, &mut self.rt);
    }

    fn on_neighbour_message(&mut self, id: LinkId, peer: PeerId, message: PeerMessage) {
        let (legacy_peers, now) = (&self.legacy_peers, self.rt.now);
        match message {
            PeerMessage::Broadcast { id: name, hops, payload } => {
                self.on_broadcast(id, peer, name, Pushed { hops, payload });
            }
            PeerMessage::IHave(announced) => self.tree.announced(id, &announced, now, &mut self.rt.rng),
            PeerMessage::Graft(wanted) => {
                if !self.tree.grafted(id, &wanted, now) {
                    self.anti_entropy.compare_with(id, self.updates.trusted(), &mut self.rt);
                }
            }
            PeerMessage::Prune => self.tree.pruned(id, now),
            PeerMessage::ForwardJoin { addr, ttl } => {
                self.membership.forward_join(id, (addr, ttl), legacy_peers, &mut self.rt);
            }
            PeerMessage::Shuffle { walk, ttl, addrs } => {
                self.membership.shuffled(id, (walk, ttl), addrs, legacy_peers, &mut self.rt);
            }
            PeerMessage::ShuffleReply { walk, addrs } => {
                self.membership.shuffle_replied(walk, addrs, legacy_peers, &mut self.rt);
            }
            PeerMessage::State { entries, rest } => {
                self.on_catalogue_page(
                    id,
                    peer,
                    entries.iter().map(|update| Incoming::unsigned(update, Some(id))),
                    rest,
                );
            }
            PeerMessage::SignedState { entries, rest } => {
                self.on_catalogue_page(id, peer, entries.iter().map(|signed| Incoming::signed(signed, Some(id))), rest);
            }
            PeerMessage::Records { entries, rest } => self.on_census_page(id, &entries, rest),
            // Simultaneous dials can cause a second `Welcome`. The rest are handled by the caller or meant for clients.
            PeerMessage::Welcome { .. }
            | PeerMessage::Revocations(_)
            | PeerMessage::Hello(_)
            | PeerMessage::Goodbye { .. }
            | PeerMessage::Ping { .. }
            | PeerMessage::Pong { .. }
            | PeerMessage::Reconcile(..)
            | PeerMessage::Request(..)
            | PeerMessage::Submit { .. }
            | PeerMessage::SignedSubmit { .. }
            | PeerMessage::Accepted { .. }
            | PeerMessage::Refused { .. }
            | PeerMessage::Deferred { .. }
            | PeerMessage::Unknown { .. } => {}
        }
    }
}
