//! Reports transfer progress to observers.

use std::path::Path;
use std::sync::Arc;

use shared::ids::{ManifestHash, PeerId};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

use crate::transfer::actor::Actor;
use crate::transfer::blob_record::Purpose;
use crate::transfer::events::{ContentEvent, ProgressReport, Stalled};

impl Actor {
    /// Emits the progress events that are due.
    pub(super) fn report_progress(&mut self, now: Instant) {
        for ProgressReport { manifest, bytes_per_second, from } in self.progress.due(now) {
            self.report_step(manifest, bytes_per_second, &from);
        }
    }

    pub(super) fn report_stall(&self, name: ManifestHash) {
        if let Some(stall) = self.blobs.activity(name).stall {
            self.report_stalled(self.blobs.purposes(name), &self.explain_stall(name, stall));
        }
    }

    pub(super) fn report_stalled(&self, purposes: &[Purpose], stalled: &Stalled) {
        for purpose in purposes {
            match purpose {
                Purpose::Version(update) => (self.listeners.stalled)(update, stalled),
                Purpose::Candidate(update) => (self.listeners.candidate_stalled)(update, stalled),
                Purpose::Prefetch(_) => {}
            }
        }
    }

    fn report_step(&self, name: ManifestHash, bytes_per_second: u64, from: &[PeerId]) {
        let Some(rest_bytes) = self.fetcher.rest_bytes(name) else { return };
        self.report_purposes(name, |update| {
            let held_bytes = update.size_bytes.saturating_sub(rest_bytes);
            ContentEvent::Came { update, held_bytes, bytes_per_second, from: from.to_vec() }
        });
    }

    /// Emits an event for each version and candidate that has the blob.
    pub(super) fn report_purposes(&self, name: ManifestHash, event: impl Fn(Arc<FileUpdate>) -> ContentEvent) {
        self.blobs.purposes(name).iter().for_each(|purpose| self.report_to(purpose, &event));
    }

    pub(super) fn report_to(&self, purpose: &Purpose, event: impl FnOnce(Arc<FileUpdate>) -> ContentEvent) {
        match purpose {
            Purpose::Version(update) => self.report(event(Arc::clone(update))),
            Purpose::Candidate(update) => (self.listeners.candidate_reporter.0)(event(Arc::clone(update))),
            Purpose::Prefetch(_) => {}
        }
    }

    /// Emits one event for all the versions among `purposes`, and then one for each candidate.
    pub(super) fn report_stored(
        &self,
        purposes: &[Purpose],
        event: fn(Vec<Arc<FileUpdate>>, Arc<Path>) -> ContentEvent,
    ) {
        let event = |updates| event(updates, self.inventory.blob_dir.dir());
        let (versions, others): (Vec<_>, Vec<_>) =
            purposes.iter().partition(|purpose| matches!(purpose, Purpose::Version(_)));
        if !versions.is_empty() {
            self.report(event(versions.into_iter().filter_map(Purpose::reported).collect()));
        }
        for purpose in others {
            self.report_to(purpose, |update| event(vec![update]));
        }
    }

    pub(super) fn report(&self, event: ContentEvent) {
        (self.listeners.reporter.0)(event);
    }
}
