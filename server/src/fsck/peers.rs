//! Checks peer state databases, export state, the peers' blobs and the roster.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use grapevine_blob::directory;
use grapevine_blob::listing::{DAMAGED_DIR, hashes_in, move_non_directory, set_aside};
use grapevine_deploy::export;
use grapevine_fleet::store::{ROSTER_FILE, member_names};
use grapevine_p2p::peer::state;
use grapevine_sqlite::quarantine::quarantine;
use grapevine_storage::blobs::BlobStore;
use grapevine_storage::store::startup::CATALOGUE_FILE;

use crate::fsck::{Check, FsckError, files_in, root_cause, verify_blob};

/// Returns whether `dir` is a peer's data directory rather than a server's.
pub(super) fn is_peer_dir(dir: &Path) -> bool {
    dir.join(state::FILE).exists() && !dir.join(CATALOGUE_FILE).exists()
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let inode = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino()));
    matches!((inode(one), inode(other)), (Ok(one), Ok(other)) if one == other)
}

impl<W: Write> Check<'_, W> {
    /// Checks each local peer of a server, or the standalone peer that owns the data directory.
    pub(super) fn check_peers(&mut self) -> Result<(), FsckError> {
        for dir in std::iter::once(self.dir.to_owned()).chain(files_in(&self.dir.join("peers"))?) {
            let name = dir.file_name().and_then(OsStr::to_str).unwrap_or_default();
            if !dir.is_dir() && name.parse::<u32>().is_ok() {
                let message = format!("{}: not a directory, but the path is reserved for a local peer", dir.display());
                self.repairable(&message, "renamed to free the path", || move_non_directory(&dir).is_ok())?;
            }
            if is_peer_dir(&dir) {
                self.check_peer_blobs(&dir.join("contents"))?;
            }
            for path in files_in(&dir)? {
                let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
                if name == state::FILE {
                    self.check_peer_state(&path)?;
                } else if name == export::STATE_FILE {
                    self.check_export_state(&path)?;
                } else if name.starts_with(state::FILE) && name.contains(".damaged-") && !name.ends_with("-shm") {
                    self.note(&format!("{}: damaged peer state in quarantine", path.display()))?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn check_roster(&mut self) -> Result<(), FsckError> {
        // Listing the members loads the whole roster, as startup does.
        let Err(error) = member_names(self.dir) else { return Ok(()) };
        let path = self.dir.join(ROSTER_FILE);
        let message = format!("{}: {}", path.display(), root_cause(&error));
        if error.is_damage() {
            let action = "quarantined; machines are listed again when they report";
            self.repairable(&message, action, || quarantine(&path).is_ok())
        } else {
            self.fault(&message)
        }
    }

    fn check_peer_state(&mut self, path: &Path) -> Result<(), FsckError> {
        let error = match state::damaged_records(path) {
            Ok(None) => return Ok(()),
            Ok(Some(damage)) => {
                let message = format!("{}: {damage}", path.display());
                let action = "dropped; the peer will fetch replacements from other peers";
                return self.repairable(&message, action, || state::drop_damaged_records(path).is_ok());
            }
            Err(error) => error,
        };
        let message = format!("{}: {}", path.display(), root_cause(&error));
        if error.is_damage() {
            let action = "quarantined; the peer will start empty and resync from other peers";
            self.repairable(&message, action, || quarantine(path).is_ok())
        } else {
            self.fault(&message)
        }
    }

    fn check_export_state(&mut self, path: &Path) -> Result<(), FsckError> {
        let Err(error) = export::check(path) else { return Ok(()) };
        let message = format!("{}: {}", path.display(), root_cause(&error));
        self.repairable(&message, "quarantined; all files will be exported again", || quarantine(path).is_ok())
    }

    /// Verifies a peer's blobs. Skips hard links to the server's blobs, which were already verified.
    fn check_peer_blobs(&mut self, dir: &Path) -> Result<(), FsckError> {
        for hash in hashes_in(dir)? {
            let hash = hash?;
            let path = directory::path(dir, hash);
            let server_blob = self.contents.path(hash);
            if path != server_blob && is_same_file(&path, &server_blob) {
                continue;
            }
            self.checked += 1;
            if let Some(changed) = directory::changed_file(&path) {
                self.note(&format!(
                    "{}: not checked, because {} was modified through its release or is absent; the peer downloads it \
                     again when it is needed",
                    path.display(),
                    changed.display()
                ))?;
                continue;
            }
            match verify_blob(&path, hash, None) {
                Ok(None) => {}
                Ok(Some(fault)) => {
                    let message = format!("{}: {fault}", path.display());
                    let contents = BlobStore::at(dir.to_owned());
                    let action = format!("moved to {DAMAGED_DIR}; the peer will download it again");
                    self.repairable(&message, &action, || set_aside(contents.dir(), hash, DAMAGED_DIR))?;
                }
                Err(error) => self.unreadable(&path, &error)?,
            }
        }
        Ok(())
    }
}
