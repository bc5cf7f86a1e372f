//! Deploys named files and directories atomically: unpack a release, check it, swap a symlink and reload.
//!
//! The [`Deployer`] observes one peer and selects the version that each name should have (`candidates`). One `worker`
//! per deployment makes `attempt`s until its `releases` directory has that version. Paths, owners and commands come only from the local
//! configuration.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::names::QualifiedName;
use grapevine_base::shutdown::Tasks;
use parking_lot::Mutex;
use shared::gossip::trust::Trust;
use shared::ids::FileId;
use shared::wire::deployment::Attributes;
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

use crate::deploy::candidates::Candidates;
use crate::deploy::worker::Worker;
use crate::results::ExportResults;

mod attempt;
mod candidates;
mod error;
mod releases;
mod worker;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deployment {
    pub name: QualifiedName,
    /// Absolute path of the symlink to the live release.
    pub path: PathBuf,
    /// Validates a release before it goes live.
    pub check: Option<Program>,
    /// Runs after a release has gone live.
    pub reload: Option<Program>,
    /// Time after which `check` or `reload` is killed.
    pub timeout: Duration,
    pub attributes: Attributes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    /// Absolute, so that it never resolves to a published file in the working directory.
    pub path: PathBuf,
    pub args: Vec<String>,
}

/// An observer that deploys one peer's files.
#[derive(Debug)]
pub struct Deployer {
    candidates: Mutex<Candidates>,
    changed: watch::Sender<()>,
    results: ExportResults,
}

impl Deployer {
    /// Starts the deployments, which run until `tasks` is cancelled. The caller registers the result as an observer.
    pub fn start(deployments: Vec<Deployment>, keep_free_bytes: Option<u64>, tasks: &Tasks) -> Arc<Self> {
        let candidates = Candidates::new(deployments.iter().map(|deployment| deployment.name.clone()).collect());
        let changed = watch::Sender::new(());
        let results = ExportResults::default();
        let deployer = Arc::new(Self { candidates: Mutex::new(candidates), changed, results });
        for (index, deployment) in deployments.into_iter().enumerate() {
            let worker = Worker::new(Arc::clone(&deployer), index, deployment, keep_free_bytes);
            tasks.spawn(worker.run(tasks.token().clone()));
        }
        deployer
    }

    /// Returns the handle through which the peer learns whether each deployment succeeded.
    pub fn results(&self) -> ExportResults {
        self.results.clone()
    }

    /// Returns the deployed names that no file has.
    pub fn unknown_names(&self) -> Vec<QualifiedName> {
        self.candidates.lock().unknown_names()
    }

    /// Returns whether `file` is not deployed because an older file has its name.
    pub fn is_shadowed(&self, file: &FileId) -> bool {
        self.candidates.lock().shadowed().any(|(update, _)| update.file == *file)
    }

    /// Applies a change, and wakes the workers if it concerns a deployed name.
    fn change(&self, change: impl FnOnce(&mut Candidates) -> bool) {
        if change(&mut self.candidates.lock()) {
            self.changed.send_replace(());
        }
    }

    /// Records a catalogue entry.
    #[doc(hidden)]
    pub fn merge(&self, update: &Arc<FileUpdate>) {
        self.change(|candidates| candidates.apply(update));
    }

    /// Records that `blob_dir` has the content of `update`.
    #[doc(hidden)]
    pub fn merge_stored(&self, update: &Arc<FileUpdate>, blob_dir: &Arc<Path>) {
        self.change(|candidates| candidates.stored(update, blob_dir));
    }

    #[doc(hidden)]
    pub fn merge_signed(&self, signed: &SignedUpdate) {
        self.change(|candidates| candidates.signed(signed));
    }

    #[doc(hidden)]
    pub fn set_trust(&self, trust: Trust) {
        self.candidates.lock().trust = trust;
        self.changed.send_replace(());
    }
}
