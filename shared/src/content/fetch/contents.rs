//! The contents that are wanted: which are begun when, and how each stands.

use std::time::Duration;

use crate::content::fetch::Fetcher;
use crate::content::fetch::transfer::{Phase, Transfer};
use crate::content::io::{Failure, Output, State};
use crate::content::manifest::Manifest;
use crate::ids::ManifestHash;
use crate::wire::content::Run;

/// Contents that are fetched at a time; others wait. A guess: small ones fill the windows, and no list grows long.
const MAX_ACTIVE: usize = 64;
/// One that had no source waits at least so long for its next turn. A guess.
const REST: Duration = Duration::from_secs(1);

impl Fetcher {
    /// A content is wanted.
    pub(super) fn want(&mut self, manifest: ManifestHash, mut transfer: Transfer) {
        if self.transfers.contains_key(&manifest) {
            return;
        }
        transfer.ticket = self.waiting.add(manifest, transfer.rest_bytes);
        self.transfers.insert(manifest, transfer);
        self.admit();
    }

    /// A content isn't wanted any more.
    pub(super) fn forget(&mut self, manifest: ManifestHash) {
        self.withdraw(manifest);
        if let Some(transfer) = self.transfers.remove(&manifest) {
            self.waiting.remove(manifest, transfer.ticket);
        }
        self.admit();
        self.fill_all();
    }

    /// So many bytes may be written.
    pub(super) fn room(&mut self, bytes: u64) {
        self.room_bytes = bytes;
        while self.active_bytes() > self.room_bytes {
            let active = self.active.iter().filter_map(|name| Some((self.transfers.get(name)?.room_bytes(), *name)));
            let Some((_, largest)) = active.max() else { break };
            self.pause(largest);
        }
        self.admit();
    }

    /// The driver has told which chunks are here already.
    pub(super) fn present(&mut self, name: ManifestHash, runs: &[Run]) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        match transfer.phase {
            Phase::Looking | Phase::Chunks => transfer.phase = Phase::Chunks,
            // It is asked again when it matters.
            Phase::Waiting | Phase::Root | Phase::Pages | Phase::Checking => return,
        }
        for run in runs {
            self.keep(name, *run);
        }
        self.is_complete(name);
        self.fill_all();
    }

    /// Chunks are here: there is so much less room for others.
    pub(super) fn keep(&mut self, name: ManifestHash, run: Run) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        let before = transfer.room_bytes();
        transfer.keep(run, self.now);
        self.room_bytes = self.room_bytes.saturating_sub(before - transfer.room_bytes());
    }

    /// If all chunks of a content are here, it is checked.
    pub(super) fn is_complete(&mut self, name: ManifestHash) {
        let Some(transfer) = self.transfers.get_mut(&name) else { return };
        if transfer.phase == Phase::Chunks && transfer.missing() == 0 {
            (transfer.phase, transfer.seek) = (Phase::Checking, None);
            self.outputs.push_back(Output::Check { manifest: name });
            self.tell(name, State::Checking);
        }
    }

    /// Chunks that were here are to be fetched anew.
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

    /// The driver has checked it.
    pub(super) fn checked(&mut self, name: ManifestHash, is_right: bool) {
        if self.transfers.get(&name).is_some_and(|transfer| transfer.phase == Phase::Checking) {
            self.tell(name, if is_right { State::Done } else { State::Failed(Failure::WrongSum) });
            self.forget(name);
        }
    }

    /// A content can't be had.
    pub(super) fn fail(&mut self, name: ManifestHash, why: Failure) {
        self.tell(name, State::Failed(why));
        self.forget(name);
    }

    /// Says how a content stands, if that is news.
    pub(super) fn tell(&mut self, manifest: ManifestHash, state: State) {
        if let Some(transfer) = self.transfers.get_mut(&manifest).filter(|transfer| transfer.state != state) {
            transfer.state = state.clone();
            self.outputs.push_back(Output::State { manifest, state });
        }
    }

    /// The manifest of a content is complete: the driver looks what is here.
    pub(super) fn look(&mut self, name: ManifestHash) {
        if let Some(transfer) = self.transfers.get_mut(&name) {
            (transfer.phase, transfer.seek) = (Phase::Looking, None);
            transfer.limit();
            self.outputs.push_back(Output::Look { manifest: name });
        }
    }

    /// The bytes that are missing of all that has begun.
    fn active_bytes(&self) -> u64 {
        let rest = self.active.iter().filter_map(|name| self.transfers.get(name)).map(Transfer::room_bytes);
        rest.fold(0, u64::saturating_add)
    }

    /// Begins with contents that wait, as long as there is room for them.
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

    /// Whether one more may begin. If need be, one that has no source gives its place to those that wait.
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

    /// A content that has begun waits again.
    fn pause(&mut self, name: ManifestHash) {
        self.withdraw(name);
        if let Some(transfer) = self.transfers.get_mut(&name) {
            transfer.seek = None;
            transfer.ticket = self.waiting.add(name, transfer.rest_bytes);
        }
        self.tell(name, State::NoRoom);
    }

    /// Nothing of a content is asked of anybody any more, nor what anybody has of it.
    fn withdraw(&mut self, manifest: ManifestHash) {
        self.stop(manifest);
        self.active.remove(&manifest);
        let Some(transfer) = self.transfers.get_mut(&manifest) else { return };
        transfer.phase = Phase::Waiting;
        let told = transfer.forget_holdings().into_iter().map(|source| Output::NoInterest { source, manifest });
        self.outputs.extend(told);
    }
}
