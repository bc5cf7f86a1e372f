//! Brings one file at a time to its desired state: observe, plan, record the attempt, act, record the result.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use grapevine_sqlite::{Db, DbError};
use rusqlite::Connection;
use shared::gossip::trust::Publisher;
use shared::ids::FileId;
use shared::wire::update::FileUpdate;
use tracing::warn;

use crate::export::desired::{Desired, Goal, Target};
use crate::export::directory::ExportDir;
use crate::export::drift::Drift;
use crate::export::names::ExportPath;
use crate::export::plan::{self, Action, Observed};
use crate::export::scheduler::Trigger;
use crate::export::state::{self, ExportRecord, FileCopy, Recorded};
use crate::export::{ExportConfig, ExportError, Exporter};
use crate::stored_blob;

pub(super) mod batch;
#[cfg(test)]
mod tests;

/// Number of files that one [`Reconciler::scan`] inspects.
const SCAN_BATCH: u16 = 1000;

#[derive(Debug)]
pub(super) struct Reconciler {
    pub(super) db: Db,
    exporter: Arc<Exporter>,
    /// `None` if only a hook is configured.
    dir: Option<Arc<ExportDir>>,
    has_hook: bool,
    pub(super) drift: Drift,
    scan_cursor: Option<FileId>,
}

impl Reconciler {
    pub(super) async fn open(config: &ExportConfig, exporter: Arc<Exporter>) -> Result<Self, ExportError> {
        let task = format!("{:?} {:?}", config.folder, config.program.as_ref().map(|hook| &hook.path));
        let (folder, path, options) = (config.folder.clone(), config.state.clone(), exporter.options);
        let open_dir =
            move |path: PathBuf| ExportDir::open(&path, options).map_err(|source| ExportError::Folder { path, source });
        let dir = blocking(move || folder.map(open_dir).transpose()).await??;
        let (db, records) = blocking(move || state::open(&path, &task)).await??;
        exporter.change(|desired| {
            for (file, record) in records {
                desired.reserve(&file, record);
            }
        });
        let (drift, has_hook) = (Drift::new(exporter.results()), config.program.is_some());
        let mut reconciler = Self { db, exporter, dir: None, has_hook, drift, scan_cursor: None };
        if let Some(dir) = dir {
            reconciler.enter(dir).await?;
        }
        Ok(reconciler)
    }

    /// Returns the path to pass to the hook, if the hook must run.
    pub(super) async fn reconcile(&mut self, goal: &Goal) -> Result<Option<PathBuf>, ExportError> {
        let (update, publisher) = (&goal.update, goal.publisher.clone());
        match (&goal.target, update.content) {
            (Target::Present(path), Some(content)) => {
                let wanted = FileCopy { path: path.clone(), content: content.to_string() };
                return match self.current_dir().await? {
                    Some(dir) => Ok(self.export(update, publisher, wanted).await?.then(|| dir.full_path(path))),
                    None => self.offer_blob(update, publisher, wanted).await,
                };
            }
            (Target::Deleted | Target::Excluded, _) => self.remove(update, publisher).await?,
            (Target::Pending, _) | (Target::Present(_), None) => {}
        }
        self.drift.clear(&update.file);
        Ok(None)
    }

    /// Compares the fingerprints of the next batch of files, and queues those that have changed.
    pub(super) async fn scan(&mut self) -> Result<(), ExportError> {
        // If the directory is unusable, every file is queued and reports the error.
        let Some(dir) = self.current_dir().await.transpose() else { return Ok(()) };
        let after = self.scan_cursor.take();
        let page = self.db.read(move |db| state::page(db, after.as_ref(), SCAN_BATCH)).await?;
        self.scan_cursor = page.get(usize::from(SCAN_BATCH) - 1).map(|(file, _)| file.clone());
        let expected = page.into_iter().filter_map(|(file, record)| {
            Some((self.drift.fingerprint(&file).cloned().or(record.fingerprint), record.copy?.path, file))
        });
        let (expected, exporter): (Vec<_>, _) = (expected.collect(), Arc::clone(&self.exporter));
        blocking(move || {
            let mut fingerprint_of = dir.as_ref().ok().map(|dir| dir.fingerprints());
            for (known, path, file) in expected {
                let differs = known.is_none() || fingerprint_of.as_mut().and_then(|of| of(&path)) != known;
                if differs
                    && matches!(exporter.desired.lock().goal(&file), Some(Goal { target: Target::Present(_), .. }))
                {
                    exporter.change(|desired| desired.mark(file, Trigger::Recheck));
                }
            }
        })
        .await
    }

