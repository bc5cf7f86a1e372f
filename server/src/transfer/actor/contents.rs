//! The lifecycle of a download: prepare, verify and commit. Slow disk operations run on the blocking pool.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use shared::content::io::Input;
use shared::ids::ManifestHash;
use shared::wire::content::{ContentMessage, Held, Run};
use shared::wire::update::FileUpdate;
use tokio::task;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::contents::error::ContentsError;
use crate::transfer::Follow;
use crate::transfer::actor::{Actor, LOOK_EVERY};
use crate::transfer::files::Turn;
use crate::transfer::holding::Holding;
use crate::transfer::news::ContentEvent;
use crate::transfer::shelf::{Formers, Shelf, Whole};

/// Maximum complete blobs waiting to be committed. Bounds open files while still allowing batched syncs.
const MOST_TO_KEEP: usize = 256;
/// Delay before retrying a download after a disk error.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// The result of a background disk job.
#[derive(Debug)]
pub(super) enum Done {
    /// A download's file was opened and filled with locally available chunks.
    Looked(ManifestHash, io::Result<Holding>),
    /// A fully downloaded blob was checked against its content hash.
    Checked(ManifestHash, io::Result<Verdict>),
    /// A batch of blobs was committed, with a result for each.
    Kept(Vec<(Arc<Holding>, io::Result<()>)>),
    /// A download's progress was checkpointed.
    Noted(ManifestHash, io::Result<()>),
    /// A chunk reported as corrupt was rechecked. Contains the blob if the report was correct.
    Inspected(ManifestHash, u32, Option<Arc<Holding>>),
    /// A missing manifest was rebuilt.
    Cut(ManifestHash, Result<(), ContentsError>),
    /// The files of an unreferenced blob were deleted.
    Removed,
}

/// The result of verifying a fully downloaded blob.
#[derive(Debug)]
pub(super) enum Verdict {
    Right,
    /// Every chunk matches the manifest, but the blob does not match its content hash.
    WrongSum,
    /// The listed chunks are corrupt. The others were copied to a new file.
    Damaged(Arc<Holding>, Vec<Run>),
}

impl Actor {
    /// Loads the initial catalogue and deletes unreferenced blobs, except previous versions of pending downloads.
    /// Deletes nothing if the catalogue is empty, since the blobs may be the only copies.
    pub(super) async fn open(&mut self, files: Vec<Arc<FileUpdate>>) {
        let wanted = files.iter().filter_map(|update| Some((update.manifest?, update.content?))).collect();
        if self.rules.follow != Follow::Origin {
            let (holdings, is_known) = (Arc::clone(&self.holdings), !files.is_empty());
            let tidy = move || {
                holdings.shelf.make()?;
                if is_known { holdings.shelf.tidy(&wanted) } else { Ok((0, Formers::new())) }
            };
            match task::spawn_blocking(tidy).await {
                Ok(Ok((removed, formers))) => {
                    if removed > 0 {
                        info!(removed, "removed blobs of superseded or deleted files");
                    }
                    for (name, former) in formers {
                        for (former, whole) in &former {
                            self.holdings.put(*former, *whole);
                        }
                        self.former.insert(name, former.into_iter().map(|(former, _)| former).collect());
                    }
                }
                Ok(Err(error)) => warn!(%error, "failed to clean up the blob directory"),
                // The runtime has already reported the panic.
                Err(_) => {}
            }
        }
        for update in files {
            self.changed(update);
        }
        self.report_kept();
    }

    /// Reports the files whose blobs were found to be stored already.
    pub(super) fn report_kept(&mut self) {
        if !self.kept.is_empty() {
            let kept = std::mem::take(&mut self.kept);
            self.report(ContentEvent::Kept(kept, self.holdings.shelf.dir()));
        }
    }

