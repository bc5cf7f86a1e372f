//! Passes the outcome of each export and deployment to the peers that report it.

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use grapevine_base::transfer_policy::Follow;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::deploy_status::LiveRelease;
use grapevine_control::wire::slot::SlotReport;
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use parking_lot::Mutex;
use shared::ids::{FileId, PeerId};
use shared::wire::status::Revision;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

/// Passes an exporter's or a deployer's results to the peers that share it. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct ExportResults(Arc<Mutex<State>>);

/// Receives results in order. Callbacks run under a lock and must not block.
pub trait Subscriber: Debug + Send + Sync {
    fn exported(&self, update: &FileUpdate, result: Result<(), &str>);
    fn deployed(&self, update: &FileUpdate, result: Result<(), &str>);
    /// The deployment of a version has started again if it had failed, or in any case if it `is_repair`.
    fn retrying(&self, update: &FileUpdate, is_repair: bool);
    fn set_summary(&self, summary: Arc<Summary>);
    /// [`ExportResults::trial_reports`] has a new result.
    fn trials_changed(&self);
    /// Raises the `ExportDrift` condition, or clears it if `detail` is `None`.
    fn set_drift(&self, detail: Option<String>);
}

/// Acts on the requests of servers.
pub trait Requests: Debug + Send + Sync {
    /// Retries a version and repairs its drift. Returns whether a result will follow.
    fn retry(&self, file: &FileId, revision: Revision) -> bool;
    /// Applies a request about a rollout, a turn or a hold.
    fn obey(&self, server: PeerId, request: ToMachine);
}

/// The state of all deployments.
#[derive(Debug, Default)]
pub struct Summary {
    /// `None` until the state of every deployment has been read.
    pub live: Option<Vec<LiveRelease>>,
    pub conditions: Vec<(ConditionCode, String)>,
    /// One for each name whose deployments have all been read.
    pub records: Vec<DeploymentReport>,
    pub slots: Arc<SlotReport>,
}

#[derive(Debug, Default)]
struct State {
    subscribers: Vec<Weak<dyn Subscriber>>,
    /// Detail of the `ExportDrift` condition, kept for peers that start later.
    drift: Option<String>,
    summary: Option<Arc<Summary>>,
    trials: Vec<ToServer>,
    candidates: watch::Sender<Vec<Arc<FileUpdate>>>,
    selection: watch::Sender<Option<Follow>>,
    /// The export directory, or the releases' directory of each deployment.
    directories: Vec<PathBuf>,
    deployer: Option<Weak<dyn Requests>>,
}

impl ExportResults {
    /// Sends results to `subscriber` until it is dropped.
    pub fn subscribe(&self, subscriber: &Arc<impl Subscriber + 'static>) {
        let mut state = self.0.lock();
        subscriber.set_drift(state.drift.clone());
        if let Some(summary) = &state.summary {
            subscriber.set_summary(Arc::clone(summary));
        }
        state.subscribers.retain(|known| known.strong_count() > 0);
        let subscriber = Arc::downgrade(subscriber);
        state.subscribers.push(subscriber);
    }

    /// Returns the directories that the exporter or the deployer writes to.
    pub fn directories(&self) -> Vec<PathBuf> {
        self.0.lock().directories.clone()
    }

    /// Returns the deployer, if these are its results and it is running.
    pub fn deployer(&self) -> Option<Arc<dyn Requests>> {
        self.0.lock().deployer.as_ref()?.upgrade()
    }

    /// Returns what servers must know about this machine's part in staged rollouts.
    pub fn trial_reports(&self) -> Vec<ToServer> {
        self.0.lock().trials.clone()
    }

    /// Watches the candidates that the deployer wants.
    pub fn candidates(&self) -> watch::Receiver<Vec<Arc<FileUpdate>>> {
        self.0.lock().candidates.subscribe()
    }

    /// Watches the download filter, which is `None` until the deployed names have changed.
    pub fn selection(&self) -> watch::Receiver<Option<Follow>> {
        self.0.lock().selection.subscribe()
    }

    pub(crate) fn set_selection(&self, selection: Follow) {
        self.0.lock().selection.send_replace(Some(selection));
    }

    pub(crate) fn set_candidates(&self, candidates: Vec<Arc<FileUpdate>>) {
        self.0.lock().candidates.send_if_modified(|known| std::mem::replace(known, candidates) != *known);
    }

    pub(crate) fn set_trials(&self, trials: Vec<ToServer>) {
        let mut state = self.0.lock();
        if state.trials != trials {
            state.trials = trials;
            state.subscribers().for_each(|subscriber| subscriber.trials_changed());
        }
    }

    pub(crate) fn set_deployer(&self, deployer: &Arc<impl Requests + 'static>) {
        let deployer = Arc::downgrade(deployer);
        self.0.lock().deployer = Some(deployer);
    }

    pub(crate) fn set_directories(&self, directories: Vec<PathBuf>) {
        self.0.lock().directories = directories;
    }

    pub(crate) fn set_summary(&self, summary: Summary) {
        let summary = Arc::new(summary);
        let mut state = self.0.lock();
        state.subscribers().for_each(|subscriber| subscriber.set_summary(Arc::clone(&summary)));
        state.summary = Some(summary);
    }

    pub(crate) fn publish_retry(&self, update: &FileUpdate, is_repair: bool) {
        self.0.lock().subscribers().for_each(|subscriber| subscriber.retrying(update, is_repair));
    }

    pub(crate) fn publish(&self, update: &FileUpdate, result: Result<(), &str>) {
        self.0.lock().subscribers().for_each(|subscriber| subscriber.exported(update, result));
    }

    pub(crate) fn publish_deployment(&self, update: &FileUpdate, result: Result<(), &str>) {
        self.0.lock().subscribers().for_each(|subscriber| subscriber.deployed(update, result));
    }

    pub(crate) fn set_drift(&self, detail: Option<String>) {
        let mut state = self.0.lock();
        state.subscribers().for_each(|subscriber| subscriber.set_drift(detail.clone()));
        state.drift = detail;
    }
}

impl State {
    fn subscribers(&self) -> impl Iterator<Item = Arc<dyn Subscriber>> {
        self.subscribers.iter().filter_map(Weak::upgrade)
    }
}
