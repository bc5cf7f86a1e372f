//! Chooses which part of a blob to request from a source.
//!
//! A relay (a peer that is still downloading) is asked for every missing chunk it has. While relays are active, a seed
//! is asked only for chunks no relay has, starting with this peer's [`assignment`](super::assignment). It is asked for
//! the rest only if the relays are too slow.

use std::time::Duration;

use crate::content::fetch::transfer::{Availability, Phase, Transfer};
use crate::content::io::SourceId;
use crate::ids::PeerId;
use crate::time::Instant;
use crate::wire::content::{MAX_ASKED_PAGES, Run};

/// Maximum bytes per multi-chunk request. Half the minimum window, so two requests are in flight.
const MAX_RUN_BYTES: u64 = 512 << 10;
/// Maximum chunks per request.
const MAX_RUN_CHUNKS: u32 = u64::BITS;
/// Blobs up to this size skip swarm scheduling, because round trips dominate their download time. Not tuned.
const SMALL_BYTES: u64 = 1 << 20;
/// If other downloaders would take longer than this to relay the missing bytes, seeds are used too. Not tuned.
const MAX_RELAY_ETA: Duration = Duration::from_secs(1);
/// How long an idle transfer waits for other downloaders to relay chunks before it uses seeds. Not tuned.
const RELAY_WAIT: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextRequest {
    Root,
    Pages(Run),
    Chunks(Run),
}

/// Fetcher state needed to choose a request.
pub(super) struct PickContext<'a> {
    pub(super) me: PeerId,
    pub(super) now: Instant,
    /// Returns a source's throughput in bytes per second, or 0 if unknown.
    pub(super) rate: &'a dyn Fn(SourceId) -> u64,
}

impl Transfer {
    /// Returns whether swarm scheduling applies: the blob is large and another downloader is relaying it.
    pub(super) fn is_swarm(&self, now: Instant) -> bool {
        self.size_bytes > SMALL_BYTES && self.availability.values().any(|offer| self.is_active_relay(offer, now))
    }

    /// Chooses the next request for `source`. Only a single-chunk request may exceed `max_bytes`.
    pub(super) fn next_request(
        &mut self,
        source: SourceId,
        max_bytes: u64,
        context: &PickContext<'_>,
    ) -> Option<NextRequest> {
        let offer = self.availability.get(&source)?;
        match self.phase {
            Phase::Waiting | Phase::LocalLookup | Phase::Checking => None,
            Phase::Root | Phase::Pages => {
                if self.open == 0 && offer.has_manifest() {
                    self.manifest_request()
                } else {
                    None
                }
            }
            Phase::Chunks => {
                let start = self.first_chunk(source, context)?;
                Some(NextRequest::Chunks(self.run(source, start, max_bytes.min(MAX_RUN_BYTES))?))
            }
        }
    }

    fn manifest_request(&self) -> Option<NextRequest> {
        let Some(manifest) = &self.manifest else { return Some(NextRequest::Root) };
        let first = manifest.missing_page(0)?;
        let is_missing = |number: &u32| manifest.missing_page(*number) == Some(*number);
        let end = (first..manifest.pages()).take_while(is_missing).last()? + 1;
        Some(NextRequest::Pages(Run { first, count: (end - first).min(MAX_ASKED_PAGES) }))
    }

    /// Chooses the first chunk of the next request to `source`.
    fn first_chunk(&mut self, source: SourceId, context: &PickContext<'_>) -> Option<u32> {
        let is_swarm_seed =
            self.is_swarm(context.now) && self.availability.get(&source).is_some_and(|offer| !offer.relays);
        if is_swarm_seed {
            self.bypass_relays |= self.requested.count() == 0 && context.now - self.last_activity >= RELAY_WAIT;
            self.update_assignment(context);
        }
        let offer = self.availability.get(&source).filter(|offer| !offer.is_exhausted)?;
        let open = |index| offer.has.word(index) & !self.have.word(index) & !self.requested.word(index);
        if !is_swarm_seed {
            let first = self.next(offer.cursor, open);
            if let Some(offer) = self.availability.get_mut(&source) {
                offer.is_exhausted = first.is_none();
            }
            return first;
        }
        let rare = |index| open(index) & !self.relayed.word(index);
        let assigned = || self.next(offer.cursor, |index| rare(index) & self.assignment.mine().word(index));
        let relayed = || self.next(offer.cursor, |index| open(index) & self.relayed.word(index));
        let all = || self.next(offer.cursor, open);
        let first = assigned().or_else(|| self.assignment.steal(rare));
        let first = if self.relays_too_slow(context) { first.or_else(relayed) } else { first };
        if self.bypass_relays { first.or_else(all) } else { first }
    }

    /// Returns whether to reconsider an underused source later, because it is a seed held in reserve or outstanding
    /// requests may become overdue.
    pub(super) fn waits_for_others(&self, source: SourceId, now: Instant) -> bool {
        let relays = self.availability.get(&source).is_none_or(|offer| offer.relays);
        let is_waiting = self.open > 0 || (!relays && self.is_swarm(now));
        self.phase == Phase::Chunks && is_waiting
    }

    /// Returns the longest run of chunks starting at `first` that fits in one request.
    fn run(&self, source: SourceId, first: u32, max_bytes: u64) -> Option<Run> {
        let offer = self.availability.get(&source)?;
        let mut bytes = 0;
        let fits = |chunk: &u32| {
            bytes += self.len_bytes(*chunk);
            let is_open = offer.has.contains(*chunk) && !self.have.contains(*chunk) && !self.requested.contains(*chunk);
            let is_like_first = self.relayed.contains(*chunk) == self.relayed.contains(first)
                && self.assignment.mine().contains(*chunk) == self.assignment.mine().contains(first);
            *chunk == first || (is_open && is_like_first && bytes <= max_bytes)
        };
        let count = (first..self.chunks().min(first + MAX_RUN_CHUNKS)).take_while(fits).count();
        Some(Run { first, count: u32::try_from(count).ok().filter(|count| *count > 0)? })
    }

    fn update_assignment(&mut self, context: &PickContext<'_>) {
        let is_downloading = |offer: &&Availability| !offer.is_whole && self.is_active_relay(offer, context.now);
        let others = self.availability.values().filter(is_downloading).map(|offer| offer.peer).collect();
        let chunks = self.chunks();
        self.assignment.update(context.me, others, chunks);
    }

    /// Returns whether other downloaders relay chunks so slowly that this peer should request them from a seed.
    fn relays_too_slow(&self, context: &PickContext<'_>) -> bool {
        if self.bypass_relays {
            return true;
        }
        let best = self.availability.keys().map(|source| (context.rate)(*source)).max().unwrap_or(0);
        // Assume that an unmeasured source is as fast as the best one.
        let rate = |source: SourceId| match (context.rate)(source) {
            0 => best,
            rate => rate,
        };
        let relays = self.availability.iter().filter(|(_, offer)| self.is_active_relay(offer, context.now));
        let rates: u64 = relays.map(|(source, _)| rate(*source)).fold(0, u64::saturating_add);
        let max_eta_us = u64::try_from(MAX_RELAY_ETA.as_micros()).unwrap_or(u64::MAX);
        best > 0 && self.missing_bytes.saturating_mul(1_000_000) / rates.max(1) > max_eta_us
    }
}
