//! Decides which sources a transfer subscribes to. Those in other zones count only while it is *crossing*.

use std::collections::BTreeSet;

use crate::content::fetch::Fetcher;
use crate::content::fetch::transfer::Crossing;
use crate::content::io::{Output, SourceId};
use crate::content::swarm::{Position, TAKEOVER_DELAY};
use crate::ids::ManifestHash;
use crate::time::Instant;

/// A download up to this size costs less traffic between zones than it is worth waiting for.
const MAX_DIRECT_BYTES: u64 = 64 << 10;

/// Like [`Fetcher::handle`], the methods that take a time produce outputs.
impl Fetcher {
    /// Makes every source count as being in another zone, until [`Self::mark_as_nearby`].
    #[must_use]
    pub fn in_zone(self) -> Self {
        Self { nearby: Some(BTreeSet::new()), ..self }
    }

    /// Records that a source is in this peer's zone.
    pub fn mark_as_nearby(&mut self, now: Instant, source: SourceId) {
        self.now = now.max(self.now);
        let is_known = self.sources.contains_key(&source) || self.banned_sources.contains_key(&source);
        if is_known && self.nearby.as_mut().is_some_and(|nearby| nearby.insert(source)) {
            for name in self.active.clone() {
                match self.transfers.get_mut(&name).and_then(|transfer| transfer.availability.get_mut(&source)) {
                    Some(offer) => offer.is_remote = false,
                    None => self.subscribe(name, source),
                }
            }
        }
        self.run_timers();
    }

    /// Updates an active transfer's place in its zone.
    pub fn set_position(&mut self, now: Instant, name: ManifestHash, position: Position) {
        self.now = now.max(self.now);
        if let Some(crossing) = self.transfers.get_mut(&name).and_then(|transfer| transfer.crossing.as_mut()) {
            crossing.position = position;
            self.run_timers();
        }
    }

    /// Returns whether a transfer's wait for its own zone has expired.
    pub fn is_crossing(&self, name: ManifestHash) -> bool {
        let crossing = self.transfers.get(&name).and_then(|transfer| transfer.crossing.as_ref());
        crossing.is_some_and(|crossing| crossing.deadline() <= self.now)
    }

    pub(super) fn is_remote(&self, source: SourceId) -> bool {
        self.nearby.as_ref().is_some_and(|nearby| !nearby.contains(&source))
    }

    /// Subscribes a transfer that has just started to its sources.
    pub(super) fn subscribe_all(&mut self, name: ManifestHash) {
        if let Some(transfer) = self.transfers.get_mut(&name).filter(|_| self.nearby.is_some()) {
            let is_open = transfer.download_bytes <= MAX_DIRECT_BYTES;
            let position = Position { gateway: None, crossing_delay: TAKEOVER_DELAY };
            transfer.crossing = Some(Crossing { position, waiting_since: self.now, is_open });
        }
        for source in self.sources.keys().copied().collect::<Vec<_>>() {
            self.subscribe(name, source);
        }
    }

    /// Asks a source which chunks it has, even if it was asked before.
    pub(super) fn subscribe(&mut self, manifest: ManifestHash, source: SourceId) {
        let is_remote = self.is_remote(source);
        let Some(transfer) = self.transfers.get_mut(&manifest) else { return };
        if !self.sources.contains_key(&source) || (is_remote && transfer.awaits_zone()) {
            return;
        }
        if !transfer.availability.contains_key(&source) {
            transfer.interested(source, is_remote, self.now);
        }
        self.outputs.push_back(Output::Interest { source, manifest });
    }

    /// Begins or ends a transfer's use of other zones. Requests that are under way may finish.
    pub(super) fn update_crossing(&mut self, manifest: ManifestHash) {
        let Some(transfer) = self.transfers.get_mut(&manifest).filter(|it| it.needs_sources()) else { return };
        let Some(crossing) = &mut transfer.crossing else { return };
        let is_open = transfer.download_bytes <= MAX_DIRECT_BYTES || crossing.deadline() <= self.now;
        if std::mem::replace(&mut crossing.is_open, is_open) == is_open {
            return;
        }
        for source in self.sources.keys().copied().filter(|source| self.is_remote(*source)).collect::<Vec<_>>() {
            if is_open {
                self.subscribe(manifest, source);
            } else if let Some(transfer) = self.transfers.get_mut(&manifest) {
                transfer.remove_source(source);
                self.outputs.push_back(Output::NoInterest { source, manifest });
            }
        }
    }
}
