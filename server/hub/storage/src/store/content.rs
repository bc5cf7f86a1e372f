//! Receives, reads and repairs the content of files.

use std::ops::Range;
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::Blob;
use grapevine_blob::arrival::Arrival;
use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::directory::MAX_SMALL_BYTES;
use grapevine_blob::error::BlobError;
use grapevine_blob::manifests;
use shared::content::manifest::Manifest;
use shared::ids::{ContentHash, ManifestHash};
use shared::wire::update::FileUpdate;
use tokio::sync::watch;
use tracing::warn;

use crate::blobs::reader::{BlobRange, BlobReader};
use crate::blobs::staged::StagedBlob;
use crate::blobs::writer::BlobWriter;
use crate::store::Store;
use crate::store::bad_blobs::BadBlob;
use crate::store::catalogue::Committed;
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord, describe};

impl Store {
    /// Checks that there is space for an upload with a declared size of `bytes`. If not, frees the space of
    /// interrupted uploads and cached blobs for the next attempt.
    ///
    /// # Errors
    /// Returns [`BlobError::NoRoom`] or an I/O error.
    pub async fn admit(&self, bytes: u64) -> Result<(), StoreError> {
        // A small blob has one write, and every write is checked too.
        if bytes <= MAX_SMALL_BYTES && !self.inner.space.is_low() {
            return Ok(());
        }

        let space = Arc::clone(&self.inner.space);
        let admitted = spawn_blocking(move || space.admit(bytes)).await;
        let admitted = admitted.map_err(|_panicked| StoreError::Interrupted)?;
        if admitted.is_err() {
            self.inner.interrupted.discard_all();
            self.inner.host.iter().for_each(|host| host.cache.request_space());
        }
        Ok(admitted?)
    }

    /// Starts receiving a blob of at most `bytes_max` bytes.
    pub async fn receive(&self, bytes_max: u64) -> Result<BlobWriter, StoreError> {
        let writer = self.inner.blobs.receive(bytes_max, Arc::clone(&self.inner.space));
        Ok(match &self.inner.host {
            Some(host) => writer.uploading_to(Arc::clone(&host.objects)).await?,
            None => writer,
        })
    }

    /// Opens a byte range of a version's blob. Each chunk is verified before it is returned. Fails immediately if the
    /// blob is already known to be bad.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] if the file was deleted concurrently, [`BlobError::Bad`] if the blob is
    /// missing or damaged, or an I/O error.
    pub async fn open_content(&self, file: &FileRecord, part: Range<u64>) -> Result<BlobReader, StoreError> {
        let hash = file.content.ok_or(StoreError::NotFound)?;
        // Another host may have repaired a shared blob.
        if let Some(fault) = self.inner.bad_blobs.of(hash).filter(|_| !self.is_shared()) {
            return Err(BlobError::Bad(fault).into());
        }
        let range = BlobRange { hash, manifest: file.manifest, size_bytes: file.size_bytes, part };
        let opened = match &self.inner.host {
            Some(host) => Box::pin(host.cache.read(range)).await,
            None => self.inner.blobs.read(range).await,
        };
        if let Err(BlobError::Bad(fault)) = opened {
            if fault == BlobFault::Missing
                && !self.db.read(move |connection| metadata::is_referenced(connection, hash)).await?
            {
                return Err(StoreError::NotFound);
            }
            self.inner.mark_bad(file, hash, fault);
        }
        Ok(opened?)
    }

    /// Opens a version's blob for random access. Only its size is checked.
    pub async fn open_blob(&self, file: &FileRecord) -> Result<Blob, StoreError> {
        self.open_content(file, 0..0).await?;
        let hash = file.content.ok_or(StoreError::NotFound)?;
        self.cache_blob(hash, file.size_bytes).await?;
        let blobs = self.inner.blobs.clone();
        Ok(spawn_blocking(move || blobs.open_blob(hash)).await.map_err(|_panicked| StoreError::Interrupted)??)
    }

