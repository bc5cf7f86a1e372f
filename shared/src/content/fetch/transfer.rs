//! State of one blob download: stored chunks, requested chunks and each source's availability.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::content::bitset::{BitSet, next_set_wrapping, word_masks};
use crate::content::fetch::queue::Ticket;
use crate::content::io::{SourceId, State};
use crate::content::manifest::Manifest;
use crate::content::swarm::Position;
use crate::ids::{ContentHash, PeerId};
use crate::time::Instant;
use crate::wire::content::{Held, Run};
use crate::wire::manifest::MAX_CHUNKS;

/// A relaying peer counts as stalled after advertising no useful chunk for this long.
const RELAY_TIMEOUT: Duration = Duration::from_secs(2);
/// The endgame, in which chunks may be requested twice, covers the last 1/100 of a blob's chunks.
const ENDGAME_DIVISOR: u32 = 100;
/// Minimum chunk size. Bounds the chunk indices a source may advertise before the manifest is known.
const MIN_CHUNK_BYTES: u64 = 16 << 10;

#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) content: ContentHash,
    pub(super) size_bytes: u64,
    /// The blob is already in shared local storage, so it needs no extra space.
    is_on_disk: bool,
    /// Disk space that the download already occupies, which can exceed the chunks in `have`.
    allocated_bytes: u64,
    pub(super) phase: Phase,
    /// The state last reported to the driver.
    pub(super) state: State,
    /// `None` until the root arrives; pages are added as they arrive.
    pub(super) manifest: Option<Manifest>,
    /// Chunks stored locally.
    pub(super) have: BitSet,
    /// Chunks with an outstanding request. Those with two are also in `requested_twice`.
    pub(super) requested: BitSet,
    pub(super) requested_twice: BitSet,
    pub(super) missing_bytes: u64,
    /// Number of outstanding requests.
    pub(super) open: u32,
    /// Chunk availability of each subscribed source.
    pub(super) availability: BTreeMap<SourceId, Availability>,
    /// Chunks available from other downloading peers.
    pub(super) relayed: BitSet,
    /// Chunks that a store is known to have sent to other peers.
    pub(super) sent_by_store: BitSet,
    /// Bytes that a store has sent to this peer before any other.
    pub(super) claimed_bytes: u64,
    /// The chunk to request before all others.
    pub(super) preferred: Option<u32>,
    pub(super) repeats: Repeats,
    /// `None` without a zone, and until the transfer starts.
    pub(super) crossing: Option<Crossing>,
    /// Bytes that were missing after the search for local chunks.
    pub(super) download_bytes: u64,
    /// A random tie-breaker, so that peers work on different blobs of similar size.
    pub(super) rank: u64,
    /// Time of the next source discovery, and the number of attempts so far.
    pub(super) seek: Option<(Instant, u32)>,
    /// Whether a source reported that it discarded the blob.
    pub(super) is_discarded: bool,
    /// The fetcher's total requested bytes when this transfer last had its guaranteed share, and its own since then.
    pub(super) requested_at_start: u64,
    pub(super) requested_bytes: u64,
    pub(super) ticket: Ticket,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Queued until the concurrency limit and free disk space allow the transfer to start.
    Waiting,
    /// Fetching the manifest root.
    Root,
    /// Fetching manifest pages.
    Pages,
    /// The driver is searching for chunks that exist locally.
    LocalLookup,
    /// Fetching chunks.
    Chunks,
    /// The driver is verifying the whole blob's hash.
    Checking,
}

/// Whether a store may be asked for chunks that it has sent to other peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeats {
    NotNeededYet,
    /// The relays are about to announce the last chunks that the store sent.
    HeldUntil(Instant),
    Allowed,
}

/// When a transfer may use the sources in other zones.
#[derive(Debug)]
pub(super) struct Crossing {
    pub(super) position: Position,
    /// When a nearby source last sent or advertised missing data.
    pub(super) waiting_since: Instant,
    pub(super) is_open: bool,
}

impl Crossing {
    pub(super) fn deadline(&self) -> Instant {
        self.waiting_since + self.position.crossing_delay
    }
}

