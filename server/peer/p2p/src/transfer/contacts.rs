//! Tracks the addresses of the peers that may have blobs, with backoff for those that are unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use shared::backoff::Backoff;
use shared::content::swarm::Reach;
use shared::ids::PeerId;
use shared::rng::Rng;
use tokio::time::Instant;

const DIAL_BACKOFF: Backoff = Backoff { first: Duration::from_millis(200), longest: Duration::from_secs(30) };

/// Addresses and dial state of potential blob sources.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    neighbours: BTreeMap<PeerId, SocketAddr>,
    others: BTreeMap<PeerId, SocketAddr>,
    routes: BTreeMap<PeerId, Route>,
    dialling: BTreeSet<PeerId>,
    failed: BTreeMap<PeerId, Failure>,
}

/// The address through which a status connection has reached a server's peer, such as a TCP forward.
#[derive(Debug)]
struct Route {
    addr: SocketAddr,
    /// Changes after each failed dial.
    is_preferred: bool,
}

#[derive(Debug)]
struct Failure {
    /// Whether a dial has failed, as opposed to a connection that was open.
    is_unreachable: bool,
    attempts: u32,
    retry_at: Instant,
    reason: String,
}

impl Contacts {
    /// Sets a neighbour's address, or removes the neighbour if `addr` is `None`.
    pub(super) fn set_neighbour(&mut self, peer: PeerId, addr: Option<SocketAddr>) {
        self.failed.remove(&peer);
        set_addr(&mut self.neighbours, peer, addr);
    }

    /// Sets the address of a peer from the census, or removes the peer if `addr` is `None`.
    pub(super) fn set_other(&mut self, peer: PeerId, addr: Option<SocketAddr>) {
        if self.others.get(&peer) != addr.as_ref() {
            self.failed.remove(&peer);
        }
        set_addr(&mut self.others, peer, addr);
    }

    pub(super) fn set_route(&mut self, peer: PeerId, addr: Option<SocketAddr>) {
        let Some(addr) = addr else {
            self.routes.remove(&peer);
            return;
        };
        let is_preferred = self.failed.remove(&peer).is_some_and(|failure| failure.is_unreachable);
        self.routes.insert(peer, Route { addr, is_preferred });
    }

    /// Returns the peers that status connections have reached.
    pub(super) fn routed(&self) -> Vec<PeerId> {
        self.routes.keys().copied().collect()
    }

    pub(super) fn is_neighbour(&self, peer: PeerId) -> bool {
        self.neighbours.contains_key(&peer)
    }

    pub(super) fn neighbours(&self) -> impl Iterator<Item = PeerId> {
        self.neighbours.keys().copied()
    }

    /// Prefers the address of a neighbour's link, because census records can be minutes old.
    pub(super) fn announced(&self, peer: PeerId) -> Option<SocketAddr> {
        self.neighbours.get(&peer).or_else(|| self.others.get(&peer)).copied()
    }

    /// Returns the address for the next dial.
    pub(super) fn addr(&self, peer: PeerId) -> Option<SocketAddr> {
        let announced = self.announced(peer);
        let route = self.routes.get(&peer).filter(|route| route.is_preferred || announced.is_none());
        route.map(|route| route.addr).or(announced)
    }

    /// Describes a peer that is not connected.
    pub(super) fn reach(&self, peer: PeerId, now: Instant) -> Reach {
        let is_due = self.is_due(peer, now);
        match self.failed.get(&peer) {
            Some(failure) if failure.is_unreachable => Reach::Unreachable { may_retry: is_due },
            _ if self.dialling.contains(&peer) => Reach::Dialling,
            _ if self.addr(peer).is_none() => Reach::Unreachable { may_retry: false },
            _ if is_due => Reach::Free,
            _ => Reach::Resting,
        }
    }

    /// Returns why the last connection to `peer` failed.
    pub(super) fn failure(&self, peer: PeerId) -> Option<&str> {
        self.failed.get(&peer).map(|failure| &*failure.reason)
    }

    pub(super) fn dial_count(&self) -> usize {
        self.dialling.len()
    }

    /// Ignores retries, which can be in progress most of the time if a firewall drops them.
    pub(super) fn is_dialling_neighbours(&self) -> bool {
        self.dialling.iter().any(|peer| self.neighbours.contains_key(peer) && !self.failed.contains_key(peer))
    }

    /// Returns the neighbours to dial now and marks them as being dialled. Skips peers that match `exclude`.
    pub(super) fn due(&mut self, now: Instant, exclude: impl Fn(PeerId) -> bool) -> Vec<(PeerId, SocketAddr)> {
        let is_eligible = |peer: &PeerId| self.is_due(*peer, now) && !exclude(*peer);
        let due: Vec<_> =
            self.neighbours().filter(is_eligible).filter_map(|peer| Some((peer, self.addr(peer)?))).collect();
        self.dialling.extend(due.iter().map(|(peer, _)| *peer));
        due
    }

    /// Like [`Self::retry`], whatever the peer's backoff.
    pub(super) fn force(&mut self, peer: PeerId) -> Option<SocketAddr> {
        self.addr(peer).filter(|_| self.dialling.insert(peer))
    }

