//! Decides whether a download has placed files or early copies, and runs its placer or copier as chunks arrive.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::free_space::check_free_space;
use grapevine_blob::placed;
use grapevine_deploy::deploy::destination::Destination;
use grapevine_tree::clones;
use shared::ids::ManifestHash;
use tokio::time::Instant;

use crate::transfer::actor::Actor;
use crate::transfer::actor::jobs::JobResult;
use crate::transfer::blob_record::List;
use crate::transfer::copier::Copier;
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::placed_dir;
use crate::transfer::placer::{Awaited, Placement};
use crate::transfer::space_budget::SpaceBudget;

/// Early copies that no release has taken are discarded this long after their download's last chunk.
const COPY_LIFETIME: Duration = Duration::from_mins(10);

#[derive(Debug, Default)]
pub(super) struct Copiers {
    /// Each has the time at which it expires.
    active: BTreeMap<ManifestHash, (Arc<Copier>, Instant)>,
    /// The number of jobs that are discarding copies.
    stopping: usize,
}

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

    /// Starts early copies for a download whose release will copy its large files. Returns whether it has a copier.
    pub(super) fn start_copier(&mut self, blob: &LocalBlob) -> bool {
        let name = blob.manifest.name();
        if blob.manifest.size_bytes() >= placed::MIN_BYTES
            && !self.copiers.active.contains_key(&name)
            && self.placement(name).is_none()
            && let Some(destination) = self.destination(name)
            && let Some(copier) = Copier::new(blob, destination, self.policy.keep_free_bytes)
        {
            self.copiers.active.insert(name, (Arc::new(copier), Instant::now() + COPY_LIFETIME));
        }
        self.copiers.active.contains_key(&name)
    }

    pub(super) fn stop_copier(&mut self, name: ManifestHash) {
        if let Some((copier, _)) = self.copiers.active.remove(&name) {
            self.copiers.stopping += 1;
            self.jobs.spawn(move |_blob_dir| {
                copier.stop();
                JobResult::CopierStopped
            });
        }
    }

    pub(super) fn on_copier_stopped(&mut self) {
        self.copiers.stopping -= 1;
        if self.blobs.has_any(List::NoSpace) {
            self.update_space_budget(Instant::now());
        }
    }

    /// Whether a download lacks disk space that early copies may hold. Nothing else is evicted until they are gone.
    pub(super) fn are_copies_in_the_way(&self) -> bool {
        (self.copiers.stopping > 0 || !self.copiers.active.is_empty())
            && matches!(self.space.budget, SpaceBudget::Disk(_))
            && self.blobs.has_any(List::NoSpace)
    }

    /// Discards, in the background, the early copies that have expired or are in the way.
    pub(super) fn prune_copiers(&mut self, now: Instant) {
        let needs_space = self.are_copies_in_the_way();
        let unwanted = self.copiers.active.iter().filter(|(_, (_, expires_at))| needs_space || *expires_at <= now);
        for name in unwanted.map(|(name, _)| *name).collect::<Vec<_>>() {
            self.stop_copier(name);
        }
    }

    pub(super) fn place_after(&mut self, name: ManifestHash, chunk: u32) {
        let mut is_copy_due = false;
        if let Some((copier, expires_at)) = self.copiers.active.get_mut(&name) {
            *expires_at = Instant::now() + COPY_LIFETIME;
            is_copy_due = copier.note_arrived(chunk);
        }

        if is_copy_due || self.blobs.activity(name).awaited_chunk == Some(chunk) {
            self.place_arrived(name);
        }
    }

    pub(super) fn place_arrived(&mut self, name: ManifestHash) {
        self.blobs.update(name, |activity| activity.awaited_chunk = None);
        if let Some(blob) = self.inventory.partial(name) {
            let copier =
                if blob.is_placing() { None } else { self.copiers.active.get(&name).map(|(copier, _)| copier) };
            // Another reference belongs to a running job, whose result names the awaited chunk again.
            if copier.is_some_and(|copier| Arc::strong_count(copier) > 1 || copier.is_finished()) {
                return;
            }

            let copier = copier.map(Arc::clone);
            self.jobs.spawn(move |_blob_dir| match copier {
                Some(copier) => JobResult::Placed(name, Ok(copier.advance(&blob))),
                None => JobResult::Placed(name, blob.place_arrived()),
            });
        }
    }

    pub(super) fn on_placed(&mut self, name: ManifestHash, awaited: Option<Awaited>) {
        if self.is_absent(name) {
            // The job may have created files after the download was deleted.
            return self.delete_files(name, None);
        }
        let Some(Awaited { chunk, is_urgent }) = awaited else { return };
        if self.inventory.partial(name).is_some_and(|blob| blob.file().is_some_and(|file| file.has(chunk))) {
            self.place_arrived(name);
        } else if self.fetcher.rest_bytes(name).is_some() {
            self.blobs.update(name, |activity| activity.awaited_chunk = Some(chunk));
            if is_urgent {
                self.fetcher.prefer(name, chunk);
            }
        }
    }
}
