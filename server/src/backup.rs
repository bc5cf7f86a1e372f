//! Online backup and restore of a server's data directory. A backup directory contains:
//!
//! ```text
//! backup.json        the manifest, replaced atomically after everything it lists is durable
//! .grapevine-backup  marks the directory, and is locked by the commands that use it
//! contents/          blobs, plain and layered, shared by successive runs
//! state-N/           the databases, keys and accounts of run N
//! ```
//!
//! A run changes no intact file that the current manifest lists, so an interruption leaves the previous backup whole.

mod copy;
pub mod create;
mod directory;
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
