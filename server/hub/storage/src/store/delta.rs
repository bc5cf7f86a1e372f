//! Assembles a blob from new bytes and known chunks. Long runs of the latest version's chunks are shared, not copied.

use std::collections::HashMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use grapevine_base::names::QualifiedName;
use grapevine_blob::arrival::Arrival;
use grapevine_blob::error::BlobError;
use grapevine_control::wire::prefetch::MIN_NEW_BYTES;
use shared::content::bitset::BitSet;
use shared::content::block_patch::{self, PatchError};
use shared::content::manifest::Manifest;
use shared::content::sharing::{MIN_SHARED_BYTES, chunks};
use shared::ids::ChunkHash;
use tokio::sync::watch;

use crate::blobs::staged::StagedBlob;
use crate::blobs::writer::BlobWriter;
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::known_chunks::{Base, KnownChunks};
use crate::store::metadata::FileRecord;

/// Sharing begins with a run of this length. Until then, the blob is hashed and sent to the bucket as it arrives.
const MIN_FIRST_RUN_BYTES: u64 = 1 << 20;
/// Shorter chunks are read only once, because a read costs far more than the record that asks for it. Only the last
/// chunk of a blob can be this short, so an upload has at most two.
const MIN_REREAD_BYTES: u32 = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub enum DeltaError {
    /// The chunk was never known, or has turned out to be damaged.
    #[error("the upload refers to a chunk that this name does not have; list its chunks again")]
    UnknownChunk,
    #[error(transparent)]
    Blob(#[from] BlobError),
}

/// None of the methods is cancel safe.
#[derive(Debug)]
pub struct DeltaWriter {
    store: Store,
    known: KnownChunks,
    short_chunks: HashMap<ChunkHash, Bytes>,
    blob: BlobWriter,
    /// The chunks of the latest version that come next, and have not been passed to `blob`.
    run: Range<u32>,
    may_share: bool,
    is_sharing: bool,
}

impl Store {
    /// Starts receiving a delta upload to `name` of at most `bytes_max` bytes.
    pub async fn receive_delta(&self, name: &QualifiedName, bytes_max: u64) -> Result<DeltaWriter, StoreError> {
        let known = self.known_chunks(name).await?;
        let mut blob = self.receive(bytes_max).await?;
        blob.skip_sha256();
        let may_share = known.latest.is_some();
        let store = self.clone();
        Ok(DeltaWriter { store, known, short_chunks: HashMap::new(), blob, run: 0..0, may_share, is_sharing: false })
    }

    /// Stages the content of a version again, to be published under another name. A large one is not copied.
    ///
    /// # Errors
    /// Fails if the content is pruned, missing or damaged.
    pub async fn stage_again(&self, file: &FileRecord) -> Result<StagedBlob, StoreError> {
        let mut blob = self.receive(file.size_bytes).await?;
        if file.size_bytes >= MIN_SHARED_BYTES
            && let Some(manifest) = self.manifest(file).await?
        {
            blob.repeat(&self.open_blob(file).await?, &Arc::new(manifest), 0..file.size_bytes).await?;
            return Ok(blob.finish_with(true).await?);
        }
        let store = self.clone();
        let source = file.clone();
        let reader = self.open_content(file, 0..file.size_bytes).await?;
        let mut blocks = pin!(reader.into_blocks(move |error| store.report_content(&source, error)));
        while let Some(block) = blocks.try_next().await? {
            blob.write(block).await?;
        }
        Ok(blob.finish().await?)
    }
}

impl DeltaWriter {
    /// Returns the size of the version that the upload may share data with.
    pub fn base_bytes(&self) -> u64 {
        self.base().map_or(0, |base| base.blob.size_bytes())
    }

    pub fn received_bytes(&self) -> u64 {
        let run = self.run_bytes();
        self.blob.received_bytes() + (run.end - run.start)
    }

    /// Lets the origin peer serve the new chunks as they arrive, unless they are too few. Those of the latest version are
    /// left out, because they may not be written at all.
    pub async fn watch(&mut self, manifest: Manifest) -> Result<Option<watch::Receiver<Arrival>>, DeltaError> {
        let mut skipped = BitSet::default();
        let mut new_bytes = 0;
        for (number, chunk) in (0..).zip(chunks(&manifest)) {
            if self.known.find(chunk.hash).is_some_and(|(holder, _)| holder.version.is_some()) {
                skipped.insert(number);
            } else {
                new_bytes += u64::from(chunk.len_bytes);
            }
        }
        if new_bytes < MIN_NEW_BYTES {
            return Ok(None);
        }
        Ok(Some(self.blob.watch(Arc::new(manifest), skipped).await?))
    }

    pub async fn write(&mut self, bytes: Bytes) -> Result<(), DeltaError> {
        self.end_run().await?;
        Ok(self.blob.write(bytes).await?)
    }

    /// Returns a blocking function that applies a patch to the latest version.
    pub fn patcher(&self) -> impl FnOnce(&[u8]) -> Result<Vec<u8>, PatchError> + use<> {
        let base = self.known.latest.clone();
        move |patch| {
            let base = base.ok_or(PatchError::WrongBase)?;
            block_patch::apply(patch, |buffer, offset| base.blob.read_exact_at(buffer, offset).is_ok())
        }
    }

    pub async fn write_known(&mut self, hash: ChunkHash) -> Result<(), DeltaError> {
        let next = self.base().and_then(|base| base.manifest.chunk(self.run.end));
        if !self.run.is_empty() && next.is_some_and(|next| next.hash == hash) {
            self.run.end += 1;
            return Ok(());
        }
        self.end_run().await?;
        let (holder, number) = self.known.find(hash).ok_or(DeltaError::UnknownChunk)?;
        let is_in_base = self.base().is_some_and(|base| Arc::ptr_eq(base, holder));
        if is_in_base && holder.manifest.len_bytes(number) >= MIN_REREAD_BYTES {
            self.run = number..number + 1;
            return Ok(());
        }
        self.copy(hash).await
    }

    /// With `trusts_repeat`, content that equals the latest version is not read, and damage in it goes unnoticed.
    pub async fn finish(mut self, trusts_repeat: bool) -> Result<StagedBlob, DeltaError> {
        self.end_run().await?;
        let version = self.known.latest.as_ref().and_then(|base| base.version.as_ref());
        match (self.blob.finish_with(trusts_repeat).await, version) {
            (Err(error @ BlobError::Bad(_)), Some(version)) => {
                self.store.report_content(version, &error);
                Err(DeltaError::UnknownChunk)
            }
            (finished, _) => Ok(finished?),
        }
    }

    /// Returns the part that has been written, to be kept for another attempt.
    pub fn interrupt(self) -> BlobWriter {
        self.blob
    }

    fn base(&self) -> Option<&Arc<Base>> {
        self.known.latest.as_ref().filter(|base| self.may_share && base.blob.size_bytes() >= MIN_SHARED_BYTES)
    }

    fn run_bytes(&self) -> Range<u64> {
        let offset = |number| {
            self.base().map_or(0, |base| base.manifest.chunk(number).map_or(self.base_bytes(), |it| it.offset))
        };
        offset(self.run.start)..offset(self.run.end)
    }

    async fn end_run(&mut self) -> Result<(), DeltaError> {
        let Some(base) = self.base().filter(|_| !self.run.is_empty()).cloned() else { return Ok(()) };
        let range = self.run_bytes();
        let run = std::mem::take(&mut self.run);
        let len = range.end - range.start;
        // A blob that is mostly new keeps streaming.
        self.is_sharing |= len >= MIN_FIRST_RUN_BYTES && self.blob.received_bytes() <= len.max(self.base_bytes() / 2);
        if self.is_sharing {
            return Ok(self.blob.repeat(&base.blob, &base.manifest, range).await?);
        }
        for chunk in run.filter_map(|number| base.manifest.chunk(number)) {
            self.copy(chunk.hash).await?;
        }
        Ok(())
    }

    async fn copy(&mut self, hash: ChunkHash) -> Result<(), DeltaError> {
        let chunk = match self.short_chunks.get(&hash) {
            Some(chunk) => chunk.clone(),
            None => self.known.read(hash).await.ok_or(DeltaError::UnknownChunk)?,
        };
        if chunk.len() < MIN_REREAD_BYTES as usize {
            self.short_chunks.insert(hash, chunk.clone());
        }
        Ok(self.blob.write(chunk).await?)
    }
}
