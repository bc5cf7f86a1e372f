//! Chooses the transfer that gets a source's next request.

use std::cmp::Reverse;
use std::time::Duration;

use crate::content::fetch::Fetcher;
use crate::content::fetch::picker::{MAX_RUN_BYTES, NextRequest};
use crate::content::fetch::requests::{Request, RequestKind};
use crate::content::fetch::source::Source;
use crate::content::fetch::transfer::{Phase, Repeats, Transfer};
use crate::content::io::SourceId;
use crate::ids::ManifestHash;
use crate::wire::content::HAVE_EVERY_MS;

/// Each transfer is guaranteed 1/16 of the requested bytes, or half its equal share if that is less.
const MIN_SHARE_DIVISOR: u64 = 16;
/// How far a transfer must fall behind its guaranteed share to get priority: one full request.
const MIN_DEFICIT_BYTES: u64 = MAX_RUN_BYTES;
/// A download is urgent if it is at most this size divided by the number of active transfers. Round trips then dominate
/// its time, so it waits neither for the request window nor for relays.
const URGENT_BYTES: u64 = 64 << 10;
/// A store's unsent chunks go before repeated chunks of a download that is up to 2³ times smaller.
const REPEAT_PENALTY: u32 = 3;
/// Once a store has sent every chunk, relays get this long before it is asked to repeat any: two announcements.
const RELAY_WAIT: Duration = Duration::from_millis(2 * HAVE_EVERY_MS);
/// A store is not asked to repeat chunks while the relays together reach half of its throughput. Half suffices, because
/// the store's throughput may have been measured while it was the only source.
const RELAY_SHARE_DIVISOR: u64 = 2;
/// To shorten the end of a download, a store does repeat its last chunks: up to a quarter of the peer's `claimed_bytes`.
/// The claims of all peers add up to one copy, so this costs a quarter of a copy in a fleet of any size.
const TAIL_DIVISOR: u64 = 4;
/// Downloads up to this size do not wait for relays, because the wait would dominate their time.
const MAX_IMPATIENT_BYTES: u64 = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Want {
    Manifest,
    Unsent,
    Any,
}

/// Sorts the most urgent first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    is_bulk: bool,
    owed_bytes: Reverse<u64>,
    /// The binary logarithm of the download's size, plus any penalty. Peers order one class differently.
    size_class: u32,
    missing_class: u32,
    rank: u64,
}

impl Fetcher {
    /// Chooses the next request for `source`, which has `window` bytes to spare. While other sources saturate the
    /// download limit, only transfers without an open request may use it.
    pub(super) fn most_urgent(
        &mut self,
        source: SourceId,
        window: u64,
        is_saturated: bool,
    ) -> Option<(ManifestHash, NextRequest)> {
        let Source { is_store, peer, .. } = *self.sources.get(&source)?;
        // An attempt that finds no chunks marks the source as exhausted for that transfer.
        loop {
            let candidates = self.active.iter().filter_map(|name| {
                let transfer = self.transfers.get(name)?;
                let is_store = is_store || transfer.is_gateway(source, peer);
                let is_urgent = transfer.download_bytes.saturating_mul(self.active.len() as u64) <= URGENT_BYTES;
                let window = if is_saturated && transfer.open > 0 { 0 } else { window };
                let max_bytes = if is_urgent { URGENT_BYTES } else { window };
                let want = want(transfer, source, is_store && !is_urgent, max_bytes)?;
                if want == Want::Any && self.are_relays_sufficient(source, transfer) {
                    return None;
                }
                Some((self.priority(transfer, want, is_store), *name, want, max_bytes))
            });
            let (_, name, want, max_bytes) = candidates.min()?;
            let transfer = self.transfers.get_mut(&name)?;
            let next = match want {
                Want::Manifest => Some(transfer.manifest_request()?),
                Want::Unsent => transfer.unsent_chunks(source, max_bytes, &mut self.rng).map(NextRequest::Unsent),
                Want::Any => transfer.any_chunks(source, max_bytes, &mut self.rng).map(NextRequest::Chunks),
            };
            if let Some(next) = next {
                return Some((name, next));
            }
            self.consider_repeats(name);
        }
    }

