//! Issues, reassigns and cancels requests.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::content::fetch::Fetcher;
use crate::content::fetch::choice::{Step, View};
use crate::content::fetch::source::Source;
use crate::content::fetch::sources::SLOW_PART;
use crate::content::fetch::transfer::{Phase, Transfer};
use crate::content::io::{Output, RequestId, SourceId};
use crate::ids::ManifestHash;
use crate::time::Instant;
use crate::wire::content::Run;

/// Each transfer is guaranteed 1/16 of the requested bytes, or half its equal share if that is less.
const LEAST_SHARE: u64 = 16;
/// How far a transfer must fall behind its guaranteed share to get priority: one full request.
const OWED_BYTES: u64 = 512 << 10;
/// Age at which a request may be duplicated in the endgame or moved to a faster source. Not tuned.
const LAST_CHANCE: Duration = Duration::from_millis(500);
/// Delay before retrying scheduling for a source with spare capacity.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// A source whose backlog takes this long to deliver may lose requests to a faster one. Not tuned.
const LONG: Duration = Duration::from_secs(2);

/// An outstanding request to a source.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) source: SourceId,
    pub(super) manifest: ManifestHash,
    pub(super) at: Instant,
    pub(super) asked: Asked,
}

/// The data a request covers.
#[derive(Debug)]
pub(super) enum Asked {
    Root,
    /// Manifest pages not yet received.
    Pages(BTreeSet<u32>),
    Chunks {
        /// Index of the first chunk.
        first: u32,
        count: u32,
        /// Bit mask of outstanding chunks, relative to `first`.
        left: u64,
        /// Bytes not yet received.
        left_bytes: u64,
    },
}

impl Asked {
    /// Iterates over the outstanding chunks.
    pub(super) fn chunks(&self) -> impl Iterator<Item = u32> + use<> {
        let (first, left) = match self {
            Self::Root | Self::Pages(_) => (0, 0),
            Self::Chunks { first, left, .. } => (*first, *left),
        };
        (0..u64::BITS).filter(move |place| left & (1 << place) != 0).map(move |place| first + place)
    }

    /// Returns whether the request originally included `chunk`, even if it has since arrived.
    pub(super) fn covers(&self, chunk: u32) -> bool {
        match self {
            Self::Root | Self::Pages(_) => false,
            Self::Chunks { first, count, .. } => (*first..first.saturating_add(*count)).contains(&chunk),
        }
    }
}

impl Fetcher {
    /// Fills the request window of every source.
    pub(super) fn fill_all(&mut self) {
        for source in self.sources.keys().copied().collect::<Vec<_>>() {
            self.fill(source);
        }
    }

    /// Fills the request window of `source`, taking work from slow sources if it would be idle.
    pub(super) fn fill(&mut self, source: SourceId) {
        loop {
            while let Some((name, step)) = self.next_step(source) {
                self.ask(source, name, step);
            }
            let Some((request, manifest)) = self.held_up(source) else { return };
            self.cancel(request);
            if let Some(transfer) = self.transfers.get_mut(&manifest) {
                transfer.impatient = true;
            }
        }
    }

    /// Finds the newest overdue request that the idle `source` can take over from a much slower one. A source of
    /// unknown throughput qualifies, so that it gets measured.
    fn held_up(&self, source: SourceId) -> Option<(RequestId, ManifestHash)> {
        let idle = self.sources.get(&source).filter(|idle| idle.open.is_empty())?;
        if idle.rests_until(self.now).is_some() {
            return None;
        }
        let is_slower = |other: &Source| {
            let (pace, own) = (other.pace.rate(), idle.pace.rate());
            pace > 0 && other.rest_time() >= LONG && (own == 0 || own / SLOW_PART >= pace)
        };
        let has_all = |request: &Request| {
            let transfer = self.transfers.get(&request.manifest);
            transfer.is_some_and(|transfer| request.asked.chunks().all(|chunk| transfer.has(source, chunk)))
        };
        let is_late = |(_, request): &(&RequestId, &Request)| {
            matches!(request.asked, Asked::Chunks { .. })
                && self.now - request.at >= LAST_CHANCE
                && self.sources.get(&request.source).is_some_and(is_slower)
                && has_all(request)
        };
        self.requests.iter().rev().find(is_late).map(|(name, request)| (*name, request.manifest))
    }

    /// Chooses the next request for `source` across all transfers.
    fn next_step(&mut self, source: SourceId) -> Option<(ManifestHash, Step)> {
        let in_order = self.in_order(source);
        if in_order.is_empty() {
            return None;
        }
        let (sources, now) = (&self.sources, self.now);
        let asked = sources.get(&source)?;
        let view = View { me: self.me, now, rate: &|source| sources.get(&source).map_or(0, |one| one.pace.rate()) };
        let mut is_stalled = false;
        for name in &in_order {
            let Some(transfer) = self.transfers.get_mut(name) else { continue };
            let room = asked.room_bytes(transfer.is_swarm(now), now);
            let step = if room > 0 { transfer.step(source, room, &view) } else { None };
            if let Some(step) = step {
                return Some((*name, step));
            }
            is_stalled |= room > 0 && transfer.waits_for_others(source, now);
        }
        if !is_stalled {
            return None;
        }
        let again = in_order.iter().find_map(|name| Some((*name, Step::Chunks(self.last_chance(source, *name)?))));
        if again.is_none() {
            self.look_at.get_or_insert(now + LOOK_AGAIN);
        }
        again
    }

