//! Issues, reassigns and cancels requests.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::content::fetch::Fetcher;
use crate::content::fetch::picker::NextRequest;
use crate::content::fetch::source::Source;
use crate::content::fetch::sources::SLOW_FACTOR;
use crate::content::fetch::transfer::Phase;
use crate::content::io::{Output, RequestId, SourceId};
use crate::ids::ManifestHash;
use crate::time::Instant;
use crate::wire::content::Run;

/// Age at which a request may be duplicated in the endgame or moved to a faster source. Not tuned.
const OVERDUE_AFTER: Duration = Duration::from_millis(500);
/// Delay before retrying scheduling for a source with spare capacity.
const RESCHEDULE_DELAY: Duration = Duration::from_millis(100);
/// A source whose backlog takes this long to deliver may lose requests to a faster one. Not tuned.
const MAX_BACKLOG: Duration = Duration::from_secs(2);

/// An outstanding request to a source.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) source: SourceId,
    pub(super) manifest: ManifestHash,
    pub(super) at: Instant,
    pub(super) kind: RequestKind,
}

#[derive(Debug)]
pub(super) enum RequestKind {
    Root,
    /// Manifest pages not yet received.
    Pages(BTreeSet<u32>),
    Chunks {
        /// Index of the first requested chunk.
        first: u32,
        count: u32,
        /// Bit mask of outstanding chunks, relative to `first`.
        left: u64,
        /// Bytes not yet received.
        left_bytes: u64,
        /// Whether the source may decline chunks that it has sent to another peer.
        is_unsent_only: bool,
    },
}

impl RequestKind {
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
    pub(super) fn fill_all(&mut self) {
        for source in self.sources.keys().copied().collect::<Vec<_>>() {
            self.fill(source);
        }
    }

    /// Fills the request window of `source`, taking work from slow sources if it would be idle.
    pub(super) fn fill(&mut self, source: SourceId) {
        loop {
            while let Some((name, next)) = self.next_request(source) {
                self.send_request(source, name, next);
            }
            let Some(request) = self.request_to_steal(source) else { return };
            self.cancel(request);
        }
    }

    /// Finds the newest overdue request that the idle `source` can take over from a much slower one. A source of
    /// unknown throughput qualifies, so that it gets measured.
    fn request_to_steal(&self, source: SourceId) -> Option<RequestId> {
        let idle = self.sources.get(&source).filter(|idle| idle.open.is_empty())?;
        if idle.backoff_until(self.now).is_some() || self.is_saturated_without(source) {
            return None;
        }
        let is_slower = |other: &Source| {
            let (rate, own) = (other.throughput.rate(), idle.throughput.rate());
            rate > 0 && other.backlog() >= MAX_BACKLOG && (own == 0 || own / SLOW_FACTOR >= rate)
        };
        let has_all = |request: &Request| {
            let transfer = self.transfers.get(&request.manifest);
            transfer.is_some_and(|transfer| request.kind.chunks().all(|chunk| transfer.has(source, chunk)))
        };
        let is_late = |(_, request): &(&RequestId, &Request)| {
            matches!(request.kind, RequestKind::Chunks { .. })
                && self.now - request.at >= OVERDUE_AFTER
                && self.sources.get(&request.source).is_some_and(is_slower)
                && has_all(request)
        };
        self.requests.iter().rev().find(is_late).map(|(name, _)| *name)
    }

    /// Chooses the next request for `source` across all transfers.
    fn next_request(&mut self, source: SourceId) -> Option<(ManifestHash, NextRequest)> {
        let now = self.now;
        let window = self.sources.get(&source).filter(|asked| asked.accepts_requests(now))?.available_window();
        let is_saturated = self.is_saturated_without(source);
        let next = self.most_urgent(source, window, is_saturated);
        if next.is_some() || window == 0 || self.requests.is_empty() {
            return next;
        }
        let duplicate = self.endgame_chunk(source).filter(|_| !is_saturated);
        if duplicate.is_none() {
            // Requests to other sources may become overdue, or end and free the download limit.
            self.reschedule_at.get_or_insert(now + RESCHEDULE_DELAY);
        }
        duplicate.map(|(name, chunk)| (name, NextRequest::Chunks(chunk)))
    }

