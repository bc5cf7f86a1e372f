//! Zones with limited links, and nodes that plan their connections from a complete census. Node 0 is the origin.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shared::content::fetch::Fetcher;
use shared::content::sent_chunks::SentChunks;
use shared::content::swarm::{Directory, Download, Reach};
use shared::ids::PeerId;
use shared::time::Instant;
use shared::wire::advert::{Advert, Query};
use shared::wire::zone::Zone;

use super::{Event, Net};

const PLAN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_LINKS_FOR_RELAYS: usize = 24;
const SEARCH_FANOUT: usize = 3;

pub(super) struct Member {
    zone: Option<usize>,
    directory: Directory,
    dialling: BTreeSet<usize>,
    unreachable: BTreeSet<usize>,
}

#[derive(Default)]
pub(crate) struct Zones {
    /// Bandwidth of each zone's link, per direction.
    rate: u64,
    /// When the link out of (`false`) or into (`true`) a zone is free.
    busy_until: BTreeMap<(usize, bool), Instant>,
    /// Chunk bytes that have entered each zone.
    pub(crate) received: BTreeMap<usize, u64>,
    numbers: BTreeMap<PeerId, usize>,
    query: Query,
}

impl Net {
    /// Gives every node its zone, and a census in which the nodes that match `wants` download everything. Must precede
    /// all connections.
    pub(crate) fn set_census(
        &mut self,
        rate: u64,
        zone: impl Fn(usize) -> Option<usize>,
        wants: impl Fn(usize) -> bool,
    ) {
        let advert = |number| {
            let mut advert = Advert::default();
            advert.zone = zone(number).map(|zone| zone.to_string().parse::<Zone>().unwrap().id());
            if wants(number) {
                advert.add_all_names();
            }
            advert
        };
        let census: Vec<_> = self.nodes.iter().enumerate().map(|(number, node)| (node.peer, advert(number))).collect();
        for (number, node) in self.nodes.iter_mut().enumerate() {
            let mut directory = Directory::new(node.peer, census[number].1);
            for (peer, advert) in &census {
                directory.insert(*peer, Some(*advert));
            }
            let zone = zone(number);
            node.member = Some(Member { zone, directory, dialling: BTreeSet::new(), unreachable: BTreeSet::new() });
            if zone.is_some() {
                node.fetcher = Fetcher::new(node.peer, 0, self.now).in_zone();
                node.sent_chunks = Some(SentChunks::default());
            }
            self.zones.numbers.insert(node.peer, number);
        }
        self.zones.rate = rate;
    }

    pub(crate) fn zone(&self, node: usize) -> Option<usize> {
        self.nodes[node].member.as_ref()?.zone
    }

    /// Returns when a chunk that leaves its sender `at` has passed the links of the zones between the two nodes.
    pub(super) fn cross_zones(&mut self, nodes: [usize; 2], bytes: u64, mut at: Instant) -> Instant {
        let [from, to] = nodes.map(|node| self.zone(node));
        for link in [from.zip(Some(false)), to.zip(Some(true))].into_iter().flatten().filter(|_| from != to) {
            let free = self.zones.busy_until.entry(link).or_insert(at);
            at = at.max(*free) + Duration::from_micros(bytes * 1_000_000 / self.zones.rate);
            *free = at;
            *self.zones.received.entry(link.0).or_default() += if link.1 { bytes } else { 0 };
        }
        at
    }

    pub(super) fn request_plan(&mut self, node: usize) {
        if self.nodes[node].member.is_some() {
            self.schedule(self.now, Event::Plan { node, is_periodic: false });
        }
    }

    pub(super) fn plan(&mut self, number: usize, is_periodic: bool) {
        let node = &self.nodes[number];
        let Some(name) = node.fetcher.active().next().filter(|_| !node.is_gone) else { return };
        let member = node.member.as_ref().unwrap();
        let relays = node.links.iter().filter(|(source, link)| {
            link.other != 0 && (link.unadvertised.contains_key(&name) || node.fetcher.is_offered_by(**source, name))
        });
        let relays: BTreeSet<_> = relays.map(|(_, link)| link.other).collect();
        let is_nearby = |other: &&usize| member.zone.is_none() || member.zone == self.zone(**other);
        let download = Download {
            query: &self.zones.query,
            origin: self.nodes[0].peer,
            missing_bytes: node.fetcher.rest_bytes(name).unwrap(),
            nearby_relays: relays.iter().filter(is_nearby).count(),
            is_crossing: node.fetcher.is_crossing(name),
            spare_links: MAX_LINKS_FOR_RELAYS.saturating_sub(node.links.len() + member.dialling.len()),
        };
        let mut rng = shared::rng::Rng::from_seed(self.rng.any());
        let reach =
            |peer| if relays.contains(&self.zones.numbers[&peer]) { Reach::Relay } else { self.reach(number, peer) };
        let plan = member.directory.plan(&download, reach, &mut rng);
        for peer in plan.dials.into_iter().chain(plan.needs_origin.then_some(download.origin)).collect::<Vec<_>>() {
            self.dial(number, peer);
        }
        self.drive(number, |fetcher, now| fetcher.set_position(now, name, plan.position));
        if is_periodic {
            self.schedule(self.now + PLAN_INTERVAL, Event::Plan { node: number, is_periodic });
        }
    }

    pub(super) fn search(&mut self, number: usize) {
        let mut rng = shared::rng::Rng::from_seed(self.rng.any());
        let directory = &self.nodes[number].member.as_ref().unwrap().directory;
        let found = directory.search(&self.zones.query, SEARCH_FANOUT, |peer| self.reach(number, peer), &mut rng);
        for peer in found.into_iter().chain([self.nodes[0].peer]) {
            self.dial(number, peer);
        }
    }

    fn reach(&self, number: usize, peer: PeerId) -> Reach {
        let other = self.zones.numbers[&peer];
        let member = self.nodes[number].member.as_ref().unwrap();
        match other {
            _ if self.is_connected(number, other) => Reach::Connected,
            _ if member.unreachable.contains(&other) => Reach::Unreachable { may_retry: false },
            _ if member.dialling.contains(&other) => Reach::Dialling,
            _ => Reach::Free,
        }
    }

    fn dial(&mut self, number: usize, peer: PeerId) {
        let other = self.zones.numbers[&peer];
        if self.reach(number, peer) == Reach::Free {
            self.nodes[number].member.as_mut().unwrap().dialling.insert(other);
            // TCP, TLS and hello take three round trips. A dial to a silent node times out.
            let is_silent = !self.nodes[other].is_gone && self.is_silent(other);
            let time = if is_silent { Duration::from_secs(2) } else { self.latency * 6 };
            self.schedule(self.now + time, Event::Dialled(number, other));
        }
    }

    pub(super) fn finish_dial(&mut self, number: usize, other: usize) {
        let has_failed = self.is_silent(other);
        let member = self.nodes[number].member.as_mut().unwrap();
        member.dialling.remove(&other);
        if has_failed {
            member.unreachable.insert(other);
            self.request_plan(number);
        } else {
            self.connect(number, other);
        }
    }
}
