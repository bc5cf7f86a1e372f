//! State of one blob download: stored chunks, requested chunks and each source's availability. [`super::choice`]
//! selects the next request.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::content::bits::{Bits, next_around, words_of};
use crate::content::fetch::homes::Homes;
use crate::content::fetch::queue::Ticket;
use crate::content::io::{SourceId, State};
use crate::content::manifest::Manifest;
use crate::ids::{ContentHash, PeerId};
use crate::time::Instant;
use crate::wire::content::{Held, Run};
use crate::wire::manifest::MAX_CHUNKS;

/// A relaying peer counts as stalled after advertising no useful chunk for this long.
const RELAYS_FOR: Duration = Duration::from_secs(2);
/// A new relaying peer must advertise a useful chunk before this peer has received this many more.
const TRIAL_CHUNKS: u32 = 16;
/// How often a relaying peer may refuse data it advertised before it counts as unreliable. Some refusals are normal
/// when versions are replaced. Not tuned.
const MAX_BROKEN_PROMISES: u32 = 3;
/// The endgame, in which chunks may be requested twice, covers the last 1/100 of a blob's chunks.
const LAST_PART: u32 = 100;
/// Minimum chunk size. Bounds the chunk indices a source may advertise before the manifest is known.
const SHORTEST_CHUNK_BYTES: u64 = 16 << 10;

/// The download of one blob.
#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) content: ContentHash,
    pub(super) size_bytes: u64,
    /// The blob is already in shared local storage, so it needs no extra space.
    is_near: bool,
    pub(super) phase: Phase,
    /// The state last reported to the driver.
    pub(super) state: State,
    /// `None` until the root arrives; pages are added as they arrive.
    pub(super) manifest: Option<Manifest>,
    /// Chunks stored locally.
    pub(super) have: Bits,
    /// Chunks with an outstanding request. Those with two are also in `twice`.
    pub(super) asked: Bits,
    pub(super) twice: Bits,
    /// Bytes not yet stored locally.
    pub(super) rest_bytes: u64,
    /// Number of outstanding requests.
    pub(super) open: u32,
    /// Chunk availability of each subscribed source.
    pub(super) holdings: BTreeMap<SourceId, Holding>,
    /// Chunks available from other downloading peers.
    pub(super) relayed: Bits,
    pub(super) homes: Homes,
    /// When a chunk was last requested or received.
    pub(super) moved: Instant,
    /// Stop waiting for relaying peers until one advertises a useful chunk.
    pub(super) impatient: bool,
    /// Time of the next source discovery, and the number of attempts so far.
    pub(super) seek: Option<(Instant, u32)>,
    /// Whether a source reported that it discarded the blob.
    pub(super) is_given_up: bool,
    /// The fetcher's total requested bytes when this transfer started, used to compute its fair share.
    pub(super) began_at: u64,
    pub(super) asked_bytes: u64,
    pub(super) ticket: Ticket,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Queued for a slot or for disk space.
    Waiting,
    /// Fetching the manifest root.
    Root,
    /// Fetching manifest pages.
    Pages,
    /// The driver is searching for chunks that exist locally.
    Looking,
    /// Fetching chunks.
    Chunks,
    /// The driver is verifying the whole blob's hash.
    Checking,
}

/// The chunks of a blob that one source has advertised.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Holding {
    pub(super) peer: PeerId,
    pub(super) has: Bits,
    /// The source has the whole blob.
    pub(super) is_whole: bool,
    /// The source first advertised only part of the blob, so it is downloading too.
    pub(super) relays: bool,
    /// The source refused a manifest request.
    pub(super) lacks_manifest: bool,
    /// When `Interest` was sent; `None` once the source has responded.
    pub(super) since: Option<Instant>,
    /// When the source first responded or last advertised a chunk missing locally.
    grown: Instant,
    /// Whether the source has ever advertised a missing chunk while relaying.
    has_grown: bool,
    /// Number of local chunks when the source first responded.
    chunks_then: u32,
    /// Every chunk the source has is already stored or requested.
    pub(super) is_dry: bool,
    /// End of the last run requested from the source.
    pub(super) cursor: u32,
    /// Number of times the source refused data it had advertised.
    broken_promises: u32,
}

