//! Tracks the versions that machines run and the outcome of each version, and asks machines to retry.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::names::name_key;
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::deploy_status::{Details, LiveRelease, Outcome};
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::trial::Progress;
use grapevine_storage::store::deployments::{DeploymentChanges, VersionResults};
use grapevine_storage::store::metadata::FileRecord;
use shared::ids::{FileId, PeerId, Version};
use shared::wire::fleet::RolloutCounts;
use shared::wire::status::{FileReport, MAX_DEPLOYMENTS, NameKey, Phase, Revision};

use crate::delivery::Delivery;
use crate::machine::Machine;
use crate::roster::Roster;
use crate::standing::Fate;

/// The rows of the catalogue that are out of date.
#[derive(Debug, Default)]
pub(crate) struct Unrecorded {
    live: BTreeSet<(PeerId, FileId)>,
    outcomes: BTreeSet<(FileId, Version)>,
    /// The files whose deployments may be worth a notification.
    pub(super) changed: BTreeSet<FileId>,
}

impl Roster {
    /// Adopts the catalogue's live releases, except for machines that have reported theirs.
    pub(crate) fn load_live(&mut self, stored: Vec<(PeerId, LiveRelease)>) {
        for (id, LiveRelease { file, version }) in stored {
            match self.machines.get_mut(&id).filter(|machine| !machine.reports_details()) {
                Some(machine) => drop(machine.live.entry(file).or_default().insert(version)),
                None => drop(self.unrecorded.live.insert((id, file))),
            }
        }
    }

    pub(super) fn set_details(&mut self, peer: PeerId, Details { live, disks, zone }: Details) {
        let Some(machine) = self.machines.get_mut(&peer) else { return };
        machine.disks = disks;
        machine.zone = zone;
        let mut now: BTreeMap<FileId, BTreeSet<Version>> = BTreeMap::new();
        for LiveRelease { file, version } in live {
            now.entry(file).or_default().insert(version);
        }
        let before = std::mem::replace(&mut machine.live, now);
        machine.review_health();

        let files = before.keys().chain(machine.live.keys());
        for file in files.filter(|file| before.get(*file) != machine.live.get(*file)) {
            self.unrecorded.live.insert((peer, file.clone()));
            let versions = machine.live.get(file).into_iter().flatten();
            self.unrecorded.outcomes.extend(versions.map(|version| (file.clone(), *version)));
        }
    }

    /// Remembers the published names that a machine has deployed so far, and that are not among `deployed`.
    pub(super) fn note_removals(&mut self, peer: PeerId, deployed: &[NameKey]) {
        let before = self.machines.get(&peer).into_iter().flat_map(|machine| &machine.info.deployments);
        let latest = before.filter(|it| !deployed.contains(it)).filter_map(|it| self.index.latest(self.file_of(*it)?));
        let removed: Vec<_> = latest.map(|update| (update.file.clone(), update.version)).collect();

        let Some(machine) = self.machines.get_mut(&peer) else { return };
        for (file, version) in removed {
            if machine.removed.len() >= MAX_DEPLOYMENTS {
                machine.removed.pop_first();
            }
            machine.removed.insert(file, version);
        }
    }

    /// Returns whether no machine expects a version because its deployments have been removed. A machine must vouch for
    /// that, so that forgetting them all does not pass for a removal.
    pub(super) fn is_removed(&self, file: &FileRecord, counts: RolloutCounts) -> bool {
        counts.expected == 0
            && self.machines.values().any(|machine| machine.removed.get(&file.id) == Some(&file.version))
            && !self.machines.values().any(|machine| machine.deploys(Some(&file.owner), &file.name))
    }

    /// Notes a result for a deployed name. A version that is done is live, although the details that say so come later.
    pub(super) fn note_result(&mut self, peer: PeerId, FileReport { file, revision, phase, .. }: &FileReport) {
        let Some(machine) = self.machines.get_mut(&peer) else { return };
        if let Some(open) = &mut machine.connection {
            open.retrying.remove(file);
        }
        let Some(update) = self.index.latest(file).filter(|update| !update.deleted) else { return };
        if !machine.deploys(update.owner.as_ref(), &update.name) {
            return;
        }
        self.unrecorded.outcomes.insert((file.clone(), revision.version));
        let versions = BTreeSet::from([revision.version]);
        if *phase == Phase::Done && machine.live.insert(file.clone(), versions.clone()) != Some(versions) {
            self.unrecorded.live.insert((peer, file.clone()));
        }
    }

    /// Starts the outcome of a new version, and infers the live version of machines that have not reported one.
    pub(super) fn note_version(&mut self, file: &FileId, version: Version) {
        let Some(key) = self.key_of_file(file) else { return };
        let slots = self.index.slots(file);
        for (id, machine) in self.machines.iter_mut().filter(|(_, machine)| machine.info.deployments.contains(&key)) {
            self.unrecorded.outcomes.insert((file.clone(), version));
            let finished = machine.files.history(file, slots).find(|(_, phase)| *phase == Phase::Done);
            if let Some((revision, _)) =
                finished.filter(|_| !machine.reports_details() && !machine.live.contains_key(file))
            {
                machine.live.insert(file.clone(), BTreeSet::from([revision.version]));
                self.unrecorded.live.insert((*id, file.clone()));
                self.unrecorded.outcomes.insert((file.clone(), revision.version));
            }
        }
    }

