//! Opens the connections that the downloads need, as [`shared::content::swarm`] plans them.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_base::names::name_key;
use grapevine_base::unicode::nfc;
use shared::content::io::SourceId;
use shared::content::swarm::{Download, Plan, Reach};
use shared::ids::{ManifestHash, PeerId};
use shared::wire::advert::Query;
use shared::wire::content::IS_STORE;
use shared::wire::zone::ZoneId;
use tokio::time::Instant;

use crate::transfer::actor::Actor;
use crate::transfer::actor::connections::is_excluded;
use crate::transfer::session::Role;

/// Minimum time between plans, each of which scans the census once per active download.
const PLAN_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a plan is at least this many times as long as the plan took.
const PLAN_PAUSE_FACTOR: u32 = 10;
/// After this many failed dials, the next plan waits for [`FAILURE_PAUSE`]. A firewall may refuse every peer.
const MAX_FAILED_DIALS: u32 = 8;
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// Time for a peer to ask for a blob, once the download and the connection have both begun.
const INTEREST_TIMEOUT: Duration = Duration::from_secs(1);
/// A peer with this many connections dials no further relays.
const MAX_LINKS_FOR_RELAYS: usize = 24;
/// Number of peers besides the origin that are dialled at once when searching for a blob.
const SEARCH_FANOUT: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// When the connections are planned next.
    pub(super) due_at: Option<Instant>,
    not_before: Option<Instant>,
    failed_dials: u32,
    /// When each active download was first planned.
    started_at: BTreeMap<ManifestHash, Instant>,
}

impl Schedule {
    pub(super) fn dial_failed(&mut self) {
        self.failed_dials += 1;
        if self.failed_dials >= MAX_FAILED_DIALS {
            self.failed_dials = 0;
            self.not_before = Some(Instant::now() + FAILURE_PAUSE);
            self.due_at = None;
        }
    }
}

impl Actor {
    pub(super) fn request_plan(&mut self) {
        if !self.fetcher.is_idle() {
            self.schedule.due_at.get_or_insert_with(|| self.schedule.not_before.unwrap_or_else(Instant::now));
        }
    }

    pub(super) fn plan_if_due(&mut self, now: Instant) {
        if self.schedule.due_at.is_none_or(|at| at > now) {
            return;
        }
        let started_at = |name| (name, self.schedule.started_at.get(&name).copied().unwrap_or(now));
        self.schedule.started_at = self.fetcher.active().map(started_at).collect();
        for (name, started_at) in self.schedule.started_at.clone() {
            let Some((origin, plan)) = self.plan(name, started_at, now) else { continue };
            // Later downloads need not wait for these peers to show interest.
            for link in self.links.values_mut().filter(|link| plan.overtaken.contains(&link.peer)) {
                link.is_passive = true;
            }
            for peer in plan.dials {
                self.dial_if_due(peer, now);
            }
            if plan.needs_origin {
                self.dial_origin(origin, now);
            }
            if self.zone.is_some() {
                self.drive(|fetcher, now| fetcher.set_position(now, name, plan.position));
            }
        }
        self.schedule.due_at = None;
        self.schedule.not_before = Some(Instant::now() + PLAN_INTERVAL.max(now.elapsed() * PLAN_PAUSE_FACTOR));
    }

    /// A server's peers have no plans, because most of their downloads come from its own store.
    fn plan(&mut self, name: ManifestHash, started_at: Instant, now: Instant) -> Option<(PeerId, Plan)> {
        if self.inventory.blob_dir.shared_blobs.uplink.has_store() {
            return None;
        }
        let (origin, query) = self.query(name)?;
        let takes_part =
            |source: SourceId| self.announcer.is_subscribed(source, name) || self.fetcher.is_offered_by(source, name);
        let mut connected = BTreeMap::new();
        let mut nearby_relays = 0;
        for (source, link) in self.links.iter().filter(|(_, link)| link.role == Role::Main) {
            let is_relay = link.remote_features & IS_STORE == 0 && takes_part(*source);
            let is_passive = link.is_passive || started_at.max(link.opened_at) + INTEREST_TIMEOUT <= now;
            let other = if is_passive { Reach::Passive } else { Reach::Connected };
            connected.insert(link.peer, if is_relay { Reach::Relay } else { other });
            nearby_relays += usize::from(is_relay && (self.zone.is_none() || self.is_nearby(link.remote_features)));
        }
        let download = Download {
            query: &query,
            origin,
            missing_bytes: self.fetcher.rest_bytes(name)?,
            nearby_relays,
            is_crossing: self.fetcher.is_crossing(name),
            spare_links: MAX_LINKS_FOR_RELAYS.saturating_sub(self.links.len() + self.contacts.dial_count()),
        };
        let reach = |peer| match connected.get(&peer) {
            _ if self.fetcher.avoids(peer) => Reach::Unreachable { may_retry: false },
            Some(reach) => *reach,
            None => self.contacts.reach(peer, now),
        };
        Some((origin, self.directory.plan(&download, reach, &mut self.rng)))
    }

    /// Dials the origin and other peers when no connected peer has a blob. Does nothing while neighbours are being
    /// dialled.
    pub(super) fn seek(&mut self, name: ManifestHash) {
        let Some((origin, query)) = self.query(name).filter(|_| !self.contacts.is_dialling_neighbours()) else {
            return;
        };
        let now = Instant::now();
        if !is_excluded(&self.links, &self.fetcher, origin)
            && let Some(addr) = self.contacts.force(origin)
        {
            self.dial(origin, addr);
        }
        let reach = |peer| {
            if is_excluded(&self.links, &self.fetcher, peer) {
                Reach::Connected
            } else {
                self.contacts.reach(peer, now)
            }
        };
        for peer in self.directory.search(&query, SEARCH_FANOUT, reach, &mut self.rng) {
            self.dial_if_due(peer, now);
        }
    }

    /// If the origin is out of reach, another peer of its server or another host may have the blob too.
    pub(super) fn dial_origin(&mut self, origin: PeerId, now: Instant) {
        if is_excluded(&self.links, &self.fetcher, origin) {
            return;
        }
        let has_failed = matches!(self.contacts.reach(origin, now), Reach::Unreachable { .. });
        for peer in [origin].into_iter().chain(if has_failed { self.contacts.routed() } else { Vec::new() }) {
            self.dial_if_due(peer, now);
        }
    }

    fn dial_if_due(&mut self, peer: PeerId, now: Instant) {
        if peer != self.me
            && !is_excluded(&self.links, &self.fetcher, peer)
            && let Some(addr) = self.contacts.retry(peer, now)
        {
            self.dial(peer, addr);
        }
    }

    /// Whether a peer with these features is in this peer's zone.
    pub(super) fn is_nearby(&self, features: u32) -> bool {
        self.zone.is_some() && self.zone == ZoneId::from_bits(features)
    }

    /// Returns the origin of a download, and the query for the peers that want it too.
    fn query(&self, name: ManifestHash) -> Option<(PeerId, Query)> {
        let purpose = self.blobs.purposes(name).iter().find(|purpose| self.policy.follow.wants(purpose.update()))?;
        let update = purpose.update();
        let key = update.owner.as_ref().map(|owner| name_key(owner, &update.name));
        Some((update.origin, Query::new(key, &nfc(&update.name), self.blobs.selector(purpose))))
    }
}
