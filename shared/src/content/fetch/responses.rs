//! Handles responses to manifest and chunk requests.

use crate::content::fetch::Fetcher;
use crate::content::fetch::requests::{Request, RequestKind};
use crate::content::fetch::source::BackoffReason;
use crate::content::fetch::transfer::Phase;
use crate::content::io::{FetchFailure, RequestId, SourceFault, SourceId};
use crate::content::manifest::Manifest;
use crate::ids::ManifestHash;
use crate::wire::content::{Refusal, Run};
use crate::wire::manifest::ManifestError;

impl Fetcher {
    /// Verifies and stores a received manifest root.
    pub(super) fn on_root(&mut self, source: SourceId, request: RequestId, bytes: &[u8]) {
        let Some(name) = self.match_response(source, request, |kind| matches!(kind, RequestKind::Root)) else {
            return;
        };
        self.end_request(request);
        match Manifest::open(name, bytes) {
            Ok(manifest) => self.accept_root(name, manifest),
            Err(ManifestError::WrongName(_)) => return self.disconnect(source, SourceFault::Lied),
            Err(error) => return self.fail(name, FetchFailure::BadManifest(error)),
        }
        self.fill_all();
    }

    fn accept_root(&mut self, name: ManifestHash, manifest: Manifest) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        if (manifest.content(), manifest.size_bytes()) != (transfer.content, transfer.size_bytes) {
            return self.fail(name, FetchFailure::OtherContent);
        }
        let is_whole = manifest.is_whole();
        transfer.manifest = Some(manifest);
        transfer.phase = Phase::Pages;
        transfer.clamp_availability();
        if is_whole {
            self.find_local_chunks(name);
        }
    }

    /// Verifies and stores a received manifest page.
    pub(super) fn on_page(&mut self, source: SourceId, request: RequestId, number: u32, bytes: &[u8]) {
        let is_expected = |kind: &RequestKind| matches!(kind, RequestKind::Pages(pages) if pages.contains(&number));
        let Some(name) = self.match_response(source, request, is_expected) else { return };
        let Some(manifest) = self.transfers.get_mut(&name).and_then(|transfer| transfer.manifest.as_mut()) else {
            return;
        };
        match manifest.take_page(number, bytes) {
            Ok(()) => {}
            Err(ManifestError::WrongName(_)) => return self.disconnect(source, SourceFault::Lied),
            Err(error) => return self.fail(name, FetchFailure::BadManifest(error)),
        }
        let is_whole = manifest.is_whole();
        if let Some(Request { kind: RequestKind::Pages(pages), .. }) = self.requests.get_mut(&request) {
            pages.remove(&number);
            if pages.is_empty() {
                self.end_request(request);
            }
        }
        if is_whole {
            self.find_local_chunks(name);
        }
        self.fill_all();
    }

    /// Updates the source's throughput and request window for `count` received bytes.
    pub(super) fn on_bytes(&mut self, source: SourceId, request: RequestId, count: u32) {
        let asked = self.requests.get_mut(&request).filter(|request| request.source == source);
        let Some(Request { manifest, kind: RequestKind::Chunks { left_bytes, is_unsent_only, .. }, .. }) = asked else {
            return;
        };
        let manifest = *manifest;
        let count = count.min(u32::try_from(*left_bytes).unwrap_or(u32::MAX));
        *left_bytes -= u64::from(count);
        let claimed_bytes = if *is_unsent_only { u64::from(count) } else { 0 };
        let is_remote = self.is_remote(source);
        if let Some(transfer) = self.transfers.get_mut(&manifest) {
            transfer.claimed_bytes += claimed_bytes;
            if !is_remote {
                transfer.restart_zone_wait(self.now);
            }
        }
        let rate_updated = self.sources.get_mut(&source).is_some_and(|source| source.on_bytes(count, self.now));
        if rate_updated {
            self.back_off_if_slow(source);
        }
        self.fill(source);
    }

    /// Records a received chunk, or bans the source if the chunk is corrupt.
    pub(super) fn on_chunk(&mut self, source: SourceId, request: RequestId, chunk: u32, is_valid: bool) {
        let Some(name) = self.match_response(source, request, |kind| kind.covers(chunk)) else { return };
        if !is_valid {
            return self.disconnect(source, SourceFault::Lied);
        }
        let is_open = |request: &Request| request.kind.chunks().any(|index| index == chunk);
        if !self.requests.get(&request).is_some_and(is_open) {
            // Another source delivered the chunk first.
            return;
        }
        let is_duplicate = self.transfers.get(&name).is_some_and(|transfer| transfer.requested_twice.contains(chunk));
        self.mark_received(request, chunk);
        if is_duplicate {
            self.cancel_duplicate(name, chunk);
        }
        self.mark_stored(name, Run { first: chunk, count: 1 });
        self.verify_if_complete(name);
        self.fill(source);
    }

    /// Marks one chunk of a request as received, ending the request after its last chunk.
    fn mark_received(&mut self, name: RequestId, chunk: u32) {
        let Some(request) = self.requests.get_mut(&name) else { return };
        let RequestKind::Chunks { first, left, .. } = &mut request.kind else { return };
        *left &= !(1_u64.checked_shl(chunk - *first).unwrap_or(0));
        let is_complete = *left == 0;
        if let Some(transfer) = self.transfers.get_mut(&request.manifest) {
            transfer.clear_request(chunk);
        }
        if is_complete {
            self.end_request(name);
        }
    }

    /// Cancels the second request for a chunk that was requested from two sources and has now arrived.
    fn cancel_duplicate(&mut self, manifest: ManifestHash, chunk: u32) {
        let other = self
            .requests
            .iter()
            .find(|(_, request)| request.manifest == manifest && request.kind.chunks().any(|index| index == chunk));
        let Some((name, count)) = other.map(|(name, request)| (*name, request.kind.chunks().count())) else { return };
        if count == 1 {
            self.cancel(name);
        } else {
            self.mark_received(name, chunk);
        }
    }

    /// Handles a source rejecting all or the remainder of a request.
    pub(super) fn on_refused(&mut self, source: SourceId, name: RequestId, reason: Refusal) {
        let Some(request) = self.requests.get(&name).filter(|request| request.source == source) else { return };
        let manifest = request.manifest;
        let chunks: Vec<u32> = request.kind.chunks().collect();
        self.end_request(name);
        let Some(connection) = self.sources.get_mut(&source) else { return };
        connection.touch(self.now);
        match reason {
            Refusal::Busy => {
                connection.back_off(BackoffReason::Busy, self.now, &mut self.rng);
            }
            Refusal::Lacks | Refusal::Damaged | Refusal::NotAllowed | Refusal::Other(_) => {
                if let Some(transfer) = self.transfers.get_mut(&manifest) {
                    transfer.on_refused(source, &chunks);
                }
            }
        }
        self.fill_all();
    }

    /// Handles a store declining a request for chunks that it has sent to another peer.
    pub(super) fn on_already_sent(&mut self, source: SourceId, name: RequestId, runs: &[Run]) {
        let is_expected = |kind: &RequestKind| matches!(kind, RequestKind::Chunks { is_unsent_only: true, .. });
        let Some(manifest) = self.match_response(source, name, is_expected) else { return };
        let asked: Vec<u32> = self.requests.get(&name).into_iter().flat_map(|request| request.kind.chunks()).collect();
        self.end_request(name);
        if let Some(transfer) = self.transfers.get_mut(&manifest) {
            transfer.on_already_sent(source, &asked, runs);
        }
        self.fill_all();
    }

    /// Matches a response to its request and returns the manifest hash. Ignores responses to finished requests, and
    /// disconnects a source that sends unrequested data.
    fn match_response(
        &mut self,
        source: SourceId,
        name: RequestId,
        is_expected: impl Fn(&RequestKind) -> bool,
    ) -> Option<ManifestHash> {
        let request = self.requests.get(&name)?;
        if request.source != source || !is_expected(&request.kind) {
            self.disconnect(source, SourceFault::Unasked);
            return None;
        }
        let manifest = request.manifest;
        self.sources.get_mut(&source)?.touch(self.now);
        Some(manifest)
    }
}
