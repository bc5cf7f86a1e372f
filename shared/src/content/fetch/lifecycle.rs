//! Transfer lifecycle: admission, state changes and completion.

use std::time::Duration;

use crate::content::fetch::Fetcher;
use crate::content::fetch::transfer::{Phase, Transfer};
use crate::content::io::{FetchFailure, Output, State};
use crate::content::manifest::Manifest;
use crate::ids::ManifestHash;
use crate::wire::content::Run;

/// Maximum concurrent transfers. Enough for small blobs to fill the request windows while scans stay short. Not tuned.
const MAX_ACTIVE: usize = 64;
/// Minimum delay before requeueing a transfer that had no source. Not tuned.
const REQUEUE_DELAY: Duration = Duration::from_secs(1);

impl Fetcher {
    /// Queues a transfer unless it already exists.
    pub(super) fn want(&mut self, manifest: ManifestHash, mut transfer: Transfer) {
        if self.transfers.contains_key(&manifest) {
            return;
        }
        transfer.ticket = self.waiting.add(manifest, transfer.unallocated_bytes());
        self.transfers.insert(manifest, transfer);
        self.admit();
    }

    /// Cancels and removes a transfer.
    pub(super) fn forget(&mut self, manifest: ManifestHash) {
        self.withdraw(manifest);
        if let Some(transfer) = self.transfers.remove(&manifest) {
            self.waiting.remove(manifest, transfer.ticket);
        }
        self.admit();
        self.fill_all();
    }

    /// Records the disk space that a transfer already occupies, such as a partial file from an earlier run. Follow it
    /// with `Input::Room`, which starts the transfers that now fit.
    pub fn set_allocated(&mut self, name: ManifestHash, bytes: u64) {
        if let Some(transfer) = self.transfers.get_mut(&name) {
            transfer.set_allocated(bytes);
            transfer.ticket = self.waiting.resize(name, transfer.ticket, transfer.unallocated_bytes());
        }
    }

    /// Makes a transfer request `chunk` from the next source that offers it.
    pub fn prefer(&mut self, name: ManifestHash, chunk: u32) {
        if let Some(transfer) = self.transfers.get_mut(&name) {
            transfer.preferred = Some(chunk);
        }
    }

    /// Returns the additional disk space that a transfer needs to finish.
    pub fn space_needed(&self, name: ManifestHash) -> Option<u64> {
        self.transfers.get(&name).map(Transfer::space_needed)
    }

    /// Sets the available disk space, pausing the largest transfers until the rest fit.
    pub(super) fn set_free_space(&mut self, bytes: u64) {
        self.free_bytes = bytes;
        while self.active_bytes() > self.free_bytes {
            let active = self.active.iter().filter_map(|name| Some((self.transfers.get(name)?.space_needed(), *name)));
            let Some((_, largest)) = active.max() else { break };
            self.pause(largest);
        }
        self.admit();
    }

