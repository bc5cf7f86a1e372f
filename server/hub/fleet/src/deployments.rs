//! Records the results of deployments in the catalogue, where retention and rollbacks use them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_control::notify::Finding;
use grapevine_control::notify::absence::Attendance;
use grapevine_control::wire::notification::Absent;
use grapevine_control::wire::record::Record;
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::rollout::Rollout;
use grapevine_storage::store::Store;
use grapevine_storage::store::deployments::DeploymentChanges;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::releases::Release;
use shared::ids::{FileId, PeerId, Version};
use tokio::time::sleep;
use tracing::debug;

use crate::{Fleet, Listed, Listing};

/// Minimum pause between commits, which batches the reports of many machines.
const RECORD_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Recorder {
    store: Store,
    /// Changes that have not been committed. They are kept after a failure.
    pending: DeploymentChanges,
}

impl Fleet {
    /// Loads the live versions from `store`, and records changes there until the fleet stops.
    pub async fn record_deployments_in(&self, store: Store) -> Result<(), StoreError> {
        let stored = store.live_releases().await?;
        self.update(|roster| roster.load_live(stored));
        let configurations = store.configurations().await?;
        self.0.roster.lock().load_configurations(configurations);

        *self.0.recorder.lock().await = Some(Recorder { store, pending: DeploymentChanges::default() });
        let fleet = self.clone();
        self.0.tasks.spawn(async move {
            while fleet.0.tasks.token().run_until_cancelled(sleep(RECORD_PAUSE)).await.is_some() {
                fleet.record_deployments().await;
            }
            fleet.record_deployments().await;
        });
        Ok(())
    }

    /// Commits the results that machines have reported so far. After a failure, a later call commits them.
    pub async fn record_deployments(&self) {
        let mut recorder = self.0.recorder.lock().await;
        let Some(Recorder { store, pending }) = &mut *recorder else { return };
        self.record_configurations(store).await;

        self.0.roster.lock().take_deployment_changes(pending);
        if pending.is_empty() {
            return;
        }
        match store.record_deployments(pending.clone()).await {
            Ok(()) => *pending = DeploymentChanges::default(),
            // The store reports outages and full disks.
            Err(error) => debug!("[Fleet] failed to record the results of deployments: {}", explain(&error)),
        }
    }

    async fn record_configurations(&self, store: &Store) {
        let unsaved = self.0.roster.lock().configurations.unsaved.clone();
        // The store reports outages and full disks, and the next call tries again.
        if !unsaved.is_empty() && store.add_configurations(unsaved.clone()).await.is_ok() {
            self.0.roster.lock().configurations.unsaved.retain(|name| !unsaved.contains(name));
        }
    }

    /// Makes the machines that deploy a version retry it, or repair their release. Until they respond, they count as
    /// in progress.
    pub fn request_retry(&self, file: &FileRecord) {
        self.update(|roster| roster.request_retry(file));
    }

    /// Tells the machines that have failed a candidate that `file` is a new push.
    pub fn pardon_trials(&self, file: &FileRecord) {
        self.0.roster.lock().pardon_trials(file);
    }

    /// Counts the machines that deploy a name by their state, and describes the `listed` ones. Its operation may be one of the
    /// current `orders`.
    pub fn release(&self, release: &Release, orders: &[Record], listed: Listed) -> Listing {
        self.0.roster.lock().release(release, orders, listed)
    }

    /// Returns the files whose deployments have changed since the previous call.
    pub fn take_changed_deployments(&self) -> BTreeSet<FileId> {
        self.0.roster.lock().take_changed_deployments()
    }

    pub fn findings(&self, latest: &FileRecord) -> Vec<Finding> {
        self.0.roster.lock().findings(latest)
    }

    pub fn attendance(&self, announced: &Absent) -> Attendance {
        self.0.roster.lock().attendance(announced)
    }

    /// Counts the machines that run each version of a file.
    pub fn running(&self, file: &FileId) -> BTreeMap<Version, u32> {
        self.0.roster.lock().running(file)
    }

    /// Returns the state of each machine to which a rollout matters.
    pub fn trial_states(&self, rollout: &Rollout) -> BTreeMap<PeerId, ReleaseState> {
        self.0.roster.lock().trial_states(rollout)
    }

    /// Counts those of `machines` that have been forgotten, or are held or may not read `file`.
    pub fn excused(&self, file: &FileId, machines: &[PeerId]) -> u32 {
        let roster = self.0.roster.lock();
        let deploying = roster.key_of_file(file).into_iter().flat_map(|key| roster.deploying(key, file));
        let counted = deploying.filter(|(id, machine)| machines.contains(id) && !machine.is_held()).count();
        u32::try_from(machines.len().saturating_sub(counted)).unwrap_or(u32::MAX)
    }
}