/// The chunks of a blob that one source has advertised.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Availability {
    pub(super) has: BitSet,
    /// The source is in another zone.
    pub(super) is_remote: bool,
    /// The source has the whole blob.
    pub(super) is_whole: bool,
    /// The source first advertised only part of the blob, so it is downloading too.
    pub(super) relays: bool,
    /// The source refused a manifest request.
    pub(super) lacks_manifest: bool,
    /// When this peer asked the source which chunks it has; `None` once the source has responded.
    pub(super) since: Option<Instant>,
    /// When the source first responded or last advertised a chunk missing locally.
    last_progress: Instant,
    /// Every chunk the source has is already stored or requested.
    pub(super) is_exhausted: bool,
    /// The same holds for the chunks that no other peer is known to have received.
    pub(super) is_unsent_exhausted: bool,
    /// Chunk index at which the last request to this source ended.
    pub(super) cursor: Option<u32>,
}

impl Transfer {
    pub(super) fn new(content: ContentHash, size_bytes: u64, is_on_disk: bool, rank: u64) -> Self {
        Self {
            content,
            size_bytes,
            is_on_disk,
            allocated_bytes: 0,
            phase: Phase::Waiting,
            state: State::Waiting,
            manifest: None,
            have: BitSet::default(),
            requested: BitSet::default(),
            requested_twice: BitSet::default(),
            missing_bytes: size_bytes,
            open: 0,
            availability: BTreeMap::new(),
            relayed: BitSet::default(),
            sent_by_store: BitSet::default(),
            claimed_bytes: 0,
            preferred: None,
            repeats: Repeats::NotNeededYet,
            crossing: None,
            download_bytes: size_bytes,
            rank,
            seek: None,
            is_discarded: false,
            requested_at_start: 0,
            requested_bytes: 0,
            ticket: Ticket::default(),
        }
    }

    pub(super) fn space_needed(&self) -> u64 {
        if self.is_on_disk { 0 } else { self.unallocated_bytes() }
    }

    pub(super) fn unallocated_bytes(&self) -> u64 {
        self.missing_bytes.min(self.size_bytes.saturating_sub(self.allocated_bytes))
    }

    pub(super) fn set_allocated(&mut self, bytes: u64) {
        (self.allocated_bytes, self.is_on_disk) = (bytes, false);
    }

    /// Returns the chunk count, or 0 before the manifest root arrives.
    pub(super) fn chunks(&self) -> u32 {
        self.manifest.as_ref().map_or(0, Manifest::chunks)
    }

    /// Returns the number of missing chunks.
    pub(super) fn missing(&self) -> u32 {
        self.chunks() - self.have.count()
    }

    /// Records that this peer subscribed to the chunk availability of `source`.
    pub(super) fn interested(&mut self, source: SourceId, is_remote: bool, now: Instant) {
        let offer = Availability {
            has: BitSet::default(),
            is_remote,
            is_whole: false,
            relays: false,
            lacks_manifest: false,
            since: Some(now),
            last_progress: now,
            is_exhausted: false,
            is_unsent_exhausted: false,
            cursor: None,
        };
        self.availability.insert(source, offer);
    }

    /// Clears all availability data and returns the sources it came from.
    pub(super) fn clear_availability(&mut self) -> Vec<SourceId> {
        (self.relayed, self.sent_by_store) = Default::default();
        std::mem::take(&mut self.availability).into_keys().collect()
    }

    /// Records the chunks a source advertises, and returns the response time if this is its first advertisement.
    /// Ignores unsolicited advertisements.
    pub(super) fn on_have(&mut self, source: SourceId, is_store: bool, held: &Held, now: Instant) -> Option<Duration> {
        let end = self.end();
        let offer = self.availability.get_mut(&source)?;
        self.is_discarded &= matches!(held, Held::Runs(runs) if runs.is_empty());
        let response_time = offer.since.take().map(|since| now - since);
        if response_time.is_some() {
            offer.last_progress = now;
        }
        (offer.lacks_manifest, offer.is_exhausted, offer.is_unsent_exhausted) = (false, false, false);
        let runs = match held {
            Held::All => {
                offer.is_whole = true;
                vec![Run { first: 0, count: end }]
            }
            Held::Runs(runs) => {
                offer.relays |= !offer.is_whole;
                runs.iter().map(|run| Run { count: run.end().min(end).saturating_sub(run.first), ..*run }).collect()
            }
        };
        for run in runs {
            let is_new = |(index, bits)| bits & !self.have.word(index) & !offer.has.word(index) != 0;
            let is_useful = word_masks(run).any(is_new);
            if is_useful && offer.relays {
                offer.last_progress = now;
            }
            if let Some(crossing) = self.crossing.as_mut().filter(|_| is_useful && !offer.is_remote) {
                crossing.waiting_since = now;
            }
            offer.has.insert_run(run);
            if offer.relays && !is_store {
                self.relayed.insert_run(run);
            }
        }
        response_time
    }

