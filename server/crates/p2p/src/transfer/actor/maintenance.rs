//! Periodic transfer maintenance: corrupt and missing blobs, checkpoints and free space.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_storage::blobs::damage::Inode;
use grapevine_storage::blobs::error::BlobError;
use shared::content::io::Input;
use shared::ids::ManifestHash;
use shared::wire::content::ContentMessage;
use tokio::time::Instant;
use tracing::warn;

use crate::transfer::Follow;
use crate::transfer::actor::Actor;
use crate::transfer::actor::downloads::JobResult;
use crate::transfer::events::ContentEvent;
use crate::transfer::local_blob::LocalBlob;

/// Minimum blob size for checkpointing. Smaller blobs are cheaper to download again.
const MIN_CHECKPOINT_BYTES: u64 = 8 << 20;
/// Pause in manifest rebuilding after a failure, since each attempt reads a whole blob.
const REBUILD_BACKOFF: Duration = Duration::from_mins(1);
/// Corruption reports are ignored while this many blobs are being rechecked or checkpointed.
const MAX_INSPECTIONS: usize = 64;
/// Number of stored blobs, and of missing blobs, checked per second. A batch takes a few milliseconds.
const SCAN_BATCH: usize = 1000;

impl Actor {
    /// Rechecks a chunk on disk after a peer reported it as corrupt.
    pub(super) fn inspect_chunk(&mut self, name: ManifestHash, chunk: u32) {
        if self.busy_blobs.len() >= MAX_INSPECTIONS || !self.busy_blobs.insert(name) {
            return;
        }
        let inventory = Arc::clone(&self.inventory);
        self.spawn_disk_job(move |_blob_dir| {
            let blob = inventory.find(name).filter(|blob| blob.has(chunk));
            // An unreadable chunk counts as corrupt.
            let is_corrupt = |blob: &Arc<LocalBlob>| !blob.file.verify_chunk(&blob.manifest, chunk).unwrap_or(false);
            JobResult::Inspected(name, chunk, blob.filter(is_corrupt))
        });
    }

    /// Handles the result of rechecking a chunk. `damaged` is set if the chunk is corrupt.
    pub(super) fn on_inspected(&mut self, name: ManifestHash, chunk: u32, damaged: Option<&LocalBlob>) {
        self.busy_blobs.remove(&name);
        let Some(blob) = damaged.filter(|_| self.inventory.complete(name).is_some()) else { return };
        warn!(manifest = %name, "a requested blob is corrupt on disk and is no longer served");
        self.withdraw(name);
        if self.policy.follow == Follow::Origin {
            // Record the inode, since a good copy may have replaced the file by now.
            self.request_repair(name, blob.file.inode());
        } else if let Err(error) = self.inventory.blob_dir.reopen_as_partial(blob, chunk) {
            warn!(%error, manifest = %name, "failed to salvage the intact chunks of a corrupt blob");
        }
        self.start_download(name, Vec::new());
    }

    /// Runs periodic work: retries, scans for missing blobs, the free space check and checkpoints.
    pub(super) fn run_maintenance(&mut self, now: Instant) {
        let due: Vec<_> = self.retry_at.iter().filter(|(_, at)| **at <= now).map(|(name, _)| *name).collect();
        for name in due {
            let previous = self.previous.remove(&name).unwrap_or_default();
            self.retry_at.remove(&name);
            self.start_download(name, previous);
        }
        // The store may have added these blobs since the last scan.
        let range = (Bound::Excluded(self.missing_cursor), Bound::Unbounded);
        let batch: Vec<_> = self.missing.range(range).take(SCAN_BATCH).map(|(name, _)| *name).collect();
        self.missing_cursor = batch.last().copied().unwrap_or(ManifestHash([0; 32]));
        for name in batch {
            self.start_download(name, Vec::new());
        }
        self.scan_for_missing(now);
        self.report_already_stored();
        if self.fetcher.is_idle() {
            return self.close_idle(now);
        }
        self.update_space_budget(now);
        for blob in self.inventory.all_partial() {
            let name = blob.manifest.name();
            if blob.manifest.size_bytes() >= MIN_CHECKPOINT_BYTES
                && blob.servable_runs().is_some()
                && self.busy_blobs.insert(name)
            {
                self.spawn_disk_job(move |blob_dir| JobResult::Checkpointed(name, blob_dir.checkpoint(&blob)));
            }
        }
    }

