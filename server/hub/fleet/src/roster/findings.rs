//! Projects the machines' states for notifications.

use std::collections::BTreeSet;

use grapevine_base::names::QualifiedName;
use grapevine_control::notify::Finding;
use grapevine_control::notify::absence::{Attendance, Attendee, Contact};
use grapevine_control::wire::notification::Absent;
use grapevine_storage::store::metadata::FileRecord;
use shared::ids::FileId;
use shared::wire::fleet::MachineState;

use crate::machine::Machine;
use crate::roster::Roster;

impl Machine {
    fn attendance(&self) -> Contact {
        // A run of `peer --once` is meant to end.
        let has_finished = self.state == MachineState::Stopped && self.info.ephemeral;
        if self.is_online() {
            Contact::Online
        } else if self.is_held() || self.is_draining() || has_finished || self.facts().has_departed {
            Contact::Excused
        } else {
            Contact::Offline
        }
    }
}

impl Roster {
    pub(crate) fn take_changed_deployments(&mut self) -> BTreeSet<FileId> {
        std::mem::take(&mut self.unrecorded.changed)
    }

    pub(crate) fn attendance(&mut self, announced: &Absent) -> Attendance {
        self.refresh_names();
        let is_notable = |id, contact| contact == Contact::Offline || announced.machines.contains(id);
        let notable = self.machines.iter().filter(|(id, machine)| is_notable(*id, machine.attendance()));
        let mut keys: BTreeSet<_> = notable.flat_map(|(_, it)| it.info.deployments.iter().copied()).collect();
        keys.extend(announced.names.iter().filter_map(|name| Some(name.parse::<QualifiedName>().ok()?.key())));

        let mut found = Attendance::default();
        for key in keys {
            let Some(update) = self.file_of(key).and_then(|file| self.index.latest(file)) else { continue };
            let Some(owner) = &update.owner else { continue };
            let name = format!("{owner}/{}", update.name);
            let is_announced = announced.names.contains(&name);

            let mut best = Contact::Excused;
            for (id, machine) in self.deploying(key, &update.file) {
                let contact = machine.attendance();
                best = best.min(contact);
                if is_announced || is_notable(id, contact) {
                    let attendee = || Attendee { name: machine.name.clone(), contact, deploys: BTreeSet::new() };
                    found.machines.entry(*id).or_insert_with(attendee).deploys.insert(name.clone());
                }
            }
            found.names.insert(name, (update.version, best));
        }
        found
    }

    pub(crate) fn findings(&mut self, latest: &FileRecord) -> Vec<Finding> {
        self.refresh_names();
        let delivery = self.delivery_of(latest, latest.version);

        let deploying = self.machines.iter().filter(|(_, machine)| delivery.is_deployed_by(machine));
        deploying
            .filter_map(|(id, machine)| delivery.finding(id, machine, |name| self.file_of(name).is_some()))
            .collect()
    }
}