    /// Clamps advertised chunks to the manifest's chunk count.
    pub(super) fn clamp_availability(&mut self) {
        let end = self.chunks();
        for offer in self.availability.values_mut() {
            if offer.is_whole {
                offer.has = BitSet::below(end);
            }
            offer.has.truncate(end);
        }
        self.relayed.truncate(end);
    }

    /// Discards a source's availability data.
    pub(super) fn remove_source(&mut self, source: SourceId) {
        self.reconsider_sources();
        if self.availability.remove(&source).is_some_and(|offer| offer.relays) {
            let before = std::mem::take(&mut self.relayed);
            let runs = self.availability.values().filter(|offer| offer.relays).flat_map(|offer| offer.has.runs());
            for chunk in runs.flat_map(|run| run.first..run.end()).filter(|chunk| before.contains(*chunk)) {
                self.relayed.insert(chunk);
            }
        }
    }

    /// Records that a source refused advertised `chunks`, or the manifest if `chunks` is empty.
    pub(super) fn on_refused(&mut self, source: SourceId, chunks: &[u32]) {
        let Some(offer) = self.availability.get_mut(&source) else { return };
        offer.lacks_manifest |= chunks.is_empty();
        offer.is_whole &= chunks.is_empty();
        for chunk in chunks {
            offer.has.remove(*chunk);
        }
        self.reconsider_sources();
    }

    /// Records that the store `source` declined a request for `asked`, because it has sent `runs` to other peers.
    pub(super) fn on_already_sent(&mut self, source: SourceId, asked: &[u32], runs: &[Run]) {
        let end = self.chunks();
        for run in runs {
            self.sent_by_store.insert_run(Run { count: run.end().min(end).saturating_sub(run.first), ..*run });
        }
        // Otherwise a faulty response would cause the same request again.
        if !asked.iter().any(|chunk| self.sent_by_store.contains(*chunk)) {
            self.sent_by_store = BitSet::below(end);
        }
        if let Some(offer) = self.availability.get_mut(&source) {
            offer.cursor = None;
        }
    }

    pub(super) fn mark_stored(&mut self, run: Run) {
        for chunk in run.first..run.end().min(self.chunks()) {
            if self.have.insert(chunk) {
                self.missing_bytes = self.missing_bytes.saturating_sub(self.len_bytes(chunk));
            }
        }
    }

    pub(super) fn mark_missing(&mut self, runs: &[Run]) {
        let end = self.chunks();
        for chunk in runs.iter().flat_map(|run| run.first..run.end().min(end)) {
            if self.have.remove(chunk) {
                self.missing_bytes += self.len_bytes(chunk);
            }
        }
        self.reconsider_sources();
    }

    /// Marks chunks as requested, tracking duplicate requests.
    pub(super) fn mark_requested(&mut self, source: SourceId, run: Run) {
        for chunk in run.first..run.end() {
            if !self.requested.insert(chunk) {
                self.requested_twice.insert(chunk);
            }
        }
        if let Some(offer) = self.availability.get_mut(&source) {
            offer.cursor = Some(run.end());
        }
    }

    /// Clears one outstanding request for `chunk`.
    pub(super) fn clear_request(&mut self, chunk: u32) {
        if !self.requested_twice.remove(chunk) {
            self.requested.remove(chunk);
        }
    }

    /// Makes an undelivered chunk available to request from any source.
    pub(super) fn release(&mut self, chunk: u32) {
        self.clear_request(chunk);
        self.reconsider_sources();
    }

    /// Marks no source as exhausted, because a chunk is missing again or has lost a source.
    fn reconsider_sources(&mut self) {
        for offer in self.availability.values_mut() {
            offer.is_exhausted = false;
            offer.is_unsent_exhausted = false;
        }
    }

