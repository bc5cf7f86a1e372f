//! Cancels the transfers of unreferenced blobs and deletes their files.

use shared::content::io::Input;
use shared::ids::{ContentHash, ManifestHash};
use shared::wire::content::ContentMessage;
use tokio::time::Instant;
use tracing::warn;

use crate::transfer::Follow;
use crate::transfer::actor::Actor;
use crate::transfer::actor::downloads::JobResult;

impl Actor {
    /// Cancels and deletes a blob unless a file still refers to it.
    pub(super) fn release_blob(&mut self, name: ManifestHash) {
        if self.files.referring_to(name).next().is_some() {
            return;
        }
        self.missing.remove(&name);
        self.feed(Input::Forget { manifest: name });
        self.clear_download_state(name);
        for previous in self.previous.remove(&name).unwrap_or_default() {
            self.release_blob(previous);
        }
        let complete = self.inventory.remove(name);
        for source in self.announcer.finish(name) {
            self.send(source, ContentMessage::Gone { manifest: name });
        }
        self.context.access.restrict(name, None);
        self.delete_files(name, complete.map(|complete| complete.content));
    }

    /// Deletes a blob's complete and partial files.
    pub(super) fn delete_files(&mut self, name: ManifestHash, content: Option<ContentHash>) {
        // The server's store owns the origin peer's blobs.
        if self.policy.follow == Follow::Origin {
            return;
        }
        match self.inventory.blob_dir.stage_removal(name, content) {
            Ok(trash) if trash.is_empty() => {}
            Ok(trash) => self.spawn_disk_job(move |_blob_dir| {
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
        self.stalled.remove(&name);
        self.retry_at.remove(&name);
        self.commit_queue.retain(|other| *other != name);
        self.progress.end(name, Instant::now());
    }
}
