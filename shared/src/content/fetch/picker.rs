//! Chooses which part of a blob to request from a source.
//!
//! While other peers download the same blob, a new run of chunks starts at a random position. The peers then hold
//! different parts and can exchange them.

use crate::content::fetch::transfer::Transfer;
use crate::content::io::SourceId;
use crate::rng::Rng;
use crate::wire::content::{MAX_ASKED_PAGES, Run};

/// Maximum bytes per multi-chunk request.
pub(super) const MAX_RUN_BYTES: u64 = 512 << 10;
/// Maximum chunks per request.
const MAX_RUN_CHUNKS: u32 = u64::BITS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextRequest {
    Root,
    Pages(Run),
    Chunks(Run),
    /// Chunks that a store has probably sent to nobody.
    Unsent(Run),
}

impl Transfer {
    pub(super) fn manifest_request(&self) -> Option<NextRequest> {
        let Some(manifest) = &self.manifest else { return Some(NextRequest::Root) };
        let first = manifest.missing_page(0)?;
        let is_missing = |number: &u32| manifest.missing_page(*number) == Some(*number);
        let end = (first..manifest.pages()).take_while(is_missing).last()? + 1;
        Some(NextRequest::Pages(Run { first, count: (end - first).min(MAX_ASKED_PAGES) }))
    }

    /// Chooses chunks that no other peer is known to have received. Only a single chunk may exceed `max_bytes`.
    pub(super) fn unsent_chunks(&mut self, source: SourceId, max_bytes: u64, rng: &mut Rng) -> Option<Run> {
        let spread = |index| self.relayed.word(index) | self.sent_by_store.word(index);
        let run = self.pick(source, |index| !spread(index), max_bytes, rng);
        self.availability.get_mut(&source)?.is_unsent_exhausted = run.is_none();
        run
    }

    /// Chooses any chunks that `source` has, preferring those that no relay has.
    pub(super) fn any_chunks(&mut self, source: SourceId, max_bytes: u64, rng: &mut Rng) -> Option<Run> {
        let rare = self.pick(source, |index| !self.relayed.word(index), max_bytes, rng);
        let run = rare.or_else(|| self.pick(source, |_| u64::MAX, max_bytes, rng));
        self.availability.get_mut(&source)?.is_exhausted = run.is_none();
        run
    }

    /// Returns a run of unrequested chunks within the bitset `allowed`, continuing the previous run if possible.
    fn pick(&self, source: SourceId, allowed: impl Fn(u32) -> u64, max_bytes: u64, rng: &mut Rng) -> Option<Run> {
        let offer = self.availability.get(&source)?;
        let open =
            |index| self.offered(offer, index) & !self.have.word(index) & !self.requested.word(index) & allowed(index);
        let is_open = |chunk: u32| open(chunk / u64::BITS) & (1 << (chunk % u64::BITS)) != 0;
        let is_shared = self.sent_by_store.count() > 0 || self.availability.values().any(|offer| offer.relays);
        let first = match self.preferred.filter(|chunk| is_open(*chunk)).or(offer.cursor) {
            Some(cursor) if is_open(cursor) => cursor,
            _ if is_shared => random_bit(self.chunks().div_ceil(u64::BITS), open, rng)?,
            cursor => self.next(cursor.unwrap_or(0), open)?,
        };
        let max_bytes = max_bytes.min(MAX_RUN_BYTES);
        let mut bytes = self.len_bytes(first);
        let mut fits = |chunk: &u32| {
            bytes += self.len_bytes(*chunk);
            is_open(*chunk) && bytes <= max_bytes
        };
        let more = (first + 1..self.chunks().min(first + MAX_RUN_CHUNKS)).take_while(&mut fits).count();
        Some(Run { first, count: 1 + u32::try_from(more).ok()? })
    }
}

/// Picks a set bit of the bitset `word(0)..word(words)` uniformly.
fn random_bit(words: u32, word: impl Fn(u32) -> u64, rng: &mut Rng) -> Option<u32> {
    let mut skipped = rng.pick(0..(0..words).map(|index| word(index).count_ones()).sum())?;
    for index in 0..words {
        let bits = word(index);
        match skipped.checked_sub(bits.count_ones()) {
            Some(left) => skipped = left,
            None => {
                return Some(index * u64::BITS + (0..skipped).fold(bits, |bits, _| bits & (bits - 1)).trailing_zeros());
            }
        }
    }
    None
}
