//! The lifecycle of a download: prepare, verify and commit.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::transfer_policy::Follow;
use grapevine_deploy::deploy::destination::Destination;
use shared::content::io::Input;
use shared::content::sharing::MIN_SHARED_BYTES;
use shared::ids::ManifestHash;
use shared::wire::content::{ContentMessage, Held};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::transfer::actor::jobs::{JobResult, Verdict};
use crate::transfer::actor::{Actor, MAINTENANCE_INTERVAL};
use crate::transfer::blob_dir::{BlobDir, CompleteBlob, PreviousVersions};
use crate::transfer::blob_file::BlobFile;
use crate::transfer::blob_record::{Activity, Missing, Purpose, Stall};
use crate::transfer::blob_table::Change;
use crate::transfer::events::{Cause, ContentEvent, Stalled};
use crate::transfer::file_io::is_data_loss;
use crate::transfer::local_blob::{Data, LocalBlob};
use crate::transfer::placer::Finish;

/// Maximum complete blobs waiting to be committed. Bounds open files while still allowing batched syncs.
const MAX_PENDING_COMMITS: usize = 256;
/// Up to this size, a download is also checked against its content hash. A larger one relies on its chunks' hashes, which
/// the same update vouches for.
const MAX_REHASHED_BYTES: u64 = 16 << 20;
/// Delay before retrying a download after a disk error.
const DISK_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Time for a deployment to delete its previous release.
const ROOM_DELAY: Duration = Duration::from_secs(2);

/// Syncs and renames complete blobs, one batch at a time.
#[derive(Debug, Default)]
pub(super) struct Commits {
    pub(super) queue: Vec<ManifestHash>,
    /// Verified blobs held back because the queue is full.
    held_back: Vec<ManifestHash>,
    is_running: bool,
    /// Until then, no download uses memory, so that a failing disk stops it before it begins.
    disk_suspect_until: Option<Instant>,
}

impl Actor {
    /// Loads the initial catalogue and deletes unreferenced blobs, except previous versions of pending downloads.
    /// Deletes nothing if the catalogue is empty, since the blobs may be the only copies.
    pub(super) async fn open(&mut self, files: Vec<Arc<FileUpdate>>) {
        let wanted = files.iter().filter_map(|update| Some((update.manifest?, update.content?))).collect();
        if self.policy.follow != Follow::Origin {
            let (inventory, is_known) = (Arc::clone(&self.inventory), !files.is_empty());
            let tidy = move || {
                inventory.blob_dir.create()?;
                if is_known {
                    inventory.blob_dir.remove_unreferenced(&wanted)
                } else {
                    Ok((0, PreviousVersions::new()))
                }
            };
            match spawn_blocking(tidy).await {
                Ok(Ok((removed, previous_versions))) => {
                    if removed > 0 {
                        info!(removed, "removed blobs of superseded or deleted files");
                    }
                    for (name, previous) in previous_versions {
                        for (previous, complete) in &previous {
                            self.inventory.insert_complete(*previous, *complete);
                        }
                        let names = previous.into_iter().map(|(previous, _)| previous).collect();
                        self.blobs.update(name, |activity| activity.previous = Some(names));
                    }
                }
                Ok(Err(error)) => warn!(%error, "failed to clean up the blob directory"),
                // The runtime has already reported the panic.
                Err(_) => {}
            }
        }
        for update in files {
            self.on_purpose_changed(Purpose::Version(update));
        }
        self.report_already_stored();
    }

    pub(super) fn report_already_stored(&mut self) {
        let purposes = std::mem::take(&mut self.already_stored);
        self.report_stored(&purposes, ContentEvent::Kept);
    }

    /// Replaces the wanted candidates.
    pub(super) fn set_candidates(&mut self, wanted: Vec<Arc<FileUpdate>>) {
        let mut ended = self.blobs.candidates().clone();
        for candidate in wanted {
            // An equal candidate may have been withdrawn and wanted again, and then needs another report.
            if ended.remove(&candidate.file).is_none_or(|known| !Arc::ptr_eq(&known, &candidate)) {
                self.on_purpose_changed(Purpose::Candidate(candidate));
            }
        }
        for candidate in ended.into_values() {
            let deletion = FileUpdate { deleted: true, ..Arc::unwrap_or_clone(candidate) };
            self.on_purpose_changed(Purpose::Candidate(deletion.into()));
        }
    }

