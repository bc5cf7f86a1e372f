//! Creates a data directory from a backup.

use std::path::Path;
use std::{fs, io};

use grapevine_storage::accounts;
use grapevine_storage::store::LOCK_FILE;
use grapevine_storage::store::startup::CATALOGUE_FILE;
use grapevine_tree::remove::remove_tree;
use shared::wire::backup::{BackupManifest, RestoreMarker};

use crate::backup::copy::{LOST_AND_FOUND, Location, Writer, in_parallel};
use crate::backup::directory::{BLOBS_DIR, BackupDir, Entry, check_separate, has_only, remove_entries};
use crate::backup::error::{BackupError, Damage};
use crate::backup::layers::LayeredCopier;
use crate::backup::recovery::{MARKER_FILE, write_marker};
use crate::backup::state::is_essential;
use crate::backup::verify::omissions;

/// Entries that an empty data directory may have.
const IGNORED: [&str; 3] = [LOCK_FILE, accounts::LOCK, LOST_AND_FOUND];

/// A complete backup and a missing or empty data directory.
#[derive(Debug)]
pub(crate) struct Plan {
    backup: BackupDir,
    manifest: BackupManifest,
    target: Location,
}

impl Plan {
    /// Checks both directories without changing them. `state` is a generation, by default the latest. Blocks.
    ///
    /// # Errors
    /// Fails if `dir` holds no complete backup or lacks that state, or `data_dir` is not empty.
    pub(crate) fn new(dir: &Path, state: Option<u64>, data_dir: &Path) -> Result<Self, BackupError> {
        // An earlier state may be all that damage has left.
        let backup = BackupDir::lock_shared(dir)?;
        let latest = backup.complete_manifest();
        let manifest = match state {
            Some(generation) if !latest.as_ref().is_ok_and(|it| it.generation == generation) => {
                backup.earlier_manifest(generation)?
            }
            Some(_) | None => latest?,
        };

        check_separate(dir, data_dir)?;
        check_empty(data_dir)?;
        Ok(Self { backup, manifest, target: Location::in_data_dir(data_dir) })
    }

    /// Copies and verifies the files. Returns the manifest and the skipped files. Blocks; the caller must have created
    /// and locked the data directory.
    ///
    /// # Errors
    /// Fails on damage that may not be skipped, or on an I/O error. The data directory is then emptied again.
    pub(crate) fn run(self, skip_damaged: bool) -> Result<(BackupManifest, Vec<Damage>), BackupError> {
        check_empty(&self.target.path)?;
        match self.copy(skip_damaged) {
            Ok(skipped) => Ok((self.manifest, skipped)),
            Err(error) => {
                // If this fails too, the marker keeps a server from starting.
                drop(self.undo());
                Err(error)
            }
        }
    }

    fn copy(&self, skip_damaged: bool) -> Result<Vec<Damage>, BackupError> {
        let marker = RestoreMarker { complete: false, accounts: self.manifest.state.contains_key(accounts::FILE) };
        write_marker(&self.target.path, marker)?;
        let writer = Writer::new(&self.target)?;
        let copy = |entry: &Entry| {
            let copied = writer.copy(&entry.location, &self.target.join(&entry.name), Some(entry.checksum))?;
            Ok(copied.err().map(|damage| (damage, is_essential(&entry.name))))
        };
        // The catalogue comes last, so that it never lists content that the target lacks.
        let (catalogue, others): (Vec<_>, Vec<_>) =
            self.backup.entries(&self.manifest).into_iter().partition(|entry| entry.name == CATALOGUE_FILE);
        let (layered, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|entry| entry.location.is_layered());
        let mut found = in_parallel(&others, copy)?;
        let mut copier = LayeredCopier::new(self.target.join(BLOBS_DIR), &writer);
        for entry in &layered {
            found.extend(copier.copy(&entry.location, entry.checksum)?.err().map(|damage| (damage, false)));
        }
        found.extend(in_parallel(&catalogue, copy)?);
        let is_skippable = found.iter().all(|(_, is_essential)| !is_essential);
        let is_refused = !(found.is_empty() || (is_skippable && skip_damaged));
        let omitted = omissions(&self.backup, &self.manifest);
        let mut damage: Vec<_> = found.into_iter().map(|(damage, _)| damage).chain(omitted).collect();
        damage.sort();
        if is_refused {
            return Err(BackupError::Damaged { damage, is_skippable });
        }
        writer.finish()?;
        write_marker(&self.target.path, RestoreMarker { complete: true, ..marker })?;
        Ok(damage)
    }

    fn undo(&self) -> Result<(), BackupError> {
        let remove = |path: &Path| if path.is_dir() { remove_tree(path) } else { fs::remove_file(path) };
        remove_entries(&self.target, |name| !IGNORED.contains(&name) && name != MARKER_FILE, remove)?;
        remove_entries(&self.target, |name| name == MARKER_FILE, remove)
    }
}

fn check_empty(data_dir: &Path) -> Result<(), BackupError> {
    match has_only(data_dir, &IGNORED) {
        Ok(true) => Ok(()),
        Ok(false) => Err(BackupError::NotEmpty(data_dir.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(BackupError::Unusable(data_dir.to_owned(), error)),
    }
}
