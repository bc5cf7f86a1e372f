//! The export task: schedules changed files, runs their hooks and publishes the results.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_sqlite::Db;
use shared::ids::FileId;
use shared::rng::Rng;
use shared::wire::update::FileUpdate;
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::export::desired::{Goal, Target};
use crate::export::names::ExportPath;
use crate::export::reconciler::{Reconciler, batch};
use crate::export::scheduler::{Failure, Scheduler};
use crate::export::{Exporter, state};
use crate::hook::{Hook, HookArgs};

/// Maximum concurrent hooks. Hooks are expected to be short.
const MAX_HOOKS: usize = 4;
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// Shutdown timeout, applied first to running exports and then to closing the database.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Worker {
    exporter: Arc<Exporter>,
    /// Jobs take turns, because one file's export may move another file. Hooks run outside the turn.
    reconciler: Mutex<Reconciler>,
    /// The jobs that wait for their turn.
    waiting: parking_lot::Mutex<BTreeMap<FileId, Waiting>>,
    db: Db,
    hook: Option<Hook>,
    hook_permits: Semaphore,
}

/// The batch state of a waiting job.
#[derive(PartialEq, Eq)]
enum Waiting {
    NotBatched,
    Unfinished,
    Finished(Goal),
}

impl Worker {
    pub(super) fn new(exporter: Arc<Exporter>, reconciler: Reconciler, hook: Option<Hook>) -> Arc<Self> {
        let (db, hook_permits) = (reconciler.db.clone(), Semaphore::new(MAX_HOOKS));
        Arc::new(Self {
            exporter,
            reconciler: Mutex::new(reconciler),
            waiting: parking_lot::Mutex::default(),
            db,
            hook,
            hook_permits,
        })
    }

    pub(super) async fn run(self: Arc<Self>, token: CancellationToken) {
        let mut scheduler = Scheduler::new(Rng::from_seed(getrandom::u64().unwrap_or_default()));
        tokio::select! {
            () = token.cancelled() => {}
            () = self.schedule(&mut scheduler) => {}
            () = self.scan_periodically() => {}
        }
        scheduler.shut_down(CLOSE_TIMEOUT).await;
        self.db.close(CLOSE_TIMEOUT).await;
    }

    async fn schedule(self: &Arc<Self>, scheduler: &mut Scheduler<FileId>) {
        loop {
            tokio::select! {
                () = self.exporter.changed.notified() => {
                    let dirty = self.exporter.desired.lock().take_dirty();
                    for (file, trigger) in dirty {
                        scheduler.trigger(file, trigger);
                    }
                }
                Failure { key, reason, retry_in } = scheduler.next_failure(|file| Arc::clone(self).export(file)) => {
                    // Further lines repeat the hook's standard error, which is already in the log.
                    warn!("[Export] {key} {}; retrying in {retry_in:?}", reason.lines().next().unwrap_or_default());
                }
            }
        }
    }

    async fn scan_periodically(&self) {
        loop {
            tokio::time::sleep(SCAN_INTERVAL).await;
            // Exports report the same database errors, with backoff.
            if let Err(error) = self.reconciler.lock().await.scan().await {
                debug!(error = explain(&error), "failed to scan the export directory");
            }
        }
    }

    async fn export(self: Arc<Self>, file: FileId) -> Result<(), String> {
        self.waiting.lock().insert(file.clone(), Waiting::NotBatched);
        let mut reconciler = self.reconciler.lock().await;
        if self.waiting.lock().get(&file) == Some(&Waiting::NotBatched) {
            self.export_batch(&mut reconciler).await;
        }
        let waited = self.waiting.lock().remove(&file);
        let Some(goal) = self.exporter.desired.lock().goal(&file) else { return Ok(()) };
        let is_finished = matches!(waited, Some(Waiting::Finished(finished)) if finished == goal);
        let outcome = if is_finished { Ok(None) } else { reconciler.reconcile(&goal).await };
        let drift = reconciler.drift.error(&file);
        drop(reconciler);
        let result = match (outcome, &goal.target) {
            (Ok(_), Target::Pending) => return Ok(()),
            (Ok(Some(argument)), Target::Present(path)) => self.run_hook(&goal.update, path.clone(), argument).await,
            (Ok(_), _) => Ok(()),
            (Err(error), _) => Err(explain(&error)),
        };
        // Drift fails the rollout but needs no retry: the scan queues the file when it changes again.
        let error = result.as_ref().err().or(drift.as_ref());
        self.exporter.results.publish(&goal.update, error.map(String::as_str).map_or(Ok(()), Err));
        result.map_err(|reason| format!("v{}: {reason}", goal.update.version))
    }

    /// Exports the new files among the waiting jobs together, if there are enough.
    async fn export_batch(&self, reconciler: &mut Reconciler) {
        let goals: Vec<_> = {
            let mut waiting = self.waiting.lock();
            let unbatched = waiting.iter_mut().filter(|(_, state)| **state == Waiting::NotBatched);
            let batch: Vec<_> = unbatched.take(batch::MAX_FILES).collect();
            if batch.len() < batch::MIN_FILES {
                return;
            }
            let desired = self.exporter.desired.lock();
            let goal = |(file, state): (&FileId, &mut Waiting)| {
                *state = Waiting::Unfinished;
                desired.goal(file)
            };
            batch.into_iter().filter_map(goal).collect()
        };
        match reconciler.export_new(goals).await {
            Ok(goals) => {
                self.waiting
                    .lock()
                    .extend(goals.into_iter().map(|goal| (goal.update.file.clone(), Waiting::Finished(goal))));
            }
            Err(error) => debug!(error = explain(&error), "failed to export a batch; exporting its files singly"),
        }
    }

    async fn run_hook(&self, update: &FileUpdate, path: ExportPath, argument: PathBuf) -> Result<(), String> {
        let Some((hook, content)) = self.hook.as_ref().zip(update.content) else { return Ok(()) };
        let permit = self.hook_permits.acquire().await;
        hook.run(&HookArgs::new(update, content, argument)).await?;
        drop(permit);
        let file = update.file.clone();
        let recorded = self.db.write(move |db| state::set_done(db, &file, &path, true)).await;
        recorded.map_err(|error| format!("failed to record the hook's success: {}", explain(&error)))?;
        info!("[Export] ran hook {} for {} v{}", hook.path.display(), update.file, update.version);
        Ok(())
    }
}
