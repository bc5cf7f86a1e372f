//! A host's disk cache of the blobs in the shared bucket. Clients and peers that want the same blob share one download.

mod download;
mod usage;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::arrival::Arrival;
use grapevine_blob::damage::BlobFault;
use grapevine_blob::error::BlobError;
use grapevine_blob::listing::{hashes_in, size_at};
use parking_lot::Mutex;
use shared::ids::ContentHash;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use crate::blobs::BlobStore;
use crate::blobs::cache::usage::Usage;
use crate::blobs::disk_space::DiskSpace;
use crate::blobs::objects::Objects;
use crate::blobs::reader::await_arrival;
use crate::blobs::reader::{BlobRange, BlobReader};
use crate::blobs::staged::StagedBlob;

/// Downloads from the bucket that run at once. Further ones wait.
const MAX_DOWNLOADS: usize = 32;
/// Findings kept until the store collects them. Further ones are found again by the next read.
const MAX_FINDINGS: usize = 10_000;

#[derive(Debug)]
pub(crate) struct Cache {
    blobs: BlobStore,
    objects: Arc<Objects>,
    space: Arc<DiskSpace>,
    limit_bytes: u64,
    permits: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    usage: Usage,
    downloading: HashMap<ContentHash, watch::Receiver<Arrival>>,
    downloads: JoinSet<()>,
    /// The state in which recent downloads found their blobs in the bucket.
    findings: BTreeMap<ContentHash, Option<BlobFault>>,
    /// Whether a write has failed for lack of disk space.
    needs_space: bool,
}

impl Cache {
    /// Indexes the blobs in the cache directory and deletes its temporary files. Performs blocking I/O.
    pub(crate) fn open(
        blobs: BlobStore,
        objects: Arc<Objects>,
        space: Arc<DiskSpace>,
        limit_bytes: u64,
    ) -> Result<Arc<Self>, BlobError> {
        blobs.make()?;
        blobs.tidy(|_hash| Ok::<_, BlobError>(true))?;
        let mut found = Vec::new();
        for hash in hashes_in(blobs.dir())? {
            let hash = hash?;
            let path = blobs.path(hash);
            found.extend(path.symlink_metadata().map(|entry| (entry.modified().ok(), hash, size_at(&path))));
        }
        found.sort_unstable();
        let mut state = State::default();
        for (_, hash, size_bytes) in found {
            state.usage.insert(hash, size_bytes, Instant::now());
        }
        let permits = Semaphore::new(MAX_DOWNLOADS);
        Ok(Arc::new(Self { blobs, objects, space, limit_bytes, permits, state: Mutex::new(state) }))
    }

    /// Keeps an uploaded blob. A failure is harmless, because the bucket has it. Performs blocking I/O.
    pub(crate) fn add(&self, staged: StagedBlob) {
        let (hash, size_bytes) = (staged.hash, staged.size_bytes);
        match self.blobs.add(staged) {
            // The upload to the bucket reads a file, so the blob was not in memory.
            Ok(_) => self.state.lock().usage.insert(hash, size_bytes, Instant::now()),
            Err(error) => warn!(error = &error as &dyn std::error::Error, content = %hash, "failed to cache a blob"),
        }
    }

    /// Opens a range of a blob, downloading the blob unless an intact copy is cached.
    pub(crate) async fn read(self: &Arc<Self>, range: BlobRange) -> Result<BlobReader, BlobError> {
        let (hash, part) = (range.hash, range.part.clone());
        self.touch(hash);
        match self.blobs.read(range.clone()).await {
            Err(BlobError::Bad(_)) => {}
            opened => return opened,
        }
        match self.download_unless(hash, |cache| cache.blobs.fault(hash, range.size_bytes).is_none()) {
            Some(arrival) => BlobReader::follow(arrival, part).await,
            None => match self.blobs.read(range).await {
                // The file is there, but damaged.
                Err(BlobError::Bad(_)) => {
                    self.discard(hash);
                    let arrival = self.download_unless(hash, |_| false).ok_or(BlobError::Interrupted)?;
                    BlobReader::follow(arrival, part).await
                }
                opened => opened,
            },
        }
    }

