//! The lifecycle of a download: prepare, verify and commit. Slow disk operations run on the blocking pool.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_storage::blobs::error::BlobError;
use shared::content::io::Input;
use shared::ids::ManifestHash;
use shared::wire::content::{ContentMessage, Held, Run};
use shared::wire::trial::candidate_of;
use shared::wire::update::FileUpdate;
use tokio::task;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::transfer::Follow;
use crate::transfer::actor::{Actor, MAINTENANCE_INTERVAL};
use crate::transfer::blob_dir::{BlobDir, CompleteBlob, PreviousVersions};
use crate::transfer::blob_refs::RefChange;
use crate::transfer::events::{ContentEvent, WRITE_FAILED};
use crate::transfer::file_io::is_data_loss;
use crate::transfer::local_blob::LocalBlob;

/// Maximum complete blobs waiting to be committed. Bounds open files while still allowing batched syncs.
const MAX_PENDING_COMMITS: usize = 256;
/// Blobs up to this size are prepared and verified in the event loop, which costs less than switching threads.
const MAX_INLINE_BYTES: u64 = 64 << 10;
/// After an inline job that takes longer, jobs use the blocking pool for a while.
const MAX_INLINE_TIME: Duration = Duration::from_millis(1);
/// Up to this size, a download is also checked against its content hash. A larger one relies on its chunks' hashes, which
/// the same update vouches for.
const MAX_REHASHED_BYTES: u64 = 16 << 20;
/// Delay before retrying a download after a disk error.
const DISK_RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) enum JobResult {
    /// A download's file was opened and filled with locally available chunks.
    Prepared(ManifestHash, io::Result<LocalBlob>),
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
}

