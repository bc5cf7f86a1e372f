//! Online backup and restore of a server's data directory. A backup directory contains:
//!
//! ```text
//! backup.json          the latest manifest, replaced atomically after everything it lists is durable
//! .grapevine-backup    marks the directory, and is locked by the commands that use it
//! contents/            blobs, plain and layered, shared by all states
//! state-N/             the databases, keys and accounts of run N
//! state-N/backup.json  its manifest, once a later run has replaced it
//! ```
//!
//! A run changes no intact file that an unexpired state lists, so an interruption leaves the previous backup whole.

mod copy;
pub mod create;
mod directory;
mod earlier;
pub mod error;
mod history;
mod layers;
pub(crate) mod recovery;
pub mod restore;
mod state;
pub mod verify;

/// Returns whether `dir` was written by `grapevine backup`.
pub(crate) fn is_backup(dir: &std::path::Path) -> bool {
    dir.join(directory::LOCK_FILE).exists()
}