    /// Gives the fetcher its space budget, based on free disk space and the quota.
    pub(super) fn update_space_budget(&mut self, now: Instant) {
        self.space_checked_at = Some(now);
        // If free space is unknown, rely on write errors.
        if let Ok(free) = self.inventory.blob_dir.available_bytes(self.policy.keep_free_bytes) {
            let used = || self.inventory.size_bytes().saturating_add(self.partial_bytes());
            let left = self.policy.quota_bytes.map_or(u64::MAX, |quota| quota.saturating_sub(used()));
            let bytes = free.min(left);
            self.evict_previous(bytes);
            self.feed(Input::Room { bytes });
        }
    }

    /// Deletes previous versions early if they and the new version do not both fit. Queries all connected peers first,
    /// and deletes only once one offers part of the new version.
    fn evict_previous(&mut self, mut budget: u64) {
        let (offered, mut to_evict) = (std::mem::take(&mut self.offered), Vec::new());
        for (name, previous) in &self.previous {
            let rest_bytes = self.fetcher.rest_bytes(*name).unwrap_or_default();
            // A started download keeps previous versions open, so deleting them would free nothing.
            let can_evict = rest_bytes > budget && self.inventory.partial(*name).is_none();
            let previous = previous.iter().filter(|_| can_evict).filter_map(|name| self.inventory.complete(*name));
            let freed_bytes: u64 = previous.map(|complete| complete.size_bytes).sum();
            let Some(rest) = budget.saturating_add(freed_bytes).checked_sub(rest_bytes) else { continue };
            if freed_bytes > 0 && !offered.contains(name) {
                let interest = || ContentMessage::Interest { manifest: *name };
                self.links.keys().for_each(|source| self.send(*source, interest()));
                continue;
            }
            budget = rest;
            to_evict.extend((freed_bytes > 0).then_some(*name));
        }
        for name in to_evict {
            for previous in self.previous.get_mut(&name).map(std::mem::take).unwrap_or_default() {
                self.release_blob(previous);
            }
        }
    }

    /// Returns the bytes stored so far by downloads in progress.
    fn partial_bytes(&self) -> u64 {
        let stored_bytes = |blob: Arc<LocalBlob>| blob.runs().into_iter().map(|run| blob.len_bytes(run)).sum();
        self.inventory.all_partial().into_iter().map(stored_bytes).fold(0, u64::saturating_add)
    }

    /// Checks the next batch of blobs for deleted or truncated files and missing manifests.
    fn scan_for_missing(&mut self, now: Instant) {
        let batch = self.inventory.complete_after(self.scan_cursor, SCAN_BATCH);
        self.scan_cursor = batch.last().map_or(ManifestHash([0; 32]), |(name, _)| *name);
        for (name, complete) in batch {
            if self.inventory.blob_dir.find(complete.content, complete.size_bytes).is_none() {
                // Expected at the origin: the store deletes blobs before the tombstone arrives.
                if self.policy.follow != Follow::Origin {
                    warn!(manifest = %name, "a stored blob is missing or has the wrong size; downloading it again");
                }
                self.withdraw(name);
                self.start_download(name, Vec::new());
            } else if self.rebuild_at.is_some_and(|at| at <= now)
                && self.inventory.blob_dir.lacks_manifest(name, complete)
            {
                self.rebuild_at = None;
                self.spawn_disk_job(move |blob_dir| {
                    JobResult::ManifestRebuilt(name, blob_dir.rebuild_manifest(complete.content))
                });
            }
        }
    }

    pub(super) fn on_manifest_rebuilt(&mut self, name: ManifestHash, result: &Result<(), BlobError>) {
        let now = Instant::now();
        self.rebuild_at = Some(if result.is_ok() { now } else { now + REBUILD_BACKOFF });
        let Err(error) = result else { return };
        warn!(error = explain(error), manifest = %name, "failed to rebuild a blob's missing manifest");
        let damaged = self.inventory.complete(name).filter(|_| matches!(error, BlobError::Bad(_)));
        let Some(complete) = damaged else { return };
        self.withdraw(name);
        if self.policy.follow == Follow::Origin {
            self.request_repair(name, self.inventory.blob_dir.find(complete.content, complete.size_bytes));
        } else {
            self.delete_files(name, Some(complete.content));
        }
        self.start_download(name, Vec::new());
    }

    /// Marks a blob of the origin peer as awaiting repair by the store, and reports the corrupt file's inode.
    fn request_repair(&mut self, name: ManifestHash, inode: Option<Inode>) {
        self.missing.insert(name, inode);
        if let Some(inode) = inode {
            self.report(ContentEvent::Damaged {
                updates: self.files.referring_to(name).cloned().collect(),
                read: inode,
            });
        }
    }

    /// Removes a blob from the inventory and notifies subscribed peers.
    fn withdraw(&mut self, name: ManifestHash) {
        self.inventory.remove(name);
        for source in self.announcer.finish(name) {
            self.send(source, ContentMessage::Gone { manifest: name });
        }
    }
}
