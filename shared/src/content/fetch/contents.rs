//! Transfer lifecycle: admission, state changes and completion.

use std::time::Duration;

use crate::content::fetch::Fetcher;
use crate::content::fetch::transfer::{Phase, Transfer};
use crate::content::io::{Failure, Output, State};
use crate::content::manifest::Manifest;
use crate::ids::ManifestHash;
use crate::wire::content::Run;

/// Maximum concurrent transfers. Enough for small blobs to fill the request windows while scans stay short. Not tuned.
const MAX_ACTIVE: usize = 64;
/// Minimum delay before requeueing a transfer that had no source. Not tuned.
const REST: Duration = Duration::from_secs(1);

impl Fetcher {
    /// Queues a transfer unless it already exists.
    pub(super) fn want(&mut self, manifest: ManifestHash, mut transfer: Transfer) {
        if self.transfers.contains_key(&manifest) {
            return;
        }
        transfer.ticket = self.waiting.add(manifest, transfer.rest_bytes);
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

    /// Sets the available disk space, pausing the largest transfers until the rest fit.
    pub(super) fn room(&mut self, bytes: u64) {
        self.room_bytes = bytes;
        while self.active_bytes() > self.room_bytes {
            let active = self.active.iter().filter_map(|name| Some((self.transfers.get(name)?.room_bytes(), *name)));
            let Some((_, largest)) = active.max() else { break };
            self.pause(largest);
        }
        self.admit();
    }

    /// Records the chunks that the driver found locally.
    pub(super) fn present(&mut self, name: ManifestHash, runs: &[Run]) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        match transfer.phase {
            Phase::Looking | Phase::Chunks => transfer.phase = Phase::Chunks,
            // The lookup is repeated when the transfer needs it.
            Phase::Waiting | Phase::Root | Phase::Pages | Phase::Checking => return,
        }
        for run in runs {
            self.keep(name, *run);
        }
        self.is_complete(name);
        self.fill_all();
    }

