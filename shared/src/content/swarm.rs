//! Decides from the census which peers a download connects to, and which peer fetches it into a zone.
//!
//! The peers of a zone that want a file are ranked by their IDs. Each connects to one that is ahead of it, so together
//! they form one swarm. The first is the zone's *gateway*: it downloads from other zones, and the others do so only while
//! no data reaches them. Peers whose censuses differ may both act as gateways, which only costs traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::PeerId;
use crate::rng::Rng;
use crate::wire::advert::{Advert, Likelihood, Query};

/// Sources besides stores that a download should have: as many as a peer has neighbours beside the origin.
const MIN_RELAYS: usize = 4;
/// Less data does not justify further connections.
const MIN_SWARM_BYTES: u64 = 4 << 20;
/// How long the second peer of a zone waits for data before it downloads from other zones.
pub(super) const TAKEOVER_DELAY: Duration = Duration::from_secs(2);
/// How many peers of the origin's own zone dial it. Fewer would make its uplink depend on theirs.
const ORIGIN_DIALLERS: usize = 4;
/// After so many passive peers ahead of it, a peer dials no further one.
const MAX_OVERTAKEN: usize = 8;

/// The adverts of the peers in the census.
#[derive(Debug)]
pub struct Directory {
    me: PeerId,
    own: Advert,
    /// `None` if its census record has no advert.
    adverts: BTreeMap<PeerId, Option<Advert>>,
}

/// The state of the connection to a peer, as one download sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The peer offers chunks of the blob, or has asked for them.
    Relay,
    /// The peer may be about to become a relay.
    Connected,
    /// The peer is connected, and has had time to become a relay.
    Passive,
    Dialling,
    Free,
    /// The peer is presumably running, but must not be dialled now.
    Resting,
    /// The last dial failed.
    Unreachable {
        may_retry: bool,
    },
}

#[derive(Debug)]
pub struct Download<'a> {
    pub query: &'a Query,
    pub origin: PeerId,
    pub missing_bytes: u64,
    /// The sources in this zone that are [`Reach::Relay`] and not stores. They need not be in the census.
    pub nearby_relays: usize,
    /// Whether the download has stopped waiting for its own zone.
    pub is_crossing: bool,
    /// How many connections may be opened beyond those that keep the swarm together.
    pub spare_links: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    pub dials: Vec<PeerId>,
    pub needs_origin: bool,
    /// The passive peers that would otherwise be ahead of this one.
    pub overtaken: Vec<PeerId>,
    pub position: Position,
}

/// A download's place in its zone, for [`Fetcher::set_position`](super::fetch::Fetcher::set_position).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The zone's gateway, unless that is this peer or the origin is in the zone.
    pub gateway: Option<PeerId>,
    /// How long the download waits for data from its own zone before it uses others.
    pub crossing_delay: Duration,
}

/// A peer that may want the file.
#[derive(Debug, Clone, Copy)]
struct Member {
    peer: PeerId,
    advert: Advert,
    is_likely: bool,
    reach: Reach,
}

impl Reach {
    fn is_linked(self) -> bool {
        matches!(self, Self::Relay | Self::Connected | Self::Passive | Self::Dialling)
    }

    fn is_unreachable(self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }
}

impl Directory {
    pub fn new(me: PeerId, own: Advert) -> Self {
        Self { me, own, adverts: BTreeMap::new() }
    }

    pub fn insert(&mut self, peer: PeerId, advert: Option<Advert>) {
        if peer != self.me {
            self.adverts.insert(peer, advert);
        }
    }

    pub fn remove(&mut self, peer: PeerId) {
        self.adverts.remove(&peer);
    }

