//! Projects the machines' states for notifications.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::names::{QualifiedName, name_key};
use grapevine_control::notify::Finding;
use grapevine_control::notify::absence::Attendance;
use grapevine_storage::store::metadata::FileRecord;
use shared::ids::FileId;
use shared::wire::fleet::MachineState;

use crate::LegacyProbes;
use crate::machine::Machine;
use crate::roster::Roster;

impl Roster {
    pub(crate) fn take_changed_deployments(&mut self) -> BTreeSet<FileId> {
        std::mem::take(&mut self.unrecorded.changed)
    }

    /// Describes the published names that are deployed only by machines that are not online, and the `announced` ones.
    pub(crate) fn attendance(&mut self, announced: &BTreeSet<String>) -> BTreeMap<String, Attendance> {
        self.refresh_names();
        // A run of `peer --once` is meant to end.
        let is_expected = |it: &&Machine| {
            let has_finished = it.state == MachineState::Stopped && it.info.ephemeral;
            it.is_online() || !(it.is_held() || has_finished || it.facts().has_departed)
        };
        let names_of = |is_online: bool| {
            let machines = self.machines.values().filter(is_expected).filter(move |it| it.is_online() == is_online);
            machines.flat_map(|it| it.info.deployments.iter().copied())
        };
        let mut keys: BTreeSet<_> = names_of(false).collect();
        for key in names_of(true) {
            if keys.is_empty() {
                break;
            }
            keys.remove(&key);
        }
        keys.extend(announced.iter().filter_map(|name| Some(name.parse::<QualifiedName>().ok()?.key())));
        let describe = |key| {
            let update = self.index.latest(self.file_of(key)?)?;
            let machines = |is_online: bool| {
                let all = self.deploying(key, &update.file).map(|(_, it)| it).filter(is_expected);
                all.filter(|it| it.is_online() == is_online).map(|it| it.name.clone()).collect()
            };
            let attendance = Attendance { version: update.version, online: machines(true), offline: machines(false) };
            Some((format!("{}/{}", update.owner.as_ref()?, update.name), attendance))
        };
        keys.into_iter().filter_map(describe).collect()
    }

    pub(crate) fn findings(&mut self, latest: &FileRecord) -> Vec<Finding> {
        self.refresh_names();
        let legacy = LegacyProbes::default();
        let delivery = self.delivery_of(latest, latest.version, &legacy);
        let key = name_key(&latest.owner, &latest.name);
        let deploying = self.machines.iter().filter(|(_, it)| it.info.deployments.contains(&key) && !it.is_held());
        deploying
            .filter_map(|(id, machine)| delivery.finding(id, machine, |name| self.file_of(name).is_some()))
            .collect()
    }
}
