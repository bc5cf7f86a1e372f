//! Cancels the transfers of unreferenced blobs and deletes their files.

use grapevine_base::transfer_policy::Follow;
use shared::content::io::Input;
use shared::ids::{ContentHash, ManifestHash};
use shared::wire::content::ContentMessage;
use tracing::warn;

use crate::transfer::actor::Actor;
use crate::transfer::actor::jobs::JobResult;
use crate::transfer::blob_dir::CompleteBlob;
use crate::transfer::blob_record::Activity;

impl Actor {
    /// Cancels and deletes a blob unless it still has a purpose.
    pub(super) fn release_blob(&mut self, name: ManifestHash) {
        if self.blobs.is_needed(name) {
            return;
        }
        self.blobs.update(name, |activity| activity.missing = None);
        self.feed(Input::Forget { manifest: name });
        self.clear_download_state(name);
        self.release_previous(name, Vec::new());
        let complete = self.withdraw(name);
        self.blobs.forget(name);
        self.delete_files(name, complete.map(|complete| complete.content));
    }

    /// Ends a blob's pending download, and releases its previous versions and `others`.
    pub(super) fn release_previous(&mut self, name: ManifestHash, others: Vec<ManifestHash>) {
        for previous in others.into_iter().chain(self.blobs.update(name, Activity::take_previous)) {
            self.release_blob(previous);
        }
    }

    /// Removes a blob from the inventory and notifies subscribed peers. Returns its complete file, if that is unused.
    pub(super) fn withdraw(&mut self, name: ManifestHash) -> Option<CompleteBlob> {
        let complete = self.inventory.remove(name);
        self.inventory.blob_dir.shared_blobs.patches.close_versions(std::time::Duration::ZERO);
        for source in self.announcer.finish(name) {
            self.send(source, ContentMessage::Gone { manifest: name });
        }
        complete
    }

    /// Deletes a blob's complete and partial files.
    pub(super) fn delete_files(&mut self, name: ManifestHash, content: Option<ContentHash>) {
        // The server's store owns the origin peer's blobs.
        if self.policy.follow == Follow::Origin {
            return;
        }
        self.stop_copier(name);
        match self.inventory.blob_dir.stage_removal(name, content) {
            Ok(trash) if trash.is_empty() => {}
            Ok(trash) => self.jobs.spawn(move |_blob_dir| {
                // Leftovers are removed at the next start.
                for path in trash {
                    drop(grapevine_blob::directory::remove(&path));
                }
                JobResult::Removed
            }),
            Err(error) => warn!(%error, manifest = %name, "failed to remove an unreferenced blob"),
        }
    }

    /// Clears a blob's progress, retry and pending commit state.
    pub(super) fn clear_download_state(&mut self, name: ManifestHash) {
        self.end_progress(name);
        self.blobs.update(name, |activity| activity.retry_at = None);
        self.commits.queue.retain(|other| *other != name);
    }
}
