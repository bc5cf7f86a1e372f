//! Known peer addresses: the `HyParView` passive view, plus a reserve of failed and evicted addresses for healing
//! partitions, which the paper does not cover.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::gossip::config::{IntervalBounds, Views};
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::peer::Purpose;

/// A bounded set of peer addresses with their dial state and backoff.
#[derive(Debug)]
pub(crate) struct AddressBook {
    known: BTreeMap<SocketAddr, Contact>,
    /// Addresses that turned out to lead back to this node.
    own: BTreeSet<SocketAddr>,
    views: Views,
    /// When a peer that was presumed alive last failed.
    last_loss: Option<Instant>,
    counts: Counts,
}

/// Cached address counts, which avoid a scan for every address learned.
#[derive(Debug, Default)]
struct Counts {
    passive: usize,
    reserve: usize,
    /// Addresses being dialled to fill the active view.
    seeking: usize,
}

#[derive(Debug, Clone, Copy)]
struct Contact {
    state: DialState,
    /// True if the peer is presumed alive; false if the address is in the reserve.
    in_passive_view: bool,
    /// Whether the operator configured this address as a seed. Seeds are never evicted.
    is_seed: bool,
    failures: u32,
    not_before: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DialState {
    Idle,
    Dialling(Purpose),
    Linked,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressPool {
    Passive,
    /// Addresses that failed or were evicted from the passive view. A last resort after mass failure.
    Reserve,
}

impl AddressBook {
    /// Creates an empty book for the node that listens on `own`.
    pub(crate) fn new(own: SocketAddr, views: Views) -> Self {
        Self { known: BTreeMap::new(), own: [own].into(), views, last_loss: None, counts: Counts::default() }
    }

    /// Adds an address to the passive view, evicting another if the view is full. Returns whether the address was new.
    pub(crate) fn learn(&mut self, addr: SocketAddr, now: Instant, rng: &mut Rng) -> bool {
        if !self.is_dialable(&addr) {
            return false;
        }
        if let Some(contact) = self.take(&addr) {
            if contact.state == DialState::Idle {
                self.evict_if_full(AddressPool::Passive, rng);
            }
            // The peer may have recovered. Its dial backoff still applies.
            self.put(addr, Contact { in_passive_view: true, ..contact });
            return false;
        }
        self.evict_if_full(AddressPool::Passive, rng);
        let contact =
            Contact { state: DialState::Idle, in_passive_view: true, is_seed: false, failures: 0, not_before: now };
        self.put(addr, contact);
        true
    }

    /// Whether `addr` is a valid unicast address other than this node's own.
    pub(crate) fn is_dialable(&self, addr: &SocketAddr) -> bool {
        let invalid = addr.port() == 0 || addr.ip().is_unspecified() || addr.ip().is_multicast();
        !invalid && !self.own.contains(addr)
    }

    pub(crate) fn knows(&self, addr: &SocketAddr) -> bool {
        self.known.contains_key(addr)
    }

    /// Whether the operator configured `addr` as a seed.
    pub(crate) fn is_named(&self, addr: &SocketAddr) -> bool {
        self.known.get(addr).is_some_and(|contact| contact.is_seed)
    }

    /// Returns each seed, with the time from which it may be dialled if it is idle.
    pub(super) fn seeds(&self) -> impl Iterator<Item = (SocketAddr, Option<Instant>)> {
        let seeds = self.known.iter().filter(|(_, contact)| contact.is_seed);
        seeds.map(|(addr, contact)| (*addr, (contact.state == DialState::Idle).then_some(contact.not_before)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Whether an address is being dialled or linked.
    pub(crate) fn is_in_use(&self, addr: &SocketAddr) -> bool {
        self.known.get(addr).is_some_and(|contact| contact.state != DialState::Idle)
    }

    /// Adds a configured seed address, which is never evicted.
    pub(crate) fn name(&mut self, addr: SocketAddr, now: Instant, rng: &mut Rng) {
        self.learn(addr, now, rng);
        self.change(&addr, |contact| contact.is_seed = true);
    }

    /// Removes the address of a peer that left the overlay. A seed is only marked as failed, because any peer can claim
    /// an address as its own.
    pub(crate) fn left(&mut self, addr: SocketAddr, now: Instant, rng: &mut Rng) {
        if self.is_named(&addr) {
            return self.lost(addr, now, rng);
        }
        self.forget(&addr);
    }

    /// Removes an address. Returns whether it was a configured seed.
    pub(crate) fn forget(&mut self, addr: &SocketAddr) -> bool {
        self.take(addr).is_some_and(|contact| contact.is_seed)
    }

    /// Marks `addr` as this node's own, so that it is not dialled again.
    pub(crate) fn is_own(&mut self, addr: SocketAddr) {
        self.take(&addr);
        // Only addresses dialled from the book reach this point.
        if self.own.len() < self.views.reserve {
            self.own.insert(addr);
        }
    }

    /// Marks `addr` as connected, which excludes it from dialling.
    pub(crate) fn linked(&mut self, addr: SocketAddr, now: Instant) {
        if !self.is_dialable(&addr) {
            return;
        }
        let is_seed = self.take(&addr).is_some_and(|previous| previous.is_seed);
        self.put(
            addr,
            Contact { state: DialState::Linked, in_passive_view: true, is_seed, failures: 0, not_before: now },
        );
    }

    pub(crate) fn dialling(&mut self, addr: SocketAddr, purpose: Purpose) {
        self.change(&addr, |contact| contact.state = DialState::Dialling(purpose));
    }

    /// Whether `addr` is known and neither connected nor being dialled.
    pub(crate) fn is_idle(&self, addr: &SocketAddr) -> bool {
        self.known.get(addr).is_some_and(|contact| contact.state == DialState::Idle)
    }

    /// Returns the purpose of the pending dial to `addr`.
    pub(crate) fn purpose(&self, addr: &SocketAddr) -> Option<Purpose> {
        match self.known.get(addr)?.state {
            DialState::Dialling(purpose) => Some(purpose),
            DialState::Idle | DialState::Linked => None,
        }
    }

    /// Returns the number of pending dials to fill the active view.
    pub(crate) fn seeking(&self) -> usize {
        self.counts.seeking
    }

    /// Returns `addr` to the passive view after a graceful close or a rejection by a full peer.
    pub(crate) fn released(&mut self, addr: SocketAddr, now: Instant, rng: &mut Rng) {
        self.back_off(addr, now, true, rng);
    }

    /// Moves `addr` to the reserve after a failed dial or a broken link.
    pub(crate) fn lost(&mut self, addr: SocketAddr, now: Instant, rng: &mut Rng) {
        if self.known.get(&addr).is_some_and(|contact| contact.in_passive_view) {
            self.last_loss = Some(now);
        }
        self.back_off(addr, now, false, rng);
    }

    fn back_off(&mut self, addr: SocketAddr, now: Instant, in_passive_view: bool, rng: &mut Rng) {
        let Some(contact) = self.take(&addr) else { return };
        let pool = if in_passive_view { AddressPool::Passive } else { AddressPool::Reserve };
        self.evict_if_full(pool, rng);
        let backoff = if in_passive_view { self.views.redial } else { self.views.redial_lost };
        let delay = backoff.delay(contact.failures, rng);
        let failures = contact.failures.saturating_add(1);
        self.put(
            addr,
            Contact { state: DialState::Idle, in_passive_view, failures, not_before: now + delay, ..contact },
        );
    }

    /// Picks a random idle address whose backoff has expired.
    pub(crate) fn pick(&self, pool: AddressPool, now: Instant, rng: &mut Rng) -> Option<SocketAddr> {
        let due: Vec<SocketAddr> =
            self.idle(pool).filter(|(_, contact)| contact.not_before <= now).map(|(addr, _)| addr).collect();
        rng.pick(due)
    }

    /// Returns the earliest time at which an address in the pool may be dialled.
    pub(crate) fn next_due(&self, pool: AddressPool) -> Option<Instant> {
        self.idle(pool).map(|(_, contact)| contact.not_before).min()
    }

    /// Picks a random address among those that failed or left the passive view, ignoring backoff.
    pub(crate) fn pick_reserve(&self, rng: &mut Rng) -> Option<SocketAddr> {
        rng.pick(self.idle(AddressPool::Reserve).map(|(addr, _)| addr).collect::<Vec<_>>())
    }

    /// Returns the interval between partition probes: 1/32 of the time since the last failure, within the configured
    /// bounds.
    pub(crate) fn probe_pause(&self, now: Instant) -> Duration {
        let IntervalBounds { shortest, longest } = self.views.probe_every;
        self.last_loss.map_or(longest, |at| ((now - at) / 32).clamp(shortest, longest))
    }

    /// Returns up to `limit` random addresses from the passive view.
    pub(crate) fn sample(&self, limit: usize, rng: &mut Rng) -> Vec<SocketAddr> {
        rng.sample(self.passive_view().collect(), limit)
    }

    pub(crate) fn passive_view(&self) -> impl Iterator<Item = SocketAddr> {
        self.idle(AddressPool::Passive).map(|(addr, _)| addr)
    }

    /// Returns the size of the passive view.
    pub(crate) fn passive(&self) -> usize {
        self.counts.passive
    }

    /// All known addresses, neighbours included.
    pub(crate) fn addrs(&self) -> impl Iterator<Item = SocketAddr> {
        self.known.keys().copied()
    }

    fn idle(&self, pool: AddressPool) -> impl Iterator<Item = (SocketAddr, &Contact)> {
        let in_passive_view = pool == AddressPool::Passive;
        let idle = move |(_, contact): &(&SocketAddr, &Contact)| {
            contact.state == DialState::Idle && contact.in_passive_view == in_passive_view
        };
        self.known.iter().filter(idle).map(|(addr, contact)| (*addr, contact))
    }

    fn put(&mut self, addr: SocketAddr, contact: Contact) {
        if let Some(count) = self.counts.of(contact) {
            *count += 1;
        }
        self.known.insert(addr, contact);
    }

    fn take(&mut self, addr: &SocketAddr) -> Option<Contact> {
        let contact = self.known.remove(addr)?;
        if let Some(count) = self.counts.of(contact) {
            *count -= 1;
        }
        Some(contact)
    }

    fn change(&mut self, addr: &SocketAddr, change: impl FnOnce(&mut Contact)) {
        let Some(contact) = self.known.get_mut(addr) else { return };
        if let Some(count) = self.counts.of(*contact) {
            *count -= 1;
        }
        change(contact);
        if let Some(count) = self.counts.of(*contact) {
            *count += 1;
        }
    }

    /// Evicts one address if the pool is full. The passive view moves a random address to the reserve; the reserve
    /// drops the non-seed address with the most failures.
    fn evict_if_full(&mut self, pool: AddressPool, rng: &mut Rng) {
        match pool {
            AddressPool::Passive if self.counts.passive >= self.views.passive => {
                self.evict_if_full(AddressPool::Reserve, rng);
                let index = rng.pick(0..self.counts.passive).unwrap_or(0);
                let evicted = self.idle(pool).nth(index).map(|(addr, _)| addr);
                if let Some(addr) = evicted {
                    self.change(&addr, |contact| contact.in_passive_view = false);
                }
            }
            AddressPool::Reserve if self.counts.reserve >= self.views.reserve => {
                let non_seeds = self.idle(pool).filter(|(_, contact)| !contact.is_seed);
                let evicted = non_seeds.max_by_key(|(_, contact)| contact.failures).map(|(addr, _)| addr);
                if let Some(addr) = evicted {
                    self.take(&addr);
                }
            }
            AddressPool::Passive | AddressPool::Reserve => {}
        }
    }
}

impl Counts {
    /// Returns the address counter that matches the dial state and pool of `contact`, if any.
    fn of(&mut self, contact: Contact) -> Option<&mut usize> {
        match (contact.state, contact.in_passive_view) {
            (DialState::Idle, true) => Some(&mut self.passive),
            (DialState::Idle, false) => Some(&mut self.reserve),
            (DialState::Dialling(Purpose::Join | Purpose::Neighbour), _) => Some(&mut self.seeking),
            (DialState::Dialling(Purpose::Answer | Purpose::Submit | Purpose::Probe) | DialState::Linked, _) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pools_stay_within_their_limits() {
        let addr = |port: u16| SocketAddr::from(([10, 0, 0, 1], port));
        let (mut rng, now) = (Rng::from_seed(1), Instant::START);
        let mut book = AddressBook::new(addr(99), Views { passive: 4, reserve: 6, ..Views::default() });
        for _ in 0..2000 {
            let addr = addr(rng.pick(1..16).unwrap());
            match rng.below(8) {
                0 => book.lost(addr, now, &mut rng),
                1 => book.released(addr, now, &mut rng),
                2 => book.linked(addr, now),
                _ => {
                    book.learn(addr, now, &mut rng);
                    assert!(book.is_in_use(&addr) || book.passive_view().any(|passive| passive == addr));
                }
            }
            assert_eq!(book.passive(), book.passive_view().count());
            assert!(book.passive() <= 4 && book.idle(AddressPool::Reserve).count() <= 6, "{book:?}");
        }
    }
}
