//! Lists and inspects the entries of a blob directory, and moves blobs out of it.

use std::path::Path;
use std::{fs, io};

use grapevine_base::paths::free_name;
use shared::ids::ContentHash;
use shared::wire::layout::Pack;
use tracing::warn;

use crate::damage::{BlobFault, Inode};
use crate::directory;
use crate::error::BlobError;

/// Subdirectory for quarantined damaged blobs.
pub const DAMAGED_DIR: &str = "damaged";

/// A stored copy of a blob.
#[derive(Debug, Clone)]
pub struct Inspected {
    pub inode: Inode,
    pub size_bytes: u64,
    /// Includes the placed files. Empty for a plain blob.
    pub packs: Vec<Pack>,
}

/// Looks for a blob in `dir` without reading its data. A blob that is expected to be small takes one lookup.
///
/// # Errors
/// Returns [`BlobError::Bad`] if the blob is missing or incomplete, or an I/O error.
pub fn inspect(dir: &Path, hash: ContentHash, expected_bytes: Option<u64>) -> Result<Inspected, BlobError> {
    let failed = BlobError::io("inspect a blob");
    match fs::symlink_metadata(directory::plain_path(dir, hash)) {
        Ok(found) if found.is_file() => {
            Ok(Inspected { inode: Inode::of(&found), size_bytes: found.len(), packs: Vec::new() })
        }
        Ok(_) => Err(BlobError::Bad(BlobFault::NotAFile)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if expected_bytes.is_some_and(|bytes| bytes <= directory::MAX_SMALL_BYTES) {
                return Err(BlobError::Bad(BlobFault::Missing));
            }

            let blob = directory::open(dir, hash)?;
            let inode = Inode::of(&blob.metadata().map_err(failed)?);
            let placed = blob.placed().iter().map(|placed| placed.record());
            let placed = placed.map(|file| Pack { name: format!("inode {}", file.inode), data_bytes: file.size_bytes });
            let packs = blob.layout().packs().iter().cloned().chain(placed).collect();
            Ok(Inspected { inode, size_bytes: blob.size_bytes(), packs })
        }
        Err(error) => Err(failed(error)),
    }
}

/// Returns the size of the blob or other entry at `path`, or 0.
pub fn size_at(path: &Path) -> u64 {
    let of_entry = |_error| fs::symlink_metadata(path).map_or(0, |found| found.len());
    directory::open_path(path).map_or_else(of_entry, |blob| blob.size_bytes())
}

/// Renames the entry at `dir` if it is not a directory, so that one can be created there.
pub fn move_non_directory(dir: &Path) -> io::Result<()> {
    if fs::metadata(dir).is_ok_and(|found| !found.is_dir()) {
        let renamed = free_name(dir);
        fs::rename(dir, &renamed)?;
        warn!("{} is not a directory; moved it to {}", dir.display(), renamed.display());
    }
    Ok(())
}

/// Lists a directory, treating a missing one as empty.
pub fn entries(dir: &Path) -> Result<impl Iterator<Item = Result<fs::DirEntry, BlobError>>, BlobError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => None,
        read => Some(read.map_err(BlobError::dir(dir))?),
    };
    let dir = dir.to_owned();
    Ok(entries.into_iter().flatten().map(move |entry| entry.map_err(BlobError::dir(&dir))))
}

/// Lists the blobs in a directory, skipping names that are not hashes.
pub fn hashes_in(dir: &Path) -> Result<impl Iterator<Item = Result<ContentHash, BlobError>>, BlobError> {
    let hash = |entry: Result<fs::DirEntry, BlobError>| match entry {
        Ok(entry) => entry.file_name().to_str().and_then(directory::hash_in).map(Ok),
        Err(error) => Some(Err(error)),
    };
    Ok(entries(dir)?.filter_map(hash))
}

/// Like [`move_to`], but logs a failure. Returns whether the blob was moved.
pub fn set_aside(dir: &Path, hash: ContentHash, subdir: &str) -> bool {
    let done = move_to(dir, hash, subdir);
    if let Err(error) = &done {
        warn!(%error, "failed to move {} to {}", directory::path(dir, hash).display(), dir.join(subdir).display());
    }
    done.is_ok()
}

/// Moves a blob to the subdirectory `subdir`, adding a numeric suffix if its name is taken there.
pub fn move_to(dir: &Path, hash: ContentHash, subdir: &str) -> io::Result<()> {
    let target = dir.join(subdir);
    move_non_directory(&target)?;
    fs::create_dir_all(&target)?;
    let path = directory::path(dir, hash);
    fs::rename(&path, free_name(&target.join(path.file_name().unwrap_or_default())))
}
