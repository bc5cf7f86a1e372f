//! Files and directories with owner-only permissions, for secrets and data directories.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use tempfile::NamedTempFile;

const FILE_MODE: u32 = 0o600;
/// Owner-only directory permissions. Any user who can open a data directory could lock it and keep the server from
/// starting.
const DIR_MODE: u32 = 0o700;
const GROUP_OTHER_MASK: u32 = 0o077;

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
/// # Errors
/// Fails if its metadata cannot be read.
pub fn is_exposed(path: &Path) -> io::Result<bool> {
    Ok(fs::metadata(path)?.permissions().mode() & GROUP_OTHER_MASK != 0)
}
