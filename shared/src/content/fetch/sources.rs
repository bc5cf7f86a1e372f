//! Manages the set of sources: connections, timeouts, bans and discovery.

use std::time::Duration;

use crate::backoff::Backoff;
use crate::content::fetch::Fetcher;
use crate::content::fetch::source::{Rest, Source};
use crate::content::fetch::transfer::Phase;
use crate::content::io::{Fault, Lack, Output, SourceId, State};
use crate::ids::{ManifestHash, PeerId};
use crate::time::Instant;
use crate::wire::content::Held;

/// A source is slow if its throughput is below the median divided by this factor.
pub(super) const SLOW_PART: u64 = 4;
/// Ban duration for sending corrupt data. Starts short, because an honest peer with a damaged blob rechecks it when
/// notified and can still serve other blobs. Not tuned.
const LIAR: Backoff = Backoff { first: Duration::from_secs(4), longest: Duration::from_mins(10) };
/// Caps the ban table at about 2 MiB. A larger one would not stop an attacker who can mint peer IDs.
const MAX_LIARS: usize = 1 << 15;
/// Backoff between attempts to discover a source.
const SEEK: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(1) };

/// The temporary ban of a peer that sent corrupt data.
#[derive(Debug)]
pub(super) struct Liar {
    until: Instant,
    /// Number of offences.
    times: u32,
}

impl Fetcher {
    /// Returns whether `peer` is currently banned for sending corrupt data.
    pub fn avoids(&self, peer: PeerId) -> bool {
        self.liars.get(&peer).is_some_and(|liar| liar.until > self.now)
    }

    /// Registers a new connection. A banned peer stays connected so that it can still download from this peer.
    pub(super) fn source_up(&mut self, source: SourceId, peer: PeerId) {
        if self.avoids(peer) {
            self.avoided.insert(source, peer);
            return;
        }
        self.sources.insert(source, Source::new(peer, self.now));
        for name in &self.active {
            if let Some(transfer) = self.transfers.get_mut(name) {
                transfer.interested(source, peer, self.now);
                self.outputs.push_back(Output::Interest { source, manifest: *name });
            }
        }
    }

    /// Records the chunks a source advertises and fills its request window.
    pub(super) fn told(&mut self, source: SourceId, manifest: ManifestHash, held: &Held) {
        if let Some(transfer) = self.transfers.get_mut(&manifest) {
            transfer.told(source, held, self.now);
        }
        self.fill(source);
    }

    /// Handles a source announcing that it has discarded a blob.
    pub(super) fn gone(&mut self, source: SourceId, manifest: ManifestHash) {
        let open = self.requests.iter().filter(|(_, asked)| asked.source == source && asked.manifest == manifest);
        for name in open.map(|(name, _)| *name).collect::<Vec<_>>() {
            self.end(name);
        }
        if let Some(transfer) = self.transfers.get_mut(&manifest) {
            transfer.lost(source);
            transfer.is_given_up = true;
        }
        self.fill_all();
    }

    /// Removes a source and reassigns its requests.
    pub(super) fn drop_source(&mut self, source: SourceId) {
        self.avoided.remove(&source);
        let Some(somebody) = self.sources.remove(&source) else { return };
        for request in somebody.open {
            self.end(request);
        }
        for name in &self.active {
            if let Some(transfer) = self.transfers.get_mut(name) {
                transfer.lost(source);
            }
        }
        self.fill_all();
    }

    /// Disconnects a faulty source, and bans its peer if it sent corrupt data.
    pub(super) fn leave(&mut self, source: SourceId, fault: Fault) {
        let Some(peer) = self.sources.get(&source).map(|source| source.peer) else { return };
        if fault == Fault::Lied && !self.avoids(peer) {
            self.has_lied(peer);
        }
        self.outputs.push_back(Output::Leave { source, peer, fault });
        self.drop_source(source);
        // A ban covers every connection to the peer.
        let others = self.sources.iter().filter(|(_, other)| fault == Fault::Lied && other.peer == peer);
        if let Some(other) = others.map(|(other, _)| *other).next() {
            self.leave(other, fault);
        }
    }

    fn has_lied(&mut self, peer: PeerId) {
        let now = self.now;
        self.liars.retain(|_, liar| liar.until + LIAR.longest > now);
        let times = self.liars.get(&peer).map_or(0, |liar| liar.times);
        if times > 0 || self.liars.len() < MAX_LIARS {
            let until = now + LIAR.delay(times, &mut self.rng);
            self.liars.insert(peer, Liar { until, times: times + 1 });
        }
    }

    /// Returns the earliest ban expiry among connected peers.
    pub(super) fn next_forgiven(&self) -> Option<Instant> {
        self.avoided.values().filter_map(|peer| self.liars.get(peer)).map(|liar| liar.until).min()
    }

