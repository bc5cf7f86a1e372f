//! Counts the failed attempts at a task, and remembers those to deploy a name's latest version.

use grapevine_tree::unpack::inventory::Drift;
use shared::backoff::Backoff;
use shared::gossip::runtime::millis;
use shared::rng::Rng;

use crate::deploy::sequence::host::Goal;

/// Shortest pause between searches for drift.
pub(super) const DRIFT_INTERVAL_MS: u64 = 30_000;

/// Consecutive failures of one task.
#[derive(Debug, Default)]
pub(super) struct Retry {
    pub(super) problem: Option<String>,
    pub(super) failures: u32,
    pub(super) due_ms: u64,
}

/// The attempts to deploy the latest version.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    pub(super) goal: Option<Goal>,
    pub(super) pushes: u64,
    pub(super) retry: Retry,
    /// When to compare the live release with the version. 0 until that has been done for `goal`.
    pub(super) inspection_ms: u64,
    /// When a service that needs no slot stops waiting to hear whether `goal` is part of a set.
    pub(super) ties_due_ms: u64,
    pub(super) drift: Option<Drift>,
    /// Why a file that another release has changed through a hard link is not restored yet.
    pub(super) damage: Option<String>,
    /// Whether drift is to be repaired, because the content was pushed again.
    pub(super) must_repair: bool,
    /// Whether the latest health result is older than `goal`.
    pub(super) is_unchecked: bool,
    pub(super) was_unpublished: bool,
}

impl Retry {
    /// Returns the state after one more failure.
    pub(super) fn next(&self, problem: String, backoff: &Backoff, now_ms: u64, rng: &mut Rng) -> Self {
        let due_ms = now_ms + millis(backoff.delay(self.failures, rng)).max(1);
        Self { problem: Some(problem), failures: self.failures.saturating_add(1), due_ms }
    }
}

impl Attempts {
    pub(super) fn new(pushes: u64) -> Self {
        Self { pushes, ..Self::default() }
    }

    pub(super) fn restart(&mut self) {
        self.retry = Retry::default();
        self.inspection_ms = 0;
    }

    pub(super) fn is_repairing(&self) -> bool {
        self.must_repair && self.drift.is_some()
    }
}
