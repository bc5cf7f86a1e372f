//! Schedules blob downloads from multiple peers. A deterministic state machine with no I/O or clock of its own.
//!
//! ```text
//!   fetcher                             source
//!   │ ── Interest {manifest} ─────────▶ │  for every active transfer, to every source
//!   │ ◀───────── Have {all, or runs} ── │  repeated as the source gains chunks
//!   │ ── AskRoot, AskPages ───────────▶ │  to one source at a time
//!   │ ◀─────────────── Root, Page, … ── │  verified by hash; the driver then finds local chunks
//!   │ ── AskChunks {run} ─────────────▶ │  to all sources in parallel
//!   │ ◀───────── Chunks {run}, bytes ── │  verified by hash
//! ```
//!
//! - Requests are pipelined within a window per source, sized from its throughput and round-trip time. Smaller
//!   transfers go first, but each is guaranteed a minimum share (a sixteenth, or less when many are active).
//! - A *relay* serves chunks while still downloading, and is asked for all it has. A *store* (a server's process) is
//!   asked first for chunks that it has sent to nobody, so its uplink carries one copy before it repeats a chunk.
//! - Each chunk is requested from one source. In the endgame (the last 1%), overdue chunks are also requested from a
//!   second.
//! - A source is disconnected after 2 s of silence, banned temporarily for corrupt data, and put in backoff below a
//!   quarter of the median throughput. Its requests are reassigned at once. An idle, much faster source also takes over
//!   overdue requests.
//! - In a zone, a transfer uses sources in other zones only after a delay without data from its own, and only for chunks
//!   that no nearby source has.
//! - A transfer without a source is reported, retries discovery indefinitely with backoff, and yields its slot to
//!   queued transfers.
//!
//! A driver feeds a [`Fetcher`] with [`Input`]s, drains its [`Output`]s after each, and wakes it at `next_wake`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::content::fetch::queue::TransferQueue;
use crate::content::fetch::requests::Request;
use crate::content::fetch::source::Source;
use crate::content::fetch::sources::Ban;
use crate::content::fetch::transfer::Transfer;
use crate::content::io::{Input, Output, RequestId, SourceId};
use crate::content::manifest::Manifest;
use crate::ids::{ManifestHash, PeerId};
use crate::rng::Rng;
use crate::time::Instant;

mod lifecycle;
mod long_links;
mod picker;
mod priority;
mod queue;
mod requests;
mod responses;
mod source;
mod sources;
mod throughput;
mod transfer;
mod zones;

pub use self::long_links::Parallelism;

/// The download scheduler of one peer.
#[derive(Debug)]
pub struct Fetcher {
    rng: Rng,
    now: Instant,
    sources: BTreeMap<SourceId, Source>,
    transfers: BTreeMap<ManifestHash, Transfer>,
    active: BTreeSet<ManifestHash>,
    /// Transfers waiting for a slot or for disk space.
    waiting: TransferQueue,
    requests: BTreeMap<RequestId, Request>,
    last_request: u32,
    /// Peers that have sent corrupt data.
    bans: BTreeMap<PeerId, Ban>,
    /// Open connections to banned peers, unused until the ban expires.
    banned_sources: BTreeMap<SourceId, PeerId>,
    /// The sources in this peer's zone. `None` without a zone.
    nearby: Option<BTreeSet<SourceId>>,
    free_bytes: u64,
    /// The driver's download limit in bytes per second.
    rate_limit: Option<u64>,
    /// Total bytes requested across all transfers.
    requested_bytes: u64,
    /// When to retry scheduling for sources with spare capacity.
    reschedule_at: Option<Instant>,
    outputs: VecDeque<Output>,
}