    /// Returns the directory that is now at the export path.
    async fn current_dir(&mut self) -> Result<Option<Arc<ExportDir>>, ExportError> {
        let Some(dir) = self.dir.clone() else { return Ok(None) };
        let check =
            move || dir.successor().map_err(|source| ExportError::Folder { path: dir.root.path.clone(), source });
        if let Some(successor) = blocking(check).await?? {
            self.enter(successor).await?;
        }
        Ok(self.dir.clone())
    }

    async fn enter(&mut self, dir: ExportDir) -> Result<(), ExportError> {
        let identity = dir.root.identity();
        if self.db.write(move |db| state::enter_root(db, &identity)).await? {
            warn!(
                "[Export] {} is a different directory than before (mounted, unmounted or recreated); reconciling all \
                 files",
                dir.root.path.display()
            );
            self.exporter.change(Desired::mark_all);
        }
        self.dir = Some(Arc::new(dir));
        Ok(())
    }

    /// Returns whether the hook must run.
    async fn export(
        &mut self,
        update: &FileUpdate,
        publisher: Publisher,
        wanted: FileCopy,
    ) -> Result<bool, ExportError> {
        let (file, path) = (&update.file, wanted.path.clone());
        while let Some(occupant) = self.occupant(&path, file).await? {
            self.evict(&occupant, &path).await?;
        }
        let recorded = self.load(file, Some(&path)).await?;
        let mut observed = self.observe(&recorded, Some(&path)).await?;
        let plan = plan::export(update, &wanted, &recorded, &observed);
        let found = observed.remove(&path).map(|found| found.fingerprint);
        let is_restored = found.is_none() && !plan.needs_hook;
        let fingerprint = if plan.actions.is_empty() {
            found.clone()
        } else {
            self.begin(file, wanted.clone(), plan.needs_hook).await?;
            self.apply(file, plan.actions, [recorded.hashes.clone(), vec![wanted.content.clone()]].concat()).await?
        };
        let needs_hook = plan.needs_hook && self.has_hook;
        let fingerprint = fingerprint.filter(|_| !plan.has_drifted);
        let record =
            ExportRecord { version: update.version, publisher, is_done: !needs_hook, copy: Some(wanted), fingerprint };
        if is_restored || plan.needs_hook || recorded.record.as_ref() != Some(&record) || !recorded.attempts.is_empty()
        {
            self.commit(file, record).await?;
        }
        match found.filter(|_| plan.has_drifted) {
            Some(fingerprint) => self.drift.raise(file, &path, fingerprint),
            None => self.drift.clear(file),
        }
        if is_restored {
            warn!("[Export] restored the missing file {path} with the default owner and permissions");
        } else if let Some(reason) = path.rename_reason(update).filter(|_| recorded.path() != Some(&path)) {
            warn!("[Export] exported {:?} as {path}: {reason}", update.name);
        }
        let is_same_version = recorded.record.as_ref().is_some_and(|record| record.version == update.version);
        if let Some(from) = recorded.path().filter(|from| is_same_version && **from != path) {
            warn!("[Export] moved {from} to {path}; check its owner and permissions, which moved with it");
        }
        Ok(needs_hook)
    }

    /// Without an export directory, the hook reads the blob itself.
    async fn offer_blob(
        &self,
        update: &FileUpdate,
        publisher: Publisher,
        wanted: FileCopy,
    ) -> Result<Option<PathBuf>, ExportError> {
        let recorded = self.load(&update.file, None).await?;
        if recorded.is_done(update.version, &wanted.content) {
            if let Some(record) = recorded.record.filter(|record| record.publisher != publisher) {
                self.commit(&update.file, ExportRecord { publisher, ..record }).await?;
            }
            return Ok(None);
        }
        let blob_dirs = self.exporter.desired.lock().blob_dirs();
        let content = wanted.content.clone();
        let blob =
            blocking(move || stored_blob::verified_file(&blob_dirs, &content)).await?.map_err(ExportError::Write)?;
        let record =
            ExportRecord { version: update.version, publisher, is_done: false, copy: Some(wanted), fingerprint: None };
        self.commit(&update.file, record).await?;
        Ok(Some(blob))
    }

    async fn remove(&mut self, update: &FileUpdate, publisher: Publisher) -> Result<(), ExportError> {
        let recorded = self.load(&update.file, None).await?;
        let is_removed = recorded.paths().next().is_none()
            && recorded.record.as_ref().is_none_or(|record| record.publisher == publisher);
        let may_stay = !update.deleted && !self.exporter.desired.lock().is_forbidden(&update.file);
        if is_removed || (may_stay && plan::is_retained(update, &recorded)) {
            return Ok(());
        }
        // A change of directory adds attempts.
        self.current_dir().await?;
        let recorded = self.load(&update.file, None).await?;
        let observed = self.observe(&recorded, None).await?;
        self.apply(&update.file, plan::removal(&recorded, &observed), recorded.hashes).await?;
        // The version stays on record, so that an older one cannot be exported later.
        let record = ExportRecord { version: update.version, publisher, is_done: false, copy: None, fingerprint: None };
        self.commit(&update.file, record).await
    }

