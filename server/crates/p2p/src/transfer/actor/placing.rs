//! Decides whether a download has placed files, and runs its placer whenever the header that it waits for has arrived.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use grapevine_base::free_space::check_free_space;
use grapevine_blob::placed;
use grapevine_deploy::deploy::destination::Destination;
use grapevine_tree::clones;
use shared::ids::ManifestHash;

use crate::transfer::actor::Actor;
use crate::transfer::actor::jobs::JobResult;
use crate::transfer::placed_dir;
use crate::transfer::placer::{Awaited, Placement};

impl Actor {
    pub(super) fn destination(&self, name: ManifestHash) -> Option<Destination> {
        self.blobs.purposes(name).iter().find_map(|purpose| (self.listeners.destination)(purpose.update()))
    }

    /// Returns where the large files of a download belong, if its release will clone them or may have to link to them.
    pub(super) fn placement(&self, name: ManifestHash) -> Option<Placement> {
        let size_bytes = self.size_bytes(name).filter(|bytes| *bytes >= placed::MIN_BYTES)?;
        let destination = self.destination(name)?;
        let contents = self.inventory.blob_dir.dir();
        let device = |dir: &Path| dir.metadata().ok().map(|found| found.dev());
        let is_elsewhere = device(&contents) != device(destination.dir());
        let keep_free_bytes = self.policy.keep_free_bytes;
        let beside_bytes = if is_elsewhere { 0 } else { size_bytes.saturating_add(destination.reserve_bytes) };
        let is_needed = destination.has_hard_links
            || placed_dir::link_path(&contents, name).is_symlink()
            || check_free_space(&contents, size_bytes.saturating_add(beside_bytes), keep_free_bytes).is_err()
            || clones::are_supported(destination.dir());
        is_needed.then_some(Placement { destination, is_elsewhere, keep_free_bytes })
    }

    pub(super) fn size_bytes(&self, name: ManifestHash) -> Option<u64> {
        Some(self.blobs.purposes(name).first()?.update().size_bytes)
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