    /// Handles a file's new version or candidate, or its deletion.
    pub(super) fn on_purpose_changed(&mut self, purpose: Purpose) {
        let update = purpose.update();
        if update.deleted || update.manifest.is_none() {
            self.report_to(&purpose, ContentEvent::Gone);
        }
        self.adopt_prefetch(&purpose);
        let name = purpose.blob();
        let Change { added, replaced, released } = self.blobs.apply(&purpose);
        // A promoted version is already known under a name that this peer may skip.
        let is_wanted = self.policy.follow.wants(update);
        if let Some(new) = added.or_else(|| name.filter(|name| is_wanted && self.is_absent(*name))) {
            // The previous version is reused even if another file keeps it.
            let mut previous = released.map_or_else(|| Vec::from_iter(replaced), |previous| self.supersede(previous));
            if matches!(purpose, Purpose::Candidate(_)) {
                previous.extend(self.blobs.blob_of(&update.file));
            }
            return self.start_download(new, previous);
        }
        if let Some(name) = name {
            self.on_further_purpose(name, purpose);
        }
        if let Some(previous) = released {
            self.release_blob(previous);
        }
    }

    /// Returns whether a blob is neither stored nor being downloaded.
    pub(super) fn is_absent(&self, name: ManifestHash) -> bool {
        self.inventory.complete(name).is_none()
            && self.blobs.activity(name).stall.is_none()
            && self.fetcher.rest_bytes(name).is_none()
            && self.inventory.partial(name).is_none()
    }

    /// Handles another purpose of a known blob. The blob may be stored already, or may only now match the download
    /// filter.
    fn on_further_purpose(&mut self, name: ManifestHash, purpose: Purpose) {
        if self.inventory.complete(name).is_some() {
            self.already_stored.push(purpose);
        } else if self.is_abandoned(name) {
            let previous = self.supersede(name);
            self.withdraw(name);
            self.start_download(name, previous);
        } else if let Activity { stall: Some(stall), report_at: None, .. } = *self.blobs.activity(name) {
            // The stall was reported before this version existed.
            self.report_stalled(std::slice::from_ref(&purpose), &self.explain_stall(name, stall));
        } else if self.fetcher.rest_bytes(name).is_none() {
            match self.inventory.partial(name) {
                // `start_download` would visit every file that shares the blob.
                None if self.policy.follow != Follow::Origin && !self.policy.follow.wants(purpose.update()) => {
                    self.report_to(&purpose, ContentEvent::Gone);
                }
                None => self.start_download(name, Vec::new()),
                // Complete and waiting to be committed.
                Some(blob) if blob.servable_runs().is_none() => {
                    self.report_to(&purpose, |update| ContentEvent::Held {
                        update,
                        took: Duration::ZERO,
                        fetched_bytes: 0,
                    });
                }
                Some(_) => {}
            }
        }
    }

    /// Returns whether a download has begun that the filter no longer selects.
    fn is_abandoned(&self, name: ManifestHash) -> bool {
        self.policy.follow != Follow::Origin
            && !self.is_absent(name)
            && !self.blobs.updates(name).any(|update| self.policy.follow.wants(&update))
    }

    /// Stops downloading a superseded blob. Returns it and its predecessors, whose chunks the new version can reuse.
    fn supersede(&mut self, name: ManifestHash) -> Vec<ManifestHash> {
        let mut previous = self.blobs.update(name, Activity::take_previous);
        self.feed(Input::Forget { manifest: name });
        self.clear_download_state(name);
        previous.push(name);
        previous
    }