    /// Near the end of a download, picks a chunk that is overdue from another source to request from `source` as well.
    fn endgame_chunk(&self, source: SourceId) -> Option<(ManifestHash, Run)> {
        let is_late = |request: &&Request| request.source != source && self.now - request.at >= OVERDUE_AFTER;
        self.requests.values().filter(is_late).find_map(|request| {
            let transfer = self.transfers.get(&request.manifest)?;
            let is_free = |chunk: &u32| transfer.has(source, *chunk) && !transfer.requested_twice.contains(*chunk);
            let is_endgame = transfer.phase == Phase::Chunks && transfer.is_endgame();
            let first = request.kind.chunks().find(is_free).filter(|_| is_endgame)?;
            Some((request.manifest, Run { first, count: 1 }))
        })
    }

    fn send_request(&mut self, source: SourceId, manifest: ManifestHash, next: NextRequest) {
        let Some(transfer) = self.transfers.get_mut(&manifest) else { return };
        let Some(connection) = self.sources.get_mut(&source) else { return };
        self.last_request = self.last_request.wrapping_add(1);
        let request = RequestId(self.last_request);
        let (kind, bytes, output) = match next {
            NextRequest::Root => (RequestKind::Root, 0, Output::AskRoot { source, request, manifest }),
            NextRequest::Pages(pages) => {
                let kind = RequestKind::Pages((pages.first..pages.end()).collect());
                (kind, 0, Output::AskPages { source, request, manifest, pages })
            }
            NextRequest::Chunks(chunks) | NextRequest::Unsent(chunks) => {
                transfer.mark_requested(source, chunks);
                let left_bytes = (chunks.first..chunks.end()).map(|chunk| transfer.len_bytes(chunk)).sum();
                let left = u64::MAX >> (u64::BITS - chunks.count.clamp(1, u64::BITS));
                let (Run { first, count }, is_unsent_only) = (chunks, matches!(next, NextRequest::Unsent(_)));
                let output = if is_unsent_only {
                    Output::AskUnsent { source, request, manifest, chunks }
                } else {
                    Output::AskChunks { source, request, manifest, chunks }
                };
                (RequestKind::Chunks { first, count, left, left_bytes, is_unsent_only }, left_bytes, output)
            }
        };
        transfer.open += 1;
        connection.on_request(request, bytes, self.now);
        self.count_requested(manifest, bytes);
        self.requests.insert(request, Request { source, manifest, at: self.now, kind });
        self.outputs.push_back(output);
    }

    pub(super) fn cancel_all(&mut self, manifest: ManifestHash) {
        let open = self.requests.iter().filter(|(_, request)| request.manifest == manifest);
        for name in open.map(|(name, _)| *name).collect::<Vec<_>>() {
            self.cancel(name);
        }
    }

    /// Ends a request and notifies its source.
    pub(super) fn cancel(&mut self, request: RequestId) {
        if let Some(source) = self.end_request(request) {
            self.outputs.push_back(Output::Cancel { source, request });
        }
    }

    /// Removes a request, releases its outstanding chunks for reassignment and returns its source.
    pub(super) fn end_request(&mut self, name: RequestId) -> Option<SourceId> {
        let Request { source, manifest, kind, .. } = self.requests.remove(&name)?;
        if let Some(transfer) = self.transfers.get_mut(&manifest) {
            transfer.open -= 1;
            kind.chunks().for_each(|chunk| transfer.release(chunk));
        }
        let left_bytes = match kind {
            RequestKind::Root | RequestKind::Pages(_) => 0,
            RequestKind::Chunks { left_bytes, .. } => left_bytes,
        };
        if let Some(source) = self.sources.get_mut(&source) {
            source.end_request(name, left_bytes, self.now);
        }
        self.consider_repeats(manifest);
        Some(source)
    }
}