    /// Returns the connections that a download lacks. Repeat it whenever connections or the census change.
    pub fn plan(&self, download: &Download<'_>, reach: impl Fn(PeerId) -> Reach, rng: &mut Rng) -> Plan {
        let members = self.members(download.query, &reach).filter(|member| member.peer != download.origin);
        let (mut nearby, remote): (Vec<_>, Vec<_>) = members.partition(|member| self.is_nearby(member.advert));
        // A bandwidth limit would slow down the whole zone.
        let own_rank = (self.own.is_limited(), self.me);
        let ahead = nearby.iter().filter(|it| it.is_likely && (it.advert.is_limited(), it.peer) < own_rank);
        let overtaken: Vec<_> = ahead.clone().filter(|it| it.reach == Reach::Passive).map(|it| it.peer).collect();
        let ahead = ahead.filter(|it| it.reach != Reach::Passive);
        let running = ahead.clone().filter(|it| !it.reach.is_unreachable());
        let rank = running.clone().count();
        let first = running.map(|it| (it.advert.is_limited(), it.peer)).min().map(|(_, peer)| peer);

        let mut dials = Vec::new();
        if overtaken.len() < MAX_OVERTAKEN && !ahead.clone().any(|it| it.reach.is_linked()) {
            // A gateway keeps retrying the peers ahead of it, and yields to one that returns.
            let is_next = |it: &&Member| it.reach == Reach::Free || it.reach == Reach::Unreachable { may_retry: true };
            dials = choose(ahead.filter(is_next), 1, rng);
        }
        nearby.iter_mut().filter(|it| dials.contains(&it.peer)).for_each(|it| it.reach = Reach::Dialling);

        let leads = rank == 0 || download.is_crossing;
        if download.missing_bytes >= MIN_SWARM_BYTES
            || self.own.zone.is_some()
            || reach(download.origin).is_unreachable()
        {
            let mut extra = more_relays(&nearby, download.nearby_relays, rng);
            if leads && download.missing_bytes >= MIN_SWARM_BYTES {
                extra.extend(one_per_zone(&remote, rng));
            }
            dials.extend(extra.into_iter().take(download.spare_links));
        }
        let is_origin_nearby =
            self.is_nearby(self.adverts.get(&download.origin).copied().flatten().unwrap_or_default());
        Plan {
            dials,
            overtaken,
            needs_origin: if is_origin_nearby { rank < ORIGIN_DIALLERS } else { leads },
            position: Position {
                gateway: first.filter(|_| !is_origin_nearby),
                // Successors are staggered, so that one usually takes over before the others do.
                crossing_delay: rank.checked_ilog2().map_or(Duration::ZERO, |class| TAKEOVER_DELAY * (class + 1)),
            },
        }
    }

    /// Chooses up to `count` peers to ask for a blob that no connected peer has. Others than those that want its name may have
    /// it too, under another name or from an earlier configuration.
    pub fn search(&self, query: &Query, count: usize, reach: impl Fn(PeerId) -> Reach, rng: &mut Rng) -> Vec<PeerId> {
        let mut classes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (peer, advert) in &self.adverts {
            let reach = reach(*peer);
            if matches!(reach, Reach::Free | Reach::Unreachable { may_retry: true }) {
                let class =
                    (likelihood(*advert, query), reach.is_unreachable(), !self.is_nearby(advert.unwrap_or_default()));
                classes.entry(class).or_default().push(*peer);
            }
        }
        // One dial goes to another peer, so that many machines that want the blob cannot hide one that has it.
        let others = classes.iter().filter(|((class, ..), _)| *class != Likelihood::Likely);
        let best = others.clone().next().map(|((class, ..), _)| *class);
        let others = others.filter(|((class, ..), _)| Some(*class) == best).flat_map(|(_, peers)| peers).copied();
        let mut found = Vec::from_iter(rng.pick(others.collect::<Vec<_>>()));
        for ((_, is_unreachable, _), mut peers) in classes {
            peers.retain(|peer| !found.contains(peer));
            // Stopped machines stay in the census for minutes, and must not crowd out the others.
            let limit = if is_unreachable { usize::from(found.len() <= 1) } else { count };
            found.extend(rng.sample(peers, limit.min(count.saturating_sub(found.len()))));
        }
        found
    }

    fn members(&self, query: &Query, reach: &impl Fn(PeerId) -> Reach) -> impl Iterator<Item = Member> {
        self.adverts.iter().filter_map(move |(peer, advert)| {
            let likelihood = likelihood(*advert, query);
            (likelihood != Likelihood::Unlikely).then(|| Member {
                peer: *peer,
                advert: advert.unwrap_or_default(),
                is_likely: likelihood == Likelihood::Likely,
                reach: reach(*peer),
            })
        })
    }

    /// To a peer without a zone, every peer is nearby.
    fn is_nearby(&self, other: Advert) -> bool {
        self.own.zone.is_none() || self.own.zone == other.zone
    }
}

fn likelihood(advert: Option<Advert>, query: &Query) -> Likelihood {
    advert.map_or(Likelihood::Possible, |advert| advert.likelihood(query))
}