    /// Runs a disk job on the blocking pool.
    pub(super) fn run_aside(&mut self, job: impl FnOnce(&Shelf) -> Done + Send + 'static) {
        let holdings = Arc::clone(&self.holdings);
        self.jobs.spawn_blocking(move || job(&holdings.shelf));
    }

    /// Handles a new version or the deletion of a file.
    pub(super) fn changed(&mut self, update: Arc<FileUpdate>) {
        if update.deleted || update.manifest.is_none() {
            self.report(ContentEvent::Gone(Arc::clone(&update)));
        }
        let name = update.manifest;
        match self.files.take(Arc::clone(&update)) {
            Turn { begun: Some(new), ended } => {
                let former = ended.map(|former| self.supersede(former)).unwrap_or_default();
                self.begin(new, former);
            }
            Turn { begun: None, ended } => {
                if let Some(name) = name.filter(|_| !update.deleted) {
                    self.has_one_more_file(name, update);
                }
                if let Some(former) = ended {
                    self.drop_content(former);
                }
            }
        }
    }

    /// Handles another file referring to a known blob. The blob may be stored already, or may only now match the
    /// download filter.
    fn has_one_more_file(&mut self, name: ManifestHash, update: Arc<FileUpdate>) {
        if self.holdings.whole(name).is_some() {
            self.kept.push(update);
        } else if self.fetcher.rest_bytes(name).is_none() {
            match self.holdings.coming(name) {
                None => self.begin(name, Vec::new()),
                // Complete and waiting to be committed.
                Some(holding) if holding.given().is_none() => {
                    self.report(ContentEvent::Held { update, took: Duration::ZERO, fetched_bytes: 0 });
                }
                Some(_) => {}
            }
        }
    }

    /// Stops downloading a superseded blob. Returns it and its predecessors, whose chunks the new version can reuse.
    fn supersede(&mut self, name: ManifestHash) -> Vec<ManifestHash> {
        let mut former = self.former.remove(&name).unwrap_or_default();
        self.feed(Input::Forget { manifest: name });
        self.stops(name);
        former.push(name);
        former
    }

    /// Starts downloading a blob unless it is already stored or filtered out. Chunks are reused from the versions in
    /// `former`.
    pub(super) fn begin(&mut self, name: ManifestHash, mut former: Vec<ManifestHash>) {
        // A file may have reverted to earlier content.
        former.retain(|former| *former != name);
        let Some(update) = self.files.with(name).next().cloned() else { return };
        let Some(content) = update.content else { return };
        let size_bytes = update.size_bytes;
        let there = self.holdings.shelf.find(content, size_bytes);
        if there.is_some() && there != self.lacking.get(&name).copied().flatten() {
            self.lacking.remove(&name);
            self.holdings.put(name, Whole { content, size_bytes });
            self.tell_whole(name);
            former.extend(self.former.remove(&name).unwrap_or_default());
            for former in former {
                self.drop_content(former);
            }
            return self.kept.extend(self.files.with(name).cloned());
        }
        if self.rules.follow == Follow::Origin {
            self.lacking.entry(name).or_insert(None);
        }
        // Files with different names can share a blob.
        if !self.files.with(name).any(|update| self.rules.follow.wants(&update.name)) {
            if self.rules.follow != Follow::Origin {
                self.report_files(name, ContentEvent::Gone);
            }
            for former in former {
                self.drop_content(former);
            }
            return;
        }
        if !former.is_empty() {
            self.keep_former(name, former);
        }
        self.former.entry(name).or_default();
        self.progress.begin(name, Instant::now());
        let is_near = self.holdings.shelf.is_near(name, content, size_bytes);
        // Free space is not polled while idle. Between polls, the fetcher accounts for new downloads.
        let now = Instant::now();
        if self.room_at.is_none_or(|at| now >= at + LOOK_EVERY) {
            self.look_for_room(now);
        }
        self.feed(Input::Want { manifest: name, content, size_bytes, is_near });
    }

