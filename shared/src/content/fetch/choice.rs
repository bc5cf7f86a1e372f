//! Chooses which part of a blob to request from a source.
//!
//! A relay (a peer that is still downloading) is asked for every missing chunk it has. While relays are active, a seed
//! is asked only for chunks no relay has, starting with those assigned to this peer ([`super::homes`]). It is asked for
//! the rest only if the relays are too slow.

use std::time::Duration;

use crate::content::fetch::transfer::{Holding, Phase, Transfer};
use crate::content::io::SourceId;
use crate::ids::PeerId;
use crate::time::Instant;
use crate::wire::content::{MAX_ASKED_PAGES, Run};

/// Maximum bytes per multi-chunk request. Half the minimum window, so two requests are in flight.
const RUN_BYTES: u64 = 512 << 10;
/// Maximum chunks per request.
const RUN_CHUNKS: u32 = u64::BITS;
/// Blobs up to this size skip swarm scheduling, because round trips dominate their download time. Not tuned.
const SMALL_BYTES: u64 = 1 << 20;
/// If relays would need longer than this to deliver the missing bytes, seeds are used as well. Not tuned.
const RELAYED_SOON: Duration = Duration::from_secs(1);
/// How long an idle transfer waits for relays before falling back to seeds. Not tuned.
const PATIENCE: Duration = Duration::from_millis(100);

/// The next request to send to a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Root,
    Pages(Run),
    Chunks(Run),
}

/// Fetcher state needed to choose a request.
pub(super) struct View<'a> {
    pub(super) me: PeerId,
    pub(super) now: Instant,
    /// Returns a source's throughput in bytes per second, or 0 if unknown.
    pub(super) rate: &'a dyn Fn(SourceId) -> u64,
}

impl Transfer {
    /// Returns whether swarm scheduling applies: the blob is large and another downloader is relaying it.
    pub(super) fn is_swarm(&self, now: Instant) -> bool {
        self.size_bytes > SMALL_BYTES && self.holdings.values().any(|holding| self.counts_on(holding, now))
    }

    /// Chooses the next request for `source`. Only a single-chunk request may exceed `room_bytes`.
    pub(super) fn step(&mut self, source: SourceId, room_bytes: u64, view: &View<'_>) -> Option<Step> {
        let holding = self.holdings.get(&source)?;
        match self.phase {
            Phase::Waiting | Phase::Looking | Phase::Checking => None,
            Phase::Root | Phase::Pages => {
                if self.open == 0 && holding.has_manifest() {
                    self.manifest_step()
                } else {
                    None
                }
            }
            Phase::Chunks => {
                let start = self.start(source, view)?;
                Some(Step::Chunks(self.run(source, start, room_bytes.min(RUN_BYTES))?))
            }
        }
    }

    fn manifest_step(&self) -> Option<Step> {
        let Some(manifest) = &self.manifest else { return Some(Step::Root) };
        let first = manifest.missing_page(0)?;
        let is_missing = |number: &u32| manifest.missing_page(*number) == Some(*number);
        let end = (first..manifest.pages()).take_while(is_missing).last()? + 1;
        Some(Step::Pages(Run { first, count: (end - first).min(MAX_ASKED_PAGES) }))
    }

    /// Chooses the first chunk of the next request to `source`.
    fn start(&mut self, source: SourceId, view: &View<'_>) -> Option<u32> {
        let is_spared = self.is_swarm(view.now) && self.holdings.get(&source).is_some_and(|holding| !holding.relays);
        if is_spared {
            self.impatient |= self.asked.count() == 0 && view.now - self.moved >= PATIENCE;
            self.update_homes(view);
        }
        let holding = self.holdings.get(&source).filter(|holding| !holding.is_dry)?;
        let open = |place| holding.has.word(place) & !self.have.word(place) & !self.asked.word(place);
        if !is_spared {
            let first = self.next(holding.cursor, open);
            if let Some(holding) = self.holdings.get_mut(&source) {
                holding.is_dry = first.is_none();
            }
            return first;
        }
        let rare = |place| open(place) & !self.relayed.word(place);
        let at_home = || self.next(holding.cursor, |place| rare(place) & self.homes.mine().word(place));
        let relayed = || self.next(holding.cursor, |place| open(place) & self.relayed.word(place));
        let all = || self.next(holding.cursor, open);
        let first = at_home().or_else(|| self.homes.to_help(rare));
        let first = if self.is_hurried(view) { first.or_else(relayed) } else { first };
        if self.impatient { first.or_else(all) } else { first }
    }

    /// Returns whether to reconsider an underused source later, because it is a seed held in reserve or outstanding
    /// requests may become overdue.
    pub(super) fn waits_for_others(&self, source: SourceId, now: Instant) -> bool {
        let relays = self.holdings.get(&source).is_none_or(|holding| holding.relays);
        let is_waiting = self.open > 0 || (!relays && self.is_swarm(now));
        self.phase == Phase::Chunks && is_waiting
    }

    /// Returns the longest run starting at `first` that fits in one request.
    fn run(&self, source: SourceId, first: u32, room_bytes: u64) -> Option<Run> {
        let holding = self.holdings.get(&source)?;
        let mut bytes = 0;
        let fits = |chunk: &u32| {
            bytes += self.len_bytes(*chunk);
            let is_open = holding.has.contains(*chunk) && !self.have.contains(*chunk) && !self.asked.contains(*chunk);
            let is_like_first = self.relayed.contains(*chunk) == self.relayed.contains(first)
                && self.homes.mine().contains(*chunk) == self.homes.mine().contains(first);
            *chunk == first || (is_open && is_like_first && bytes <= room_bytes)
        };
        let count = (first..self.chunks().min(first + RUN_CHUNKS)).take_while(fits).count();
        Some(Run { first, count: u32::try_from(count).ok().filter(|count| *count > 0)? })
    }

    fn update_homes(&mut self, view: &View<'_>) {
        let counted_on = |holding: &&Holding| !holding.is_whole && self.counts_on(holding, view.now);
        let others = self.holdings.values().filter(counted_on).map(|holding| holding.peer).collect();
        let chunks = self.chunks();
        self.homes.update(view.me, others, chunks);
    }

    /// Returns whether the relays are slow enough to request their chunks from a seed.
    fn is_hurried(&self, view: &View<'_>) -> bool {
        if self.impatient {
            return true;
        }
        let best = self.holdings.keys().map(|source| (view.rate)(*source)).max().unwrap_or(0);
        // Assume that an unmeasured source is as fast as the best one.
        let rate = |source: SourceId| match (view.rate)(source) {
            0 => best,
            rate => rate,
        };
        let relays = self.holdings.iter().filter(|(_, holding)| self.counts_on(holding, view.now));
        let rates: u64 = relays.map(|(source, _)| rate(*source)).fold(0, u64::saturating_add);
        let soon = u64::try_from(RELAYED_SOON.as_micros()).unwrap_or(u64::MAX);
        best > 0 && self.rest_bytes.saturating_mul(1_000_000) / rates.max(1) > soon
    }
}
