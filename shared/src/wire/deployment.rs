//! The state of a deployment, stored as JSON beside its releases.

use serde::{Deserialize, Serialize};

use crate::ids::{ContentHash, FileId, Version};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentState {
    /// The release whose activation last succeeded.
    pub live: Option<Release>,
    pub previous: Option<Release>,
    /// A release that passed its check. The symlink may already point to it, and its reload may not have run.
    pub pending: Option<Release>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Name of the release directory.
    pub dir: String,
    /// Whether the content is a directory archive. A single file is inside the release directory.
    pub is_directory: bool,
    pub file: FileId,
    pub version: Version,
    pub content: ContentHash,
    /// The signer's certificate in Base64, if the version was signed.
    pub publisher: Option<String>,
    /// The owner, group and mode that were configured when the release was created.
    pub attributes: Attributes,
}

/// Attributes from the peer's configuration. `None` leaves the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// Permission bits of a single file. A directory archive has its own.
    pub mode: Option<u32>,
}
