//! The driver's access to the roster and the database, which the simulation replaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grapevine_control::rollout::gate::Ledger;
use grapevine_control::wire::rollout::{Pulse, Rollout};
use grapevine_control::wire::turn::PolicyRecord;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::turns::Agenda;
use shared::ids::{FileId, PeerId, Version};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

use crate::Fleet;
use crate::roster::Roster;

/// [`Store`] describes the operations on the database.
pub(crate) trait Backend {
    fn roster<T>(&self, access: impl FnOnce(&mut Roster) -> T) -> T;
    /// Makes the origin peer serve these candidates, and no others.
    fn serve(&self, candidates: Vec<Arc<FileUpdate>>);
    async fn agenda(&self) -> Result<Agenda, StoreError>;
    async fn recover_policies(&self, newer: BTreeSet<PolicyRecord>) -> Result<bool, StoreError>;
    /// Stores the end of a hold, whose mark tells the machine that it has lost its slots.
    async fn revoke(&self, machine: PeerId) -> Result<(), StoreError>;
    async fn renew_pulse(&self, awake_since: Instant) -> Result<Pulse, StoreError>;
    async fn latest_versions(&self, files: &[FileId]) -> Result<BTreeMap<FileId, Version>, StoreError>;
    async fn rollout(&self, file: FileId) -> Result<Option<Rollout>, StoreError>;
    async fn change<T: Send + 'static>(
        &self,
        files: BTreeSet<FileId>,
        change: impl FnOnce(&mut Ledger, u64) -> T + Send + 'static,
    ) -> Result<(Ledger, T), StoreError>;
}

pub(crate) struct Server {
    pub(super) fleet: Fleet,
    pub(super) store: Store,
}

impl Backend for Server {
    fn roster<T>(&self, access: impl FnOnce(&mut Roster) -> T) -> T {
        self.fleet.update(access)
    }

    fn serve(&self, candidates: Vec<Arc<FileUpdate>>) {
        self.fleet.0.candidates.send_if_modified(|known| std::mem::replace(known, candidates) != *known);
    }

    async fn agenda(&self) -> Result<Agenda, StoreError> {
        self.store.agenda().await
    }

    async fn recover_policies(&self, newer: BTreeSet<PolicyRecord>) -> Result<bool, StoreError> {
        self.store.recover_policies(newer).await
    }

    async fn revoke(&self, machine: PeerId) -> Result<(), StoreError> {
        self.store.revoke_slots(machine).await
    }

    async fn renew_pulse(&self, awake_since: Instant) -> Result<Pulse, StoreError> {
        self.store.renew_pulse(awake_since.into_std()).await
    }

    async fn latest_versions(&self, files: &[FileId]) -> Result<BTreeMap<FileId, Version>, StoreError> {
        self.store.latest_versions(files).await
    }

    async fn rollout(&self, file: FileId) -> Result<Option<Rollout>, StoreError> {
        self.store.staged_rollout(file).await
    }

    async fn change<T: Send + 'static>(
        &self,
        files: BTreeSet<FileId>,
        change: impl FnOnce(&mut Ledger, u64) -> T + Send + 'static,
    ) -> Result<(Ledger, T), StoreError> {
        self.store.change_ledger(files, change).await
    }
}
