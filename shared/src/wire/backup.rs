//! The JSON files of `grapevine backup` and `grapevine restore`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{ContentHash, FileId, PeerId, Version};

/// The backup format that this build writes, and the newest that it reads.
pub const FORMAT: u32 = 1;
/// The format of a backup in which blobs share packs.
pub const LAYERED_FORMAT: u32 = 2;

/// The part of a manifest that every format shares.
#[derive(Debug, Clone, Copy, Deserialize)]
pub struct BackupFormat {
    pub format: u32,
}

/// Lists everything in one state of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupManifest {
    pub format: u32,
    /// The ID of the server that was backed up.
    pub server: PeerId,
    /// When the catalogue was copied, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Counts the runs into this directory. Names the subdirectory that holds `state`.
    pub generation: u64,
    /// Identifies the history that a later backup into this directory must continue.
    pub history: History,
    /// Databases, keys and accounts, by their path in the data directory.
    pub state: BTreeMap<String, Checksum>,
    /// The size in bytes of each blob.
    pub blobs: BTreeMap<ContentHash, u64>,
    /// Blobs that the catalogue references, but that were missing or corrupt on the server.
    pub omitted: BTreeSet<ContentHash>,
}

/// The extent of a catalogue, which never deletes a version's row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub versions: u64,
    pub newest: Option<(FileId, Version)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    pub size_bytes: u64,
    pub blake3: ContentHash,
}

/// Marks a restored data directory until its server has caught up with the peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreMarker {
    /// Whether all files have been copied and synced.
    pub complete: bool,
    /// Whether the backup had accounts.
    pub accounts: bool,
}
