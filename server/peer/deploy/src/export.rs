//! Exports replicated files to an ordinary directory and runs a hook for each new version, for example to reload a
//! service.
//!
//! Export is a reconciler. Peers feed the catalogue into `desired`. For each affected file, the `reconciler` loads what
//! was written before (`state`), observes the `directory`, and applies the actions that `plan` chooses. The `worker`
//! then runs the hook and retries failures. A periodic scan queues the files that have changed on disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_base::transfer_policy::TransferPolicy;
use grapevine_sqlite::DbError;
use grapevine_sqlite::connections::{open_read_only, quick_check};
use parking_lot::Mutex;
use shared::gossip::trust::Trust;
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::export::desired::Desired;
use crate::export::directory::WriteOptions;
use crate::export::reconciler::Reconciler;
use crate::export::worker::Worker;
use crate::hook::Hook;
use crate::results::ExportResults;

mod atomic_replace;
mod desired;
pub(crate) mod directory;
mod drift;
mod names;
mod plan;
mod reconciler;
mod scheduler;
mod state;
mod worker;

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

/// An observer that derives the desired state of the export directory from the catalogues of one or more peers.
#[derive(Debug, Default)]
pub struct Exporter {
    desired: Mutex<Desired>,
    changed: Notify,
    options: WriteOptions,
    results: ExportResults,
}

impl Exporter {
    /// Creates an exporter that applies the policy's filter and free space limit.
    pub fn new(policy: &TransferPolicy) -> Self {
        let desired = Mutex::new(Desired::new(policy.follow.clone()));
        let options = WriteOptions { keep_free_bytes: policy.keep_free_bytes, uses_links: false };
        Self { desired, options, ..Self::default() }
    }

    /// Sets whether exports are read-only hard links to the blobs, where the file system allows it.
    #[must_use]
    pub fn with_hard_links(mut self, uses_links: bool) -> Self {
        self.options.uses_links = uses_links;
        self
    }

    /// Returns the handle through which peers learn whether each export and hook succeeded.
    pub fn results(&self) -> ExportResults {
        self.results.clone()
    }

    /// Modifies the desired state and wakes the worker.
    fn change(&self, change: impl FnOnce(&mut Desired)) {
        change(&mut self.desired.lock());
        self.changed.notify_one();
    }

    /// Records catalogue entries, and the directory that has their blobs if they are stored.
    pub fn merge<'a>(&self, updates: impl IntoIterator<Item = &'a Arc<FileUpdate>>, blob_dir: Option<&Arc<Path>>) {
        self.change(|desired| updates.into_iter().for_each(|update| desired.merge(update, None, blob_dir)));
    }

    pub fn merge_signed(&self, signed: &SignedUpdate) {
        let publisher = Some(Arc::clone(&signed.signature.certificate));
        self.change(|desired| desired.merge(&signed.update, publisher, None));
    }

    /// Records whether the machine may read a confidential file, or with `None`, that the file is not confidential.
    pub fn set_confidential(&self, update: &FileUpdate, is_reader: Option<bool>) {
        self.change(|desired| desired.set_confidential(&update.file, is_reader));
    }

    pub fn set_trust(&self, trust: Trust) {
        self.desired.lock().trust = trust;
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
pub async fn start(
    config: ExportConfig,
    exporter: Arc<Exporter>,
    token: CancellationToken,
) -> Result<impl Future<Output = ()> + Send, ExportError> {
    exporter.results.set_directories(config.folder.iter().cloned().collect());
    let reconciler = Reconciler::open(&config, Arc::clone(&exporter)).await?;
    Ok(Worker::new(exporter, reconciler, config.program).run(token))
}