    /// Records the chunks that the driver found locally.
    pub(super) fn on_present(&mut self, name: ManifestHash, runs: &[Run]) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        match transfer.phase {
            Phase::LocalLookup | Phase::Chunks => transfer.phase = Phase::Chunks,
            // The lookup is repeated when the transfer needs it.
            Phase::Waiting | Phase::Root | Phase::Pages | Phase::Checking => return,
        }
        for run in runs {
            self.mark_stored(name, *run);
        }
        if let Some(transfer) = self.transfers.get_mut(&name) {
            transfer.download_bytes = transfer.missing_bytes;
            transfer.restart_zone_wait(self.now);
        }
        self.verify_if_complete(name);
        self.fill_all();
    }

    /// Marks chunks as stored and deducts their size from the available space.
    pub(super) fn mark_stored(&mut self, name: ManifestHash, run: Run) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        let before = transfer.space_needed();
        transfer.mark_stored(run);
        self.free_bytes = self.free_bytes.saturating_sub(before - transfer.space_needed());
    }

    /// Starts whole-blob verification if no chunk is missing.
    pub(super) fn verify_if_complete(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        if transfer.phase == Phase::Chunks && transfer.missing() == 0 {
            (transfer.phase, transfer.seek) = (Phase::Checking, None);
            self.outputs.push_back(Output::Check { manifest: name });
            self.set_state(name, State::Checking);
        }
    }

    /// Marks stored chunks as missing so that they are fetched again.
    pub(super) fn on_lost(&mut self, name: ManifestHash, runs: &[Run]) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        if !matches!(transfer.phase, Phase::Chunks | Phase::Checking) {
            return;
        }
        transfer.phase = Phase::Chunks;
        transfer.mark_missing(runs);
        self.verify_if_complete(name);
        self.fill_all();
    }

    /// Finishes a transfer with the result of whole-blob verification.
    pub(super) fn on_checked(&mut self, name: ManifestHash, is_valid: bool) {
        if self.transfers.get(&name).is_some_and(|transfer| transfer.phase == Phase::Checking) {
            self.set_state(name, if is_valid { State::Done } else { State::Failed(FetchFailure::WrongSum) });
            self.forget(name);
        }
    }

    /// Reports a permanent failure and removes the transfer.
    pub(super) fn fail(&mut self, name: ManifestHash, failure: FetchFailure) {
        self.set_state(name, State::Failed(failure));
        self.forget(name);
    }

    /// Sets a transfer's state and notifies the driver if it changed.
    pub(super) fn set_state(&mut self, manifest: ManifestHash, state: State) {
        if let Some(transfer) = self.transfers.get_mut(&manifest).filter(|transfer| transfer.state != state) {
            transfer.state = state.clone();
            self.outputs.push_back(Output::State { manifest, state });
        }
    }

    /// Asks the driver which chunks of a complete manifest exist locally.
    pub(super) fn find_local_chunks(&mut self, name: ManifestHash) {
        if let Some(transfer) = self.transfers.get_mut(&name) {
            (transfer.phase, transfer.seek) = (Phase::LocalLookup, None);
            transfer.clamp_availability();
            self.outputs.push_back(Output::Look { manifest: name });
        }
    }

    /// Returns the disk space that active transfers still need.
    fn active_bytes(&self) -> u64 {
        let rest = self.active.iter().filter_map(|name| self.transfers.get(name)).map(Transfer::space_needed);
        rest.fold(0, u64::saturating_add)
    }

    /// Starts queued transfers while slots and disk space are available.
    pub(super) fn admit(&mut self) {
        while let Some(name) = self.waiting.pop_due(self.now) {
            if let Some(transfer) = self.transfers.get_mut(&name) {
                transfer.ticket = self.waiting.add(name, transfer.unallocated_bytes());
            }
        }
        while self.make_slot() {
            let free = self.free_bytes.saturating_sub(self.active_bytes());
            let fits = |name: &ManifestHash| self.transfers.get(name).is_some_and(|one| one.space_needed() <= free);
            let next = self.waiting.next().filter(fits).or_else(|| self.waiting.smallest().filter(fits));
            let Some(name) = next else {
                if let Some(name) = self.waiting.smallest() {
                    self.set_state(name, State::NoRoom);
                }
                return;
            };
            self.begin(name);
        }
    }

    /// Returns whether another transfer may start. At the concurrency limit, evicts one that has no source.
    fn make_slot(&mut self) -> bool {
        if self.active.len() < MAX_ACTIVE {
            return true;
        }
        if self.waiting.smallest().is_none() {
            return false;
        }
        let has_no_source = |name: &&ManifestHash| {
            self.transfers.get(*name).is_some_and(|transfer| matches!(transfer.state, State::NoSource(_)))
        };
        let Some(name) = self.active.iter().find(has_no_source).copied() else { return false };
        self.withdraw(name);
        self.outputs.push_back(Output::Rest { manifest: name });
        if let Some(transfer) = self.transfers.get_mut(&name) {
            let until = transfer.seek.map_or(self.now, |(at, _)| at).max(self.now + REQUEUE_DELAY);
            transfer.ticket = self.waiting.defer(name, until);
        }
        true
    }

    fn begin(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        self.waiting.remove(name, transfer.ticket);
        self.waiting.started += 1;
        self.active.insert(name);
        (transfer.requested_at_start, transfer.requested_bytes) = (self.requested_bytes, 0);
        if transfer.manifest.is_none() {
            transfer.manifest = Manifest::of_one_chunk(name, transfer.content, transfer.size_bytes);
        }
        let is_manifest_complete = transfer.manifest.as_ref().map(Manifest::is_whole);
        transfer.phase = if is_manifest_complete.is_none() { Phase::Root } else { Phase::Pages };
        self.subscribe_all(name);
        self.set_state(name, State::Fetching);
        if is_manifest_complete == Some(true) {
            self.find_local_chunks(name);
        }
        self.fill_all();
    }

    /// Requeues an active transfer for lack of disk space.
    fn pause(&mut self, name: ManifestHash) {
        self.withdraw(name);
        if let Some(transfer) = self.transfers.get_mut(&name) {
            transfer.seek = None;
            transfer.ticket = self.waiting.add(name, transfer.unallocated_bytes());
        }
        self.set_state(name, State::NoRoom);
    }

    /// Deactivates a transfer, cancelling its requests and availability subscriptions.
    fn withdraw(&mut self, manifest: ManifestHash) {
        self.cancel_all(manifest);
        self.active.remove(&manifest);
        let Some(transfer) = self.transfers.get_mut(&manifest) else { return };
        transfer.phase = Phase::Waiting;
        let unsubscribes =
            transfer.clear_availability().into_iter().map(|source| Output::NoInterest { source, manifest });
        self.outputs.extend(unsubscribes);
    }
}
