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

use grapevine_base::deadline::at;
use grapevine_base::error_chain::explain;
use grapevine_storage::sqlite::DbError;
use grapevine_storage::sqlite::connections::{open_read_only, quick_check};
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

use crate::export::directory::ExportDir;
use crate::export::hook::{Hook, HookArgs};
use crate::peer::PeerError;
use crate::peer::observer::{Observer, PeerEndpoint};
use crate::peer::status::ExportResults;
use crate::transfer::events::ContentEvent;

mod atomic_replace;
mod directory;
pub mod hook;
mod names;
mod state;
mod stderr_tail;

/// Maximum concurrent hooks. Hooks are expected to be short.
const MAX_HOOKS: usize = 4;
/// Maximum concurrent exports, including those waiting to run their hook.
const MAX_JOBS: usize = 256;
const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };
/// Shutdown timeout, applied first to running exports and then to closing the database.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// File name of the export state database in the data directory.
pub const STATE_FILE: &str = "export.sqlite";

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
    pub state: PathBuf,
    /// Directory to export files to.
    pub folder: Option<PathBuf>,
    /// Hook to run for each new version.
    pub program: Option<Hook>,
}

/// An observer that queues stored files for export, keeping only the newest version of each.
#[derive(Debug, Default)]
pub struct Exporter {
    pending: Mutex<BTreeMap<FileId, ExportItem>>,
    notify: Notify,
    results: ExportResults,
}

/// A file version to export and the directory that holds its blob, if any.
#[derive(Debug, Clone)]
struct ExportItem {
    update: Arc<FileUpdate>,
    blob_dir: Option<Arc<Path>>,
}

impl ExportItem {
    /// Orders reports from different peers: the newer version wins, then the one whose blob is available.
    fn rank(&self) -> (Version, bool) {
        (self.update.version, self.blob_dir.is_some())
    }
}

impl Exporter {
    /// Returns the handle through which peers learn whether each export and hook succeeded.
    pub fn results(&self) -> ExportResults {
        self.results.clone()
    }

    fn put(&self, updates: &[Arc<FileUpdate>], blob_dir: Option<&Arc<Path>>) {
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        for update in updates {
            let item = ExportItem { update: Arc::clone(update), blob_dir: blob_dir.cloned() };
            if pending.get(&update.file).is_none_or(|known| known.rank() <= item.rank()) {
                pending.insert(update.file.clone(), item);
            }
        }
        drop(pending);
        self.notify.notify_one();
    }

