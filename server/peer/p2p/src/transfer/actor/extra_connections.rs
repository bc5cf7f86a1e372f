//! Opens further connections to a distant source while they help, and admits those of other peers.

use std::time::Duration;

use grapevine_net::dial::HostPort;
use shared::content::fetch::Parallelism;
use shared::content::io::{Input, SourceId};
use shared::ids::PeerId;
use shared::wire::content::{ACCEPTS_EXTRA_CONNECTIONS, MAX_EXTRA_CONNECTIONS};
use tokio::time::Instant;
use tracing::debug;

use crate::transfer::MAX_INBOUND_CONNECTIONS;
use crate::transfer::actor::Actor;
use crate::transfer::session::{Link, Role};

/// A download's events wake the actor more often than this.
const INTERVAL: Duration = Duration::from_millis(50);
/// More distant sources than this fill a link with their main connections.
const MAX_WIDENED_SOURCES: usize = 2;
/// A source that has no extra connection this long after the dials leaves its place to another.
const DIAL_TIME: Duration = Duration::from_secs(2);

impl Actor {
    pub(super) fn adjust_extra_connections(&mut self, now: Instant) {
        if now < self.connections.next_widening_at {
            return;
        }
        self.connections.next_widening_at = now + INTERVAL;

        let is_idle = self.fetcher.is_idle();
        let own = self.links.iter().filter(|(_, link)| link.role == Role::Extra && link.dialled.is_some());
        let useless = own.filter(|(_, link)| is_idle || self.fetcher.parallelism(link.peer) == Parallelism::Useless);
        for source in useless.map(|(source, _)| *source).collect::<Vec<_>>() {
            self.close(source, "one connection is enough");
        }

        // Each main connection gets one attempt, or a link that is too slow would be tried again and again.
        self.connections.widened.retain(|source, _| !is_idle && self.links.contains_key(source));
        let is_wide = |(source, dialled_at): &(&SourceId, &Instant)| {
            now < **dialled_at + DIAL_TIME
                || self.links.get(source).is_some_and(|link| self.count_extra(link.peer, true) > 0)
        };
        if !is_idle && self.connections.widened.iter().filter(is_wide).count() < MAX_WIDENED_SOURCES {
            self.widen_one(now);
        }
    }

    fn widen_one(&mut self, now: Instant) {
        let mut candidates = self.links.iter().filter(|(source, link)| {
            link.role == Role::Main
                && link.remote_features & ACCEPTS_EXTRA_CONNECTIONS != 0
                && !self.connections.widened.contains_key(source)
                && self.fetcher.parallelism(link.peer) == Parallelism::MayHelp
        });
        let Some((source, link)) = candidates.next() else { return };
        self.connections.widened.insert(*source, now);

        let peer = link.peer;
        let Some(addr) =
            link.dialled.or_else(|| self.contacts.addr(peer)).filter(|addr| !HostPort::from(*addr).is_localhost())
        else {
            return;
        };
        debug!(%peer, %addr, "opening extra transfer connections");
        for _ in self.count_extra(peer, true)..MAX_EXTRA_CONNECTIONS {
            let source = self.next_source();
            self.tasks.spawn(self.context.clone().dial(source, peer, addr, Role::Extra, false));
        }
    }

    /// Extra connections leave half of the inbound ones to the peers that have none yet.
    pub(super) fn on_extra_connected(&mut self, source: SourceId, link: Link) {
        let peer = link.peer;
        let is_own = link.dialled.is_some();
        let is_crowded = !is_own && self.connections.inbound_permits.available_permits() < MAX_INBOUND_CONNECTIONS / 2;
        if is_crowded || self.count_extra(peer, is_own) >= MAX_EXTRA_CONNECTIONS {
            return link.close("too many connections");
        }

        self.links.insert(source, link);
        if is_own {
            self.feed(Input::SourceUp { source, peer });
        }
    }

    fn count_extra(&self, peer: PeerId, is_own: bool) -> usize {
        let extra = self.links.values().filter(|link| link.peer == peer && link.role == Role::Extra);
        extra.filter(|link| link.dialled.is_some() == is_own).count()
    }
}
