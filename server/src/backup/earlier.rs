//! The earlier states of a backup: what it held before its latest runs.
//!
//! A run that replaces `backup.json` first copies it into that state's directory. A state is therefore complete if it
//! has a manifest, and deleting its directory is enough to give it up: the next run deletes the blobs that only it needed.

use std::collections::BTreeSet;
use std::time::Duration;

use shared::ids::ContentHash;
use shared::wire::backup::BackupManifest;

use crate::backup::directory::BackupDir;
use crate::backup::error::BackupError;

/// Counts from the run that has replaced a state. A deleted file thus survives this long even if backups are rare.
const RETENTION: Duration = Duration::from_hours(7 * 24);

/// Deletes the expired states, and the blobs that no other one lists. Returns the number of remaining earlier states.
pub(super) fn prune(backup: &BackupDir, latest: &BackupManifest) -> Result<u64, BackupError> {
    let mut kept = BTreeSet::from([latest.generation]);
    let mut needed: BTreeSet<ContentHash> = latest.blobs.keys().copied().collect();
    let mut are_all_known = true;
    let mut replaced_ms = latest.created_ms;

    for generation in backup.earlier_generations(latest)? {
        if Duration::from_millis(latest.created_ms.saturating_sub(replaced_ms)) >= RETENTION {
            break;
        }
        kept.insert(generation);
        match backup.earlier_manifest(generation) {
            Ok(manifest) => {
                replaced_ms = manifest.created_ms;
                needed.extend(manifest.blobs.into_keys());
            }
            // Any blob may be this state's. It must not stop the backups, and a verification reports it.
            Err(_unreadable) => are_all_known = false,
        }
    }

    backup.retain_states(|generation| kept.contains(&generation))?;
    if are_all_known {
        backup.retain_blobs(&needed)?;
    }
    Ok(kept.len() as u64 - 1)
}
