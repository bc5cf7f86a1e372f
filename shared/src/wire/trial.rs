//! The messages of staged rollouts on a status connection. Each states a whole position, so it can be repeated.
//! Internal.

use serde::{Deserialize, Serialize};

use crate::ids::{FileId, Version};
use crate::wire::deploy_status::{self, Extended};
use crate::wire::status::{MAX_DEPLOYMENTS, MAX_TEXT_BYTES, Message, NameKey, StatusError, limit};
use crate::wire::update::FileUpdate;

pub type FromMachine = Extended<deploy_status::FromMachine, TrialReport>;
pub type FromServer = Extended<deploy_status::FromServer, TrialRequest>;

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
pub enum TrialRequest {
    Offer {
        candidate: Box<Candidate>,
        order: Order,
        /// Time until an unconfirmed machine must revert.
        remaining_ms: u64,
        soak_ms: u64,
    },
    /// The rollout is over. If the file `has_moved_on` from the base, the new version decides what the machine runs.
    End { file: FileId, rollout: RolloutId, has_moved_on: bool },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrialReport {
    /// The machine takes part in staged rollouts, and goes first for the listed names.
    Join {
        canary_for: Vec<NameKey>,
    },
    Trial {
        file: FileId,
        rollout: RolloutId,
        progress: Progress,
    },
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

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Failure {
    /// Whether the machine has returned to its previous release.
    pub is_reverted: bool,
    /// The attempt whose deadline passed, if that is the cause. The machine can then try again.
    pub expired: Option<u32>,
    pub reason: String,
}

impl Candidate {
    /// Returns the entry that makes a transfer task fetch and serve the content.
    pub fn transfer_entry(&self) -> Option<FileUpdate> {
        Some(FileUpdate { file: candidate_id(&self.update.file)?, ..self.update.clone() })
    }
}

/// Returns the ID under which a file's candidate is stored and transferred. `None` if the file's ID is too long.
pub fn candidate_id(file: &FileId) -> Option<FileId> {
    format!("{CANDIDATE_PREFIX}{file}").parse().ok()
}

/// Returns the file for which `entry` is a [`Candidate::transfer_entry`], if it is one.
pub fn candidate_of(entry: &FileUpdate) -> Option<FileId> {
    entry.file.as_str().strip_prefix(CANDIDATE_PREFIX)?.parse().ok()
}

impl Message for TrialRequest {
    const KINDS: u8 = 2;

    fn check(&self) -> Result<(), StatusError> {
        match self {
            Self::Offer { candidate, .. } => limit("file name", candidate.update.name.len(), MAX_TEXT_BYTES),
            Self::End { .. } => Ok(()),
        }
    }
}

impl Message for TrialReport {
    const KINDS: u8 = 2;

    fn check(&self) -> Result<(), StatusError> {
        match self {
            Self::Join { canary_for } => limit("canary list", canary_for.len(), MAX_DEPLOYMENTS),
            Self::Trial { progress: Progress::Failed(failure), .. } => {
                limit("failure reason", failure.reason.len(), MAX_TEXT_BYTES)
            }
            Self::Trial { .. } => Ok(()),
        }
    }
}