    /// Returns whether `source` is a store that must not be asked to repeat chunks. Otherwise, every machine whose own link or CPU is the limit
    /// would take a share of its remaining chunks from there.
    fn are_relays_sufficient(&self, source: SourceId, transfer: &Transfer) -> bool {
        let Some(store) = self.sources.get(&source).filter(|it| it.is_store) else { return false };
        let own = store.throughput.rate();
        // Only one peer of a zone uses a store in another.
        if self.is_remote(source)
            || transfer.open == 0
            || transfer.missing_bytes <= transfer.claimed_bytes / TAIL_DIVISOR
        {
            return false;
        }
        let others = transfer.availability.keys().filter_map(|id| self.sources.get(id));
        // If this peer has missed a version, only the store may have the base of its patches.
        let relays = others.filter(|it| !it.is_store && it.is_sending() && (it.is_patching || !store.is_patching));
        let relayed = relays.map(|relay| relay.throughput.rate()).fold(0, u64::saturating_add);
        own > 0 && relayed > own / RELAY_SHARE_DIVISOR
    }

    /// Schedules repeats once a store has no unsent chunks left and has delivered those that this peer claimed.
    pub(super) fn consider_repeats(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        let is_exhausted = || transfer.availability.values().any(|offer| offer.is_unsent_exhausted);
        if transfer.repeats != Repeats::NotNeededYet || !is_exhausted() {
            return;
        }
        let is_claim = |request: &Request| {
            request.manifest == name && matches!(request.kind, RequestKind::Chunks { is_unsent_only: true, .. })
        };
        if transfer.download_bytes <= MAX_IMPATIENT_BYTES || !transfer.availability.values().any(|offer| offer.relays) {
            transfer.repeats = Repeats::Allowed;
        } else if !self.requests.values().any(is_claim) {
            transfer.repeats = Repeats::HeldUntil(self.now + RELAY_WAIT);
        }
    }

    /// Counts a request towards a transfer's share. Exceeding the share earns no credit.
    pub(super) fn count_requested(&mut self, name: ManifestHash, bytes: u64) {
        self.requested_bytes += bytes;
        let owed = self.transfers.get(&name).map_or(0, |transfer| self.owed_bytes(transfer));
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        if bytes < owed {
            transfer.requested_bytes += bytes;
        } else {
            (transfer.requested_at_start, transfer.requested_bytes) = (self.requested_bytes, 0);
        }
    }

    fn owed_bytes(&self, transfer: &Transfer) -> u64 {
        let parts = MIN_SHARE_DIVISOR.max(2 * self.active.len() as u64);
        ((self.requested_bytes - transfer.requested_at_start) / parts).saturating_sub(transfer.requested_bytes)
    }

    fn priority(&self, transfer: &Transfer, want: Want, is_store: bool) -> Priority {
        let owed = self.owed_bytes(transfer);
        let class = |bytes: u64| bytes.checked_ilog2().unwrap_or(0);
        Priority {
            is_bulk: want != Want::Manifest,
            owed_bytes: Reverse(if owed < MIN_DEFICIT_BYTES { 0 } else { owed }),
            size_class: class(transfer.download_bytes) + if is_store && want == Want::Any { REPEAT_PENALTY } else { 0 },
            missing_class: class(transfer.missing_bytes),
            rank: transfer.rank,
        }
    }
}

/// Returns what `transfer` may request from `source`.
fn want(transfer: &Transfer, source: SourceId, prefers_unsent: bool, max_bytes: u64) -> Option<Want> {
    let offer = || transfer.availability.get(&source);
    match transfer.phase {
        Phase::Root | Phase::Pages => (transfer.open == 0 && offer()?.has_manifest()).then_some(Want::Manifest),
        Phase::Chunks if max_bytes > 0 => {
            let offer = offer().filter(|offer| !offer.is_exhausted)?;
            if prefers_unsent && !offer.is_unsent_exhausted {
                return Some(Want::Unsent);
            }
            (!prefers_unsent || transfer.repeats == Repeats::Allowed).then_some(Want::Any)
        }
        Phase::Chunks | Phase::Waiting | Phase::LocalLookup | Phase::Checking => None,
    }
}
