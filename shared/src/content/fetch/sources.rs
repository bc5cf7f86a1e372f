//! Manages the set of sources: connections, timeouts, bans and discovery.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::backoff::Backoff;
use crate::content::fetch::Fetcher;
use crate::content::fetch::source::{BackoffReason, Source};
use crate::content::fetch::transfer::{Repeats, Transfer};
use crate::content::io::{NoSourceReason, Output, SourceFault, SourceId, State};
use crate::ids::{ManifestHash, PeerId};
use crate::time::Instant;
use crate::wire::content::{Held, LARGE_WINDOW_BYTES};

/// A source is slow if its throughput is below the median divided by this factor.
pub(super) const SLOW_FACTOR: u64 = 4;
/// The share of the download limit from which no further source is used. Leaves room for measurement errors.
const SATURATION_PERCENT: u64 = 80;
/// Ban duration for sending corrupt data. Starts short, because an honest peer with a damaged blob rechecks it when
/// notified and can still serve other blobs. Not tuned.
const BAN_BACKOFF: Backoff = Backoff { first: Duration::from_secs(4), longest: Duration::from_mins(10) };
/// Caps the ban table at about 2 MiB. A larger one would not stop an attacker who can mint peer IDs.
const MAX_BANS: usize = 1 << 15;
/// Backoff between attempts to discover a source.
const DISCOVERY_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(1) };

/// The temporary ban of a peer that sent corrupt data.
#[derive(Debug)]
pub(super) struct Ban {
    until: Instant,
    offences: u32,
}

impl Fetcher {
    /// Returns whether `peer` is currently banned for sending corrupt data.
    pub fn avoids(&self, peer: PeerId) -> bool {
        self.bans.get(&peer).is_some_and(|ban| ban.until > self.now)
    }

    /// Registers a new connection. A banned peer stays connected so that it can still download from this peer.
    pub(super) fn source_up(&mut self, source: SourceId, peer: PeerId) {
        if self.avoids(peer) {
            self.banned_sources.insert(source, peer);
            return;
        }
        self.sources.insert(source, Source::new(peer, self.now));
        for name in self.active.clone() {
            self.subscribe(name, source);
        }
    }

    /// Records that a source allows a window of [`LARGE_WINDOW_BYTES`].
    pub fn allow_large_window(&mut self, source: SourceId) {
        if let Some(connection) = self.sources.get_mut(&source) {
            connection.max_window = LARGE_WINDOW_BYTES;
        }
    }

    /// Records whether a source's last chunk was a small patch.
    pub fn set_patching(&mut self, source: SourceId, is_patching: bool) {
        if let Some(connection) = self.sources.get_mut(&source) {
            connection.is_patching = is_patching;
        }
    }

    pub(super) fn mark_as_store(&mut self, source: SourceId) {
        if let Some(connection) = self.sources.get_mut(&source) {
            connection.is_store = true;
        }
    }

    /// Returns whether the sources other than `source` already use up the download limit. One whose throughput is still
    /// unknown is assumed to do so alone.
    pub(super) fn is_saturated_without(&self, source: SourceId) -> bool {
        self.rate_limit.is_some_and(|limit| {
            let busy = self.sources.iter().filter(|(id, other)| **id != source && other.is_sending());
            let rates = busy.map(|(_, other)| Some(other.throughput.rate()).filter(|rate| *rate > 0).unwrap_or(limit));
            rates.fold(0, u64::saturating_add) >= (limit / 100 * SATURATION_PERCENT).max(1)
        })
    }

    /// Records the chunks a source advertises and fills its request window.
    pub(super) fn on_have(&mut self, source: SourceId, manifest: ManifestHash, held: &Held) {
        if let Some((transfer, connection)) = self.transfers.get_mut(&manifest).zip(self.sources.get_mut(&source))
            && let is_store = (connection.is_store || transfer.is_gateway(source, connection.peer))
            && let Some(response_time) = transfer.on_have(source, is_store, held, self.now)
        {
            connection.record_round_trip(response_time);
        }
        self.fill(source);
    }

    /// Handles a source announcing that it has discarded a blob.
    pub(super) fn on_gone(&mut self, source: SourceId, manifest: ManifestHash) {
        let open = self.requests.iter().filter(|(_, asked)| asked.source == source && asked.manifest == manifest);
        for name in open.map(|(name, _)| *name).collect::<Vec<_>>() {
            self.end_request(name);
        }
        if let Some(transfer) = self.transfers.get_mut(&manifest) {
            transfer.remove_source(source);
            transfer.is_discarded = true;
        }
        self.fill_all();
    }

