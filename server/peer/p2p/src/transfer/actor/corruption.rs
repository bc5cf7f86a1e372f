//! Takes corrupt blobs out of service and starts their repair.

use std::sync::Arc;

use grapevine_base::transfer_policy::Follow;
use grapevine_blob::damage::Inode;
use grapevine_blob::directory;
use grapevine_blob::manifests;
use shared::ids::ManifestHash;
use tracing::warn;

use crate::transfer::actor::Actor;
use crate::transfer::actor::jobs::JobResult;
use crate::transfer::blob_dir::CompleteBlob;
use crate::transfer::blob_record::{List, Missing};
use crate::transfer::events::{Cause, ContentEvent, Stalled};

/// Corruption reports are ignored while this many blobs are being rechecked or checkpointed.
const MAX_INSPECTIONS: usize = 64;

impl Actor {
    /// Rechecks a chunk on disk after a peer reported it as corrupt.
    pub(super) fn inspect_chunk(&mut self, name: ManifestHash, chunk: u32) {
        if self.blobs.list(List::Busy).take(MAX_INSPECTIONS).count() == MAX_INSPECTIONS || !self.mark_busy(name) {
            return;
        }
        let inventory = Arc::clone(&self.inventory);
        self.jobs.spawn(move |blob_dir| {
            // An unreadable chunk counts as corrupt.
            if let Some(blob) = inventory.find(name).filter(|blob| blob.has(chunk))
                && let Some(file) = blob.file()
                && !file.verify_chunk(&blob.manifest, chunk).unwrap_or(false)
                && let Some(inode) = file.inode()
            {
                // A good copy may have replaced the open file.
                inventory.close(name);
                blob_dir.shared_blobs.damage.report(blob.manifest.content(), inode);
            }
            JobResult::Inspected(name)
        });
    }

    /// Handles the corruption that the scrub, a receipt or a recheck has found.
    pub(super) fn collect_damage_reports(&mut self) {
        let reports = self.inventory.blob_dir.shared_blobs.damage.take(&self.inventory.blob_dir.dir());
        if reports.is_empty() {
            return;
        }
        for (name, blob) in self.inventory.complete_where(|content| reports.contains_key(&content)) {
            let stored = self.inventory.blob_dir.find(blob.content, blob.size_bytes);
            match stored.filter(|inode| reports.get(&blob.content) == Some(inode)) {
                Some(inode) => self.on_corrupt(name, blob, inode),
                None => self.inventory.close(name),
            }
        }
    }

    pub(super) fn on_corrupt(&mut self, name: ManifestHash, blob: CompleteBlob, inode: Inode) {
        let path = self.inventory.blob_dir.complete_path(blob.content);
        let problem = if let Some(changed) = directory::changed_file(&path) {
            warn!("{} was modified through its release or is absent, and is not served", changed.display());
            "has a locally modified file"
        } else {
            warn!("{} is corrupt on disk and is not served until it is repaired", path.display());
            "is corrupt"
        };
        if self.policy.follow == Follow::Origin {
            self.blobs.update(name, |activity| activity.missing = Some(Missing::Corrupt(inode)));
            // The store must learn of a damaged candidate too.
            self.report(ContentEvent::Damaged { updates: self.blobs.updates(name).collect(), read: inode });
        } else if let Err(error) = self.inventory.blob_dir.reopen_as_partial(name, blob.content) {
            warn!(%error, "failed to salvage the intact chunks of {}", path.display());
            self.blobs.update(name, |activity| activity.missing = Some(Missing::Corrupt(inode)));
        }
        self.download_again(name, problem);
    }

    /// Withdraws a stored blob from other peers and from status, and downloads it again.
    pub(super) fn download_again(&mut self, name: ManifestHash, problem: &str) {
        let lost = self.withdraw(name);
        // The store reports and repairs the origin peer's blobs. It also deletes them before the tombstone arrives.
        if self.policy.follow != Follow::Origin {
            // The commit saves the manifest again. If a new version cancels the download, nothing else would delete it.
            if let Some(lost) = lost {
                manifests::remove(&self.inventory.blob_dir.dir(), lost.content);
            }
            let reason =
                format!("the copy in {} {problem}; downloading it again", self.inventory.blob_dir.dir().display());
            self.report_stalled(self.blobs.purposes(name), &Stalled { cause: Cause::Lost, reason });
        }
        self.start_download(name, Vec::new());
    }
}
