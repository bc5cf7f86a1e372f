//! Access to blobs that the store has replaced with cheaper forms.

use std::fs::File;

use grapevine_blob::sharing;
use tokio::task;

use crate::blobs::error::BlobError;
use crate::blobs::writer::StagedBlob;
use crate::blobs::{BlobStore, TEMP_DIR};
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::metadata::FileRecord;

impl BlobStore {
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
        let opened = task::spawn_blocking(open).await.map_err(|_panicked| StoreError::Interrupted)?;
        Ok(opened.map_err(BlobError::io("open a blob"))?)
    }
}