    /// Removes a source and reassigns its requests.
    pub(super) fn drop_source(&mut self, source: SourceId) {
        self.banned_sources.remove(&source);
        self.nearby.as_mut().map(|nearby| nearby.remove(&source));
        let Some(connection) = self.sources.remove(&source) else { return };
        for request in connection.open {
            self.end_request(request);
        }
        for name in &self.active {
            if let Some(transfer) = self.transfers.get_mut(name) {
                transfer.remove_source(source);
            }
        }
        self.fill_all();
    }

    /// Disconnects a faulty source, and bans its peer if it sent corrupt data.
    pub(super) fn disconnect(&mut self, source: SourceId, fault: SourceFault) {
        let Some(peer) = self.sources.get(&source).map(|source| source.peer) else { return };
        if fault == SourceFault::Lied && !self.avoids(peer) {
            self.ban(peer);
        }
        self.outputs.push_back(Output::Leave { source, peer, fault });
        self.drop_source(source);
        // A ban covers every connection to the peer.
        let others = self.sources.iter().filter(|(_, other)| fault == SourceFault::Lied && other.peer == peer);
        if let Some(other) = others.map(|(other, _)| *other).next() {
            self.disconnect(other, fault);
        }
    }

    fn ban(&mut self, peer: PeerId) {
        let now = self.now;
        self.bans.retain(|_, ban| ban.until + BAN_BACKOFF.longest > now);
        let times = self.bans.get(&peer).map_or(0, |ban| ban.offences);
        if times > 0 || self.bans.len() < MAX_BANS {
            let until = now + BAN_BACKOFF.delay(times, &mut self.rng);
            self.bans.insert(peer, Ban { until, offences: times + 1 });
        }
    }

    /// Returns the earliest ban expiry among connected peers.
    pub(super) fn next_ban_expiry(&self) -> Option<Instant> {
        self.banned_sources.values().filter_map(|peer| self.bans.get(peer)).map(|ban| ban.until).min()
    }

    /// Puts a source in backoff if it is far slower than the median and others can take over its requests.
    pub(super) fn back_off_if_slow(&mut self, source: SourceId) {
        let Some(connection) = self.sources.get(&source) else { return };
        if !is_slow(connection, self.sources.values()) || !self.is_replaceable(source) {
            return;
        }
        for request in connection.open.clone() {
            self.cancel(request);
        }
        if let Some(connection) = self.sources.get_mut(&source) {
            let time = connection.back_off(BackoffReason::Slow, self.now, &mut self.rng);
            self.outputs.push_back(Output::Slow { source, time });
        }
        self.fill_all();
    }

    /// Returns whether every chunk still expected from `source` could be fetched from a different source.
    fn is_replaceable(&self, source: SourceId) -> bool {
        let ready = |other: &SourceId| {
            let connection = self.sources.get(other);
            *other != source && connection.is_some_and(|connection| connection.backoff_until(self.now).is_none())
        };
        let open = self.sources.get(&source).into_iter().flat_map(|source| &source.open);
        open.filter_map(|name| self.requests.get(name)).all(|request| {
            let Some(transfer) = self.transfers.get(&request.manifest) else { return true };
            let others = || transfer.availability.keys().filter(|other| ready(other));
            request.kind.chunks().all(|chunk| others().any(|other| transfer.has(*other, chunk)))
        })
    }

    pub(super) fn run_timers(&mut self) {
        let now = self.now;
        let silent = |source: &Source| source.deadline().is_some_and(|at| at <= now);
        while let Some(source) = self.sources.iter().find(|(_, source)| silent(source)).map(|(source, _)| *source) {
            self.disconnect(source, SourceFault::Silent);
        }
        let ban_expired = |(source, peer): (&SourceId, &PeerId)| (!self.avoids(*peer)).then_some((*source, *peer));
        for (source, peer) in self.banned_sources.iter().filter_map(ban_expired).collect::<Vec<_>>() {
            self.banned_sources.remove(&source);
            self.source_up(source, peer);
        }
        let mut reschedule = self.reschedule_at.take_if(|at| *at <= now).is_some();
        for source in self.sources.values_mut() {
            reschedule |= source.expire_backoff(now);
        }
        for name in &self.active {
            let is_due = |transfer: &&mut Transfer| transfer.repeats_held_until().is_some_and(|until| until <= now);
            if let Some(transfer) = self.transfers.get_mut(name).filter(is_due) {
                (transfer.repeats, reschedule) = (Repeats::Allowed, true);
            }
        }
        if reschedule {
            self.fill_all();
        }
        for name in self.active.iter().copied().collect::<Vec<_>>() {
            self.update_crossing(name);
            self.look_for_sources(name);
        }
        if self.waiting.next_retry().is_some_and(|at| at <= now) {
            self.admit();
        }
    }

