//! Exports replicated files to an ordinary directory and runs a hook for each new version, for example to reload a
//! service.
//!
//! Failures are retried with exponential backoff (1 s to 5 min) until they succeed or a newer version arrives. A
//! successful hook runs again only if the process was killed before recording the success.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use shared::backoff::Backoff;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::stats::Stats;
use shared::ids::{FileId, Version};
use shared::rng::Rng;
use shared::wire::event::PeerState;
use shared::wire::update::FileUpdate;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::broker::explain;
use crate::db::DbError;
use crate::db::access::{open_to_read, quick_check};
use crate::deadline::at;
use crate::export::folder::Folder;
use crate::export::program::{Program, There};
use crate::peer::PeerError;
use crate::peer::observer::{Observer, Place};
use crate::transfer::news::ContentEvent;

mod folder;
mod memory;
mod names;
pub mod program;
mod replacing;

/// Maximum concurrent hooks. Hooks are expected to be short.
const PROGRAMS: usize = 4;
/// Maximum concurrent exports, including those waiting to run their hook.
const FILES: usize = 256;
/// Backoff for failed exports.
const AGAIN: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };
/// Shutdown timeout, applied first to running exports and then to closing the database.
const CLOSE_LIMIT: Duration = Duration::from_secs(2);

/// File name of the export state database in the data directory.
pub const STATE: &str = "export.sqlite";

