//! Checks every file of a backup against the manifests of its states.

use std::collections::BTreeMap;
use std::path::Path;

use grapevine_base::error_chain::explain;
use shared::format::listed;
use shared::wire::backup::BackupManifest;

use crate::backup::copy::in_parallel;
use crate::backup::directory::{BackupDir, Entry};
use crate::backup::error::{BackupError, Damage};

#[derive(Debug)]
pub struct Verified {
    pub latest: BackupManifest,
    /// Newest first.
    pub earlier: Vec<EarlierState>,
    /// Sorted by path.
    pub damage: Vec<Damage>,
}

#[derive(Debug)]
pub struct EarlierState {
    pub generation: u64,
    pub created_ms: u64,
}

/// Reads each file of the backup in `dir` once, however many states share it. Blocks.
///
/// # Errors
/// Fails if the directory holds no complete backup or is being written.
pub fn run(dir: &Path) -> Result<Verified, BackupError> {
    let (backup, latest) = BackupDir::open(dir)?;
    let mut damage = in_parallel(&backup.entries(&latest), |entry| Ok(entry.location.verify(entry.checksum).err()))?;
    damage.extend(omissions(&backup, &latest));

    // The files that the latest state lacks, each with the states that list it.
    let mut files = BTreeMap::<_, (Entry, Vec<String>)>::new();
    let mut earlier = Vec::new();
    for generation in backup.earlier_generations(&latest)? {
        let mut manifest = match backup.earlier_manifest(generation) {
            Ok(manifest) => manifest,
            Err(error) => {
                damage.push(backup.state(generation).damage(explain(&error)));
                continue;
            }
        };
        earlier.push(EarlierState { generation, created_ms: manifest.created_ms });
        manifest.blobs.retain(|hash, _| !latest.blobs.contains_key(hash));
        for entry in backup.entries(&manifest) {
            let (_, states) = files.entry(entry.location.path.clone()).or_insert((entry, Vec::new()));
            states.push(generation.to_string());
        }
    }

    let files: Vec<_> = files.into_values().collect();
    damage.extend(in_parallel(&files, |(entry, states)| {
        let Err(Damage { path, problem }) = entry.location.verify(entry.checksum) else { return Ok(None) };
        Ok(Some(Damage { path, problem: format!("{problem} (earlier state {})", listed(states)) }))
    })?);
    damage.sort();
    Ok(Verified { latest, earlier, damage })
}

pub(super) fn omissions(backup: &BackupDir, manifest: &BackupManifest) -> impl Iterator<Item = Damage> {
    manifest.omitted.iter().map(|hash| backup.blob(*hash).damage("omitted, because the server's copy was damaged"))
}