    /// Retains previous versions until the blob is downloaded, even across a restart.
    fn keep_former(&mut self, name: ManifestHash, former: Vec<ManifestHash>) {
        let all = self.former.entry(name).or_default();
        all.extend(former);
        let whole = |name: &ManifestHash| Some((*name, self.holdings.whole(*name)?));
        if let Err(error) = self.holdings.shelf.note_former(name, &all.iter().filter_map(whole).collect::<Vec<_>>()) {
            debug!(%error, manifest = %name, "failed to record a blob's previous versions; they will not be reused after a restart");
        }
    }

    /// Opens a download's file and collects locally available chunks, once the manifest is known.
    pub(super) fn look(&mut self, name: ManifestHash) {
        let Some(manifest) = self.fetcher.manifest(name).cloned() else { return };
        let (former, holdings) = (self.former.get(&name).cloned().unwrap_or_default(), Arc::clone(&self.holdings));
        self.run_aside(move |shelf| {
            let former: Vec<_> = former.into_iter().filter_map(|former| holdings.find(former)).collect();
            Done::Looked(name, shelf.begin(manifest, &former))
        });
    }

    /// Closes the file of a paused download that has no chunks yet.
    pub(super) fn close_empty(&mut self, name: ManifestHash) {
        if self.holdings.coming(name).is_some_and(|holding| holding.runs().is_empty()) {
            self.holdings.remove(name);
        }
    }

    /// Verifies a fully downloaded blob in the background.
    pub(super) fn check(&mut self, name: ManifestHash) {
        let Some(holding) = self.holdings.coming(name) else { return };
        self.run_aside(move |shelf| Done::Checked(name, verdict(shelf, &holding)));
    }

    /// Announces a complete, verified blob and queues it to be committed.
    pub(super) fn is_whole(&mut self, name: ManifestHash) {
        let (took, fetched_bytes) = self.progress.end(name, Instant::now());
        self.waiting.remove(&name);
        if let Some(holding) = self.holdings.coming(name) {
            holding.is_whole_now();
        }
        self.tell_whole(name);
        self.report_files(name, |update| ContentEvent::Held { update, took, fetched_bytes });
        self.to_keep.push(name);
        self.keep_all();
    }

    fn tell_whole(&mut self, name: ManifestHash) {
        for source in self.telling.ended(name) {
            self.say(source, ContentMessage::Have { manifest: name, held: Held::All });
        }
    }

    fn keep_all(&mut self) {
        if self.is_keeping || self.to_keep.is_empty() {
            return;
        }
        self.is_keeping = true;
        let names = std::mem::take(&mut self.to_keep);
        let contents: Vec<_> = names.iter().filter_map(|name| self.holdings.coming(*name)).collect();
        self.run_aside(move |shelf| {
            let kept = shelf.keep(&contents);
            Done::Kept(contents.into_iter().zip(kept).collect())
        });
    }

    /// Handles the result of a background disk job.
    pub(super) fn done(&mut self, done: Done) {
        match done {
            Done::Looked(name, Ok(holding)) => self.looked(name, holding),
            Done::Checked(name, Ok(verdict)) => self.checked(name, verdict),
            Done::Looked(name, Err(error)) | Done::Checked(name, Err(error)) => self.disk_failed(name, &error),
            Done::Kept(contents) => self.kept(contents),
            Done::Noted(name, noted) => {
                self.noting.remove(&name);
                if let Err(error) = noted {
                    warn!(%error, manifest = %name, "failed to checkpoint a download; its progress would be lost in a crash");
                }
            }
            Done::Inspected(name, chunk, damaged) => self.inspected(name, chunk, damaged.as_deref()),
            Done::Cut(name, cut) => self.cut(name, &cut),
            Done::Removed => {}
        }
    }