impl Fetcher {
    /// Creates an idle fetcher for peer `me`. Peers with the same `seed` still make different random choices.
    pub fn new(me: PeerId, seed: u64, now: Instant) -> Self {
        Self {
            rng: Rng::from_seed(seed ^ me.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))),
            now,
            sources: BTreeMap::new(),
            transfers: BTreeMap::new(),
            active: BTreeSet::new(),
            waiting: TransferQueue::default(),
            requests: BTreeMap::new(),
            last_request: 0,
            bans: BTreeMap::new(),
            banned_sources: BTreeMap::new(),
            nearby: None,
            free_bytes: u64::MAX,
            rate_limit: None,
            requested_bytes: 0,
            reschedule_at: None,
            outputs: VecDeque::new(),
        }
    }

    /// Declares the driver's download limit, so that no more sources are used than the limit can serve.
    #[must_use]
    pub fn with_rate_limit(self, bytes_per_second: Option<u64>) -> Self {
        Self { rate_limit: bytes_per_second, ..self }
    }

    /// Processes one input. Drain all outputs before calling this again.
    pub fn handle(&mut self, now: Instant, input: Input) {
        debug_assert!(self.outputs.is_empty(), "outputs weren't drained");
        self.now = now.max(self.now);
        match input {
            Input::Wake => {}
            Input::Want { manifest, content, size_bytes, is_near } => {
                let rank = self.rng.any();
                self.want(manifest, Transfer::new(content, size_bytes, is_near, rank));
            }
            Input::Forget { manifest } => self.forget(manifest),
            Input::Present { manifest, runs } => self.on_present(manifest, &runs),
            Input::Checked { manifest, is_right } => self.on_checked(manifest, is_right),
            Input::Lost { manifest, runs } => self.on_lost(manifest, &runs),
            Input::Room { bytes } => self.set_free_space(bytes),
            Input::SourceUp { source, peer } => self.source_up(source, peer),
            Input::IsStore { source } => self.mark_as_store(source),
            Input::SourceDown { source } => self.drop_source(source),
            Input::Have { source, manifest, held } => self.on_have(source, manifest, &held),
            Input::Gone { source, manifest } => self.on_gone(source, manifest),
            Input::Root { source, request, bytes } => self.on_root(source, request, &bytes),
            Input::Page { source, request, number, bytes } => self.on_page(source, request, number, &bytes),
            Input::Bytes { source, request, count } => self.on_bytes(source, request, count),
            Input::Chunk { source, request, chunk, is_right } => self.on_chunk(source, request, chunk, is_right),
            Input::Refused { source, request, why } => self.on_refused(source, request, why),
            Input::AlreadySent { source, request, chunks } => self.on_already_sent(source, request, &chunks),
        }
        self.run_timers();
    }

    /// Returns the next action for the driver to perform.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns when the driver must next send [`Input::Wake`], if a timer is pending.
    pub fn next_wake(&self) -> Option<Instant> {
        let sources = self.sources.values().flat_map(|source| [source.deadline(), source.backoff_until(self.now)]);
        let active = self.active.iter().filter_map(|name| self.transfers.get(name));
        let seeks = active.flat_map(|transfer| {
            [
                transfer.seek.map(|(at, _)| at),
                transfer.repeats_held_until(),
                transfer.crossing_deadline(),
                transfer.wait_deadline().filter(|_| transfer.open == 0),
            ]
        });
        let next_retry = self.waiting.next_retry();
        sources
            .chain(seeks)
            .chain([self.reschedule_at, next_retry, self.next_ban_expiry()])
            .flatten()
            .filter(|at| *at > self.now)
            .min()
    }

    /// Returns whether there are no active or queued transfers.
    pub fn is_idle(&self) -> bool {
        self.transfers.is_empty()
    }

    /// Returns a transfer's manifest, which may still lack pages.
    pub fn manifest(&self, name: ManifestHash) -> Option<&Manifest> {
        self.transfers.get(&name)?.manifest.as_ref()
    }

    /// Returns the number of bytes a transfer is still missing.
    pub fn rest_bytes(&self, name: ManifestHash) -> Option<u64> {
        self.transfers.get(&name).map(|transfer| transfer.missing_bytes)
    }

    /// Returns the transfers that have started.
    pub fn active(&self) -> impl Iterator<Item = ManifestHash> {
        self.active.iter().copied()
    }

    /// Returns whether `source` has advertised any chunk of a transfer.
    pub fn is_offered_by(&self, source: SourceId, name: ManifestHash) -> bool {
        let offer = self.transfers.get(&name).and_then(|transfer| transfer.availability.get(&source));
        offer.is_some_and(|offer| offer.has.count() > 0)
    }
}
