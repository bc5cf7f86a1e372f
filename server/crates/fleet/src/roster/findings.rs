//! Projects the machines' states for notifications.

use std::collections::BTreeSet;

use grapevine_base::names::name_key;
use grapevine_control::notify::Finding;
use grapevine_storage::store::metadata::FileRecord;
use shared::ids::FileId;

use crate::LegacyProbes;
use crate::roster::Roster;

impl Roster {
    pub(crate) fn take_changed_deployments(&mut self) -> BTreeSet<FileId> {
        std::mem::take(&mut self.unrecorded.changed)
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
