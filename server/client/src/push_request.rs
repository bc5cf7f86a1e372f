//! Everything that a user can ask of a push.

use std::path::PathBuf;

use grapevine_base::names::Name;
use grapevine_tree::pack::ScanOptions;
use shared::wire::labels::Labels;

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct PushRequest {
    pub path: PathBuf,
    /// Defaults to the last component of `path`.
    pub name: Option<Name>,
    pub scan: ScanOptions,
    pub allow_empty: bool,
    /// Whether a file may replace a directory, or a directory a file.
    pub allow_kind_change: bool,
    /// Whether content that a rollback has withdrawn may return.
    pub again: bool,
    /// Whether a lock on the name is overridden.
    pub despite_lock: bool,
    /// Whether the name's policy is bypassed.
    pub is_immediate: bool,
    /// Whether every file is read, whatever the cache says.
    pub is_rescan: bool,
    pub message: Option<String>,
    /// The version that must be the latest, or 0 if the name must not exist.
    pub if_version: Option<u64>,
    /// The labels that a machine needs to get the name. By default, the name keeps its readers.
    pub readers: Option<Labels>,
    /// Whether what looks like a secret may reach every machine.
    pub is_public: bool,
    /// Whether symlinks that lead out of the directory are published as they are.
    pub keeps_links: bool,
}
