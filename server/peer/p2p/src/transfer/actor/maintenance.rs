//! Periodic transfer maintenance: checkpoints, and scans for missing blobs and manifests.

use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::transfer_policy::Follow;
use grapevine_blob::damage::BlobFault;
use grapevine_blob::directory;
use grapevine_blob::error::BlobError;
use shared::ids::ManifestHash;
use tokio::time::Instant;
use tracing::warn;

use crate::transfer::actor::Actor;
use crate::transfer::actor::jobs::JobResult;
use crate::transfer::blob_record::List;
use crate::transfer::local_blob::LocalBlob;

/// Minimum blob size for checkpointing. Smaller blobs are cheaper to download again.
const MIN_CHECKPOINT_BYTES: u64 = 8 << 20;
/// Chunk numbers at this interval start a checkpoint when they arrive, which is about every 32 MiB in any order.
const CHECKPOINT_CHUNKS: u32 = 512;
/// Pause in manifest rebuilding after a failure, since each attempt reads a whole blob.
const REBUILD_BACKOFF: Duration = Duration::from_mins(1);
/// Number of stored blobs, and of missing blobs, checked per second. A batch takes a few milliseconds.
const SCAN_BATCH: usize = 1000;

#[derive(Debug)]
pub(super) struct Maintenance {
    pub(super) due_at: Instant,
    /// Earliest time for the next manifest rebuild. `None` while one is running.
    rebuild_at: Option<Instant>,
    /// Position of the scan over complete blobs.
    scan_cursor: ManifestHash,
    /// Position of the scan over the blobs that the origin peer lacks.
    missing_cursor: Option<ManifestHash>,
}

impl Maintenance {
    pub(super) fn new(now: Instant) -> Self {
        Self { due_at: now, rebuild_at: Some(now), scan_cursor: ManifestHash([0; 32]), missing_cursor: None }
    }
}

impl Actor {
    /// Runs periodic work: scans for missing blobs, the free space check and checkpoints.
    pub(super) fn run_maintenance(&mut self, now: Instant) {
        if self.policy.follow == Follow::Origin {
            self.scan_for_added();
            self.keep_served_cached();
        }
        self.inventory.blob_dir.shared_blobs.patches.close_versions(super::MAINTENANCE_INTERVAL);
        self.collect_damage_reports();
        self.scan_for_missing(now);
        self.report_already_stored();
        self.prune_copiers(now);
        if self.fetcher.is_idle() {
            return self.close_idle(now);
        }
        self.request_plan();
        let partials = self.update_space_budget(now);
        if !self.are_copies_in_the_way() && !self.yield_prefetched_space() {
            self.reclaim_space(&partials);
        }
        for blob in self.inventory.all_partial() {
            self.checkpoint(blob);
        }
    }

    /// Keeps the disk busy during a fast download, which shortens the final sync.
    pub(super) fn checkpoint_after(&mut self, name: ManifestHash, chunk: u32) {
        if (chunk + 1).is_multiple_of(CHECKPOINT_CHUNKS)
            && let Some(blob) = self.inventory.partial(name)
        {
            self.checkpoint(blob);
        }
    }

    fn checkpoint(&mut self, blob: Arc<LocalBlob>) {
        let name = blob.manifest.name();
        if blob.manifest.size_bytes() >= MIN_CHECKPOINT_BYTES && blob.servable_runs().is_some() && self.mark_busy(name)
        {
            // A prefetch is never resumed, but syncing it now shortens its commit.
            let is_prefetch = self.blobs.prefetch(name).is_some();
            self.jobs.spawn(move |blob_dir| {
                let sync = || blob.file().map_or(Ok(()), |file| file.sync());
                JobResult::Checkpointed(name, if is_prefetch { sync() } else { blob_dir.checkpoint(&blob) })
            });
        }
    }

    /// Checks whether the store has added the next batch of the blobs that the origin peer lacks.
    fn scan_for_added(&mut self) {
        let batch: Vec<_> =
            self.blobs.list_after(List::Missing, self.maintenance.missing_cursor).take(SCAN_BATCH).collect();
        self.maintenance.missing_cursor = batch.last().copied();
        for name in batch {
            self.start_download(name, Vec::new());
        }
    }

    /// Checks the next batch of blobs for deleted or truncated files and missing manifests.
    fn scan_for_missing(&mut self, now: Instant) {
        let batch = self.inventory.complete_after(self.maintenance.scan_cursor, SCAN_BATCH);
        self.maintenance.scan_cursor = batch.last().map_or(ManifestHash([0; 32]), |(name, _)| *name);
        for (name, complete) in batch {
            if self.inventory.blob_dir.find(complete.content, complete.size_bytes).is_none() {
                let is_set_aside = directory::damaged_path(&self.inventory.blob_dir.dir(), name).exists();
                let problem =
                    if is_set_aside { "has a locally modified file" } else { "is missing or has the wrong size" };
                self.download_again(name, problem);
            } else if self.maintenance.rebuild_at.is_some_and(|at| at <= now)
                && self.inventory.blob_dir.lacks_manifest(name, complete)
            {
                self.maintenance.rebuild_at = None;
                self.jobs.spawn(move |blob_dir| {
                    JobResult::ManifestRebuilt(name, blob_dir.rebuild_manifest(complete.content))
                });
            }
        }
    }

    pub(super) fn on_manifest_rebuilt(&mut self, name: ManifestHash, result: &Result<(), BlobError>) {
        let now = Instant::now();
        self.maintenance.rebuild_at = Some(if result.is_ok() { now } else { now + REBUILD_BACKOFF });
        let Err(error) = result else { return };
        warn!(error = explain(error), manifest = %name, "failed to rebuild a blob's missing manifest");
        if let (BlobError::Bad(BlobFault::Bytes { read }), Some(blob)) = (error, self.inventory.complete(name)) {
            self.on_corrupt(name, blob, *read);
        }
    }
}
