//! What status messages say about staged rollouts. Each states a whole position, so it can be repeated.

use serde::{Deserialize, Serialize};
use shared::ids::{FileId, Version};
use shared::wire::update::FileUpdate;

/// See [`candidate_id`].
pub const CANDIDATE_PREFIX: &str = "candidate:";

/// Identifies a rollout of a file: its start in Unix milliseconds, and greater than that of the previous one.
pub type RolloutId = u64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub rollout: RolloutId,
    /// The version that it would replace. Any later version ends the rollout.
    pub base: Version,
    /// The version that it would become.
    pub update: FileUpdate,
}

/// A server's instruction to a machine. Later orders compare as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Order {
    /// Download and unpack the candidate.
    Prepare,
    /// Activate it, or with `is_confirmed`, keep it beyond the deadline.
    Try { attempt: u32, is_confirmed: bool },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub candidate: Candidate,
    pub order: Order,
    /// Time until an unconfirmed machine must revert.
    pub remaining_ms: u64,
    pub soak_ms: u64,
}

/// Tells a machine to leave a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutEnd {
    pub file: FileId,
    pub rollout: RolloutId,
    /// Whether the file has a version after the base. That version then decides what the machine runs.
    pub has_moved_on: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialReport {
    pub file: FileId,
    pub rollout: RolloutId,
    pub progress: Progress,
}

/// How far a machine has got with a candidate. Of several deployments, the least advanced counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Progress {
    Failed(Failure),
    Preparing,
    /// `budget_ms` is the longest time that its commands may take, apart from the soak.
    Ready {
        budget_ms: u64,
    },
    Trying {
        attempt: u32,
    },
    Healthy {
        attempt: u32,
    },
    /// The machine has left the rollout, and runs a version of the file.
    Ended,
}

impl Progress {
    /// Returns whether the machine has finished with the candidate, and does not run it.
    pub fn has_left(&self) -> bool {
        matches!(self, Self::Ended | Self::Failed(Failure { is_reverted: true, .. }))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Failure {
    /// Whether the machine has returned to its previous release.
    pub is_reverted: bool,
    /// The attempt whose deadline passed, if that is the cause. The machine can then try again.
    pub expired: Option<u32>,
    pub reason: String,
}

/// Returns what a machine's latest report says about `rollout`. After a restore, it may know a later rollout, and then
/// ignores this one.
pub fn progress_in(rollout: RolloutId, reported: RolloutId, progress: &Progress) -> Option<&Progress> {
    (reported >= rollout).then_some(if reported == rollout { progress } else { &Progress::Ended })
}

/// Returns the ID under which a server's catalogue stores a file's candidate. `None` if the file's ID is too long.
pub fn candidate_id(file: &FileId) -> Option<FileId> {
    format!("{CANDIDATE_PREFIX}{file}").parse().ok()
}