    /// Starts downloading a blob unless it is already stored or filtered out. Chunks are reused from the versions in
    /// `previous`.
    pub(super) fn start_download(&mut self, name: ManifestHash, mut previous: Vec<ManifestHash>) {
        // A file may have reverted to earlier content.
        previous.retain(|previous| *previous != name);
        let Some(update) = self.blobs.updates(name).next() else { return };
        let Some(content) = update.content else { return };
        let size_bytes = update.size_bytes;
        let on_disk = self.inventory.blob_dir.find(content, size_bytes);
        if on_disk.is_some_and(|inode| self.blobs.activity(name).missing != Some(Missing::Corrupt(inode))) {
            if size_bytes > MAX_REHASHED_BYTES && self.policy.follow != Follow::Origin {
                self.inventory.blob_dir.drop_other_manifest(name, CompleteBlob { content, size_bytes });
            }
            self.blobs.update(name, |activity| activity.missing = None);
            self.inventory.insert_complete(name, CompleteBlob { content, size_bytes });
            self.announce_complete(name);
            self.release_previous(name, previous);
            return self.already_stored.extend_from_slice(self.blobs.purposes(name));
        }
        if self.policy.follow == Follow::Origin {
            self.blobs.update(name, |activity| activity.missing = activity.missing.or(Some(Missing::Awaited)));
            self.fill_cache(name);
        }
        // Files with different names can share a blob.
        if !self.blobs.updates(name).any(|update| self.policy.follow.wants(&update)) {
            if self.policy.follow != Follow::Origin {
                self.report_purposes(name, ContentEvent::Gone);
            }
            // An earlier run with another filter may have started the download.
            self.delete_files(name, None);
            return self.release_previous(name, previous);
        }
        let has_previous = !previous.is_empty();
        self.blobs.update(name, |activity| activity.previous.get_or_insert_default().extend(previous));
        if has_previous {
            self.save_previous(name);
        }
        self.progress.begin(name, Instant::now());
        let is_near = self.inventory.blob_dir.is_local(name, content, size_bytes);
        // Free space is not polled while idle. Between polls, the fetcher accounts for new downloads.
        let now = Instant::now();
        if self.space.checked_at.is_none_or(|at| now >= at + MAINTENANCE_INTERVAL) {
            self.update_space_budget(now);
        }
        self.feed(Input::Want { manifest: name, content, size_bytes, is_near });
        if size_bytes >= MIN_SHARED_BYTES && self.blobs.activity(name).stall == Some(Stall::NoSpace) {
            self.update_space_budget(now);
        }
    }

    /// Starts a suspended download again, with the same previous versions.
    pub(super) fn restart_download(&mut self, name: ManifestHash) {
        let previous = self.blobs.update(name, Activity::take_previous);
        self.start_download(name, previous);
        self.report_already_stored();
    }

    /// Retains a download's previous versions across a restart.
    fn save_previous(&self, name: ManifestHash) {
        let all = self.blobs.activity(name).previous.iter().flatten();
        let complete = |name: &ManifestHash| Some((*name, self.inventory.complete(*name)?));
        if let Err(error) = self.inventory.blob_dir.save_previous(name, &all.filter_map(complete).collect::<Vec<_>>()) {
            debug!(%error, manifest = %name, "failed to record a blob's previous versions; they will not be reused after a restart");
        }
    }

    /// Opens a download's file and collects locally available chunks, once the manifest is known.
    pub(super) fn prepare(&mut self, name: ManifestHash) {
        let Some(manifest) = self.fetcher.manifest(name).cloned() else { return };
        let previous = self.blobs.activity(name).previous.clone().unwrap_or_default();
        if !self.confirm_inheritance(&manifest, &previous) {
            return;
        }
        let destination = self.destination(name);
        let is_disk_sound = self.commits.disk_suspect_until.is_none_or(|until| Instant::now() >= until);
        // The releases of a deployment may have the data.
        if is_disk_sound && destination.is_none() && self.inventory.blob_dir.suits_memory(&manifest) {
            return self.jobs.inline_results.push(JobResult::Prepared(name, Ok(LocalBlob::in_memory(manifest).into())));
        }

        let inventory = Arc::clone(&self.inventory);
        // Downloading what the process already has would use its links to other machines.
        let mut sources = self.contacts.neighbours().chain(self.links.values().map(|link| link.peer));
        let adopts_local_copy = !sources.all(|peer| inventory.blob_dir.shared_blobs.uplink.is_local(peer));
        drop(sources);
        let placement = self.placement(name);
        // Previous versions and releases may be large.
        let bytes = if previous.is_empty() && destination.is_none() { manifest.size_bytes() } else { u64::MAX };
        self.jobs.run(bytes, move |blob_dir| {
            let previous: Vec<_> = previous.into_iter().filter_map(|previous| inventory.find(previous)).collect();
            let prepared = blob_dir.prepare(manifest, &previous, adopts_local_copy, destination.as_ref(), placement);
            JobResult::Prepared(name, prepared.map(Arc::new))
        });
    }

