//! Files and directories with owner-only permissions, for secrets and data directories.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::process::{getegid, getgroups};
use tempfile::NamedTempFile;

const FILE_MODE: u32 = 0o600;
/// Owner-only directory permissions. Any user who can open a data directory could lock it and keep the server from
/// starting.
const DIR_MODE: u32 = 0o700;
const GROUP_OTHER_MASK: u32 = 0o077;
const OTHER_MASK: u32 = 0o007;
const GROUP_READ_WRITE: u32 = 0o060;
/// The setgid bit and full group access.
const SHARED_DIR_BITS: u32 = 0o2070;

/// Atomically creates or replaces an owner-only file and syncs it to disk. Blocking.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let dir = parent_dir(path);
    let mut file = NamedTempFile::new_in(dir)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(dir)?.sync_all()
}

/// Creates an owner-only directory and any missing parents. Existing directories keep their permissions. Blocking.
///
/// # Errors
/// Fails if a directory cannot be created.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(path)
}

fn parent_dir(path: &Path) -> &Path {
    // The parent of a bare file name is empty.
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Locks `path` exclusively, creating it if needed, until the returned file is dropped. Blocking.
///
/// # Errors
/// Fails if the file cannot be opened or locked.
pub fn lock(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?;
    file.lock()?;
    Ok(file)
}

/// File metadata used to detect modification or replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStamp {
    inode: u64,
    changed: (i64, i64),
    len: u64,
}

impl FileStamp {
    /// Reads the current metadata of `path`. Blocking.
    ///
    /// # Errors
    /// Fails if the file is missing or inaccessible.
    pub fn of(path: &Path) -> io::Result<Self> {
        let metadata = fs::metadata(path)?;
        Ok(Self { inode: metadata.ino(), changed: (metadata.mtime(), metadata.mtime_nsec()), len: metadata.len() })
    }
}

/// Returns whether `path` grants any permission to group or others. Blocking.
///
/// Kubernetes (`fsGroup`) gives a group of the process read and write access to every file of a volume, and sets the
/// setgid bit of its directories. That group's access does not count.
///
/// # Errors
/// Fails if its metadata cannot be read.
pub fn is_exposed(path: &Path) -> io::Result<bool> {
    let file = fs::metadata(path)?;
    if file.mode() & GROUP_OTHER_MASK != GROUP_READ_WRITE {
        return Ok(file.mode() & GROUP_OTHER_MASK != 0);
    }
    Ok(!belongs_to_volume(path, &file)?)
}

/// Removes the permissions of group and others, except those of a volume's group. Follows a symlink. Blocking.
pub fn close(path: &Path) -> io::Result<()> {
    let found = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    let mask = if belongs_to_volume(path, &found)? { OTHER_MASK } else { GROUP_OTHER_MASK };
    if found.mode() & mask == 0 {
        Ok(())
    } else {
        fs::set_permissions(path, Permissions::from_mode(found.mode() & !mask))
    }
}

fn belongs_to_volume(path: &Path, found: &Metadata) -> io::Result<bool> {
    let dir = fs::metadata(parent_dir(path))?;
    let is_volume = dir.mode() & SHARED_DIR_BITS == SHARED_DIR_BITS && dir.gid() == found.gid();
    Ok(is_volume && getgroups()?.into_iter().chain([getegid()]).any(|group| group.as_raw() == found.gid()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_access_is_accepted_only_on_an_orchestrated_volume() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        write(&path, b"secret").unwrap();
        for (dir_mode, file_mode, exposed) in [
            (0o700, 0o600, false),
            (0o2775, 0o660, false),
            (0o2775, 0o664, true),
            (0o2775, 0o640, true),
            (0o775, 0o660, true),
            (0o2755, 0o660, true),
        ] {
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(dir_mode)).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(file_mode)).unwrap();
            assert_eq!(is_exposed(&path).unwrap(), exposed, "{dir_mode:o} {file_mode:o}");
        }
    }
}