    /// Marks chunks as stored and deducts their size from the available space.
    pub(super) fn keep(&mut self, name: ManifestHash, run: Run) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        let before = transfer.room_bytes();
        transfer.keep(run, self.now);
        self.room_bytes = self.room_bytes.saturating_sub(before - transfer.room_bytes());
    }

    /// Starts whole-blob verification if no chunk is missing.
    pub(super) fn is_complete(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        if transfer.phase == Phase::Chunks && transfer.missing() == 0 {
            (transfer.phase, transfer.seek) = (Phase::Checking, None);
            self.outputs.push_back(Output::Check { manifest: name });
            self.tell(name, State::Checking);
        }
    }

    /// Marks stored chunks as missing so that they are fetched again.
    pub(super) fn lost(&mut self, name: ManifestHash, runs: &[Run]) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        if !matches!(transfer.phase, Phase::Chunks | Phase::Checking) {
            return;
        }
        transfer.phase = Phase::Chunks;
        transfer.lose(runs);
        self.is_complete(name);
        self.fill_all();
    }

    /// Finishes a transfer with the result of whole-blob verification.
    pub(super) fn checked(&mut self, name: ManifestHash, is_right: bool) {
        if self.transfers.get(&name).is_some_and(|transfer| transfer.phase == Phase::Checking) {
            self.tell(name, if is_right { State::Done } else { State::Failed(Failure::WrongSum) });
            self.forget(name);
        }
    }

    /// Reports a permanent failure and removes the transfer.
    pub(super) fn fail(&mut self, name: ManifestHash, why: Failure) {
        self.tell(name, State::Failed(why));
        self.forget(name);
    }

    /// Sets a transfer's state and notifies the driver if it changed.
    pub(super) fn tell(&mut self, manifest: ManifestHash, state: State) {
        if let Some(transfer) = self.transfers.get_mut(&manifest).filter(|transfer| transfer.state != state) {
            transfer.state = state.clone();
            self.outputs.push_back(Output::State { manifest, state });
        }
    }

    /// Asks the driver which chunks of a complete manifest exist locally.
    pub(super) fn look(&mut self, name: ManifestHash) {
        if let Some(transfer) = self.transfers.get_mut(&name) {
            (transfer.phase, transfer.seek) = (Phase::Looking, None);
            transfer.limit();
            self.outputs.push_back(Output::Look { manifest: name });
        }
    }

    /// Returns the disk space that active transfers still need.
    fn active_bytes(&self) -> u64 {
        let rest = self.active.iter().filter_map(|name| self.transfers.get(name)).map(Transfer::room_bytes);
        rest.fold(0, u64::saturating_add)
    }

    /// Starts queued transfers while slots and disk space are available.
    pub(super) fn admit(&mut self) {
        while let Some(name) = self.waiting.rested(self.now) {
            if let Some(transfer) = self.transfers.get_mut(&name) {
                transfer.ticket = self.waiting.add(name, transfer.rest_bytes);
            }
        }
        while self.has_place() {
            let free = self.room_bytes.saturating_sub(self.active_bytes());
            let fits = |name: &ManifestHash| self.transfers.get(name).is_some_and(|one| one.room_bytes() <= free);
            let next = self.waiting.next().filter(fits).or_else(|| self.waiting.smallest().filter(fits));
            let Some(name) = next else {
                if let Some(name) = self.waiting.smallest() {
                    self.tell(name, State::NoRoom);
                }
                return;
            };
            self.begin(name);
        }
    }

    /// Returns whether a slot is free, evicting a transfer that has no source if necessary.
    fn has_place(&mut self) -> bool {
        if self.active.len() < MAX_ACTIVE {
            return true;
        }
        if self.waiting.smallest().is_none() {
            return false;
        }
        let has_none = |name: &&ManifestHash| {
            self.transfers.get(*name).is_some_and(|transfer| matches!(transfer.state, State::NoSource(_)))
        };
        let Some(name) = self.active.iter().find(has_none).copied() else { return false };
        self.withdraw(name);
        self.outputs.push_back(Output::Rest { manifest: name });
        if let Some(transfer) = self.transfers.get_mut(&name) {
            let until = transfer.seek.map_or(self.now, |(at, _)| at).max(self.now + REST);
            transfer.ticket = self.waiting.rest(name, until);
        }
        true
    }

    fn begin(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        self.waiting.remove(name, transfer.ticket);
        self.waiting.begun += 1;
        self.active.insert(name);
        (transfer.began_at, transfer.asked_bytes) = (self.asked_bytes, 0);
        if transfer.manifest.is_none() {
            transfer.manifest = Manifest::of_one_chunk(name, transfer.content, transfer.size_bytes);
        }
        let is_known = transfer.manifest.as_ref().map(Manifest::is_whole);
        transfer.phase = if is_known.is_none() { Phase::Root } else { Phase::Pages };
        for (source, somebody) in &self.sources {
            if !transfer.holdings.contains_key(source) {
                transfer.interested(*source, somebody.peer, self.now);
                self.outputs.push_back(Output::Interest { source: *source, manifest: name });
            }
        }
        self.tell(name, State::Fetching);
        if is_known == Some(true) {
            self.look(name);
        }
        self.fill_all();
    }

    /// Requeues an active transfer for lack of disk space.
    fn pause(&mut self, name: ManifestHash) {
        self.withdraw(name);
        if let Some(transfer) = self.transfers.get_mut(&name) {
            transfer.seek = None;
            transfer.ticket = self.waiting.add(name, transfer.rest_bytes);
        }
        self.tell(name, State::NoRoom);
    }

    /// Deactivates a transfer, cancelling its requests and availability subscriptions.
    fn withdraw(&mut self, manifest: ManifestHash) {
        self.stop(manifest);
        self.active.remove(&manifest);
        let Some(transfer) = self.transfers.get_mut(&manifest) else { return };
        transfer.phase = Phase::Waiting;
        let told = transfer.forget_holdings().into_iter().map(|source| Output::NoInterest { source, manifest });
        self.outputs.extend(told);
    }
}
