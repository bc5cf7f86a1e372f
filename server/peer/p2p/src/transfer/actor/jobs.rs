//! Runs the actor's disk operations: slow ones on the blocking pool, and small ones in the event loop.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_blob::error::BlobError;
use shared::ids::ManifestHash;
use shared::wire::content::Run;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::transfer::blob_dir::BlobDir;
use crate::transfer::inventory::BlobInventory;
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::placer::Awaited;

/// Blobs up to this size are prepared and verified in the event loop, which costs less than switching threads.
const MAX_INLINE_BYTES: u64 = 64 << 10;
/// After an inline job that takes longer, jobs use the blocking pool for a while.
const MAX_INLINE_TIME: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Jobs {
    inventory: Arc<BlobInventory>,
    pub(super) running: JoinSet<JobResult>,
    /// Results of jobs that ran in the event loop. They wait until the fetcher's outputs are drained.
    pub(super) inline_results: Vec<JobResult>,
    /// Earliest time for the next such job.
    inline_from: Instant,
}

#[derive(Debug)]
pub(super) enum JobResult {
    /// A download's file was opened and filled with locally available chunks.
    Prepared(ManifestHash, io::Result<Arc<LocalBlob>>),
    /// A download has placed or copied the large files whose headers had arrived.
    Placed(ManifestHash, io::Result<Option<Awaited>>),
    /// A fully downloaded blob was checked against its content hash.
    Verified(ManifestHash, io::Result<Verdict>),
    /// A batch of blobs was committed, with a result for each.
    Committed(Vec<(Arc<LocalBlob>, io::Result<()>)>),
    /// A download's progress was checkpointed.
    Checkpointed(ManifestHash, io::Result<()>),
    /// A chunk reported as corrupt was rechecked.
    Inspected(ManifestHash),
    /// A missing manifest was rebuilt.
    ManifestRebuilt(ManifestHash, Result<(), BlobError>),
    /// A blob was downloaded from shared storage.
    Cached(ManifestHash, Result<(), BlobError>),
    /// The files of an unreferenced blob were deleted.
    Removed,
    /// A download's early copies were discarded.
    CopierStopped,
}

#[derive(Debug)]
pub(super) enum Verdict {
    Valid,
    /// Every chunk matches the manifest, but the blob does not match its content hash.
    HashMismatch,
    /// Large files of this total size do not fit beside their deployment.
    NeedsRoom(u64),
    /// The listed chunks are corrupt. The blob has the others.
    Damaged(Arc<LocalBlob>, Vec<Run>),
}

impl Jobs {
    pub(super) fn new(inventory: Arc<BlobInventory>, now: Instant) -> Self {
        Self { inventory, running: JoinSet::new(), inline_results: Vec::new(), inline_from: now }
    }

    /// Runs a disk job on the blocking pool.
    pub(super) fn spawn(&mut self, job: impl FnOnce(&BlobDir) -> JobResult + Send + 'static) {
        let inventory = Arc::clone(&self.inventory);
        self.running.spawn_blocking(move || job(&inventory.blob_dir));
    }

    /// Runs a disk job that reads or writes about `bytes` and does not sync.
    pub(super) fn run(&mut self, bytes: u64, job: impl FnOnce(&BlobDir) -> JobResult + Send + 'static) {
        let started_at = Instant::now();
        if bytes > MAX_INLINE_BYTES || started_at < self.inline_from {
            return self.spawn(job);
        }
        self.inline_results.push(job(&self.inventory.blob_dir));
        // On a slow disk, this keeps the event loop free for nine tenths of the time.
        let took = started_at.elapsed();
        if took > MAX_INLINE_TIME {
            self.inline_from = started_at + took * 10;
        }
    }
}
