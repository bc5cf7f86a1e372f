//! Checks every file of a backup against its manifest.

use std::path::Path;

use shared::wire::backup::BackupManifest;

use crate::backup::copy::in_parallel;
use crate::backup::directory::BackupDir;
use crate::backup::error::{BackupError, Damage};

/// Returns the manifest of the backup in `dir`, and its damaged files sorted by path. Blocks.
///
/// # Errors
/// Fails if the directory holds no complete backup or is being written.
pub fn run(dir: &Path) -> Result<(BackupManifest, Vec<Damage>), BackupError> {
    let (backup, manifest) = BackupDir::open(dir)?;
    let mut damage = in_parallel(&backup.entries(&manifest), |entry| Ok(entry.location.verify(entry.checksum).err()))?;
    damage.extend(omissions(&backup, &manifest));
    damage.sort();
    Ok((manifest, damage))
}

pub(super) fn omissions(backup: &BackupDir, manifest: &BackupManifest) -> impl Iterator<Item = Damage> {
    manifest.omitted.iter().map(|hash| backup.blob(*hash).damage("omitted, because the server's copy was damaged"))
}