    /// Puts a source in backoff if it is far slower than the median and others can take over its requests.
    pub(super) fn judge(&mut self, source: SourceId) {
        let mut paces: Vec<u64> = self.sources.values().filter_map(|source| source.pace.sure()).collect();
        paces.sort_unstable();
        let Some(median) = paces.get(paces.len() / 2) else { return };
        let Some(somebody) = self.sources.get(&source) else { return };
        if somebody.pace.sure().is_none_or(|pace| pace >= median / SLOW_PART) || !self.is_replaceable(source) {
            return;
        }
        for request in somebody.open.clone() {
            self.cancel(request);
        }
        if let Some(somebody) = self.sources.get_mut(&source) {
            let time = somebody.rest(Rest::Slow, self.now, &mut self.rng);
            self.outputs.push_back(Output::Slow { source, time });
        }
        self.fill_all();
    }

    /// Returns whether other available sources have every chunk outstanding at `source`.
    fn is_replaceable(&self, source: SourceId) -> bool {
        let ready = |other: &SourceId| {
            let somebody = self.sources.get(other);
            *other != source && somebody.is_some_and(|somebody| somebody.rests_until(self.now).is_none())
        };
        let open = self.sources.get(&source).into_iter().flat_map(|source| &source.open);
        open.filter_map(|name| self.requests.get(name)).all(|request| {
            let Some(transfer) = self.transfers.get(&request.manifest) else { return true };
            let others = || transfer.holdings.keys().filter(|other| ready(other));
            request.asked.chunks().all(|chunk| others().any(|other| transfer.has(*other, chunk)))
        })
    }

    /// Processes all expired timers.
    pub(super) fn meet_deadlines(&mut self) {
        let now = self.now;
        let silent = |source: &Source| source.is_silent_at().is_some_and(|at| at <= now);
        while let Some(source) = self.sources.iter().find(|(_, source)| silent(source)).map(|(source, _)| *source) {
            self.leave(source, Fault::Silent);
        }
        let is_forgiven = |(source, peer): (&SourceId, &PeerId)| (!self.avoids(*peer)).then_some((*source, *peer));
        for (source, peer) in self.avoided.iter().filter_map(is_forgiven).collect::<Vec<_>>() {
            self.avoided.remove(&source);
            self.source_up(source, peer);
        }
        let mut is_to_look = self.look_at.take_if(|at| *at <= now).is_some();
        for source in self.sources.values_mut() {
            is_to_look |= source.wake_rested(now);
        }
        if is_to_look {
            self.fill_all();
        }
        for name in self.active.iter().copied().collect::<Vec<_>>() {
            self.look_for_sources(name);
        }
        if self.waiting.next_rested().is_some_and(|at| at <= now) {
            self.admit();
        }
    }

    /// Reports whether a transfer has a usable source, and starts discovery if not.
    fn look_for_sources(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get(&name) else { return };
        match transfer.phase {
            Phase::Root | Phase::Pages | Phase::Chunks => {}
            Phase::Waiting | Phase::Looking | Phase::Checking => return,
        }
        if transfer.open > 0 {
            return self.found(name);
        }
        let feeding: Vec<_> = transfer.holdings.keys().copied().filter(|source| transfer.is_fed_by(*source)).collect();
        if !feeding.is_empty() {
            self.wake_slow(&feeding);
            return self.found(name);
        }
        if transfer.hopes_until().is_none_or(|until| until <= self.now) {
            self.seek(name);
        }
    }

    fn found(&mut self, name: ManifestHash) {
        if let Some(transfer) = self.transfers.get_mut(&name) {
            transfer.seek = None;
            self.tell(name, State::Fetching);
        }
    }

    /// Ends the backoff of these sources if all of them are slow, since there is no alternative.
    fn wake_slow(&mut self, feeding: &[SourceId]) {
        let is_slow = |id: &SourceId| self.sources.get(id).is_some_and(|source| source.rests_as_slow(self.now));
        if !feeding.iter().all(is_slow) {
            return;
        }
        for id in feeding {
            if let Some(source) = self.sources.get_mut(id) {
                source.wake();
            }
            self.fill(*id);
        }
    }

    fn seek(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        let lack = match (transfer.is_given_up, transfer.holdings.is_empty()) {
            (true, _) => Lack::GivenUp,
            (false, true) => Lack::Nobody,
            (false, false) => Lack::Incomplete,
        };
        let (at, times) = transfer.seek.unwrap_or((self.now, 0));
        if at <= self.now {
            transfer.seek = Some((self.now + SEEK.delay(times, &mut self.rng), times + 1));
            // Ask again: these sources may have acquired the missing chunks since.
            for (source, somebody) in &self.sources {
                if transfer.is_fed_by(*source) {
                    continue;
                }
                if !transfer.holdings.contains_key(source) {
                    transfer.interested(*source, somebody.peer, self.now);
                }
                self.outputs.push_back(Output::Interest { source: *source, manifest: name });
            }
            self.outputs.push_back(Output::Seek { manifest: name });
        }
        self.tell(name, State::NoSource(lack));
    }
}
