//! Finds the machines that deploy a name, whether or not it has been published.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::operation::OperationMachine;
use grapevine_storage::store::operations::Deployer;
use shared::format::printable;
use shared::ids::{FileId, PeerId};
use shared::wire::status::NameKey;

use crate::Fleet;
use crate::machine::Machine;

impl Machine {
    pub(crate) fn as_deployer(&self, id: PeerId) -> Deployer {
        let machine = OperationMachine { id, name: printable(&self.name) };
        Deployer { machine, deployments: self.info.deployments.clone() }
    }
}

impl Fleet {
    /// Returns the machines whose last known configuration deploys `name`.
    pub fn deployers(&self, name: &QualifiedName) -> BTreeSet<PeerId> {
        let key = name.key();
        let roster = self.0.roster.lock();
        let deployers = roster.machines().iter().filter(|(_, machine)| machine.info.deployments.contains(&key));
        deployers.map(|(id, _)| *id).collect()
    }

    /// Tells the dashboards that the status of `name` has changed without a report from a machine.
    pub fn announce_change(&self, name: &QualifiedName) {
        let roster = self.0.roster.lock();
        roster.file_of(name.key()).inspect(|file| roster.announce_progress(file));
    }

    /// Returns the names of the [`Self::deployers`].
    pub fn deployer_names(&self, name: &QualifiedName) -> Vec<String> {
        let deployers = self.deployers(name);
        let roster = self.0.roster.lock();
        deployers.iter().filter_map(|id| roster.machines().get(id)).map(|machine| machine.name.clone()).collect()
    }

    pub fn is_deployed(&self, name: NameKey) -> bool {
        self.0.roster.lock().machines().values().any(|machine| machine.info.deployments.contains(&name))
    }

    /// Returns whether a machine's deployments may be waiting for what their configuration names.
    pub fn is_misconfigured(&self, id: &PeerId) -> bool {
        self.0.roster.lock().machines().get(id).is_some_and(|it| it.has_condition(ConditionCode::ConfigInvalid))
    }

    /// Returns a machine's name and the reason, if its downloads do not advance.
    pub fn stall(&self, id: &PeerId) -> Option<String> {
        let roster = self.0.roster.lock();
        let machine = roster.machines().get(id)?;
        Some(printable(&format!("{}: {}", machine.name, machine.unreachable_source()?)))
    }

    /// Returns whether a machine has stopped and is not expected to return.
    pub fn has_departed(&self, id: &PeerId) -> bool {
        self.0.roster.lock().machines().get(id).is_some_and(|it| it.facts().has_departed)
    }

    /// Returns the machines whose next release of `file` waits for another name, each with that name.
    pub fn awaited(&self, file: &FileId) -> BTreeMap<PeerId, String> {
        let roster = self.0.roster.lock();
        let Some(key) = roster.key_of_file(file) else { return BTreeMap::new() };
        let machines = roster.machines().iter().filter(|(_, machine)| machine.is_online());
        machines
            .filter_map(|(id, machine)| Some((*id, printable(machine.records.get(&key)?.awaited.as_ref()?))))
            .collect()
    }
}