#[derive(Debug)]
pub(super) enum Verdict {
    Valid,
    /// Every chunk matches the manifest, but the blob does not match its content hash.
    HashMismatch,
    /// The listed chunks are corrupt. The blob has the others.
    Damaged(Arc<LocalBlob>, Vec<Run>),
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
            match task::spawn_blocking(tidy).await {
                Ok(Ok((removed, previous_versions))) => {
                    if removed > 0 {
                        info!(removed, "removed blobs of superseded or deleted files");
                    }
                    for (name, previous) in previous_versions {
                        for (previous, complete) in &previous {
                            self.inventory.insert_complete(*previous, *complete);
                        }
                        self.previous.insert(name, previous.into_iter().map(|(previous, _)| previous).collect());
                    }
                }
                Ok(Err(error)) => warn!(%error, "failed to clean up the blob directory"),
                // The runtime has already reported the panic.
                Err(_) => {}
            }
        }
        for update in files {
            self.on_file_changed(update);
        }
        self.report_already_stored();
    }

    pub(super) fn report_already_stored(&mut self) {
        if !self.already_stored.is_empty() {
            let files = std::mem::take(&mut self.already_stored);
            self.report(ContentEvent::Kept(files, self.inventory.blob_dir.dir()));
        }
    }

    /// Runs a disk job on the blocking pool.
    pub(super) fn spawn_disk_job(&mut self, job: impl FnOnce(&BlobDir) -> JobResult + Send + 'static) {
        let inventory = Arc::clone(&self.inventory);
        self.jobs.spawn_blocking(move || job(&inventory.blob_dir));
    }

    /// Runs a disk job that reads or writes about `bytes` and does not sync.
    fn run_disk_job(&mut self, bytes: u64, job: impl FnOnce(&BlobDir) -> JobResult + Send + 'static) {
        let started_at = Instant::now();
        if bytes > MAX_INLINE_BYTES || started_at < self.inline_from {
            return self.spawn_disk_job(job);
        }
        self.inline_results.push(job(&self.inventory.blob_dir));
        // On a slow disk, this keeps the event loop free for nine tenths of the time.
        let took = started_at.elapsed();
        if took > MAX_INLINE_TIME {
            self.inline_from = started_at + took * 10;
        }
    }

    /// Handles a new version or the deletion of a file.
    pub(super) fn on_file_changed(&mut self, update: Arc<FileUpdate>) {
        if update.deleted || update.manifest.is_none() {
            self.report(ContentEvent::Gone(Arc::clone(&update)));
        }
        self.adopt_prefetch(&update);
        let name = update.manifest;
        let before = self.files.blob_of(&update.file);
        let RefChange { added, released } = self.files.apply(Arc::clone(&update));
        self.restrict_blobs_of(&update.file);
        before.inspect(|before| self.restrict_blob(*before));
        // A promoted version is already known under a name that this peer may skip.
        let is_wanted = !update.deleted && self.policy.follow != Follow::Origin && self.policy.follow.wants(&update);
        if let Some(new) = added.or_else(|| name.filter(|name| is_wanted && self.is_absent(*name))) {
            // The previous version is reused even if another file keeps it.
            let mut previous = released.map_or_else(|| Vec::from_iter(before), |previous| self.supersede(previous));
            // A candidate reuses the chunks of the version that it would replace.
            previous.extend(candidate_of(&update).and_then(|file| self.files.blob_of(&file)));
            return self.start_download(new, previous);
        }
        if let Some(name) = name.filter(|_| !update.deleted) {
            self.on_new_reference(name, update);
        }
        if let Some(previous) = released {
            self.release_blob(previous);
        }
    }

    /// Returns whether a blob is neither stored nor being downloaded.
    pub(super) fn is_absent(&self, name: ManifestHash) -> bool {
        self.inventory.complete(name).is_none()
            && !self.stalled.contains_key(&name)
            && self.fetcher.rest_bytes(name).is_none()
            && self.inventory.partial(name).is_none()
    }

    /// Handles another file referring to a known blob. The blob may be stored already, or may only now match the
    /// download filter.
    fn on_new_reference(&mut self, name: ManifestHash, update: Arc<FileUpdate>) {
        if self.inventory.complete(name).is_some() {
            self.already_stored.push(update);
        } else if let Some((None, reason)) = self.stalled.get(&name) {
            // The stall was reported before this version existed.
            self.report(ContentEvent::Waits { update, reason: self.explain_stall(name, reason) });
        } else if self.fetcher.rest_bytes(name).is_none() {
            match self.inventory.partial(name) {
                // `start_download` would visit every file that shares the blob.
                None if self.policy.follow != Follow::Origin && !self.policy.follow.wants(&update) => {
                    self.report(ContentEvent::Gone(update));
                }
                None => self.start_download(name, Vec::new()),
                // Complete and waiting to be committed.
                Some(blob) if blob.servable_runs().is_none() => {
                    self.report(ContentEvent::Held { update, took: Duration::ZERO, fetched_bytes: 0 });
                }
                Some(_) => {}
            }
        }
    }

    /// Stops downloading a superseded blob. Returns it and its predecessors, whose chunks the new version can reuse.
    fn supersede(&mut self, name: ManifestHash) -> Vec<ManifestHash> {
        let mut previous = self.previous.remove(&name).unwrap_or_default();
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
        let Some(update) = self.files.referring_to(name).next().cloned() else { return };
        let Some(content) = update.content else { return };
        let size_bytes = update.size_bytes;
        let on_disk = self.inventory.blob_dir.find(content, size_bytes);
        if on_disk.is_some() && on_disk != self.missing.get(&name).copied().flatten() {
            if size_bytes > MAX_REHASHED_BYTES && self.policy.follow != Follow::Origin {
                self.inventory.blob_dir.drop_other_manifest(name, CompleteBlob { content, size_bytes });
            }
            self.missing.remove(&name);
            self.inventory.insert_complete(name, CompleteBlob { content, size_bytes });
            self.announce_complete(name);
            previous.extend(self.previous.remove(&name).unwrap_or_default());
            for previous in previous {
                self.release_blob(previous);
            }
            return self.already_stored.extend(self.files.referring_to(name).cloned());
        }
        if self.policy.follow == Follow::Origin {
            self.missing.entry(name).or_insert(None);
            self.fill_cache(name);
        }
        // Files with different names can share a blob.
        if !self.files.referring_to(name).any(|update| self.policy.follow.wants(update)) {
            if self.policy.follow != Follow::Origin {
                self.report_files(name, ContentEvent::Gone);
            }
            // An earlier run with another filter may have started the download.
            self.delete_files(name, None);
            previous.extend(self.previous.remove(&name).unwrap_or_default());
            for previous in previous {
                self.release_blob(previous);
            }
            return;
        }
        if !previous.is_empty() {
            self.retain_previous(name, previous);
        }
        self.previous.entry(name).or_default();
        self.progress.begin(name, Instant::now());
        let is_near = self.inventory.blob_dir.is_local(name, content, size_bytes);
        // Free space is not polled while idle. Between polls, the fetcher accounts for new downloads.
        let now = Instant::now();
        if self.space_checked_at.is_none_or(|at| now >= at + MAINTENANCE_INTERVAL) {
            self.update_space_budget(now);
        }
        self.feed(Input::Want { manifest: name, content, size_bytes, is_near });
    }

    /// Retains previous versions until the blob is downloaded, even across a restart.
    fn retain_previous(&mut self, name: ManifestHash, previous: Vec<ManifestHash>) {
        let all = self.previous.entry(name).or_default();
        all.extend(previous);
        let complete = |name: &ManifestHash| Some((*name, self.inventory.complete(*name)?));
        if let Err(error) =
            self.inventory.blob_dir.save_previous(name, &all.iter().filter_map(complete).collect::<Vec<_>>())
        {
            debug!(%error, manifest = %name, "failed to record a blob's previous versions; they will not be reused after a restart");
        }
    }

    /// Opens a download's file and collects locally available chunks, once the manifest is known.
    pub(super) fn prepare(&mut self, name: ManifestHash) {
        let Some(manifest) = self.fetcher.manifest(name).cloned() else { return };
        let (previous, inventory) =
            (self.previous.get(&name).cloned().unwrap_or_default(), Arc::clone(&self.inventory));
        // Downloading what the process already has would use its links to other machines.
        let mut sources = self.contacts.neighbours().chain(self.links.values().map(|link| link.peer));
        let adopts_local_copy = !sources.all(|peer| inventory.blob_dir.shared_blobs.uplink.is_local(peer));
        drop(sources);
        // Previous versions may be large.
        let bytes = if previous.is_empty() { manifest.size_bytes() } else { u64::MAX };
        self.run_disk_job(bytes, move |blob_dir| {
            let previous: Vec<_> = previous.into_iter().filter_map(|previous| inventory.find(previous)).collect();
            JobResult::Prepared(name, blob_dir.prepare(manifest, &previous, adopts_local_copy))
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
        if self.prefetches.defer_verification(name) {
            return;
        }
        let Some(blob) = self.inventory.partial(name) else { return };
        self.run_disk_job(blob.manifest.size_bytes(), move |blob_dir| {
            JobResult::Verified(name, verify_blob(blob_dir, &blob))
        });
    }

    /// Announces a complete, verified blob and queues it to be committed.
    pub(super) fn on_complete(&mut self, name: ManifestHash) {
        let (took, fetched_bytes) = self.progress.end(name, Instant::now());
        self.stalled.remove(&name);
        if let Some(blob) = self.inventory.partial(name) {
            blob.mark_complete();
        }
        self.announce_complete(name);
        self.report_files(name, |update| ContentEvent::Held { update, took, fetched_bytes });
        self.commit_queue.push(name);
        self.commit_pending();
    }

    fn announce_complete(&mut self, name: ManifestHash) {
        for source in self.announcer.finish(name) {
            self.send(source, ContentMessage::Have { manifest: name, held: Held::All });
        }
    }

    fn commit_pending(&mut self) {
        if self.is_committing || self.commit_queue.is_empty() {
            return;
        }
        self.is_committing = true;
        let names = std::mem::take(&mut self.commit_queue);
        let contents: Vec<_> = names.iter().filter_map(|name| self.inventory.partial(*name)).collect();
        self.spawn_disk_job(move |blob_dir| {
            let results = blob_dir.commit(&contents);
            JobResult::Committed(contents.into_iter().zip(results).collect())
        });
    }

    pub(super) fn on_job_done(&mut self, done: JobResult) {
        match done {
            JobResult::Prepared(name, Ok(blob)) => self.on_prepared(name, blob),
            JobResult::Verified(name, Ok(verdict)) => self.on_verified(name, verdict),
            JobResult::Prepared(name, Err(error)) | JobResult::Verified(name, Err(error)) => {
                self.disk_failed(name, &error);
            }
            JobResult::Committed(contents) => self.on_committed(contents),
            JobResult::Checkpointed(name, result) => {
                self.busy_blobs.remove(&name);
                if let Err(error) = result {
                    warn!(%error, manifest = %name, "failed to checkpoint a download; its progress would be lost in a crash");
                }
            }
            JobResult::Inspected(name) => {
                self.busy_blobs.remove(&name);
                self.collect_damage_reports();
            }
            JobResult::ManifestRebuilt(name, result) => self.on_manifest_rebuilt(name, &result),
            JobResult::Cached(name, result) => self.on_cached(name, &result),
            JobResult::Removed => {}
        }
    }

    fn on_prepared(&mut self, name: ManifestHash, blob: LocalBlob) {
        if self.fetcher.manifest(name).is_none() {
            return self.delete_files(name, None);
        }
        // When resuming, keep the chunks already received.
        let known = self.inventory.partial(name).filter(|known| Arc::ptr_eq(&known.file, &blob.file));
        let is_new = known.is_none();
        let blob = known.unwrap_or_else(|| Arc::new(blob));
        let runs = blob.runs();
        let servable = blob.servable_runs().unwrap_or_default();
        if is_new {
            let download = Arc::downgrade(&blob) as _;
            let prefetched = self.prefetches.upload(name).map(|upload| &upload.update);
            let updates = self.files.referring_to(name).map(Arc::as_ref).chain(prefetched);
            updates.for_each(|update| (self.listeners.on_download)(update, &download));
        }
        self.inventory.insert_partial(blob);
        for run in servable {
            self.announcer.add_chunks(name, run, Instant::now());
        }
        self.feed(Input::Present { manifest: name, runs });
    }

    fn on_verified(&mut self, name: ManifestHash, verdict: Verdict) {
        match verdict {
            Verdict::Valid if self.commit_queue.len() >= MAX_PENDING_COMMITS => self.verified.push(name),
            Verdict::Valid => self.feed(Input::Checked { manifest: name, is_right: true }),
            Verdict::HashMismatch => self.feed(Input::Checked { manifest: name, is_right: false }),
            Verdict::Damaged(blob, runs) => {
                warn!(manifest = %name, "a blob has corrupt chunks on disk; downloading them again");
                self.inventory.insert_partial(blob);
                self.feed(Input::Lost { manifest: name, runs });
            }
        }
    }

    fn on_committed(&mut self, contents: Vec<(Arc<LocalBlob>, io::Result<()>)>) {
        self.is_committing = false;
        for (blob, result) in contents {
            let (name, content) = (blob.manifest.name(), blob.manifest.content());
            let files: Vec<_> = self.files.referring_to(name).cloned().collect();
            match result {
                Ok(()) if !files.is_empty() => {
                    // A file may have changed and then reverted to this blob during the commit.
                    if self.fetcher.rest_bytes(name).is_some() {
                        self.feed(Input::Forget { manifest: name });
                        self.already_stored.extend(files.iter().cloned());
                    }
                    self.inventory
                        .insert_complete(name, CompleteBlob { content, size_bytes: blob.manifest.size_bytes() });
                    self.missing.remove(&name);
                    self.report(ContentEvent::Stored(files, self.inventory.blob_dir.dir()));
                    for previous in self.previous.remove(&name).unwrap_or_default() {
                        self.release_blob(previous);
                    }
                }
                // No file refers to the blob any more.
                Ok(()) => {
                    self.inventory.remove(name);
                    self.delete_files(name, Some(content));
                }
                Err(error) => self.disk_failed(name, &error),
            }
        }
        self.commit_pending();
        for name in std::mem::take(&mut self.verified) {
            self.feed(Input::Checked { manifest: name, is_right: true });
        }
    }

    /// Reports a download failure that no other source could resolve.
    pub(super) fn on_failed(&mut self, name: ManifestHash, reason: &str) {
        self.report_files(name, |update| ContentEvent::Failed { update, reason: reason.to_owned() });
        self.stalled.remove(&name);
        self.progress.end(name, Instant::now());
    }

    /// Suspends a download after a disk error and schedules a retry.
    pub(super) fn disk_failed(&mut self, name: ManifestHash, error: &io::Error) {
        self.cancel_prefetch(name);
        if self.retry_at.contains_key(&name) || self.files.referring_to(name).next().is_none() {
            return;
        }
        let reason = format!("{WRITE_FAILED} in {}: {error}", self.inventory.blob_dir.dir().display());
        self.feed(Input::Forget { manifest: name });
        if self.inventory.partial(name).is_some_and(|blob| blob.file.check_usable().is_err()) {
            self.inventory.remove(name);
            self.delete_files(name, None);
        }
        self.report_files(name, |update| ContentEvent::Waits { update, reason: reason.clone() });
        self.retry_at.insert(name, Instant::now() + DISK_RETRY_DELAY);
    }
}

fn verify_blob(blob_dir: &BlobDir, blob: &LocalBlob) -> io::Result<Verdict> {
    let verified = if blob.manifest.size_bytes() <= MAX_REHASHED_BYTES {
        blob.file.verify(blob.manifest.content())
    } else {
        blob.file.verify_unchecked(&blob.manifest)
    };
    let is_readable = match verified {
        Ok(true) => return Ok(Verdict::Valid),
        Ok(false) => true,
        Err(error) if is_data_loss(&error) => false,
        Err(error) => return Err(error),
    };
    let corrupt = blob.file.corrupt_chunks(&blob.manifest)?;
    if corrupt.is_empty() {
        // A peer that shares the file may have repaired it in the meantime.
        return Ok(if blob.file.verify(blob.manifest.content())? { Verdict::Valid } else { Verdict::HashMismatch });
    }
    info!(manifest = %blob.manifest.name(), chunks = corrupt.len(), "found corrupt chunks in a downloaded blob");
    // Repairing in place needs no free space, but bad sectors call for a new file.
    let in_place = if is_readable { blob.without(&corrupt) } else { None };
    let intact = in_place.map_or_else(|| blob_dir.salvage(blob, &corrupt), Ok)?;
    Ok(Verdict::Damaged(Arc::new(intact), corrupt))
}
