//! Keeps each machine's record of what it runs, and announces its changes.

use grapevine_control::output::health_without_output;
use grapevine_control::wire::deploy_report::{Activity, Content, DeploymentReport, Health};
use shared::ids::{FileId, PeerId};
use shared::wire::release_event::ReleaseEvent;
use shared::wire::status::NameKey;

use crate::roster::Roster;

impl Roster {
    /// Adds the machines that a stored roster has brought back to the `stored` fleet configurations.
    pub(crate) fn load_configurations(&mut self, stored: Vec<NameKey>) {
        self.configurations.load(stored);
        for record in self.machines.values().flat_map(|machine| machine.records.values()) {
            self.configurations.note(record);
        }
    }

    pub(super) fn set_record(&mut self, peer: PeerId, record: DeploymentReport) {
        let Some(machine) = self.machines.get_mut(&peer).filter(|it| it.info.deployments.contains(&record.name)) else {
            return;
        };
        self.configurations.note(&record);
        if !machine.set_record(&record) {
            return;
        }
        let was_unrecovered = machine.unrecovered.get(&record.name).copied();
        machine.note_health(&record);
        let has_new_result = machine.unrecovered.get(&record.name).copied() != was_unrecovered;
        let error = record.health.reason().as_deref().map(health_without_output);
        let has_turned = match record.health {
            Health::Passed => machine.unhealthy.remove(&record.name),
            Health::Unknown => false,
            Health::Unhealthy(_) | Health::ReloadFailed(_) => machine.unhealthy.insert(record.name),
        };
        // One of them may now have to speak for the service's health.
        let siblings = machine.records.values().filter(|other| has_turned && other.is_grouped_with(&record));
        self.unrecorded.changed.extend(siblings.filter_map(|other| Some(other.runs.as_ref()?.file.clone())));
        self.files_changed = true;
        self.mark_changed(peer);
        let Some(Content { file, version, .. }) = record.runs else { return };
        self.unrecorded.changed.insert(file.clone());
        if has_new_result {
            self.note_outcome(&file, version);
        }
        let event = if has_turned { ReleaseEvent::Health { peer, error } } else { ReleaseEvent::Progress };
        self.hub.emit_release(file, version, event);
    }

    /// Tells the dashboards that the deployments of a file have changed.
    pub(crate) fn announce_progress(&self, file: &FileId) {
        if let Some(latest) = self.index.latest(file) {
            self.hub.emit_release(file.clone(), latest.version, ReleaseEvent::Progress);
        }
    }

    /// A machine that disconnects with a grant may have begun its trial without reporting that.
    pub(super) fn presume_trials(&mut self, peer: PeerId) {
        let granted = self.machines.get(&peer).and_then(|it| it.trials()).map(|trials| trials.granted.clone());
        for (name, candidate) in granted.unwrap_or_default() {
            let known = self.machines.get(&peer).and_then(|machine| machine.records.get(&name)?.runs.as_ref());
            if known.is_none_or(|runs| runs.version < candidate.version) {
                let last = self.machines.get(&peer).and_then(|machine| machine.records.get(&name));
                let mut record = DeploymentReport::new(name, Some(candidate), Health::Unknown);
                record.activity = Activity::Activating;
                if let Some(DeploymentReport { hold, definitions, memberships, .. }) = last.cloned() {
                    record = DeploymentReport { hold, definitions, memberships, ..record };
                }
                self.set_record(peer, record);
            }
        }
    }
}