    /// Moves a file to a suffixed name to free `contested`, and queues it. This also resolves cycles of renames.
    async fn evict(&self, file: &FileId, contested: &ExportPath) -> Result<(), ExportError> {
        let recorded = self.load(file, None).await?;
        let mut spare = recorded.path().unwrap_or(contested).with_id(file);
        let is_promised =
            |path: &ExportPath| self.exporter.desired.lock().winner(path.slot()).is_some_and(|id| id != file);
        while is_promised(&spare) || self.occupant(&spare, file).await?.is_some() {
            spare = spare.with_id(file);
        }
        let recorded = self.load(file, Some(&spare)).await?;
        let actions = plan::eviction(&recorded, &self.observe(&recorded, None).await?, &spare);
        if let Some(ExportRecord { version, publisher, copy: Some(copy), .. }) = recorded.record {
            let copy = FileCopy { path: spare, ..copy };
            self.begin(file, copy.clone(), false).await?;
            self.apply(file, actions, recorded.hashes).await?;
            let record = ExportRecord { version, publisher, is_done: false, copy: Some(copy), fingerprint: None };
            self.write(file, move |db, file| state::save(db, file, &record)).await?;
        }
        self.exporter.change(|desired| desired.mark(file.clone(), Trigger::Changed));
        Ok(())
    }

    async fn observe(&self, recorded: &Recorded, target: Option<&ExportPath>) -> Result<Observed, ExportError> {
        let Some(dir) = self.dir.clone() else { return Ok(Observed::new()) };
        let (recorded, target) = (recorded.clone(), target.cloned());
        blocking(move || dir.observe(&recorded, target.as_ref())).await?.map_err(ExportError::Write)
    }

    async fn apply(
        &self,
        file: &FileId,
        actions: Vec<Action>,
        ours: Vec<String>,
    ) -> Result<Option<String>, ExportError> {
        let Some(dir) = self.dir.clone() else { return Ok(None) };
        let blob_dirs = self.exporter.desired.lock().blob_dirs();
        let is_private = self.exporter.desired.lock().is_confidential(file);
        blocking(move || dir.apply(&actions, &ours, &blob_dirs, is_private)).await?.map_err(ExportError::Write)
    }

    /// Loads a file's state. Attempts at paths that other files occupy are left for those files to resolve.
    async fn load(&self, file: &FileId, target: Option<&ExportPath>) -> Result<Recorded, ExportError> {
        let (id, target) = (file.clone(), target.cloned());
        let load = move |db: &Connection| state::load(db, &id, target.as_ref());
        let recorded = self.db.read(load.clone()).await?;
        if recorded.attempts.is_empty() {
            return Ok(recorded);
        }
        for heir in self.write(file, state::hand_over_attempts).await? {
            self.exporter.change(|desired| desired.mark(heir, Trigger::Recheck));
        }
        Ok(self.db.read(load).await?)
    }

    async fn occupant(&self, path: &ExportPath, except: &FileId) -> Result<Option<FileId>, ExportError> {
        let (path, except) = (path.clone(), except.clone());
        Ok(self.db.read(move |db| state::occupant(db, &path, &except)).await?)
    }

    /// Records an attempt, so that a crash neither orphans the copy nor skips its hook.
    async fn begin(&self, file: &FileId, copy: FileCopy, needs_hook: bool) -> Result<(), ExportError> {
        self.write(file, move |db, file| {
            if needs_hook {
                state::set_done(db, file, &copy.path, false)?;
            }
            state::add_attempt(db, file, &copy)
        })
        .await
    }

    async fn commit(&self, file: &FileId, record: ExportRecord) -> Result<(), ExportError> {
        self.write(file, move |db, file| state::save(db, file, &record).and_then(|()| state::clear_attempts(db, file)))
            .await
    }

    async fn write<T: Send + 'static>(
        &self,
        file: &FileId,
        change: impl FnOnce(&Connection, &FileId) -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, ExportError> {
        let file = file.clone();
        Ok(self.db.write(move |db| change(db, &file)).await?)
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ExportError> {
    tokio::task::spawn_blocking(work).await.map_err(|panicked| ExportError::Write(io::Error::other(panicked)))
}