    /// Reports whether a transfer has a usable source, and starts discovery if not.
    fn look_for_sources(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get(&name).filter(|it| it.needs_sources()) else { return };
        if transfer.open > 0 {
            return self.found(name);
        }
        let usable: Vec<_> =
            transfer.availability.keys().copied().filter(|source| transfer.can_fetch_from(*source)).collect();
        if !usable.is_empty() {
            self.resume_slow(&usable);
            return self.found(name);
        }
        if !transfer.awaits_zone() && transfer.wait_deadline().is_none_or(|until| until <= self.now) {
            self.seek(name);
        }
    }

    fn found(&mut self, name: ManifestHash) {
        if let Some(transfer) = self.transfers.get_mut(&name) {
            transfer.seek = None;
            self.set_state(name, State::Fetching);
        }
    }

    /// Ends the backoff of these sources if all of them are slow, since there is no alternative.
    fn resume_slow(&mut self, usable: &[SourceId]) {
        let is_slow = |id: &SourceId| self.sources.get(id).is_some_and(|source| source.in_slow_backoff(self.now));
        if !usable.iter().all(is_slow) {
            return;
        }
        for id in usable {
            if let Some(source) = self.sources.get_mut(id) {
                source.clear_backoff();
            }
            self.fill(*id);
        }
    }

    fn seek(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        let reason = match (transfer.is_discarded, transfer.availability.is_empty()) {
            (true, _) => NoSourceReason::GivenUp,
            (false, true) => NoSourceReason::Nobody,
            (false, false) => NoSourceReason::Incomplete,
        };
        let (at, times) = transfer.seek.unwrap_or((self.now, 0));
        if at <= self.now {
            transfer.seek = Some((self.now + DISCOVERY_BACKOFF.delay(times, &mut self.rng), times + 1));
            // Ask again: these sources may have acquired the missing chunks since.
            let lacking = self.sources.keys().copied().filter(|source| !transfer.can_fetch_from(*source));
            for source in lacking.collect::<Vec<_>>() {
                self.subscribe(name, source);
            }
            self.outputs.push_back(Output::Seek { manifest: name });
        }
        self.set_state(name, State::NoSource(reason));
    }
}

/// Compares all connections to the peer of `source`, which may share its link, with the median peer's fastest one. With sums
/// on both sides, four connections to one peer would make an equal peer with one connection slow.
fn is_slow<'a>(source: &Source, all: impl Iterator<Item = &'a Source>) -> bool {
    let mut own_rate = 0;
    let mut fastest = BTreeMap::<PeerId, u64>::new();
    for (peer, rate) in all.filter_map(|other| Some((other.peer, other.throughput.stable_rate()?))) {
        own_rate += if peer == source.peer { rate } else { 0 };
        fastest.entry(peer).and_modify(|fastest| *fastest = rate.max(*fastest)).or_insert(rate);
    }

    let mut rates: Vec<_> = fastest.into_values().collect();
    rates.sort_unstable();
    let median = rates.get(rates.len() / 2);
    source.throughput.stable_rate().is_some() && median.is_some_and(|median| own_rate < median / SLOW_FACTOR)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn number_of_connections_makes_no_peer_slow() {
        let first_is_slow = |connections: &[(u8, u32)]| {
            let measure = |(peer, bytes): &(u8, u32)| {
                let mut source = Source::new(PeerId([*peer; 32]), Instant::START);
                source.throughput.start(Instant::START);
                for second in 1..=4 {
                    source.on_bytes(*bytes, Instant::START + Duration::from_secs(second));
                }
                source
            };
            let sources: Vec<_> = connections.iter().map(measure).collect();
            is_slow(&sources[0], sources.iter())
        };
        assert!(first_is_slow(&[(1, 20), (2, 100)]));
        assert!(!first_is_slow(&[(1, 90), (2, 100), (2, 100), (2, 100), (2, 100)]));
        assert!(!first_is_slow(&[(1, 20), (1, 20), (1, 20), (1, 20), (2, 100)]));
    }
}