    /// Orders the transfers for `source`: those furthest behind their guaranteed share first, then by fewest missing
    /// bytes.
    fn in_order(&self, source: SourceId) -> Vec<ManifestHash> {
        let active = self.active.iter().filter_map(|name| Some((name, self.transfers.get(name)?)));
        let asked = active.filter(|(_, transfer)| transfer.holdings.contains_key(&source));
        let mut all: Vec<_> = asked.map(|(name, transfer)| (self.place(transfer), *name)).collect();
        all.sort_unstable();
        all.into_iter().map(|(_, name)| name).collect()
    }

    fn place(&self, transfer: &Transfer) -> (Reverse<u64>, u64) {
        let parts = LEAST_SHARE.max(2 * u64::try_from(self.active.len()).unwrap_or(u64::MAX));
        let share = (self.asked_bytes - transfer.began_at) / parts;
        let owed = share.saturating_sub(transfer.asked_bytes);
        (Reverse(if owed < OWED_BYTES { 0 } else { owed }), transfer.rest_bytes)
    }

    /// In the endgame, picks a chunk that is overdue from another source to request from `source` as well.
    fn last_chance(&self, source: SourceId, name: ManifestHash) -> Option<Run> {
        let transfer = self.transfers.get(&name)?;
        if transfer.phase != Phase::Chunks || !transfer.is_last() {
            return None;
        }
        let late = self.requests.values().filter(|request| {
            request.manifest == name && request.source != source && self.now - request.at >= LAST_CHANCE
        });
        let is_free = |chunk: &u32| transfer.has(source, *chunk) && !transfer.twice.contains(*chunk);
        late.flat_map(|request| request.asked.chunks()).find(is_free).map(|first| Run { first, count: 1 })
    }

    fn ask(&mut self, source: SourceId, manifest: ManifestHash, step: Step) {
        let Some(transfer) = self.transfers.get_mut(&manifest) else { return };
        let Some(somebody) = self.sources.get_mut(&source) else { return };
        self.last_request = self.last_request.wrapping_add(1);
        let request = RequestId(self.last_request);
        let (asked, bytes, output) = match step {
            Step::Root => (Asked::Root, 0, Output::AskRoot { source, request, manifest }),
            Step::Pages(pages) => {
                let asked = Asked::Pages((pages.first..pages.end()).collect());
                (asked, 0, Output::AskPages { source, request, manifest, pages })
            }
            Step::Chunks(chunks) => {
                transfer.ask(source, chunks, self.now);
                let left_bytes = (chunks.first..chunks.end()).map(|chunk| transfer.len_bytes(chunk)).sum();
                let left = u64::MAX >> (u64::BITS - chunks.count.clamp(1, u64::BITS));
                let asked = Asked::Chunks { first: chunks.first, count: chunks.count, left, left_bytes };
                (asked, left_bytes, Output::AskChunks { source, request, manifest, chunks })
            }
        };
        transfer.open += 1;
        transfer.asked_bytes += bytes;
        self.asked_bytes += bytes;
        somebody.asked(request, bytes, self.now);
        self.requests.insert(request, Request { source, manifest, at: self.now, asked });
        self.outputs.push_back(output);
    }

    /// Cancels all requests of a transfer.
    pub(super) fn stop(&mut self, manifest: ManifestHash) {
        let open = self.requests.iter().filter(|(_, request)| request.manifest == manifest);
        for name in open.map(|(name, _)| *name).collect::<Vec<_>>() {
            self.cancel(name);
        }
    }

    /// Ends a request and notifies its source.
    pub(super) fn cancel(&mut self, request: RequestId) {
        if let Some(source) = self.end(request) {
            self.outputs.push_back(Output::Cancel { source, request });
        }
    }

    /// Removes a request, releases its outstanding chunks for reassignment and returns its source.
    pub(super) fn end(&mut self, name: RequestId) -> Option<SourceId> {
        let Request { source, manifest, asked, .. } = self.requests.remove(&name)?;
        if let Some(transfer) = self.transfers.get_mut(&manifest) {
            transfer.open -= 1;
            asked.chunks().for_each(|chunk| transfer.release(chunk));
        }
        let left_bytes = match asked {
            Asked::Root | Asked::Pages(_) => 0,
            Asked::Chunks { left_bytes, .. } => left_bytes,
        };
        if let Some(source) = self.sources.get_mut(&source) {
            source.is_over(name, left_bytes, self.now);
        }
        Some(source)
    }
}