    pub(super) fn needs_sources(&self) -> bool {
        matches!(self.phase, Phase::Root | Phase::Pages | Phase::Chunks)
    }

    /// Returns whether the transfer relies on its own zone alone.
    pub(super) fn awaits_zone(&self) -> bool {
        self.crossing.as_ref().is_some_and(|crossing| !crossing.is_open)
    }

    /// A gateway is its zone's store: its uplink should carry every chunk once before it repeats any.
    pub(super) fn is_gateway(&self, source: SourceId, peer: PeerId) -> bool {
        let is_nearby = || self.availability.get(&source).is_some_and(|offer| !offer.is_remote);
        self.crossing.as_ref().is_some_and(|crossing| crossing.position.gateway == Some(peer)) && is_nearby()
    }

    pub(super) fn crossing_deadline(&self) -> Option<Instant> {
        self.crossing.as_ref().filter(|crossing| !crossing.is_open).map(Crossing::deadline)
    }

    pub(super) fn restart_zone_wait(&mut self, now: Instant) {
        if let Some(crossing) = &mut self.crossing {
            crossing.waiting_since = now;
        }
    }

    /// Returns a word of the chunks that may be requested from a source.
    pub(super) fn offered(&self, offer: &Availability, index: u32) -> u64 {
        let advertised = offer.has.word(index);
        if !offer.is_remote {
            return advertised;
        }
        let nearby = self.availability.values().filter(|other| !other.is_remote);
        nearby.fold(advertised, |left, other| left & !other.has.word(index))
    }

    pub(super) fn repeats_held_until(&self) -> Option<Instant> {
        if let Repeats::HeldUntil(until) = self.repeats { Some(until) } else { None }
    }

    /// Returns whether so few chunks are missing that duplicate requests are allowed.
    pub(super) fn is_endgame(&self) -> bool {
        self.missing() <= (self.chunks() / ENDGAME_DIVISOR).max(1)
    }

    pub(super) fn len_bytes(&self, chunk: u32) -> u64 {
        self.manifest.as_ref().map_or(0, |manifest| manifest.len_bytes(chunk)).into()
    }

    pub(super) fn has(&self, source: SourceId, chunk: u32) -> bool {
        let is_offered = |offer| self.offered(offer, chunk / u64::BITS) & (1 << (chunk % u64::BITS)) != 0;
        self.availability.get(&source).is_some_and(is_offered)
    }

    /// Returns whether `source` has data needed in the current phase.
    pub(super) fn can_fetch_from(&self, source: SourceId) -> bool {
        let Some(offer) = self.availability.get(&source) else { return false };
        match self.phase {
            Phase::Root | Phase::Pages => offer.has_manifest(),
            Phase::Chunks => self.next(0, |index| self.offered(offer, index) & !self.have.word(index)).is_some(),
            Phase::Waiting | Phase::LocalLookup | Phase::Checking => false,
        }
    }

    /// Returns when to stop waiting for sources that have yet to respond or are still downloading.
    pub(super) fn wait_deadline(&self) -> Option<Instant> {
        let pending = self.availability.values().filter(|offer| offer.since.is_some() || offer.relays);
        pending.map(|offer| offer.since.unwrap_or(offer.last_progress) + RELAY_TIMEOUT).max()
    }

    /// Finds the first set bit from `start` on, wrapping around. `word(i)` returns the bitset's word at index `i`.
    pub(super) fn next(&self, start: u32, word: impl Fn(u32) -> u64) -> Option<u32> {
        next_set_wrapping(self.chunks().div_ceil(u64::BITS), start, word)
    }

    /// Returns the chunk count, or an upper bound if the manifest is unknown.
    fn end(&self) -> u32 {
        let guess = || u32::try_from(self.size_bytes / MIN_CHUNK_BYTES + 1).unwrap_or(u32::MAX).min(MAX_CHUNKS);
        if self.manifest.is_some() { self.chunks() } else { guess() }
    }
}

impl Availability {
    pub(super) fn has_manifest(&self) -> bool {
        !self.lacks_manifest && (self.is_whole || self.has.count() > 0)
    }
}
