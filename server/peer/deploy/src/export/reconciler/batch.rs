//! Exports many new files at once, with two database commits and two syncs in total.
//!
//! The steps and their order are those of a single export. A file that is not plainly new, or whose batch fails, is left
//! to its own job, which also reports any error.

use std::sync::Arc;

use grapevine_sqlite::DbError;
use rusqlite::Connection;
use tracing::info;

use crate::export::ExportError;
use crate::export::desired::{Goal, Target};
use crate::export::reconciler::{Reconciler, blocking};
use crate::export::state::{self, ExportRecord, FileCopy};

/// Fewer files are exported singly, because syncing a file system also waits for other programs' data.
pub(in crate::export) const MIN_FILES: usize = 8;
/// Bounds the open files, and the time for which the first file waits.
pub(in crate::export) const MAX_FILES: usize = 128;
/// Writing a larger file takes longer than syncing it.
const MAX_FILE_BYTES: u64 = 1 << 20;

type NewFile = (Goal, FileCopy);

impl Reconciler {
    /// Exports those of `goals` that have never been exported and whose paths are vacant. Returns the goals that need
    /// no further work.
    pub(in crate::export) async fn export_new(&mut self, goals: Vec<Goal>) -> Result<Vec<Goal>, ExportError> {
        let Some(dir) = self.current_dir().await? else { return Ok(Vec::new()) };
        let candidates: Vec<NewFile> = goals.into_iter().filter_map(plain_copy).collect();
        let mut files = self.db.read(move |db| unrecorded(db, candidates)).await?;
        let observed = Arc::clone(&dir);
        let keep_vacant = move || {
            let mut fingerprint_of = observed.fingerprints();
            files.retain(|(_, copy)| fingerprint_of(&copy.path).is_none());
            Some(files).filter(|files| files.len() >= MIN_FILES && observed.supports_bulk())
        };
        let Some(files) = blocking(keep_vacant).await? else { return Ok(Vec::new()) };
        let begin = move |db: &Connection| {
            files.iter().try_for_each(|(goal, copy)| state::add_attempt(db, &goal.update.file, copy)).map(|()| files)
        };
        let with_size = |(goal, copy): NewFile| {
            let size_bytes = goal.update.size_bytes;
            (goal, (copy, size_bytes))
        };
        let (goals, copies): (Vec<_>, Vec<_>) = self.db.write(begin).await?.into_iter().map(with_size).unzip();
        let blob_dirs = self.exporter.desired.lock().blob_dirs();
        let create = move || dir.create_all(&copies, &blob_dirs).map(|fingerprints| (copies, fingerprints));
        let (copies, fingerprints) = blocking(create).await?.map_err(ExportError::Write)?;
        info!("[Export] exported {} files in one batch", copies.len());
        let is_done = !self.has_hook;
        let commit = move |db: &Connection| {
            for ((goal, (copy, _)), fingerprint) in goals.iter().zip(copies).zip(fingerprints) {
                let (version, publisher) = (goal.update.version, goal.publisher.clone());
                let record =
                    ExportRecord { version, publisher, is_done, copy: Some(copy), fingerprint: Some(fingerprint) };
                state::save(db, &goal.update.file, &record)?;
                state::clear_attempts(db, &goal.update.file)?;
            }
            Ok::<_, DbError>(if is_done { goals } else { Vec::new() })
        };
        Ok(self.db.write(commit).await?)
    }
}

/// Selects a small, public file that is exported under its own name.
fn plain_copy(goal: Goal) -> Option<NewFile> {
    let Target::Present(path) = &goal.target else { return None };
    let copy = FileCopy { path: path.clone(), content: goal.update.content?.to_string() };
    let is_small = goal.update.size_bytes <= MAX_FILE_BYTES;
    (is_small && !goal.is_confidential && path.rename_reason(&goal.update).is_none()).then_some((goal, copy))
}

/// Keeps the files of which neither the ID nor the path is on record.
fn unrecorded(db: &Connection, candidates: Vec<NewFile>) -> Result<Vec<NewFile>, DbError> {
    let mut files = Vec::new();
    for (goal, copy) in candidates {
        let recorded = state::load(db, &goal.update.file, Some(&copy.path))?;
        let is_unknown = recorded.record.is_none() && recorded.attempts.is_empty() && recorded.hashes.is_empty();
        if is_unknown && state::occupant(db, &copy.path, &goal.update.file)?.is_none() {
            files.push((goal, copy));
        }
    }
    Ok(files)
}