    /// Waits until the whole blob is cached.
    pub(crate) async fn fetch(self: &Arc<Self>, hash: ContentHash, size_bytes: u64) -> Result<(), BlobError> {
        match self.follow(hash, size_bytes) {
            Some(mut arrival) => await_arrival(&mut arrival, |_| false).await.map(drop),
            None => Ok(()),
        }
    }

    /// Joins or starts the download of a blob, unless it is cached.
    pub(crate) fn follow(self: &Arc<Self>, hash: ContentHash, size_bytes: u64) -> Option<watch::Receiver<Arrival>> {
        self.touch(hash);
        self.download_unless(hash, |cache| cache.blobs.fault(hash, size_bytes).is_none())
    }

    /// Joins or starts a download. `is_cached` runs under the lock, so it sees a download that has just finished.
    fn download_unless(
        self: &Arc<Self>,
        hash: ContentHash,
        is_cached: impl FnOnce(&Self) -> bool,
    ) -> Option<watch::Receiver<Arrival>> {
        let mut state = self.state.lock();
        if let Some(arrival) = state.downloading.get(&hash) {
            return Some(arrival.clone());
        }
        if is_cached(self) {
            return None;
        }
        while state.downloads.try_join_next().is_some() {}
        let ((progress, arrival), cache) = (watch::channel(Arrival::default()), Arc::clone(self));
        state.downloading.insert(hash, arrival.clone());
        state.downloads.spawn(async move {
            let result = cache.download(hash, &progress).await;
            cache.record_download(hash, &result);
            progress.send_modify(|arrival| arrival.result = Some(result.map(drop).map_err(Arc::new)));
        });
        Some(arrival)
    }

    fn record_download(&self, hash: ContentHash, result: &Result<u64, BlobError>) {
        let mut state = self.state.lock();
        state.downloading.remove(&hash);
        match result {
            Ok(size_bytes) => state.usage.insert(hash, *size_bytes, Instant::now()),
            Err(_) => state.usage.remove(hash),
        }
        let fault = match result {
            Ok(_) => None,
            Err(BlobError::Bad(fault)) => Some(*fault),
            Err(error) => return state.needs_space |= error.is_disk_full(),
        };
        if state.findings.len() < MAX_FINDINGS {
            state.findings.insert(hash, fault);
        }
    }

    /// Marks a blob as recently used.
    pub(crate) fn touch(&self, hash: ContentHash) {
        self.state.lock().usage.touch(hash, Instant::now());
    }

    pub(crate) fn hashes(&self) -> Vec<ContentHash> {
        self.state.lock().usage.hashes()
    }

    /// Deletes the cached copy of a blob. Performs blocking I/O.
    pub(crate) fn discard(&self, hash: ContentHash) {
        self.state.lock().usage.remove(hash);
        if let Err(error) = self.blobs.forget(hash) {
            warn!(error = &error as &dyn std::error::Error, content = %hash, "failed to delete a cached blob");
        }
    }

    pub(crate) async fn discard_all(self: &Arc<Self>, hashes: Vec<ContentHash>) {
        if !hashes.is_empty() {
            let cache = Arc::clone(self);
            // The runtime has already reported any panic.
            drop(spawn_blocking(move || hashes.into_iter().for_each(|hash| cache.discard(hash))).await);
        }
    }

    /// Makes the next [`Self::evict`] free half of the cache.
    pub(crate) fn request_space(&self) {
        self.state.lock().needs_space = true;
    }

    /// Deletes the least recently used blobs while the cache exceeds its limit or the disk is full.
    pub(crate) async fn evict(self: &Arc<Self>) {
        let evicted = {
            let mut state = self.state.lock();
            let needs_space = std::mem::take(&mut state.needs_space) || self.space.is_low();
            let limit = if needs_space { self.limit_bytes.min(state.usage.bytes() / 2) } else { self.limit_bytes };
            state.usage.evict(limit, Instant::now())
        };
        self.discard_all(evicted).await;
    }

    /// Returns the blobs downloaded since the previous call, each with the fault of its object, if any.
    pub(crate) fn take_findings(&self) -> BTreeMap<ContentHash, Option<BlobFault>> {
        std::mem::take(&mut self.state.lock().findings)
    }

    pub(crate) fn cancel_downloads(&self) {
        self.state.lock().downloads.abort_all();
    }
}