    /// Returns the address of `peer` if it may be dialled now, and marks it as being dialled.
    pub(super) fn retry(&mut self, peer: PeerId, now: Instant) -> Option<SocketAddr> {
        let addr = self.addr(peer).filter(|_| self.is_due(peer, now))?;
        self.dialling.insert(peer);
        Some(addr)
    }

    fn is_due(&self, peer: PeerId, now: Instant) -> bool {
        !self.dialling.contains(&peer) && self.failed.get(&peer).is_none_or(|failure| failure.retry_at <= now)
    }

    /// Returns the earliest time at which an unreachable neighbour may be redialled.
    pub(super) fn next_due(&self, exclude: impl Fn(PeerId) -> bool) -> Option<Instant> {
        let is_eligible = |peer: &PeerId| self.neighbours.contains_key(peer) && !self.dialling.contains(peer);
        let waiting = self.failed.iter().filter(|(peer, _)| is_eligible(peer) && !exclude(**peer));
        waiting.map(|(_, failure)| failure.retry_at).min()
    }

    /// Records a new connection. Only an outgoing one ends the peer's backoff.
    pub(super) fn reached(&mut self, peer: PeerId, was_dialled: bool) {
        if was_dialled {
            self.dialling.remove(&peer);
            self.failed.remove(&peer);
        } else if let Some(failure) = self.failed.get_mut(&peer) {
            failure.is_unreachable = false;
        }
    }

    pub(super) fn has_failed(&self, peer: PeerId) -> bool {
        self.failed.contains_key(&peer)
    }

    /// Records a lost connection, and extends the peer's backoff.
    pub(super) fn lost(&mut self, peer: PeerId, reason: String, rng: &mut Rng) {
        self.fail(peer, false, reason, rng);
    }

    /// Like [`Self::lost`]. The next dial uses the peer's other address, if it has one.
    pub(super) fn dial_failed(&mut self, peer: PeerId, mut reason: String, rng: &mut Rng) {
        if let Some(route) = self.routes.get_mut(&peer) {
            // The reason that is reported belongs to the announced address.
            if let Some(earlier) = self.failed.get(&peer).filter(|_| route.is_preferred) {
                reason.clone_from(&earlier.reason);
            }
            route.is_preferred = !route.is_preferred;
        }
        self.fail(peer, true, reason, rng);
    }

    fn fail(&mut self, peer: PeerId, is_unreachable: bool, reason: String, rng: &mut Rng) {
        self.dialling.remove(&peer);
        if self.addr(peer).is_some() {
            let attempts = self.failed.get(&peer).map_or(0, |failure| failure.attempts);
            let retry_at = Instant::now() + DIAL_BACKOFF.delay(attempts, rng);
            self.failed
                .insert(peer, Failure { is_unreachable, attempts: attempts.saturating_add(1), retry_at, reason });
        }
    }
}

fn set_addr(addrs: &mut BTreeMap<PeerId, SocketAddr>, peer: PeerId, addr: Option<SocketAddr>) {
    match addr {
        Some(addr) => drop(addrs.insert(peer, addr)),
        None => drop(addrs.remove(&peer)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_address_ends_backoff_and_replaces_the_census_address() {
        let (mut contacts, mut rng, now) = (Contacts::default(), Rng::from_seed(1), Instant::now());
        let (peer, addr) = (PeerId([1; 32]), |host| SocketAddr::from(([10, 0, 0, host], 1)));
        for (host, retried) in [(1, Some(addr(1))), (1, None), (2, Some(addr(2)))] {
            contacts.set_other(peer, Some(addr(host)));
            assert_eq!(contacts.retry(peer, now), retried);
            contacts.lost(peer, "refused".to_owned(), &mut rng);
        }
        contacts.set_neighbour(peer, Some(addr(3)));
        for is_first_attempt in [true, false] {
            assert_eq!(contacts.force(peer), Some(addr(3)));
            assert_eq!(contacts.is_dialling_neighbours(), is_first_attempt);
            contacts.lost(peer, "refused".to_owned(), &mut rng);
        }
    }

    #[test]
    fn route_is_a_fallback_that_stays_in_use_while_it_works() {
        let mut contacts = Contacts::default();
        let mut rng = Rng::from_seed(1);
        let peer = PeerId([1; 32]);
        let [announced, forward] = [1, 2].map(|host| Some(SocketAddr::from(([10, 0, 0, host], 1))));
        contacts.set_other(peer, announced);
        contacts.set_route(peer, forward);
        assert_eq!(contacts.force(peer), announced);
        contacts.dial_failed(peer, "timed out".to_owned(), &mut rng);
        assert_eq!(contacts.force(peer), forward);
        assert_eq!(contacts.reach(peer, Instant::now()), Reach::Unreachable { may_retry: false });
        contacts.reached(peer, true);
        contacts.lost(peer, "idle".to_owned(), &mut rng);
        assert_eq!((contacts.addr(peer), contacts.reach(peer, Instant::now())), (forward, Reach::Resting));
        contacts.set_route(peer, None);
        assert_eq!(contacts.addr(peer), announced);
    }
}
