//! Detects open files that were moved, replaced or removed. Data written to an unlinked file would be lost when the
//! process exits.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Paths and the inodes they referred to when opened.
#[derive(Debug, Clone, Default)]
pub struct InodeGuard {
    files: Vec<(PathBuf, Inode)>,
}

/// Device and inode number.
type Inode = (u64, u64);

impl InodeGuard {
    /// Records the inodes of the `paths` that exist. Performs blocking I/O.
    pub fn of(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let found = paths.into_iter().filter_map(|path| inode(&path).ok().map(|inode| (path, inode)));
        Self { files: found.collect() }
    }

    /// Returns the first path that is missing or refers to a different inode. Performs blocking I/O.
    pub fn displaced(&self) -> Option<&Path> {
        let is_displaced = |(path, was): &&(PathBuf, Inode)| match inode(path) {
            Ok(is) => is != *was,
            // Other I/O errors do not prove that the file is gone.
            Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
        };
        self.files.iter().find(is_displaced).map(|(path, _)| &**path)
    }
}

fn inode(path: &Path) -> io::Result<Inode> {
    fs::metadata(path).map(|found| (found.dev(), found.ino()))
}
