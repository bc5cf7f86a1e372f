//! Access to blobs that the store has replaced with cheaper forms.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::path::{Path, PathBuf};

use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::sharing;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use shared::content::manifest::Manifest;
use shared::ids::ChunkHash;

use crate::blobs::damage::BlobFault;
use crate::blobs::error::BlobError;
use crate::blobs::writer::StagedBlob;
use crate::blobs::{BlobStore, TEMP_DIR};
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::known_chunks::KnownChunks;
use crate::store::metadata::FileRecord;

/// Opens a regular file without following symlinks or hanging on a FIFO. Performs blocking I/O.
///
/// # Errors
/// Returns [`BlobError::Bad`] if `path` is missing or not a regular file, or an I/O error.
pub fn open_file(path: &Path) -> Result<(File, Metadata), BlobError> {
    let opened = rustix::fs::open(path, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty());
    let file = File::from(opened.map_err(|error| match error {
        Errno::NOENT => BlobError::Bad(BlobFault::Missing),
        // A symlink or a socket.
        Errno::LOOP | Errno::NXIO => BlobError::Bad(BlobFault::NotAFile),
        _ => BlobError::io("open a blob")(error.into()),
    })?);
    let found = file.metadata().map_err(BlobError::io("read a blob"))?;
    if found.is_file() { Ok((file, found)) } else { Err(BlobError::Bad(BlobFault::NotAFile)) }
}

impl BlobStore {
    /// Opens or creates the blob directory `dir`. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn open(dir: PathBuf) -> Result<Self, BlobError> {
        let blobs = Self::at(dir);
        blobs.make()?;
        Ok(blobs)
    }

    /// Renames a received blob into place and blocks until the rename is durable.
    pub fn keep(&self, staged: StagedBlob) -> Result<(), BlobError> {
        self.rename_into_place(staged).and_then(|()| self.sync())
    }
}

impl Store {
    /// Opens a version's blob for random access. Only its size is checked.
    ///
    /// # Errors
    /// Fails like [`Store::open_content`].
    pub async fn open_unverified(&self, file: &FileRecord) -> Result<File, StoreError> {
        let blob = self.open_blob(file).await?;
        let temp_dir = self.contents_dir().join(TEMP_DIR);
        let open = move || match blob.as_plain() {
            Some(file) => file.try_clone(),
            None => tempfile::tempfile_in(temp_dir).and_then(|copy| sharing::copy_whole(&blob, &copy).map(|()| copy)),
        };
        let opened = spawn_blocking(open).await.map_err(|_panicked| StoreError::Interrupted)?;
        Ok(opened.map_err(BlobError::io("open a blob"))?)
    }
}

impl KnownChunks {
    /// Returns each hash once.
    pub fn hashes(&self) -> impl Iterator<Item = &ChunkHash> {
        self.manifests().flat_map(Manifest::hashes).collect::<BTreeSet<_>>().into_iter()
    }
}