impl Transfer {
    pub(super) fn new(content: ContentHash, size_bytes: u64, is_near: bool, now: Instant) -> Self {
        Self {
            content,
            size_bytes,
            is_near,
            phase: Phase::Waiting,
            state: State::Waiting,
            manifest: None,
            have: Bits::default(),
            asked: Bits::default(),
            twice: Bits::default(),
            rest_bytes: size_bytes,
            open: 0,
            holdings: BTreeMap::new(),
            relayed: Bits::default(),
            homes: Homes::default(),
            moved: now,
            impatient: false,
            seek: None,
            is_given_up: false,
            began_at: 0,
            asked_bytes: 0,
            ticket: Ticket::default(),
        }
    }

    /// Returns the disk space the transfer still needs.
    pub(super) fn room_bytes(&self) -> u64 {
        if self.is_near { 0 } else { self.rest_bytes }
    }

    /// Returns the chunk count, or 0 before the manifest root arrives.
    pub(super) fn chunks(&self) -> u32 {
        self.manifest.as_ref().map_or(0, Manifest::chunks)
    }

    /// Returns the number of missing chunks.
    pub(super) fn missing(&self) -> u32 {
        self.chunks() - self.have.count()
    }

    /// Records that `Interest` was sent to `source`.
    pub(super) fn interested(&mut self, source: SourceId, peer: PeerId, now: Instant) {
        let holding = Holding {
            peer,
            has: Bits::default(),
            is_whole: false,
            relays: false,
            lacks_manifest: false,
            since: Some(now),
            grown: now,
            has_grown: false,
            chunks_then: self.have.count(),
            is_dry: false,
            cursor: 0,
            broken_promises: 0,
        };
        self.holdings.insert(source, holding);
    }

    /// Clears all availability data and returns the sources it came from.
    pub(super) fn forget_holdings(&mut self) -> Vec<SourceId> {
        self.relayed = Bits::default();
        std::mem::take(&mut self.holdings).into_keys().collect()
    }

    /// Records the chunks a source advertises. Ignores unsolicited advertisements.
    pub(super) fn told(&mut self, source: SourceId, held: &Held, now: Instant) {
        let end = self.end();
        let Some(holding) = self.holdings.get_mut(&source) else { return };
        self.is_given_up &= matches!(held, Held::Runs(runs) if runs.is_empty());
        if holding.since.take().is_some() {
            (holding.grown, holding.chunks_then) = (now, self.have.count());
        }
        (holding.lacks_manifest, holding.is_dry) = (false, false);
        let runs = match held {
            Held::All => {
                holding.is_whole = true;
                vec![Run { first: 0, count: end }]
            }
            Held::Runs(runs) => {
                holding.relays |= !holding.is_whole;
                runs.iter().map(|run| Run { count: run.end().min(end).saturating_sub(run.first), ..*run }).collect()
            }
        };
        for run in runs {
            let is_new = |(place, bits)| bits & !self.have.word(place) & !holding.has.word(place) != 0;
            let is_news = words_of(run).any(is_new);
            if is_news && holding.relays {
                (holding.grown, holding.has_grown) = (now, true);
                self.impatient = false;
            }
            holding.has.insert_run(run);
            if holding.relays {
                self.relayed.insert_run(run);
            }
        }
    }

    /// Clamps advertised chunks to the manifest's chunk count.
    pub(super) fn limit(&mut self) {
        let end = self.chunks();
        for holding in self.holdings.values_mut() {
            if holding.is_whole {
                holding.has = Bits::below(end);
            }
            holding.has.truncate(end);
        }
        self.relayed.truncate(end);
    }

    /// Discards a source's availability data.
    pub(super) fn lost(&mut self, source: SourceId) {
        if self.holdings.remove(&source).is_some_and(|holding| holding.relays) {
            self.relayed = Bits::default();
            for holding in self.holdings.values().filter(|holding| holding.relays) {
                holding.has.runs().for_each(|run| {
                    self.relayed.insert_run(run);
                });
            }
        }
    }

    /// Records that a source refused advertised `chunks`, or the manifest if `chunks` is empty.
    pub(super) fn lacks(&mut self, source: SourceId, chunks: &[u32]) {
        let Some(holding) = self.holdings.get_mut(&source) else { return };
        holding.lacks_manifest |= chunks.is_empty();
        holding.is_whole &= chunks.is_empty();
        holding.broken_promises += 1;
        for chunk in chunks {
            holding.has.remove(*chunk);
        }
    }

