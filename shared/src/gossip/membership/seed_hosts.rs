//! Seed host names configured by the operator. The driver resolves a name on every dial, so a peer that changes address
//! is found again. Resolved addresses go into the [`crate::gossip::membership::address_book`].

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::backoff::Backoff;
use crate::gossip::io::HostName;
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::peer::Purpose;

#[derive(Debug, Default)]
pub(crate) struct SeedHosts {
    known: BTreeMap<HostName, SeedHost>,
}

#[derive(Debug, Default)]
struct SeedHost {
    /// Purpose of the pending dial, if any.
    dialling: Option<Purpose>,
    /// The address last reached through this name.
    addr: Option<SocketAddr>,
    /// Dials since this name last yielded a neighbour.
    failures: u32,
    not_before: Instant,
}

impl SeedHosts {
    pub(crate) fn add(&mut self, name: HostName) {
        self.known.entry(name).or_default();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Picks the due host name with the fewest failures, skipping those whose last address is `in_use`.
    pub(crate) fn pick(&self, now: Instant, in_use: impl Fn(&SocketAddr) -> bool) -> Option<HostName> {
        let due = self.idle(in_use).filter(|(_, name)| name.not_before <= now);
        due.min_by_key(|(_, name)| name.failures).map(|(name, _)| name.clone())
    }

    /// Returns the earliest time at which a host name may be dialled.
    pub(crate) fn next_due(&self, in_use: impl Fn(&SocketAddr) -> bool) -> Option<Instant> {
        self.idle(in_use).map(|(_, name)| name.not_before).min()
    }

    fn idle(&self, in_use: impl Fn(&SocketAddr) -> bool) -> impl Iterator<Item = (&HostName, &SeedHost)> {
        let idle = move |name: &SeedHost| name.dialling.is_none() && !name.addr.is_some_and(|addr| in_use(&addr));
        self.known.iter().filter(move |(_, name)| idle(name))
    }

    /// Marks `name` as being dialled and advances its backoff.
    pub(crate) fn dialling(
        &mut self,
        name: &HostName,
        purpose: Purpose,
        now: Instant,
        (backoff, rng): (Backoff, &mut Rng),
    ) {
        if let Some(name) = self.known.get_mut(name) {
            name.dialling = Some(purpose);
            name.not_before = now + backoff.delay(name.failures, rng);
            name.failures = name.failures.saturating_add(1);
        }
    }

    pub(crate) fn failed(&mut self, name: &HostName) {
        if let Some(name) = self.known.get_mut(name) {
            name.dialling = None;
        }
    }

    /// Records that dialling `name` connected to `addr`. Returns the purpose of the dial.
    pub(crate) fn reached(&mut self, name: &HostName, addr: SocketAddr) -> Option<Purpose> {
        let name = self.known.get_mut(name)?;
        name.addr = Some(addr);
        name.dialling.take()
    }

    /// Returns the host name that last resolved to `addr`.
    pub(crate) fn that_led_to(&self, addr: &SocketAddr) -> Option<&HostName> {
        self.known.iter().find(|(_, name)| name.addr == Some(*addr)).map(|(name, _)| name)
    }

    /// Resets the failure count of the names that resolved to `addr`, which has become a neighbour.
    pub(crate) fn settled(&mut self, addr: SocketAddr) {
        for name in self.known.values_mut().filter(|name| name.addr == Some(addr)) {
            name.failures = 0;
        }
    }

    /// Returns the number of pending dials to fill the active view.
    pub(crate) fn seeking(&self) -> usize {
        self.known.values().filter(|name| name.dialling.is_some_and(|purpose| purpose != Purpose::Probe)).count()
    }
}