    /// Deletes the file of a paused download that has no chunks yet.
    pub(super) fn close_empty(&mut self, name: ManifestHash) {
        if self.inventory.partial(name).is_some_and(|blob| blob.runs().is_empty()) {
            self.inventory.remove(name);
            // A leftover is replaced when the download resumes.
            drop(std::fs::remove_file(self.inventory.blob_dir.partial_path(name)));
        }
    }

    /// Verifies a fully downloaded blob.
    pub(super) fn verify(&mut self, name: ManifestHash) {
        if self.blobs.prefetch(name).is_some() {
            return self.blobs.update(name, |activity| activity.is_verification_deferred = true);
        }
        let Some(blob) = self.inventory.partial(name) else { return };
        let destination = self.destination(name);
        match &blob.data {
            Data::File(file) => {
                let file = Arc::clone(file);
                self.jobs.run(blob.manifest.size_bytes(), move |blob_dir| {
                    JobResult::Verified(name, verify_file(blob_dir, &blob, &file, destination.as_ref()))
                });
            }
            Data::Memory(chunk) => {
                let is_valid = blake3::hash(chunk.get().map_or(&[], Vec::as_slice)) == blob.manifest.content().0;
                let verdict = if is_valid { Verdict::Valid } else { Verdict::HashMismatch };
                self.jobs.inline_results.push(JobResult::Verified(name, Ok(verdict)));
            }
        }
    }

    /// Announces a complete, verified blob and queues it to be committed.
    pub(super) fn on_complete(&mut self, name: ManifestHash) {
        let (took, fetched_bytes) = self.end_progress(name);
        if let Some(blob) = self.inventory.partial(name) {
            blob.mark_complete();
        }
        self.announce_complete(name);
        self.report_purposes(name, |update| ContentEvent::Held { update, took, fetched_bytes });
        self.commits.queue.push(name);
    }

    fn announce_complete(&mut self, name: ManifestHash) {
        for source in self.announcer.finish(name) {
            self.send(source, ContentMessage::Have { manifest: name, held: Held::All });
        }
    }

    /// Runs once per turn of the event loop, so that all downloads completed in that turn form one batch.
    pub(super) fn commit_pending(&mut self) {
        if self.commits.is_running || self.commits.queue.is_empty() {
            return;
        }
        self.commits.is_running = true;
        let names = std::mem::take(&mut self.commits.queue);
        let contents: Vec<_> = names.iter().filter_map(|name| self.inventory.partial(*name)).collect();
        self.jobs.spawn(move |blob_dir| {
            let results = blob_dir.commit(&contents);
            JobResult::Committed(contents.into_iter().zip(results).collect())
        });
    }

    pub(super) fn on_job_done(&mut self, done: JobResult) {
        match done {
            JobResult::Prepared(name, Ok(blob)) => self.on_prepared(name, blob),
            JobResult::Verified(name, Ok(verdict)) => self.on_verified(name, verdict),
            JobResult::Placed(name, Ok(awaited)) => self.on_placed(name, awaited),
            JobResult::Prepared(name, Err(error))
            | JobResult::Placed(name, Err(error))
            | JobResult::Verified(name, Err(error)) => {
                self.disk_failed(name, &error);
            }
            JobResult::Committed(contents) => self.on_committed(contents),
            JobResult::Checkpointed(name, result) => {
                self.blobs.update(name, |activity| activity.is_busy = false);
                if let Err(error) = result {
                    warn!(%error, manifest = %name, "failed to checkpoint a download; its progress would be lost in a crash");
                }
            }
            JobResult::Inspected(name) => {
                self.blobs.update(name, |activity| activity.is_busy = false);
                self.collect_damage_reports();
            }
            JobResult::ManifestRebuilt(name, result) => self.on_manifest_rebuilt(name, &result),
            JobResult::Cached(name, result) => self.on_cached(name, &result),
            JobResult::CopierStopped => self.on_copier_stopped(),
            JobResult::Removed => {}
        }
    }

