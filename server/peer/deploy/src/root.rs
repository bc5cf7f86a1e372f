//! A locked directory handle that detects when a mount, rename or removal puts another directory at its path.

use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use cap_std::fs::Dir;

pub(crate) const SETGID: u32 = 0o2000;

#[derive(Debug)]
pub(crate) struct Root {
    /// File names and symlinks cannot escape this handle.
    pub(crate) dir: Dir,
    pub(crate) path: PathBuf,
    opened: Metadata,
}

impl Root {
    /// Opens or creates the directory, and locks it: two exporters would mistake each other's files for local edits.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        let handle = File::open(path)?;
        // Other errors mean that the file system cannot lock directories.
        if let Err(TryLockError::WouldBlock) = handle.try_lock() {
            return Err(io::Error::other("another grapevine process is exporting or deploying to this directory"));
        }
        Ok(Self { opened: handle.metadata()?, dir: Dir::from_std_file(handle), path: path.to_owned() })
    }

    /// Whether the path still leads to this directory.
    pub(crate) fn is_current(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|found| (found.dev(), found.ino()) == (self.opened.dev(), self.opened.ino()))
    }

    /// Identifies the directory across restarts. Includes the creation time, because inode numbers are reused.
    pub(crate) fn identity(&self) -> String {
        let created = self.opened.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        format!("{}:{}:{}", self.opened.dev(), self.opened.ino(), created.unwrap_or_default().as_nanos())
    }
}

/// Lets services reach a new directory whatever the peer's umask is. Keeps an inherited setgid bit.
pub(crate) fn make_reachable(dir: &Path) -> io::Result<()> {
    let mode = fs::metadata(dir)?.mode();
    // For a user outside the directory's group, any change of mode clears the setgid bit.
    if mode & 0o777 == 0o755 { Ok(()) } else { set_mode(&File::open(dir)?, mode & SETGID | 0o755) }
}

/// Does without the setgid bit where that is forbidden, as under the packaged unit's `RestrictSUIDSGID`.
pub(crate) fn set_mode(entry: &File, mode: u32) -> io::Result<()> {
    match entry.set_permissions(Permissions::from_mode(mode)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && mode & SETGID != 0 => {
            set_mode(entry, mode & !SETGID)
        }
        set => set,
    }
}
