//! Selects the peers to dial for blobs, with backoff for those that are unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use shared::backoff::Backoff;
use shared::ids::PeerId;
use shared::rng::Rng;
use tokio::time::Instant;

const DIAL_BACKOFF: Backoff = Backoff { first: Duration::from_millis(200), longest: Duration::from_secs(30) };
/// Number of non-neighbours dialled at once when searching for a blob.
const SEARCH_FANOUT: usize = 3;

/// Addresses and dial state of potential blob sources.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    neighbours: BTreeMap<PeerId, SocketAddr>,
    others: BTreeMap<PeerId, SocketAddr>,
    dialling: BTreeSet<PeerId>,
    failed: BTreeMap<PeerId, Failure>,
}

#[derive(Debug)]
struct Failure {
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

    pub(super) fn is_neighbour(&self, peer: PeerId) -> bool {
        self.neighbours.contains_key(&peer)
    }

    pub(super) fn neighbours(&self) -> impl Iterator<Item = PeerId> {
        self.neighbours.keys().copied()
    }

    /// Prefers the address of a neighbour's link, because census records can be minutes old.
    pub(super) fn addr(&self, peer: PeerId) -> Option<SocketAddr> {
        self.neighbours.get(&peer).or_else(|| self.others.get(&peer)).copied()
    }

    /// Returns why the last connection to `peer` failed.
    pub(super) fn failure(&self, peer: PeerId) -> Option<&str> {
        self.failed.get(&peer).map(|failure| &*failure.reason)
    }

    /// Ignores retries, which can be in progress most of the time if a firewall drops them.
    pub(super) fn is_dialling_neighbours(&self) -> bool {
        self.dialling.iter().any(|peer| self.neighbours.contains_key(peer) && !self.failed.contains_key(peer))
    }

    /// Returns the neighbours to dial now and marks them as being dialled. Skips peers that match `exclude`.
    pub(super) fn due(&mut self, now: Instant, exclude: impl Fn(PeerId) -> bool) -> Vec<(PeerId, SocketAddr)> {
        let is_eligible = |peer: &PeerId| self.is_due(*peer, now) && !exclude(*peer);
        let due: Vec<_> = self.neighbours.iter().filter(|(peer, _)| is_eligible(peer)).map(|(a, b)| (*a, *b)).collect();
        self.dialling.extend(due.iter().map(|(peer, _)| *peer));
        due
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

    /// Selects peers to dial for a blob that no neighbour has: its origin, then random peers.
    pub(super) fn seek(
        &mut self,
        origin: PeerId,
        exclude: impl Fn(PeerId) -> bool,
        rng: &mut Rng,
    ) -> Vec<(PeerId, SocketAddr)> {
        let is_eligible = |peer: PeerId| !self.dialling.contains(&peer) && !exclude(peer);
        let mut found: Vec<_> = self.addr(origin).into_iter().map(|addr| (origin, addr)).collect();
        found.retain(|(peer, _)| is_eligible(*peer));
        let mut rest: Vec<_> = self.others.iter().filter(|(peer, _)| **peer != origin && is_eligible(**peer)).collect();
        while found.len() < SEARCH_FANOUT && !rest.is_empty() {
            let index = usize::try_from(rng.below(u64::try_from(rest.len()).unwrap_or(u64::MAX))).unwrap_or(0);
            let (peer, addr) = rest.swap_remove(index);
            found.push((*peer, *self.neighbours.get(peer).unwrap_or(addr)));
        }
        self.dialling.extend(found.iter().map(|(peer, _)| *peer));
        found
    }

    /// Selects random peers to dial until `count` dials are in progress.
    pub(super) fn more(
        &mut self,
        count: usize,
        exclude: impl Fn(PeerId) -> bool,
        rng: &mut Rng,
    ) -> Vec<(PeerId, SocketAddr)> {
        let (count, now) = (count.saturating_sub(self.dialling.len()), Instant::now());
        let eligible = self.others.iter().filter(|(peer, _)| count > 0 && self.is_due(**peer, now) && !exclude(**peer));
        let found = rng.sample(eligible.map(|(peer, addr)| (*peer, *addr)).collect(), count);
        self.dialling.extend(found.iter().map(|(peer, _)| *peer));
        found
    }

    pub(super) fn reached(&mut self, peer: PeerId) {
        self.dialling.remove(&peer);
        self.failed.remove(&peer);
    }

    /// Records a failed dial or a lost connection, and extends the peer's backoff.
    pub(super) fn lost(&mut self, peer: PeerId, reason: String, rng: &mut Rng) {
        self.dialling.remove(&peer);
        if self.addr(peer).is_some() {
            let attempts = self.failed.get(&peer).map_or(0, |failure| failure.attempts);
            let retry_at = Instant::now() + DIAL_BACKOFF.delay(attempts, rng);
            self.failed.insert(peer, Failure { attempts: attempts.saturating_add(1), retry_at, reason });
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
            assert_eq!(contacts.seek(peer, |_| false, &mut rng), [(peer, addr(3))]);
            assert_eq!(contacts.is_dialling_neighbours(), is_first_attempt);
            contacts.lost(peer, "refused".to_owned(), &mut rng);
        }
    }
}