    fn looked(&mut self, name: ManifestHash, holding: Holding) {
        if self.fetcher.manifest(name).is_none() {
            return self.take_out(name, None);
        }
        // When resuming, keep the chunks already received.
        let known = self.holdings.coming(name).filter(|known| Arc::ptr_eq(&known.body, &holding.body));
        let holding = known.unwrap_or_else(|| Arc::new(holding));
        let (runs, given) = (holding.runs(), holding.given().unwrap_or_default());
        self.holdings.begin(holding);
        for run in given {
            self.telling.came(name, run, Instant::now());
        }
        self.feed(Input::Present { manifest: name, runs });
    }

    fn checked(&mut self, name: ManifestHash, verdict: Verdict) {
        match verdict {
            Verdict::Right if self.to_keep.len() >= MOST_TO_KEEP => self.right.push(name),
            Verdict::Right => self.feed(Input::Checked { manifest: name, is_right: true }),
            Verdict::WrongSum => self.feed(Input::Checked { manifest: name, is_right: false }),
            Verdict::Damaged(holding, runs) => {
                warn!(manifest = %name, "a blob has corrupt chunks on disk; downloading them again");
                self.holdings.begin(holding);
                self.feed(Input::Lost { manifest: name, runs });
            }
        }
    }

    fn kept(&mut self, contents: Vec<(Arc<Holding>, io::Result<()>)>) {
        self.is_keeping = false;
        for (holding, kept) in contents {
            let (name, content) = (holding.manifest.name(), holding.manifest.content());
            let files: Vec<_> = self.files.with(name).cloned().collect();
            match kept {
                Ok(()) if !files.is_empty() => {
                    // A file may have changed and then reverted to this blob during the commit.
                    if self.fetcher.rest_bytes(name).is_some() {
                        self.feed(Input::Forget { manifest: name });
                        self.kept.extend(files.iter().cloned());
                    }
                    self.holdings.put(name, Whole { content, size_bytes: holding.manifest.size_bytes() });
                    self.report(ContentEvent::Stored(files, self.holdings.shelf.dir()));
                    for former in self.former.remove(&name).unwrap_or_default() {
                        self.drop_content(former);
                    }
                }
                // No file refers to the blob any more.
                Ok(()) => {
                    self.holdings.remove(name);
                    self.take_out(name, Some(content));
                }
                Err(error) => self.disk_failed(name, &error),
            }
        }
        self.keep_all();
        for name in std::mem::take(&mut self.right) {
            self.feed(Input::Checked { manifest: name, is_right: true });
        }
    }

    /// Reports a download failure that no other source could resolve.
    pub(super) fn failed(&mut self, name: ManifestHash, reason: &str) {
        self.report_files(name, |update| ContentEvent::Failed { update, reason: reason.to_owned() });
        self.waiting.remove(&name);
        self.progress.end(name, Instant::now());
    }

    /// Suspends a download after a disk error and schedules a retry.
    pub(super) fn disk_failed(&mut self, name: ManifestHash, error: &io::Error) {
        if self.again.contains_key(&name) || self.files.with(name).next().is_none() {
            return;
        }
        let reason = format!("failed to write to disk: {error}");
        self.feed(Input::Forget { manifest: name });
        if self.holdings.coming(name).is_some_and(|holding| holding.body.is_sound().is_err()) {
            self.holdings.remove(name);
            self.take_out(name, None);
        }
        self.report_files(name, |update| ContentEvent::Waits { update, reason: reason.clone() });
        self.again.insert(name, Instant::now() + AGAIN_AFTER);
    }
}

fn verdict(shelf: &Shelf, holding: &Holding) -> io::Result<Verdict> {
    if holding.body.is_right(holding.manifest.content())? {
        return Ok(Verdict::Right);
    }
    let wrong = holding.body.wrong_chunks(&holding.manifest)?;
    if wrong.is_empty() {
        return Ok(Verdict::WrongSum);
    }
    info!(manifest = %holding.manifest.name(), chunks = wrong.len(), "found corrupt chunks in a downloaded blob");
    Ok(Verdict::Damaged(Arc::new(shelf.mend(holding, &wrong)?), wrong))
}
