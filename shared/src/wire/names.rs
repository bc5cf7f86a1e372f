//! Request and response bodies for publishing by name, version history and directory listings.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of `POST /files/{id}/rollback`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackIn {
    /// The retained version whose content to publish again.
    pub version: u64,
}

/// An entry of a published directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EntryOut {
    /// Relative path. Bytes that are not UTF-8 are replaced.
    pub path: String,
    pub kind: EntryKind,
    /// Permission bits in octal, such as `0644`.
    pub mode: String,
    /// Size of a file; 0 for other kinds.
    pub size_bytes: u64,
    /// Target of a symlink.
    pub target: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EntryKind {
    Directory,
    File,
    Symlink,
}