/// An error exporting files.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("cannot export to {}", path.display())]
    Folder { path: PathBuf, source: io::Error },
    #[error("failed to access the export state database")]
    State(#[from] DbError),
    #[error("failed to write an exported file")]
    Write(#[source] io::Error),
}

#[derive(Debug, Clone)]
pub struct ExportConfig {
    /// Path of the export state database.
    pub state: PathBuf,
    /// Directory to export files to.
    pub folder: Option<PathBuf>,
    /// Hook to run for each new version.
    pub program: Option<Program>,
}

/// An observer that queues stored files for export, keeping only the newest version of each.
#[derive(Debug, Default)]
pub struct Exporter {
    news: Mutex<BTreeMap<FileId, Found>>,
    came: Notify,
}

/// A file version to export and the directory that holds its blob, if any.
#[derive(Debug, Clone)]
struct Found {
    update: Arc<FileUpdate>,
    contents: Option<Arc<Path>>,
}

impl Found {
    /// Orders reports from different peers: the newer version wins, then the one whose blob is available.
    fn rank(&self) -> (Version, bool) {
        (self.update.version, self.contents.is_some())
    }
}

impl Exporter {
    fn put(&self, updates: &[Arc<FileUpdate>], contents: Option<&Arc<Path>>) {
        let mut news = self.news.lock().unwrap_or_else(PoisonError::into_inner);
        for update in updates {
            let found = Found { update: Arc::clone(update), contents: contents.cloned() };
            if news.get(&update.file).is_none_or(|known| known.rank() <= found.rank()) {
                news.insert(update.file.clone(), found);
            }
        }
        drop(news);
        self.came.notify_one();
    }

    async fn next(&self) -> BTreeMap<FileId, Found> {
        self.came.notified().await;
        std::mem::take(&mut *self.news.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Observer for Exporter {
    fn started(&self, _at: Place, _kept: &Catalogue) {}

    fn observe(&self, _at: Place, _event: &NodeEvent) {}

    fn stopped(&self, _at: Place, _state: PeerState, _counted: &Stats) {}

    fn state_was_damaged(&self, _aside: &Path, _why: &PeerError) {}

    fn content(&self, _at: Place, event: &ContentEvent) {
        match event {
            ContentEvent::Stored(files, dir) | ContentEvent::Kept(files, dir) => self.put(files, Some(dir)),
            ContentEvent::Gone(update) => self.put(std::slice::from_ref(update), None),
            ContentEvent::Came { .. }
            | ContentEvent::Held { .. }
            | ContentEvent::Waits { .. }
            | ContentEvent::Failed { .. }
            | ContentEvent::Damaged { .. }
            | ContentEvent::Left { .. } => {}
        }
    }
}

/// Checks the export state database without modifying it. No exporter may be running. Blocking.
///
/// # Errors
/// Fails if the database is corrupt or unreadable.
pub fn check(path: &Path) -> Result<(), DbError> {
    quick_check(&open_to_read(path)?)
}

/// Returns a future that exports the files queued in `exporter` until `token` is cancelled. Running exports then get a
/// short grace period.
///
/// # Errors
/// Fails if the export directory or state database cannot be opened.
pub async fn start(
    config: ExportConfig,
    exporter: Arc<Exporter>,
    token: CancellationToken,
) -> Result<impl Future<Output = ()> + Send, ExportError> {
    let task = format!("{:?} {:?}", config.folder, config.program.as_ref().map(|program| &program.path));
    let (folder, state) = (config.folder, config.state);
    let opened = tokio::task::spawn_blocking(move || Folder::open(folder.as_deref(), &state, &task)).await;
    let folder = opened.map_err(|panicked| ExportError::Write(io::Error::other(panicked)))??;
    let seed = getrandom::u64().unwrap_or_default();
    let work = Work {
        folder,
        program: config.program,
        turns: Arc::new(Semaphore::new(PROGRAMS)),
        open: BTreeMap::new(),
        due: BTreeSet::new(),
        running: JoinSet::new(),
        rng: Rng::from_seed(seed),
    };
    Ok(work.run(exporter, token))
}

/// Schedules export jobs and their retries.
struct Work {
    folder: Folder,
    program: Option<Program>,
    /// Limits concurrent hooks without blocking other exports.
    turns: Arc<Semaphore>,
    /// Unfinished jobs, at most one per file.
    open: BTreeMap<FileId, Job>,
    /// Jobs waiting to start, ordered by due time.
    due: BTreeSet<(Instant, FileId)>,
    running: JoinSet<(FileId, Result<(), String>)>,
    rng: Rng,
}

/// The pending export of one file.
struct Job {
    found: Found,
    runs: bool,
    failures: u32,
    /// A version that arrived while the job was running.
    next: Option<Found>,
}

impl Work {
    async fn run(mut self, exporter: Arc<Exporter>, token: CancellationToken) {
        loop {
            self.begin();
            let full = self.running.len() >= FILES;
            let wake_at = self.due.first().map(|(due, _)| *due).filter(|_| !full);
            tokio::select! {
                () = token.cancelled() => break,
                news = exporter.next() => news.into_values().for_each(|found| self.take(found)),
                Some(ended) = self.running.join_next() => {
                    // The runtime has already reported any panic.
                    if let Ok((file, done)) = ended {
                        self.ended(&file, done);
                    }
                }
                () = at(wake_at) => {}
            }
        }
        // Give running jobs a grace period.
        let ended = async { while self.running.join_next().await.is_some() {} };
        drop(timeout(CLOSE_LIMIT, ended).await);
        self.running.shutdown().await;
        self.folder.close(CLOSE_LIMIT).await;
    }

    fn take(&mut self, found: Found) {
        let file = found.update.file.clone();
        let Some(job) = self.open.get_mut(&file) else {
            self.due.insert((Instant::now(), file.clone()));
            return drop(self.open.insert(file, Job { found, runs: false, failures: 0, next: None }));
        };
        let latest = job.next.as_ref().unwrap_or(&job.found);
        match latest.rank().cmp(&found.rank()) {
            Ordering::Greater => {}
            // Another peer reported the same version.
            Ordering::Equal if job.runs && latest.update.content == found.update.content => {}
            Ordering::Equal | Ordering::Less if job.runs => job.next = Some(found),
            // Use the latest blob location, but keep the retry time.
            Ordering::Equal => job.found = found,
            Ordering::Less => {
                self.due.retain(|(_, other)| *other != file);
                self.due.insert((Instant::now(), file));
                (job.found, job.failures) = (found, 0);
            }
        }
    }

    fn begin(&mut self) {
        let now = Instant::now();
        while self.running.len() < FILES && self.due.first().is_some_and(|(due, _)| *due <= now) {
            let Some((_, file)) = self.due.pop_first() else { return };
            let Some(job) = self.open.get_mut(&file) else { continue };
            job.runs = true;
            let (found, folder) = (job.found.clone(), self.folder.clone());
            let program = self.program.clone().zip(Some(Arc::clone(&self.turns)));
            self.running.spawn(async move { (file, export(folder, program, found).await) });
        }
    }

    fn ended(&mut self, file: &FileId, done: Result<(), String>) {
        let Some(mut job) = self.open.remove(file) else { return };
        if let Some(found) = job.next.take() {
            return self.take(found);
        }
        let Err(reason) = done else { return };
        let delay = AGAIN.delay(job.failures, &mut self.rng);
        warn!("[Export] {file} v{}: {reason}; retrying in {delay:?}", job.found.update.version);
        job.failures = job.failures.saturating_add(1);
        job.runs = false;
        self.due.insert((Instant::now() + delay, file.clone()));
        self.open.insert(file.clone(), job);
    }
}

/// Exports or removes one file version and runs the hook, skipping work that is already done.
async fn export(folder: Folder, program: Option<(Program, Arc<Semaphore>)>, found: Found) -> Result<(), String> {
    let Found { update, contents } = found;
    let told = |error: ExportError| explain(&error);
    let known = folder.exported(&update.file).await.map_err(told)?;
    let known = known.filter(|known| known.covers(&update, contents.is_some()));
    let (content, contents) = match (known, update.content.zip(contents)) {
        (Some(known), Some((_, contents))) if known.version == update.version => {
            return folder.put_back(update, contents).await.map_err(told);
        }
        (Some(_), _) => return Ok(()),
        (None, Some(held)) => held,
        (None, None) => return folder.remove(&update).await.map_err(told),
    };
    let path = folder.put(Arc::clone(&update), contents).await.map_err(told)?;
    if let Some((program, turns)) = &program {
        let _turn = turns.acquire().await;
        let there = There::new(&update, content, path);
        program.run(&there).await.map_err(|reason| format!("{}: {reason}", program.path.display()))?;
    }
    folder.done(update.file.clone(), update.version).await.map_err(told)?;
    if let Some((program, _)) = program {
        info!("[Export] ran hook {} for {} v{}", program.path.display(), update.file, update.version);
    }
    Ok(())
}
