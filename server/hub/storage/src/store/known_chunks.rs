//! The chunks that a delta upload may refer to: those of the name's latest version and of its last interrupted upload.
//!
//! Both belong to the uploader, so a delta upload reveals nothing about other users' files.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::names::QualifiedName;
use grapevine_blob::Blob;
use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::error::BlobError;
use grapevine_blob::manifests;
use parking_lot::Mutex;
use shared::content::block_patch::{Checksums, MAX_CHECKSUMMED_BYTES};
use shared::content::blocks;
use shared::content::manifest::Manifest;
use shared::content::sharing::ChunkIndex;
use shared::ids::ChunkHash;
use tokio::sync::{Notify, RwLock};
use tokio::time::{Instant, timeout};

use crate::blobs::writer::BlobWriter;
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::metadata::FileRecord;

/// How long an interrupted upload can be resumed.
const RESUME_TIME: Duration = Duration::from_hours(1);
/// Maximum interrupted uploads. A further one replaces the oldest.
const MAX_INTERRUPTED: usize = 16;

/// A readable blob, and the version that it belongs to, if any.
#[derive(Debug)]
pub(super) struct Base {
    pub(super) blob: Blob,
    pub(super) manifest: Arc<Manifest>,
    pub(super) version: Option<FileRecord>,
}

/// The interrupted upload of each name. [`Store::keep_interrupted`] owns the data.
#[derive(Debug, Default)]
pub(super) struct InterruptedUploads(Mutex<BTreeMap<QualifiedName, (Instant, Weak<Interrupted>)>>);

#[derive(Debug, Default)]
struct Interrupted {
    /// Locked for writing until the received data is on disk.
    base: RwLock<Option<Arc<Base>>>,
    discard: Notify,
}

/// Locates chunks by their hash.
#[derive(Debug)]
pub struct KnownChunks {
    store: Store,
    /// The latest version comes first, because only its data can be shared.
    bases: Vec<(Arc<Base>, ChunkIndex)>,
    pub(super) latest: Option<Arc<Base>>,
}

impl InterruptedUploads {
    fn get(&self, name: &QualifiedName) -> Option<Arc<Interrupted>> {
        self.0.lock().get(name)?.1.upgrade()
    }

    fn discard(&self, name: &QualifiedName) {
        if let Some(upload) = self.0.lock().remove(name).and_then(|(_, upload)| upload.upgrade()) {
            upload.discard.notify_one();
        }
    }

    pub(super) fn discard_all(&self) {
        for upload in std::mem::take(&mut *self.0.lock()).into_values().filter_map(|(_, upload)| upload.upgrade()) {
            upload.discard.notify_one();
        }
    }

    fn insert(&self, name: QualifiedName, upload: &Arc<Interrupted>) {
        self.discard(&name);
        let mut uploads = self.0.lock();
        uploads.retain(|_, (_, upload)| upload.strong_count() > 0);
        uploads.insert(name, (Instant::now(), Arc::downgrade(upload)));
        let oldest = uploads.iter().min_by_key(|(_, (since, _))| *since).map(|(name, _)| name.clone());
        let surplus = oldest.filter(|_| uploads.len() > MAX_INTERRUPTED);
        drop(uploads);
        surplus.inspect(|name| self.discard(name));
    }
}

impl Store {
    /// Returns the chunks that an upload to `name` may refer to. Omits a version that cannot be read.
    pub async fn known_chunks(&self, name: &QualifiedName) -> Result<KnownChunks, StoreError> {
        let latest = match self.named(name.clone()).await {
            Err(StoreError::NotFound) => None,
            found => self.open_base(found?).await,
        };
        let bases = latest.clone().into_iter().chain(self.interrupted_base(name).await);
        let bases = bases.map(|base| (Arc::clone(&base), ChunkIndex::new(&base.manifest))).collect();
        Ok(KnownChunks { store: self.clone(), bases, latest })
    }

    /// Returns the block checksums of ascending `chunks` of `version`, or none if it cannot be read.
    ///
    /// The data is not verified: a damaged block matches nothing in an upload, so the client sends that part.
    pub async fn block_checksums(&self, version: FileRecord, chunks: Vec<u32>) -> Vec<Checksums> {
        let Some(base) = self.open_base(version).await else { return Vec::new() };
        let compute = move || {
            let read = |buffer: &mut [u8], offset| base.blob.read_exact_at(buffer, offset);
            blocks::checksums(&base.manifest, chunks.into_iter(), MAX_CHECKSUMMED_BYTES, read).unwrap_or_default()
        };
        spawn_blocking(compute).await.unwrap_or_default()
    }