    /// Marks chunks as stored.
    pub(super) fn keep(&mut self, run: Run, now: Instant) {
        self.moved = now;
        for chunk in run.first..run.end().min(self.chunks()) {
            if self.have.insert(chunk) {
                self.rest_bytes = self.rest_bytes.saturating_sub(self.len_bytes(chunk));
            }
        }
    }

    /// Marks chunks as missing again.
    pub(super) fn lose(&mut self, runs: &[Run]) {
        let end = self.chunks();
        for chunk in runs.iter().flat_map(|run| run.first..run.end().min(end)) {
            if self.have.remove(chunk) {
                self.rest_bytes += self.len_bytes(chunk);
            }
        }
        for holding in self.holdings.values_mut() {
            holding.is_dry = false;
        }
    }

    /// Marks chunks as requested, tracking duplicate requests.
    pub(super) fn ask(&mut self, source: SourceId, run: Run, now: Instant) {
        self.moved = now;
        for chunk in run.first..run.end() {
            if !self.asked.insert(chunk) {
                self.twice.insert(chunk);
            }
        }
        if let Some(holding) = self.holdings.get_mut(&source) {
            holding.cursor = run.end();
        }
    }

    /// Clears one outstanding request for `chunk`.
    pub(super) fn answered(&mut self, chunk: u32) {
        if !self.twice.remove(chunk) {
            self.asked.remove(chunk);
        }
    }

    /// Makes an undelivered chunk available to request from any source.
    pub(super) fn release(&mut self, chunk: u32) {
        self.answered(chunk);
        for holding in self.holdings.values_mut() {
            holding.is_dry = false;
        }
    }

    /// Returns whether so few chunks are missing that duplicate requests are allowed.
    pub(super) fn is_last(&self) -> bool {
        self.missing() <= (self.chunks() / LAST_PART).max(1)
    }

    pub(super) fn len_bytes(&self, chunk: u32) -> u64 {
        self.manifest.as_ref().map_or(0, |manifest| manifest.len_bytes(chunk)).into()
    }

    pub(super) fn has(&self, source: SourceId, chunk: u32) -> bool {
        self.holdings.get(&source).is_some_and(|holding| holding.has.contains(chunk))
    }

    /// Returns whether `source` has data needed in the current phase.
    pub(super) fn is_fed_by(&self, source: SourceId) -> bool {
        let Some(holding) = self.holdings.get(&source) else { return false };
        match self.phase {
            Phase::Root | Phase::Pages => holding.has_manifest(),
            Phase::Chunks => self.next(0, |place| holding.has.word(place) & !self.have.word(place)).is_some(),
            Phase::Waiting | Phase::Looking | Phase::Checking => false,
        }
    }

    /// Returns how long to wait for sources that have yet to respond or are still downloading.
    pub(super) fn hopes_until(&self) -> Option<Instant> {
        let hopeful = self.holdings.values().filter(|holding| holding.since.is_some() || holding.relays);
        hopeful.map(|holding| holding.since.unwrap_or(holding.grown) + RELAYS_FOR).max()
    }

    /// Returns whether a source is a reliable relay that is making progress or has only just started.
    pub(super) fn counts_on(&self, holding: &Holding, now: Instant) -> bool {
        let is_tried = self.have.count().saturating_sub(holding.chunks_then) > TRIAL_CHUNKS;
        let is_reliable = holding.broken_promises <= MAX_BROKEN_PROMISES;
        holding.relays && is_reliable && holding.grown + RELAYS_FOR > now && (holding.has_grown || !is_tried)
    }

    /// Finds the first chunk at or after `start`, wrapping around, in the bitset given by `word`.
    pub(super) fn next(&self, start: u32, word: impl Fn(u32) -> u64) -> Option<u32> {
        next_around(self.chunks().div_ceil(u64::BITS), start, word)
    }

    /// Returns the chunk count, or an upper bound if the manifest is unknown.
    fn end(&self) -> u32 {
        let guess = || u32::try_from(self.size_bytes / SHORTEST_CHUNK_BYTES + 1).unwrap_or(u32::MAX).min(MAX_CHUNKS);
        if self.manifest.is_some() { self.chunks() } else { guess() }
    }
}

impl Holding {
    /// Returns whether the source can serve the manifest.
    pub(super) fn has_manifest(&self) -> bool {
        !self.lacks_manifest && (self.is_whole || self.has.count() > 0)
    }
}
