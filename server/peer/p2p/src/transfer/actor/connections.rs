//! Opens, deduplicates and closes the actor's transfer connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shared::content::fetch::Fetcher;
use shared::content::io::{Input, SourceFault, SourceId};
use shared::ids::PeerId;
use shared::wire::content::{ContentMessage, HAS_LARGE_WINDOW, IS_STORE};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::debug;

use crate::transfer::MAX_INBOUND_CONNECTIONS;
use crate::transfer::actor::Actor;
use crate::transfer::events::ContentEvent;
use crate::transfer::session::{Link, Role};

/// Idle time after which unused outgoing connections are closed.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// Two connections to one peer that open within this time count as simultaneous dials.
const SIMULTANEOUS_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Connections {
    pub(super) inbound_permits: Arc<Semaphore>,
    last_source: u64,
    /// When a download was last pending.
    pub(super) busy_at: Instant,
    /// The main connections beside which extra ones have been dialled since the downloads began, and when.
    pub(super) widened: BTreeMap<SourceId, Instant>,
    pub(super) next_widening_at: Instant,
}

impl Connections {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            inbound_permits: Arc::new(Semaphore::new(MAX_INBOUND_CONNECTIONS)),
            last_source: 0,
            busy_at: now,
            widened: BTreeMap::new(),
            next_widening_at: now,
        }
    }
}

impl Actor {
    pub(super) fn next_source(&mut self) -> SourceId {
        self.connections.last_source += 1;
        SourceId(self.connections.last_source)
    }

    pub(super) fn dial(&mut self, peer: PeerId, addr: SocketAddr) {
        let source = self.next_source();
        debug!(%peer, %addr, "opening a transfer connection");
        self.tasks.spawn(self.context.clone().dial(source, peer, addr, Role::Main, self.contacts.has_failed(peer)));
    }

    pub(super) fn send(&mut self, source: SourceId, message: ContentMessage) {
        if self.is_restricted(source, &message) {
            return;
        }
        let now = self.clock();
        if let Some(link) = self.links.get_mut(&source) {
            link.send_tracked(message, now);
        }
    }

    pub(super) fn mark_alive(&mut self, source: SourceId, message: Option<&ContentMessage>) {
        if let Some(link) = self.links.get_mut(&source) {
            link.liveness.received(message);
        }
    }

    pub(super) fn on_neighbour_changed(&mut self, peer: PeerId, addr: Option<SocketAddr>) {
        self.contacts.set_neighbour(peer, addr);
        if let Some(link) = self.links.values_mut().find(|link| link.is_main_to(peer)) {
            link.liveness.suspect();
        }
    }

    /// Closes the connections that have stopped responding, so that their peers are dialled again.
    pub(super) fn close_dead(&mut self) {
        let now = self.clock();
        for link in
            self.links.values_mut().filter(|link| link.dialled.is_some() || self.contacts.is_neighbour(link.peer))
        {
            link.liveness.mark_as_peer();
        }
        let dead = self.links.iter().filter(|(_, link)| link.liveness.is_dead(now));
        for (source, peer) in dead.map(|(source, link)| (*source, link.peer)).collect::<Vec<_>>() {
            self.drop_source(source, peer, SourceFault::Silent);
            self.feed(Input::SourceDown { source });
        }
    }

    /// Registers a connection. After simultaneous dials, both sides keep the one dialled by the smaller ID. Otherwise
    /// the newer of two connections wins, because a peer dials only when it has lost the older one.
    pub(super) fn on_connected(&mut self, source: SourceId, link: Link) {
        let peer = link.peer;
        debug!(%peer, role = ?link.role, "transfer connection opened");
        if link.role == Role::Extra {
            return self.on_extra_connected(source, link);
        }

        self.contacts.reached(peer, link.dialled.is_some());
        let dialler = |link: &Link| if link.dialled.is_some() { self.me } else { link.peer };
        let replaces =
            |old: &Link| dialler(&link) <= dialler(old) || old.opened_at + SIMULTANEOUS_WITHIN < link.opened_at;
        let other = self.links.iter().find(|(_, other)| other.is_main_to(peer));
        if let Some((other, is_better)) = other.map(|(other, old)| (*other, replaces(old))) {
            if !is_better {
                return link.close("duplicate connection");
            }
            self.close(other, "duplicate connection");
        }
        self.links.insert(source, link);
        self.feed(Input::SourceUp { source, peer });
    }

    pub(super) fn on_features(&mut self, source: SourceId, bits: u32) {
        if let Some(link) = self.links.get_mut(&source) {
            link.announce_features();
            link.remote_features = bits;
        }
        if bits & HAS_LARGE_WINDOW != 0 {
            self.fetcher.allow_large_window(source);
        }
        if bits & IS_STORE != 0 {
            self.feed(Input::IsStore { source });
        }
        if self.is_nearby(bits) {
            self.drive(|fetcher, now| fetcher.mark_as_nearby(now, source));
        }
        self.request_plan();
    }

    pub(super) fn close(&mut self, source: SourceId, reason: &str) {
        if let Some(link) = self.links.remove(&source) {
            link.close(reason);
            self.announcer.closed(source);
            self.feed(Input::SourceDown { source });
        }
    }

    /// Closes outgoing connections that neither side is using.
    pub(super) fn close_idle(&mut self, now: Instant) {
        if now < self.connections.busy_at + IDLE_TIMEOUT {
            return;
        }
        let idle = self
            .links
            .iter()
            .filter(|(source, link)| link.dialled.is_some() && !self.announcer.is_interested(**source));
        for source in idle.map(|(source, _)| *source).collect::<Vec<_>>() {
            self.close(source, "no downloads pending");
        }
    }

    /// Disconnects a source that the fetcher has dropped.
    pub(super) fn drop_source(&mut self, source: SourceId, peer: PeerId, fault: SourceFault) {
        self.record_fault(peer, &fault.to_string());
        self.contacts.lost(peer, fault.to_string(), &mut self.rng);
        if let Some(link) = self.links.remove(&source) {
            link.close(&fault.to_string());
        }
        self.announcer.closed(source);
        self.request_plan();
        self.report(ContentEvent::Left { peer, fault });
    }
}

/// Whether a peer should not be dialled, because it is already connected or the fetcher avoids it.
pub(super) fn is_excluded(links: &BTreeMap<SourceId, Link>, fetcher: &Fetcher, peer: PeerId) -> bool {
    links.values().any(|link| link.is_main_to(peer)) || fetcher.avoids(peer)
}