    /// Keeps the data of an interrupted upload, in place of any earlier one. Returns when the data expires or is
    /// discarded; dropping the future discards it too.
    pub async fn keep_interrupted(&self, name: QualifiedName, received: BlobWriter) {
        let upload = Arc::new(Interrupted::default());
        let mut base = upload.base.write().await;
        self.inner.interrupted.insert(name, &upload);
        let Ok(staged) = received.finish().await else { return };
        // The open file outlives its name, so the space is freed even after a crash.
        let open = move || {
            let manifest = Manifest::from_bytes(staged.manifest.name, &staged.manifest.bytes)?;
            Some(Arc::new(Base { blob: staged.open().ok()?, manifest: Arc::new(manifest), version: None }))
        };
        *base = spawn_blocking(open).await.ok().flatten();
        drop(base);
        drop(timeout(RESUME_TIME, upload.discard.notified()).await);
    }

    /// Frees the space of the interrupted upload of `name`, if there is one.
    pub fn discard_interrupted(&self, name: &QualifiedName) {
        self.inner.interrupted.discard(name);
    }

    async fn interrupted_base(&self, name: &QualifiedName) -> Option<Arc<Base>> {
        self.inner.interrupted.get(name)?.base.read().await.clone()
    }

    async fn open_base(&self, version: FileRecord) -> Option<Arc<Base>> {
        let blob = self.open_blob(&version).await.ok()?;
        let dir = self.inner.blobs.dir().to_owned();
        let open = move || {
            let manifest = manifests::read(&dir, version.manifest, version.content?, version.size_bytes).ok()?;
            Some(Arc::new(Base { blob, manifest: Arc::new(manifest), version: Some(version) }))
        };
        spawn_blocking(open).await.ok()?
    }
}

impl KnownChunks {
    pub(crate) fn manifests(&self) -> impl Iterator<Item = &Manifest> {
        self.bases.iter().map(|(base, _)| &*base.manifest)
    }

    /// Returns the hashes in the order of the content, beginning with the [`Self::base_chunks`] of the latest version.
    pub fn ordered_hashes(&self) -> Vec<[u8; 32]> {
        let mut hashes = Vec::with_capacity(self.manifests().map(|manifest| manifest.chunks() as usize).sum());
        hashes.extend(self.manifests().flat_map(Manifest::hashes).map(|hash| hash.0));
        hashes
    }

    pub fn base_chunks(&self) -> u32 {
        self.latest.as_ref().map_or(0, |base| base.manifest.chunks())
    }

    /// Returns each hash once, in ascending order.
    pub fn sorted_hashes(&self) -> Vec<[u8; 32]> {
        let mut hashes = self.ordered_hashes();
        hashes.sort_unstable();
        hashes.dedup();
        hashes
    }

    /// Of repeated chunks, returns the first, which begins the longest run.
    pub(super) fn find(&self, hash: ChunkHash) -> Option<(&Arc<Base>, u32)> {
        self.bases.iter().find_map(|(base, index)| Some((base, index.find(&base.manifest, hash).next()?)))
    }

    /// Returns a verified chunk, or `None` if it is unknown or damaged. A damaged version is reported, and is not offered
    /// again.
    pub(crate) async fn read(&self, hash: ChunkHash) -> Option<Bytes> {
        let (base, number) = self.find(hash)?;
        let base = Arc::clone(base);
        let (location, store) = (base.manifest.chunk(number)?, self.store.clone());
        let read = move || {
            let mut bytes = vec![0; location.len_bytes as usize];
            if base.blob.read_exact_at(&mut bytes, location.offset).is_ok() && blake3::hash(&bytes) == hash.0 {
                return Some(bytes.into());
            }
            let fault = BlobFault::Bytes { read: Inode::of(&base.blob.metadata().ok()?) };
            store.report_content(base.version.as_ref()?, &BlobError::Bad(fault));
            None
        };
        spawn_blocking(read).await.ok()?
    }
}
