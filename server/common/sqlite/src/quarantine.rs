//! Quarantines damaged, non-essential databases by renaming them.

use std::path::{Path, PathBuf};

use grapevine_base::paths::{quarantine_path, with_suffix};

/// Returns whether the database path and its `-wal` and `-shm` paths are each a regular file or absent. Performs
/// blocking I/O.
pub fn is_usable(path: &Path) -> bool {
    let is_obstacle = |part: &PathBuf| part.symlink_metadata().is_ok() && !part.is_file();
    !parts(path).iter().any(is_obstacle)
}

/// Renames a database and its WAL to an unused name, and returns the new path. Performs blocking I/O.
pub fn quarantine(path: &Path) -> std::io::Result<PathBuf> {
    let quarantined = quarantine_path(path);
    for (from, to) in parts(path).iter().zip(parts(&quarantined)) {
        match std::fs::rename(from, to) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(quarantined)
}

fn parts(path: &Path) -> [PathBuf; 3] {
    ["", "-wal", "-shm"].map(|suffix| with_suffix(path, suffix))
}