    /// Updates the outcomes that a machine has not finished, after it has disconnected or its hold has changed.
    pub(super) fn note_outcomes_of(&mut self, peer: PeerId) {
        let Some(machine) = self.machines.get(&peer) else { return };
        let done = machine.files.by_phase().find(|(phase, _)| *phase == Phase::Done);
        let named = machine.info.deployments.iter().flat_map(|key| self.index.named(*key));
        let unfinished = named.filter(|position| done.is_none_or(|(_, done)| !done.contains(*position)));
        let updates = unfinished.filter_map(|position| self.index.latest_at(position));
        self.unrecorded.outcomes.extend(updates.map(|update| (update.file.clone(), update.version)));
    }

    pub(super) fn note_outcome(&mut self, file: &FileId, version: Version) {
        self.unrecorded.outcomes.insert((file.clone(), version));
    }

    pub(super) fn note_forgotten(&mut self, peer: PeerId, machine: &Machine) {
        self.unrecorded.live.extend(machine.live.keys().map(|file| (peer, file.clone())));
    }

    /// Adds everything that changed since the previous call to `changes`.
    pub(crate) fn take_deployment_changes(&mut self, changes: &mut DeploymentChanges) {
        let live = std::mem::take(&mut self.unrecorded.live);
        let outcomes = std::mem::take(&mut self.unrecorded.outcomes);
        self.unrecorded.changed.extend(outcomes.iter().map(|(file, _)| file.clone()));
        for (id, file) in live {
            let versions = self.machines.get(&id).and_then(|machine| machine.live.get(&file)).cloned();
            changes.live.insert((id, file), versions.unwrap_or_default());
        }
        for (file, version) in outcomes {
            changes.outcomes.extend(self.outcome(&file, version).map(|outcome| ((file, version), outcome)));
        }
    }

    fn outcome(&self, file: &FileId, version: Version) -> Option<VersionResults> {
        let latest = self.index.latest(file).filter(|update| !update.deleted)?;
        let slot = self.index.slots(file).iter().rfind(|slot| slot.revision.version == version)?;
        let delivery = Delivery { revision: slot.revision, ..self.delivery_of_update(latest) };
        let mut outcome = Outcome::default();
        let mut failed = Vec::new();
        let mut unhealthy = Vec::new();
        for (id, machine) in self.machines.iter().filter(|(_, machine)| delivery.is_deployed_by(machine)) {
            match delivery.standing(machine).fate {
                Some(Fate::WentLive) => outcome.live += 1,
                Some(Fate::Relapsed) => unhealthy.push(*id),
                Some(Fate::Failed) => failed.push(*id),
                Some(Fate::Offline) => outcome.offline += 1,
                None => {}
            }
        }

        [outcome.failed, outcome.unhealthy] =
            [&failed, &unhealthy].map(|it| u32::try_from(it.len()).unwrap_or(u32::MAX));
        outcome.live += outcome.unhealthy;
        Some(VersionResults { outcome, failed, unhealthy })
    }

    /// Counts the machines that run each version of a file. One that runs a candidate runs none.
    pub(crate) fn running(&self, file: &FileId) -> BTreeMap<Version, u32> {
        let mut running = BTreeMap::new();
        let key = self.key_of_file(file);
        for machine in self.machines.values() {
            let record = key.and_then(|key| machine.records.get(&key));
            if record.and_then(DeploymentReport::candidate).is_none() {
                for version in machine.live.get(file).into_iter().flatten() {
                    *running.entry(*version).or_default() += 1;
                }
            }
        }
        running
    }

    /// Lets the machines on which a candidate has failed try a version that was pushed instead of promoted, in case it
    /// has the same content.
    pub(crate) fn pardon_trials(&self, record: &FileRecord) {
        let has_failed = |machine: &&Machine| {
            matches!(machine.trials().and_then(|trials| trials.reports.get(&record.id)), Some((_, Progress::Failed(_))))
        };
        for open in self.machines.values().filter(has_failed).filter_map(|machine| machine.connection.as_ref()) {
            open.request(ToMachine::Retry { file: record.id.clone(), revision: self.index.revision(record) });
        }
    }

    /// Asks the machines that have a result for a version to deploy it again if it failed or has drifted.
    pub(crate) fn request_retry(&mut self, record: &FileRecord) {
        let revision = self.index.revision(record);
        let Some(position) = self.index.position(&record.id, revision) else { return };
        let key = name_key(&record.owner, &record.name);
        for (id, machine) in self.machines.iter_mut().filter(|(_, machine)| machine.info.deployments.contains(&key)) {
            // A machine that runs the version may be repairing its blob.
            let has_result = matches!(machine.files.phase(position), Some(Phase::Done | Phase::ExportFailed))
                || machine.live.get(&record.id).is_some_and(|live| live.contains(&record.version));
            if has_result && machine.request_retry(&record.id, revision) {
                self.stale.insert(*id);
            }
        }
    }

    /// Asks one machine to try the latest versions again that have failed there.
    pub(crate) fn retry_failures(&mut self, id: PeerId) {
        self.refresh_standings();
        let Some(machine) = self.machines.get_mut(&id) else { return };
        for latest in machine.standings.failed.clone().into_iter().filter_map(|position| self.index.latest_at(position))
        {
            if machine.deploys(latest.owner.as_ref(), &latest.name)
                && machine.request_retry(&latest.file, Revision::of(latest))
            {
                self.stale.insert(id);
            }
        }
    }
}

impl Machine {
    /// Returns `false` if the machine is offline or its queue is full. It then keeps its present result.
    fn request_retry(&mut self, file: &FileId, revision: Revision) -> bool {
        let Some(open) = &mut self.connection else { return false };
        let is_sent = open.request(ToMachine::Retry { file: file.clone(), revision });
        open.retrying.extend(is_sent.then(|| file.clone()));
        is_sent
    }
}