    fn on_prepared(&mut self, name: ManifestHash, blob: Arc<LocalBlob>) {
        if self.fetcher.manifest(name).is_none() {
            return self.delete_files(name, None);
        }
        // When resuming, keep the chunks already received.
        let known =
            self.inventory.partial(name).filter(|known| known.file().map(Arc::as_ptr) == blob.file().map(Arc::as_ptr));
        let blob = known.unwrap_or(blob);
        let runs = blob.runs();
        let servable = blob.servable_runs().unwrap_or_default();
        let needs_headers = blob.is_placing() || self.start_copier(&blob);
        self.inventory.insert_partial(blob);
        if needs_headers {
            self.fetcher.prefer(name, 0);
            self.place_arrived(name);
        }
        for run in servable {
            self.announcer.add_chunks(name, run, Instant::now());
        }
        self.feed(Input::Present { manifest: name, runs });
    }

    fn on_verified(&mut self, name: ManifestHash, verdict: Verdict) {
        match verdict {
            Verdict::Valid if self.commits.queue.len() >= MAX_PENDING_COMMITS => self.commits.held_back.push(name),
            Verdict::Valid => self.feed(Input::Checked { manifest: name, is_right: true }),
            Verdict::HashMismatch => self.feed(Input::Checked { manifest: name, is_right: false }),
            Verdict::NeedsRoom(bytes) => {
                self.request_room(name, bytes, None);
                self.feed(Input::Forget { manifest: name });
                self.blobs.update(name, |activity| activity.retry_at = Some(Instant::now() + ROOM_DELAY));
            }
            Verdict::Damaged(blob, runs) if runs.is_empty() => {
                self.inventory.insert_partial(blob);
                self.verify(name);
            }
            Verdict::Damaged(blob, runs) => {
                warn!(manifest = %name, "a blob has corrupt chunks on disk; downloading them again");
                self.inventory.insert_partial(blob);
                self.feed(Input::Lost { manifest: name, runs });
            }
        }
    }

    fn on_committed(&mut self, contents: Vec<(Arc<LocalBlob>, io::Result<()>)>) {
        self.commits.is_running = false;
        let mut stored = Vec::new();
        let mut names = Vec::new();
        for (blob, result) in contents {
            let (name, content) = (blob.manifest.name(), blob.manifest.content());
            match result {
                Ok(()) if self.blobs.updates(name).next().is_some() => {
                    // A file may have changed and then reverted to this blob during the commit.
                    if self.fetcher.rest_bytes(name).is_some() {
                        self.feed(Input::Forget { manifest: name });
                        self.already_stored.extend_from_slice(self.blobs.purposes(name));
                    }
                    self.inventory
                        .insert_complete(name, CompleteBlob { content, size_bytes: blob.manifest.size_bytes() });
                    self.blobs.update(name, |activity| activity.missing = None);
                    stored.extend_from_slice(self.blobs.purposes(name));
                    names.push(name);
                }
                // No file refers to the blob any more.
                Ok(()) => {
                    self.inventory.remove(name);
                    self.delete_files(name, Some(content));
                }
                Err(error) => self.disk_failed(name, &error),
            }
        }

        // One event, so that the export gets the whole batch too.
        self.report_stored(&stored, ContentEvent::Stored);
        for name in names {
            self.release_previous(name, Vec::new());
        }

        for name in std::mem::take(&mut self.commits.held_back) {
            self.feed(Input::Checked { manifest: name, is_right: true });
        }
    }

