//! Checks peer state databases, export state and the peers' blobs.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::contents::{Contents, DAMAGED, clear_way, hashes_in};
use crate::db::aside::set_aside;
use crate::export;
use crate::fsck::{Check, FsckError, fault_of, files_in, innermost};
use crate::peer::state;
use crate::store::opening::CATALOGUE;

/// Returns whether `dir` is a peer's data directory rather than a server's.
pub(super) fn is_one(dir: &Path) -> bool {
    dir.join(state::FILE).exists() && !dir.join(CATALOGUE).exists()
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let inode = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino()));
    matches!((inode(one), inode(other)), (Ok(one), Ok(other)) if one == other)
}

impl<W: Write> Check<'_, W> {
    /// Checks each local peer of a server, or the standalone peer that owns the data directory.
    pub(super) fn peers(&mut self) -> Result<(), FsckError> {
        for dir in std::iter::once(self.dir.to_owned()).chain(files_in(&self.dir.join("peers"))?) {
            let name = dir.file_name().and_then(OsStr::to_str).unwrap_or_default();
            if !dir.is_dir() && name.parse::<u32>().is_ok() {
                let what = format!("{}: not a directory, but the path is reserved for a local peer", dir.display());
                self.repairable(&what, "renamed to free the path", || clear_way(&dir).is_ok())?;
            }
            if is_one(&dir) {
                self.copies(&dir.join("contents"))?;
            }
            for path in files_in(&dir)? {
                let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
                if name == state::FILE {
                    self.peer(&path)?;
                } else if name == export::STATE {
                    self.exported(&path)?;
                } else if name.starts_with(state::FILE) && name.contains(".damaged-") && !name.ends_with("-shm") {
                    self.note(&format!("{}: damaged peer state in quarantine", path.display()))?;
                }
            }
        }
        Ok(())
    }

    fn peer(&mut self, path: &Path) -> Result<(), FsckError> {
        let Err(error) = state::check(path) else { return Ok(()) };
        let what = format!("{}: {}", path.display(), innermost(&error));
        if error.is_damage() {
            let done = "quarantined; the peer will start empty and resync from other peers";
            self.repairable(&what, done, || set_aside(path).is_ok())
        } else {
            self.fault(&what)
        }
    }

    /// Checks the database that tracks exported files.
    fn exported(&mut self, path: &Path) -> Result<(), FsckError> {
        let Err(error) = export::check(path) else { return Ok(()) };
        let what = format!("{}: {}", path.display(), innermost(&error));
        self.repairable(&what, "quarantined; all files will be exported again", || set_aside(path).is_ok())
    }

    /// Verifies a peer's blobs. Skips hard links to the server's blobs, which were already verified.
    fn copies(&mut self, dir: &Path) -> Result<(), FsckError> {
        for hash in hashes_in(dir)? {
            let hash = hash?;
            let path = dir.join(hash.to_string());
            let uploads = self.contents.path(hash);
            if path != uploads && is_same_file(&path, &uploads) {
                continue;
            }
            self.looked_at += 1;
            match fault_of(&path, hash, None) {
                Ok(None) => {}
                Ok(Some(fault)) => {
                    let what = format!("{}: {fault}", path.display());
                    let contents = Contents::at(dir.to_owned());
                    let done = format!("moved to {DAMAGED}; the peer will download it again");
                    self.repairable(&what, &done, || contents.set_aside(hash, DAMAGED))?;
                }
                Err(error) => self.unreadable(&path, &error)?,
            }
        }
        Ok(())
    }
}
