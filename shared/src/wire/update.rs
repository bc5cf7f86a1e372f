//! The file metadata record that peers merge, gossip and store.

use serde::{Deserialize, Serialize};

use crate::hybrid_clock::Stamp;
use crate::ids::{ContentHash, FileId, ManifestHash, PeerId, UserId, Version};

/// Metadata of one file version. [`FileUpdate::rank`] resolves conflicts between updates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileUpdate {
    pub file: FileId,
    pub version: Version,
    /// When the change was made, by the origin's clock.
    pub stamp: Stamp,
    /// The peer at which the change was made.
    pub origin: PeerId,
    /// The file name. Must never be used as a path.
    pub name: String,
    /// The file's owner, or `None` for a manually injected version.
    pub owner: Option<UserId>,
    pub size_bytes: u64,
    /// The content hash, or `None` for an injected version or a tombstone.
    pub content: Option<ContentHash>,
    /// Whether this version is a tombstone.
    pub deleted: bool,
    /// Hash of the manifest that peers use to fetch the content. `None` if there is no content or the version predates
    /// manifests.
    #[serde(default)]
    pub manifest: Option<ManifestHash>,
}

/// Maximum file name length, four times the limit of common file systems.
pub const MAX_NAME_BYTES: usize = 1024;

impl FileUpdate {
    /// Creates a metadata-only update, as used by `--inject`.
    pub fn injected(file: FileId, version: Version, stamp: Stamp, origin: PeerId) -> Self {
        let name = file.as_str().to_owned();
        Self {
            file,
            version,
            stamp,
            origin,
            name,
            owner: None,
            size_bytes: 0,
            content: None,
            deleted: false,
            manifest: None,
        }
    }

    /// Returns the conflict resolution key; the greater key wins. Compares `(version, stamp, origin)` and then all
    /// other fields, so that the order is total even for updates from a faulty peer.
    pub fn rank(&self) -> impl Ord + '_ {
        (
            (self.version, self.stamp, self.origin),
            (self.deleted, self.content, self.size_bytes, &self.name, &self.owner, self.manifest),
        )
    }
}
