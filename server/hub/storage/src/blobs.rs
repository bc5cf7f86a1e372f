//! Content-addressed blob storage: one entry per blob, named by its BLAKE3 hash. Blobs are written under a temporary
//! name, synced and renamed, so a partial blob is never visible. The caller tracks references.
//!
//! Blobs are deleted only on request. Unreferenced blobs move to `lost` and are restored if they are referenced again.

pub mod bucket;
pub(crate) mod cache;
pub(crate) mod deletion_lock;
pub mod disk_space;
pub(crate) mod error;
pub(crate) mod objects;
pub(crate) mod packs;
pub mod reader;
mod sharing;
pub mod staged;
mod temporary;
pub(crate) mod upload;
pub mod writer;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_base::paths::is_free;
use grapevine_blob::damage::BlobFault;
use grapevine_blob::error::BlobError;
use grapevine_blob::listing::{entries, hashes_in, inspect, move_non_directory, move_to, set_aside, size_at};
use grapevine_blob::{Blob, directory, manifests};
use shared::ids::ContentHash;
use tempfile::NamedTempFile;
use tracing::{info, warn};

use crate::blobs::disk_space::DiskSpace;
use crate::blobs::reader::{BlobRange, BlobReader};
use crate::blobs::staged::{Data, StagedBlob};
use crate::blobs::writer::BlobWriter;

/// Subdirectory for unreferenced blobs.
pub const LOST_DIR: &str = "lost";
pub const TEMP_DIR: &str = "tmp";
const INSTALL: &str = "rename a blob into place";

/// A directory of content-addressed blobs.
#[derive(Debug, Clone)]
pub struct BlobStore {
    dir: PathBuf,
    temp_dir: PathBuf,
}

/// A small blob in a temporary file that is not synced yet. Dropping it deletes the file.
#[derive(Debug)]
pub(crate) struct WrittenBlob {
    file: NamedTempFile,
    pub(crate) hash: ContentHash,
    size_bytes: u64,
}

/// Number and total size of the unreferenced blobs in `lost`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LostBlobs {
    pub count: u64,
    pub bytes: u64,
}

impl BlobStore {
    /// Returns a handle to `dir` without creating it. Call [`BlobStore::make`] before adding blobs.
    pub fn at(dir: PathBuf) -> Self {
        let temp_dir = dir.join(TEMP_DIR);
        Self { dir, temp_dir }
    }

