//! Runs the placer of a download whenever the header that it waits for has arrived.

use grapevine_blob::placed;
use shared::content::manifest::Manifest;
use shared::ids::ManifestHash;

use crate::transfer::actor::Actor;
use crate::transfer::actor::jobs::JobResult;
use crate::transfer::placer::{Awaited, Placement};

impl Actor {
    /// Returns where the large files of a download belong, if it can have any and is to be deployed.
    pub(super) fn placement(&self, manifest: &Manifest) -> Option<Placement> {
        if manifest.size_bytes() < placed::MIN_BYTES {
            return None;
        }
        let purposes = self.blobs.purposes(manifest.name());
        let root = purposes.iter().find_map(|purpose| (self.listeners.placement)(purpose.update()))?;
        Some(Placement { root, keep_free_bytes: self.policy.keep_free_bytes })
    }

    pub(super) fn place_arrived(&mut self, name: ManifestHash) {
        self.blobs.update(name, |activity| activity.awaited_chunk = None);
        if let Some(blob) = self.inventory.partial(name) {
            self.jobs.spawn(move |_blob_dir| JobResult::Placed(name, blob.place_arrived()));
        }
    }

    pub(super) fn on_placed(&mut self, name: ManifestHash, awaited: Option<Awaited>) {
        if self.is_absent(name) {
            // The job may have created files after the download was deleted.
            return self.delete_files(name, None);
        }
        let Some(Awaited { chunk, is_urgent }) = awaited else { return };
        if self.inventory.partial(name).is_some_and(|blob| blob.file.has(chunk)) {
            self.place_arrived(name);
        } else if self.fetcher.rest_bytes(name).is_some() {
            self.blobs.update(name, |activity| activity.awaited_chunk = Some(chunk));
            if is_urgent {
                self.fetcher.prefer(name, chunk);
            }
        }
    }
}