    /// Downloads a blob from the shared bucket to [`Store::contents_dir`], unless it is there or the store is not shared.
    ///
    /// # Errors
    /// Fails if the bucket is unavailable or lacks an intact copy, or if the disk is full.
    pub async fn cache_blob(&self, content: ContentHash, size_bytes: u64) -> Result<(), BlobError> {
        match &self.inner.host {
            Some(host) => host.cache.fetch(content, size_bytes).await,
            None => Ok(()),
        }
    }

    /// Starts the download of [`Self::cache_blob`], if one is needed, and returns its progress.
    pub fn follow_blob(&self, content: ContentHash, size_bytes: u64) -> Option<watch::Receiver<Arrival>> {
        self.inner.host.as_ref()?.cache.follow(content, size_bytes)
    }

    /// Postpones the eviction of a cached blob, because a peer is reading it.
    pub fn keep_cached(&self, content: ContentHash) {
        self.inner.host.iter().for_each(|host| host.cache.touch(content));
    }

    /// Records an error that occurred during a download, marking the blob as bad if it is missing or damaged.
    pub fn report_content(&self, file: &FileRecord, error: &BlobError) {
        if let (Some(hash), BlobError::Bad(fault)) = (file.content, error) {
            self.inner.mark_bad(file, hash, *fault);
        } else {
            warn!(error = error as &dyn std::error::Error, file.id = %file.id, "download aborted");
        }
    }

    /// Records damage found while serving a blob to a peer. `read` identifies the file that was read.
    pub fn report_damage(&self, update: &FileUpdate, read: Inode) {
        let Some(content) = update.content else { return };
        if self.inner.discard_cached(content, BlobFault::Bytes { read }, update.size_bytes) {
            return;
        }
        let files = describe(&update.file, update.version, &update.name);
        let found = BadBlob { content, fault: BlobFault::Bytes { read }, files };
        let blobs = &self.inner.blobs;
        self.inner.bad_blobs.found(vec![found], |found| blobs.still_has(found.fault, content, update.size_bytes));
    }

    /// Returns the blobs known to be missing or damaged.
    pub fn bad_contents(&self) -> Vec<ContentHash> {
        self.inner.bad_blobs.all()
    }

    /// Returns a blob's manifest hash, or `None` if the blob is unreferenced or not chunked yet.
    pub async fn manifest_of(&self, content: ContentHash) -> Result<Option<ManifestHash>, StoreError> {
        self.db.read(move |connection| Ok(metadata::manifest_of(connection, content)?)).await
    }

    /// Replaces a missing or damaged blob with a fresh copy, if a version still references it.
    pub async fn bring_back(&self, mut received: StagedBlob) -> Result<(), StoreError> {
        let object = self.store_object(&mut received).await?;
        self.change(object, move |inner, connection| {
            if metadata::is_referenced(connection, received.hash)? {
                metadata::set_sha256(connection, received.hash, received.sha256)?;
                inner.persist_blob(connection, received)?;
            }
            Ok(Committed::unchanged(()))
        })
        .await
    }

    /// Returns the manifest of a file's blob, or `None` if it is not available yet.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] for a tombstone.
    pub async fn manifest(&self, file: &FileRecord) -> Result<Option<Manifest>, StoreError> {
        let content = file.content.ok_or(StoreError::NotFound)?;
        let Some(name) = file.manifest else { return Ok(None) };
        if let Some(host) = &self.inner.host {
            let located = host.objects.locate(content).await?;
            return Ok(located.and_then(|located| Manifest::from_bytes(name, &located.manifest)));
        }
        let (dir, size_bytes) = (self.contents_dir().to_owned(), file.size_bytes);
        // The cached manifest may be a different one, announced by another peer for the same blob.
        let read = move || {
            let kept = manifests::load_cached(&dir, name, content, size_bytes);
            kept.or_else(|| manifests::rebuild(&dir, content, size_bytes).ok())
        };
        // The runtime has already reported any panic.
        Ok(spawn_blocking(read).await.ok().flatten().filter(|manifest| manifest.name() == name))
    }
}
