//! The recent events of staged rollouts and of health, which arrive beside the stream's frames.

use std::collections::VecDeque;

use shared::wire::release_event::ReleaseEntry;

use crate::model::Model;

/// Maximum number of events kept; the oldest are dropped.
const LIMIT: usize = 500;

#[derive(Debug, Clone, Default)]
pub(super) struct ReleaseLog {
    /// The events that belong to the next snapshot or batch.
    announced: Vec<ReleaseEntry>,
    entries: VecDeque<ReleaseEntry>,
}

impl ReleaseLog {
    /// Logs the announced events. Those of a snapshot replace all others.
    pub(super) fn accept(&mut self, is_snapshot: bool) {
        if is_snapshot {
            self.entries.clear();
        }
        self.entries.extend(self.announced.drain(..).filter(|entry| !entry.is_routine()));
        self.entries.drain(..self.entries.len().saturating_sub(LIMIT));
    }
}

impl Model {
    /// Notes the release events of the next frame.
    pub fn announce(&mut self, releases: Vec<ReleaseEntry>) {
        self.releases.announced = releases;
        self.fleet_changes += 1;
    }

    /// Returns the recent release events, without the routine ones.
    pub fn release_log(&self) -> impl Iterator<Item = &ReleaseEntry> {
        self.releases.entries.iter()
    }
}