fn more_relays(nearby: &[Member], relays: usize, rng: &mut Rng) -> Vec<PeerId> {
    let is_expected = |it: &&Member| it.reach == Reach::Dialling || (it.is_likely && it.reach == Reach::Connected);
    let wanted = MIN_RELAYS.saturating_sub(relays + nearby.iter().filter(is_expected).count());
    choose(nearby.iter().filter(|it| it.reach == Reach::Free), wanted, rng)
}

/// Gateways exchange chunks with other zones, so that the server need not send a copy to each.
fn one_per_zone(remote: &[Member], rng: &mut Rng) -> Vec<PeerId> {
    let likely = remote.iter().filter(|it| it.is_likely);
    let linked: BTreeSet<_> = likely.clone().filter(|it| it.reach.is_linked()).map(|it| it.advert.zone).collect();
    let mut zones: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for member in likely.filter(|it| it.reach == Reach::Free && !linked.contains(&it.advert.zone)) {
        zones.entry(member.advert.zone).or_default().push(member.peer);
    }
    let zones = rng.sample(zones.into_values().collect(), MIN_RELAYS.saturating_sub(linked.len()));
    // The first is probably the gateway, whose uplink its own zone needs.
    zones.into_iter().filter_map(|peers| rng.pick(peers.iter().copied().skip(usize::from(peers.len() > 1)))).collect()
}

/// Picks up to `count` members at random, preferring reachable and likely ones.
fn choose<'a>(members: impl Iterator<Item = &'a Member>, count: usize, rng: &mut Rng) -> Vec<PeerId> {
    let mut classes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for member in members.filter(|_| count > 0) {
        classes.entry((member.reach.is_unreachable(), !member.is_likely)).or_default().push(member.peer);
    }
    classes.into_values().flat_map(|peers| rng.sample(peers, count)).take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::zone::Zone;

    const ORIGIN: PeerId = PeerId([255; 32]);

    fn peer(number: u8) -> PeerId {
        PeerId([number; 32])
    }

    fn wanting() -> Advert {
        let mut advert = Advert::default();
        advert.zone = Some("a".parse::<Zone>().unwrap().id());
        advert.add_all_names();
        advert
    }

    /// Plans for peer 2 of a zone with the peers 1 to 3.
    fn plan(first: Advert, reach: Reach) -> Plan {
        let mut directory = Directory::new(peer(2), wanting());
        directory.insert(peer(1), Some(first));
        directory.insert(peer(3), Some(wanting()));
        let query = &Query::default();
        let download =
            Download { query, origin: ORIGIN, missing_bytes: 1, nearby_relays: 1, is_crossing: false, spare_links: 0 };
        directory.plan(&download, |other| if other == peer(1) { reach } else { Reach::Relay }, &mut Rng::from_seed(1))
    }

    #[test]
    fn second_peer_leads_unless_the_first_can() {
        let mut limited = wanting();
        limited.set_limited();
        for (first, reach, leads) in [
            (wanting(), Reach::Free, false),
            (wanting(), Reach::Connected, false),
            (wanting(), Reach::Resting, false),
            (wanting(), Reach::Passive, true),
            (wanting(), Reach::Unreachable { may_retry: true }, true),
            (limited, Reach::Relay, true),
            (Advert::default(), Reach::Relay, true),
        ] {
            let Plan { dials, needs_origin, position, .. } = plan(first, reach);
            assert_eq!(position.gateway, (!leads).then_some(peer(1)), "{reach:?}");
            assert_eq!((needs_origin, position.crossing_delay.is_zero()), (leads, leads), "{reach:?}");
            assert_eq!(dials == [peer(1)], matches!(reach, Reach::Free | Reach::Unreachable { .. }), "{reach:?}");
        }
    }

    #[test]
    fn search_reaches_an_old_peer_among_many_that_want_the_blob() {
        let mut directory = Directory::new(peer(0), wanting());
        (1..200).for_each(|number| {
            directory.insert(peer(number), Some(if number < 100 { wanting() } else { Advert::default() }));
        });
        directory.insert(peer(200), None);
        let found = directory.search(&Query::default(), 3, |_| Reach::Free, &mut Rng::from_seed(1));
        assert_eq!((found.contains(&peer(200)), found.iter().filter(|it| **it < peer(100)).count()), (true, 2));
    }
}
