//! The JSON that the hosts of one installation store in their data directories and in their shared database.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{FileId, UserId, Version};
use crate::wire::queue::ChangeKind;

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