    async fn next(&self) -> BTreeMap<FileId, ExportItem> {
        self.notify.notified().await;
        std::mem::take(&mut *self.pending.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Observer for Exporter {
    fn started(&self, _at: PeerEndpoint, _catalogue: &Catalogue) {}

    fn observe(&self, _at: PeerEndpoint, _event: &NodeEvent) {}

    fn stopped(&self, _at: PeerEndpoint, _state: PeerState, _stats: &Stats) {}

    fn state_was_damaged(&self, _quarantined: &Path, _cause: &PeerError) {}

    fn content(&self, _at: PeerEndpoint, event: &ContentEvent) {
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
    quick_check(&open_read_only(path)?)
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
    let task = format!("{:?} {:?}", config.folder, config.program.as_ref().map(|hook| &hook.path));
    let (dir, state) = (config.folder, config.state);
    let opened = tokio::task::spawn_blocking(move || ExportDir::open(dir.as_deref(), &state, &task)).await;
    let dir = opened.map_err(|panicked| ExportError::Write(io::Error::other(panicked)))??;
    let seed = getrandom::u64().unwrap_or_default();
    let scheduler = Scheduler {
        dir,
        hook: config.program,
        hook_permits: Arc::new(Semaphore::new(MAX_HOOKS)),
        jobs: BTreeMap::new(),
        due: BTreeSet::new(),
        running: JoinSet::new(),
        rng: Rng::from_seed(seed),
    };
    Ok(scheduler.run(exporter, token))
}

struct Scheduler {
    dir: ExportDir,
    hook: Option<Hook>,
    /// Limits concurrent hooks without blocking other exports.
    hook_permits: Arc<Semaphore>,
    /// Unfinished jobs, at most one per file.
    jobs: BTreeMap<FileId, Job>,
    /// Jobs waiting to start, ordered by due time.
    due: BTreeSet<(Instant, FileId)>,
    running: JoinSet<(FileId, Result<(), String>)>,
    rng: Rng,
}

/// The pending export of one file.
struct Job {
    item: ExportItem,
    is_running: bool,
    failures: u32,
    /// A version that arrived while the job was running.
    next: Option<ExportItem>,
}

impl Scheduler {
    async fn run(mut self, exporter: Arc<Exporter>, token: CancellationToken) {
        loop {
            self.start_due();
            let full = self.running.len() >= MAX_JOBS;
            let wake_at = self.due.first().map(|(due, _)| *due).filter(|_| !full);
            tokio::select! {
                () = token.cancelled() => break,
                news = exporter.next() => news.into_values().for_each(|item| self.enqueue(item)),
                Some(ended) = self.running.join_next() => {
                    // The runtime has already reported any panic.
                    if let Ok((file, done)) = ended {
                        self.on_finished(&file, done, &exporter.results);
                    }
                }
                () = at(wake_at) => {}
            }
        }
        // Give running jobs a grace period.
        let ended = async { while self.running.join_next().await.is_some() {} };
        drop(timeout(CLOSE_TIMEOUT, ended).await);
        self.running.shutdown().await;
        self.dir.close(CLOSE_TIMEOUT).await;
    }

    fn enqueue(&mut self, item: ExportItem) {
        let file = item.update.file.clone();
        let Some(job) = self.jobs.get_mut(&file) else {
            self.due.insert((Instant::now(), file.clone()));
            return drop(self.jobs.insert(file, Job { item, is_running: false, failures: 0, next: None }));
        };
        let latest = job.next.as_ref().unwrap_or(&job.item);
        match latest.rank().cmp(&item.rank()) {
            Ordering::Greater => {}
            // Another peer reported the same version.
            Ordering::Equal if job.is_running && latest.update.content == item.update.content => {}
            Ordering::Equal | Ordering::Less if job.is_running => job.next = Some(item),
            // Use the latest blob location, but keep the retry time.
            Ordering::Equal => job.item = item,
            Ordering::Less => {
                self.due.retain(|(_, other)| *other != file);
                self.due.insert((Instant::now(), file));
                (job.item, job.failures) = (item, 0);
            }
        }
    }

    fn start_due(&mut self) {
        let now = Instant::now();
        while self.running.len() < MAX_JOBS && self.due.first().is_some_and(|(due, _)| *due <= now) {
            let Some((_, file)) = self.due.pop_first() else { return };
            let Some(job) = self.jobs.get_mut(&file) else { continue };
            job.is_running = true;
            let (item, dir) = (job.item.clone(), self.dir.clone());
            let hook = self.hook.clone().zip(Some(Arc::clone(&self.hook_permits)));
            self.running.spawn(async move { (file, export(dir, hook, item).await) });
        }
    }

    fn on_finished(&mut self, file: &FileId, done: Result<(), String>, results: &ExportResults) {
        let Some(mut job) = self.jobs.remove(file) else { return };
        if job.item.blob_dir.is_some() || job.item.update.deleted {
            results.publish(&job.item.update, done.as_ref().copied().map_err(String::as_str));
        }
        if let Some(item) = job.next.take() {
            return self.enqueue(item);
        }
        let Err(reason) = done else { return };
        // Further lines repeat the hook's standard error, which is already in the log.
        let reason = reason.lines().next().unwrap_or_default();
        let delay = BACKOFF.delay(job.failures, &mut self.rng);
        warn!("[Export] {file} v{}: {reason}; retrying in {delay:?}", job.item.update.version);
        job.failures = job.failures.saturating_add(1);
        job.is_running = false;
        self.due.insert((Instant::now() + delay, file.clone()));
        self.jobs.insert(file.clone(), job);
    }
}

/// Exports or removes one file version and runs the hook, skipping work that is already done.
async fn export(dir: ExportDir, hook: Option<(Hook, Arc<Semaphore>)>, item: ExportItem) -> Result<(), String> {
    let ExportItem { update, blob_dir } = item;
    let describe = |error: ExportError| explain(&error);
    let known = dir.exported(&update.file).await.map_err(describe)?;
    let known = known.filter(|known| known.covers(&update, blob_dir.is_some()));
    let (content, blob_dir) = match (known, update.content.zip(blob_dir)) {
        (Some(known), Some((_, blob_dir))) if known.version == update.version => {
            return dir.restore(update, blob_dir).await.map_err(describe);
        }
        (Some(_), _) => return Ok(()),
        (None, Some(held)) => held,
        (None, None) => return dir.remove(&update).await.map_err(describe),
    };
    let path = dir.put(Arc::clone(&update), blob_dir).await.map_err(describe)?;
    if let Some((hook, permits)) = &hook {
        let _permit = permits.acquire().await;
        let args = HookArgs::new(&update, content, path);
        hook.run(&args).await?;
    }
    dir.mark_done(update.file.clone(), update.version).await.map_err(describe)?;
    if let Some((hook, _)) = hook {
        info!("[Export] ran hook {} for {} v{}", hook.path.display(), update.file, update.version);
    }
    Ok(())
}