    /// Reports a download failure that no other source could resolve.
    pub(super) fn on_failed(&mut self, name: ManifestHash, reason: &str) {
        self.report_purposes(name, |update| ContentEvent::Failed { update, reason: reason.to_owned() });
        self.end_progress(name);
    }

    /// Ends the reports about a download. Returns its duration and the bytes received.
    pub(super) fn end_progress(&mut self, name: ManifestHash) -> (Duration, u64) {
        let now = Instant::now();
        self.blobs.update(name, |activity| activity.set_stall(None, now));
        self.progress.end(name, now)
    }

    /// Reserves a blob for a recheck or checkpoint. Returns `false` if one is running.
    pub(super) fn mark_busy(&mut self, name: ManifestHash) -> bool {
        !self.blobs.update(name, |activity| std::mem::replace(&mut activity.is_busy, true))
    }

    /// Suspends a download after a disk error and schedules a retry.
    pub(super) fn disk_failed(&mut self, name: ManifestHash, error: &io::Error) {
        self.cancel_prefetch(name);
        self.commits.disk_suspect_until = Some(Instant::now() + 2 * DISK_RETRY_DELAY);
        if self.inventory.partial(name).is_some_and(|blob| blob.file().is_none()) {
            self.withdraw(name);
        }

        if self.blobs.activity(name).retry_at.is_some() || !self.blobs.is_needed(name) {
            return;
        }
        let reason = format!("failed to write to disk in {}: {error}", self.inventory.blob_dir.dir().display());
        self.feed(Input::Forget { manifest: name });
        if self.inventory.partial(name).is_some_and(|blob| blob.is_unusable()) {
            self.inventory.remove(name);
            self.delete_files(name, None);
        }
        // The disk has filled since it was measured. The next attempt waits for room instead of failing.
        let believed_bytes = self.space.budget.available_bytes();
        if error.kind() == io::ErrorKind::StorageFull {
            self.update_space_budget(Instant::now());
        }
        if self.space.budget.available_bytes() < believed_bytes {
            self.request_room(name, 0, None);
            return self.blobs.update(name, |activity| activity.retry_at = Some(Instant::now() + ROOM_DELAY));
        }
        self.report_stalled(self.blobs.purposes(name), &Stalled { cause: Cause::Disk, reason });
        self.blobs.update(name, |activity| activity.retry_at = Some(Instant::now() + DISK_RETRY_DELAY));
    }
}

fn verify_file(
    blob_dir: &BlobDir,
    blob: &LocalBlob,
    file: &BlobFile,
    destination: Option<&Destination>,
) -> io::Result<Verdict> {
    if let Finish::NeedsRoom(bytes) = blob.place_all()? {
        return Ok(Verdict::NeedsRoom(bytes));
    }
    let verified = if blob.manifest.size_bytes() <= MAX_REHASHED_BYTES {
        file.verify(blob.manifest.content())
    } else {
        file.verify_unchecked(&blob.manifest)
    };
    let is_readable = match verified {
        Ok(true) => return Ok(Verdict::Valid),
        Ok(false) => true,
        Err(error) if is_data_loss(&error) => false,
        Err(error) => return Err(error),
    };
    let corrupt = file.corrupt_chunks(&blob.manifest)?;
    if corrupt.is_empty() {
        // A peer that shares the file may have repaired it in the meantime.
        return Ok(if file.verify(blob.manifest.content())? { Verdict::Valid } else { Verdict::HashMismatch });
    }
    info!(manifest = %blob.manifest.name(), chunks = corrupt.len(), "found corrupt chunks in a downloaded blob");
    // Repairing in place needs no free space, but bad sectors call for a new file.
    let in_place = if is_readable { blob.without(&corrupt) } else { None };
    let intact = in_place.map_or_else(|| blob_dir.salvage(blob, &file.blob(), &corrupt), Ok)?;
    let missing = destination.map_or(Ok(corrupt), |destination| intact.refill(destination))?;
    Ok(Verdict::Damaged(Arc::new(intact), missing))
}
