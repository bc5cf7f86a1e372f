//! What status messages say about deployments, and the corresponding types of the REST API.

use serde::{Deserialize, Serialize};
use shared::ids::{FileId, Version};
use shared::wire::rest::FileOut;
use shared::wire::zone::Zone;
use utoipa::ToSchema;

use crate::wire::releases::{AbortedOut, Note};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details {
    /// The release of each deployment that has one.
    pub live: Vec<LiveRelease>,
    pub disks: Vec<Disk>,
    pub zone: Option<Zone>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LiveRelease {
    pub file: FileId,
    pub version: Version,
}

/// A file system that a machine uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Disk {
    /// `data`, `export`, or `deployment-N` for the first deployment on it, counted in the machine's configuration.
    pub directory: String,
    pub free_bytes: u64,
    pub size_bytes: u64,
}

/// How a version fared on the machines that deploy its name. Others were still busy when it was superseded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Outcome {
    /// Machines on which it went live.
    pub live: u32,
    /// Those of them on which it became unhealthy later, and did not recover.
    #[serde(default)]
    pub unhealthy: u32,
    /// Machines on which it did not go live.
    pub failed: u32,
    /// Machines that were offline and had no result.
    pub offline: u32,
}

impl Outcome {
    /// Returns the number of machines on which it went live and stayed healthy.
    pub fn good(self) -> u32 {
        self.live.saturating_sub(self.unhealthy)
    }

    /// Returns the number of machines on which it failed or became unhealthy.
    pub fn bad(self) -> u32 {
        self.failed + self.unhealthy
    }
}

/// A version in a file's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionOut {
    #[serde(flatten)]
    pub file: FileOut,
    /// `null` if no machine deployed the name at the time.
    pub outcome: Option<Outcome>,
    /// Number of machines in the roster that run this version now.
    #[serde(default)]
    pub running: u32,
    /// Why a rollback should not return to this version, as a phrase that follows its number.
    #[serde(default)]
    pub objection: Option<String>,
    /// Whether this is the best target of a rollback: the newest retained version without an objection whose content
    /// differs from the latest.
    #[serde(default)]
    pub last_good: Option<bool>,
    #[serde(flatten)]
    pub note: Note,
    /// The staged rollouts that began on top of this version and did not replace it, newest first. The latest 100 of a
    /// file are kept.
    #[serde(default)]
    pub aborted: Vec<AbortedOut>,
}