    /// Creates the directories, renaming any file that is in the way. Performs blocking I/O.
    pub(crate) fn make(&self) -> Result<(), BlobError> {
        fs::create_dir_all(&self.dir).map_err(BlobError::dir(&self.dir))?;
        for dir in [&self.temp_dir, &self.dir.join(LOST_DIR)] {
            move_non_directory(dir).map_err(BlobError::dir(dir))?;
        }
        fs::create_dir_all(&self.temp_dir).map_err(BlobError::dir(&self.temp_dir))?;
        sync_dir(&self.dir)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of a blob, whether or not it exists.
    pub fn path(&self, hash: ContentHash) -> PathBuf {
        directory::path(&self.dir, hash)
    }

    /// Opens a blob without verifying it. Performs blocking I/O.
    ///
    /// # Errors
    /// Returns [`BlobError::Bad`] if the blob is missing or incomplete, or an I/O error.
    pub(crate) fn open_blob(&self, hash: ContentHash) -> Result<Blob, BlobError> {
        Ok(directory::open(&self.dir, hash)?)
    }

    /// Starts receiving a blob of at most `bytes_max` bytes. Writes are checked against `space`.
    pub(crate) fn receive(&self, bytes_max: u64, space: Arc<DiskSpace>) -> BlobWriter {
        BlobWriter::new(self.temp_dir.clone(), bytes_max, space)
    }

    /// Opens a byte range of a blob. Each chunk is verified before it is returned.
    ///
    /// # Errors
    /// Returns [`BlobError::Bad`] if the blob is missing or damaged, or an I/O error.
    pub async fn read(&self, range: BlobRange) -> Result<BlobReader, BlobError> {
        BlobReader::open(self.dir.clone(), range).await
    }

    /// Syncs `written` and renames them into place, and makes all renames durable. Performs blocking I/O.
    pub(crate) fn sync(&self, written: Vec<WrittenBlob>) -> Result<(), BlobError> {
        // No `syncfs`, which would make every commit wait for other programs' data.
        written.iter().try_for_each(|blob| blob.file.as_file().sync_all()).map_err(BlobError::io("sync a blob"))?;
        for WrittenBlob { mut file, hash, size_bytes } in written {
            directory::install(file.path(), &self.dir, hash, size_bytes).map_err(BlobError::io(INSTALL))?;
            file.disable_cleanup(true);
        }
        sync_dir(&self.dir)
    }

    /// Renames a received blob into place. One that was in memory is only written, and returned for [`Self::sync`], after
    /// which both kinds are durable. Performs blocking I/O.
    ///
    /// It replaces any existing copy, because only the new one has just been verified. Anything at that path other than
    /// a regular file moves to `lost`.
    pub(crate) fn add(&self, staged: StagedBlob) -> Result<Option<WrittenBlob>, BlobError> {
        let StagedBlob { data, hash, size_bytes, manifest, .. } = staged;
        if let Some(fault) = self.fault(hash, size_bytes).filter(|fault| *fault != BlobFault::Missing) {
            warn!(content = %hash, "replacing a damaged blob with a fresh copy: {fault}");
            if fault == BlobFault::NotAFile {
                move_to(&self.dir, hash, LOST_DIR)
                    .map_err(BlobError::io("quarantine the entry occupying a blob's path"))?;
            }
        }

        // Not fatal: the manifest can be rebuilt.
        if let Err(error) = manifests::save(&self.dir, hash, size_bytes, &manifest) {
            warn!(%error, content = %hash, "failed to save a blob's manifest");
        }

        match data {
            Data::Memory { bytes, temp_dir } => {
                let mut file = temporary::create(&temp_dir)?;
                file.write_all(&bytes).map_err(BlobError::io("write a blob"))?;
                // One commit of the file system's journal then covers the whole batch.
                grapevine_lease::start_writeback(file.as_file());
                Ok(Some(WrittenBlob { file, hash, size_bytes }))
            }
            // Dropping it deletes whatever remains under the temporary name.
            Data::Synced(temporary) => directory::install(temporary.path(), &self.dir, hash, size_bytes)
                .map(|()| None)
                .map_err(BlobError::io(INSTALL)),
        }
    }

    /// Deletes a blob if it exists. Anything other than a regular file moves to `lost` instead. Performs blocking I/O.
    pub(crate) fn forget(&self, hash: ContentHash) -> Result<(), BlobError> {
        let path = self.path(hash);
        manifests::remove(&self.dir, hash);
        let is_blob = directory::is_layered(&path) || fs::symlink_metadata(&path).map_or(true, |found| found.is_file());
        let gone = if is_blob { directory::remove_blob(&self.dir, hash) } else { move_to(&self.dir, hash, LOST_DIR) };
        match gone {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(BlobError::io("delete a blob")(error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns whether any blob exists, including in `lost`. Performs blocking I/O.
    pub(crate) fn has_any(&self) -> Result<bool, BlobError> {
        Ok(hashes_in(&self.dir)?.next().is_some() || entries(&self.dir.join(LOST_DIR))?.next().is_some())
    }

    /// Returns when a blob was renamed into place (its ctime), in Unix milliseconds. Performs blocking I/O.
    pub(crate) fn named_ms(&self, hash: ContentHash) -> Option<u64> {
        let found = fs::symlink_metadata(self.path(hash)).ok()?;
        u64::try_from(found.ctime().saturating_mul(1000).saturating_add(found.ctime_nsec() / 1_000_000)).ok()
    }

    /// Checks a blob's existence, file type and size without reading it. Performs blocking I/O.
    pub(crate) fn fault(&self, hash: ContentHash, size_bytes: u64) -> Option<BlobFault> {
        match inspect(&self.dir, hash, Some(size_bytes)) {
            Ok(found) if found.size_bytes == size_bytes => None,
            Ok(found) => Some(BlobFault::Length { found: found.size_bytes, expected: size_bytes }),
            Err(BlobError::Bad(fault)) => Some(fault),
            Err(_) => None,
        }
    }

    /// Returns whether a previously detected `fault` still applies; the blob may have been replaced since. Performs
    /// blocking I/O.
    pub(crate) fn still_has(&self, fault: BlobFault, hash: ContentHash, size_bytes: u64) -> bool {
        match fault {
            BlobFault::Missing | BlobFault::Length { .. } | BlobFault::NotAFile => {
                self.fault(hash, size_bytes).is_some()
            }
            BlobFault::Bytes { read } => {
                inspect(&self.dir, hash, Some(size_bytes)).map_or(true, |found| found.inode == read)
            }
        }
    }

    /// Deletes temporary files, moves unreferenced blobs to `lost`, and restores referenced ones from it. Entries that
    /// cannot be moved or deleted are skipped. Performs blocking I/O.
    pub(crate) fn tidy<E: From<BlobError>>(&self, is_used: impl Fn(ContentHash) -> Result<bool, E>) -> Result<(), E> {
        for entry in entries(&self.temp_dir)? {
            let path = entry?.path();
            if let Err(error) = directory::remove(&path) {
                warn!(%error, "failed to remove {} from the temporary directory", path.display());
            }
        }
        directory::remove_unfinished(&self.dir);
        let lost = self.dir.join(LOST_DIR);
        let mut found = 0;
        let mut quarantined = 0;
        for hash in hashes_in(&lost)? {
            let hash = hash?;
            if is_used(hash)? && self.find_again(hash) {
                found += 1;
            }
        }
        for hash in hashes_in(&self.dir)? {
            let hash = hash?;
            if !is_used(hash)? && set_aside(&self.dir, hash, LOST_DIR) {
                quarantined += 1;
            }
        }
        if found > 0 {
            info!(contents = found, "restored referenced blobs from {}", lost.display());
        }
        if quarantined > 0 {
            warn!(contents = quarantined, "moved unreferenced blobs to {}", lost.display());
        }
        if found + quarantined > 0 {
            sync_dir(&self.dir)?;
        }
        Ok(())
    }

    /// Restores a blob from `lost` unless its path is occupied. Returns whether it was moved. Performs blocking I/O.
    pub fn find_again(&self, hash: ContentHash) -> bool {
        let lost = self.dir.join(LOST_DIR);
        let from = directory::path(&lost, hash);
        let can_restore = inspect(&lost, hash, None).is_ok() && is_free(&self.path(hash));
        can_restore && try_rename(&from, &self.dir.join(from.file_name().unwrap_or_default()))
    }

    /// Counts the entries and bytes in `lost`. Performs blocking I/O.
    pub(crate) fn lost(&self) -> Result<LostBlobs, BlobError> {
        let mut lost = LostBlobs::default();
        for entry in entries(&self.dir.join(LOST_DIR))? {
            lost.count += 1;
            lost.bytes += size_at(&entry?.path());
        }
        Ok(lost)
    }

    /// Checks that the directory is writable. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if a temporary file cannot be created.
    pub(crate) fn check(&self) -> Result<(), BlobError> {
        tempfile::tempfile_in(&self.temp_dir).map(drop).map_err(BlobError::io("create a temporary file"))
    }
}

fn try_rename(from: &Path, to: &Path) -> bool {
    let done = fs::rename(from, to);
    if let Err(error) = &done {
        warn!(%error, "failed to move {} to {}", from.display(), to.display());
    }
    done.is_ok()
}

fn sync_dir(dir: &Path) -> Result<(), BlobError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(BlobError::io("sync the blob directory"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::StreamExt as _;

    use super::*;

    async fn receive(blobs: &BlobStore, bytes: &'static [u8]) -> StagedBlob {
        let space = Arc::new(DiskSpace::open(&blobs.dir, 0));
        let mut writer = blobs.receive(1000, space);
        writer.write(Bytes::from_static(bytes)).await.unwrap();
        writer.finish().await.unwrap()
    }

    async fn read(blobs: &BlobStore, hash: ContentHash) -> Result<Vec<u8>, BlobError> {
        let reader = blobs.read(BlobRange { hash, manifest: None, size_bytes: 3, part: 0..3 }).await?;
        let blocks: Vec<_> = reader.into_blocks(|_error| ()).collect().await;
        Ok(blocks.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }

    #[tokio::test]
    async fn blob_lifecycle_needs_no_catalogue() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = BlobStore::at(dir.path().join("contents"));
        blobs.make().unwrap();
        let (kept, dropped) = (receive(&blobs, b"one").await, receive(&blobs, b"two").await);
        let (hash, other) = (kept.hash, dropped.hash);
        blobs.sync(Vec::from_iter(blobs.add(kept).unwrap())).unwrap();
        drop(dropped);
        assert_eq!(read(&blobs, hash).await.unwrap(), b"one");
        assert!(matches!(read(&blobs, other).await, Err(BlobError::Bad(BlobFault::Missing))));
        // An unreferenced blob can be restored; a deleted one cannot.
        blobs.tidy(|_| Ok::<_, BlobError>(false)).unwrap();
        assert_eq!(
            (blobs.fault(hash, 3), blobs.lost().unwrap()),
            (Some(BlobFault::Missing), LostBlobs { count: 1, bytes: 3 })
        );
        blobs.tidy(|_| Ok::<_, BlobError>(true)).unwrap();
        assert_eq!((blobs.fault(hash, 3), blobs.lost().unwrap()), (None, LostBlobs::default()));
        blobs.forget(hash).unwrap();
        assert!(!blobs.has_any().unwrap());
    }

    #[tokio::test]
    async fn small_blob_replaces_no_copy_before_it_is_synced() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = BlobStore::at(dir.path().join("contents"));
        blobs.make().unwrap();
        let staged = receive(&blobs, b"one").await;
        let hash = staged.hash;
        assert_eq!(blobs.temp_dir.read_dir().unwrap().count(), 0, "it is in memory");

        fs::write(blobs.path(hash), "old").unwrap();
        drop(blobs.add(staged).unwrap());
        let written = [receive(&blobs, b"one").await, receive(&blobs, b"one").await].map(|it| blobs.add(it).unwrap());
        assert_eq!(fs::read(blobs.path(hash)).unwrap(), b"old");

        blobs.sync(written.into_iter().flatten().collect()).unwrap();
        assert_eq!(read(&blobs, hash).await.unwrap(), b"one");
        assert_eq!(blobs.temp_dir.read_dir().unwrap().count(), 0);
    }
}
