//! Reports transfer progress to observers.

use std::sync::Arc;

use shared::ids::{ManifestHash, PeerId};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

use crate::transfer::actor::{Actor, STALL_REPORT_DELAY};
use crate::transfer::events::{ContentEvent, ProgressReport};

impl Actor {
    /// Emits the progress events that are due and reports stalled downloads.
    pub(super) fn report_progress(&mut self, now: Instant) {
        for ProgressReport { manifest, bytes_per_second, from } in self.progress.due(now) {
            self.report_step(manifest, bytes_per_second, &from);
        }
        let mut stalled = Vec::new();
        for (name, (since, reason)) in &mut self.stalled {
            if since.take_if(|since| *since + STALL_REPORT_DELAY <= now).is_some() {
                stalled.push((*name, reason.clone()));
            }
        }
        for (name, reason) in stalled {
            let reason = self.explain_stall(name, &reason);
            self.report_files(name, |update| ContentEvent::Waits { update, reason: reason.clone() });
        }
    }

    fn report_step(&self, name: ManifestHash, bytes_per_second: u64, from: &[PeerId]) {
        let Some(rest_bytes) = self.fetcher.rest_bytes(name) else { return };
        self.report_files(name, |update| {
            let held_bytes = update.size_bytes.saturating_sub(rest_bytes);
            ContentEvent::Came { update, held_bytes, bytes_per_second, from: from.to_vec() }
        });
    }

    /// Emits an event for each file that refers to the blob.
    pub(super) fn report_files(&self, name: ManifestHash, event: impl Fn(Arc<FileUpdate>) -> ContentEvent) {
        self.files.referring_to(name).for_each(|update| self.report(event(Arc::clone(update))));
    }

    pub(super) fn report(&self, event: ContentEvent) {
        (self.listeners.reporter.0)(event);
    }
}
