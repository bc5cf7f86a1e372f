//! The JSON that the hosts of one installation store in their data directories and in their shared database.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{FileId, PeerId, UserId, Version};
use crate::wire::deploy_report::DeploymentReport;
use crate::wire::deploy_status::LiveRelease;
use crate::wire::queue::ChangeKind;
use crate::wire::roster::StoredMachine;
use crate::wire::status::FileReport;

/// Ties a data directory to a shared database.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub installation: String,
    /// May contain a password.
    pub database_url: String,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("installation", &self.installation).finish_non_exhaustive()
    }
}

/// A committed change to a file, as the change log and the event stream report it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedChange {
    pub file: FileId,
    pub version: Version,
    pub change: ChangeKind,
    pub size_bytes: u64,
    pub owner: UserId,
    pub shared_with: Vec<UserId>,
}

/// The permanent machines that any host knows.
pub type SharedRoster = BTreeMap<PeerId, RosterEntry>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    /// When the entry was written, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The machine's configuration without its file states, or `None` if it was forgotten.
    pub machine: Option<StoredMachine>,
}

/// A machine's last known state, stored when a host loses contact with it. Internal.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastReports {
    pub last_seen_ms: u64,
    /// Whether the machine shut down in an orderly way.
    pub stopped: bool,
    /// Oldest version first.
    pub files: Vec<FileReport>,
    pub live: Vec<LiveRelease>,
    #[serde(default)]
    pub deployments: Vec<DeploymentReport>,
}
