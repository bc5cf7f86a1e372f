//! Holds what connected machines report about staged rollouts, and sends them the server's requests.

use std::collections::BTreeMap;

use grapevine_control::wire::deploy_report::Content;
use grapevine_control::wire::rollout::Rollout;
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::trial::{Candidate, Order, Progress, RolloutId, TrialReport};
use shared::ids::{FileId, PeerId};
use shared::wire::roster::MachineSource;
use shared::wire::status::{MAX_DEPLOYMENTS, NameKey};
use shared::wire::update::FileUpdate;

use crate::machine::{Machine, Trials};
use crate::roster::Roster;
use crate::versions::key_of;

impl Trials {
    pub(super) fn record(&mut self, TrialReport { file, rollout, progress }: TrialReport) {
        let has_left = progress.has_left();
        self.granted.retain(|_, it| it.file != file || (Some(rollout), has_left) <= (it.rollout, false));
        let reports = &mut self.reports;
        if reports.len() >= MAX_DEPLOYMENTS && !reports.contains_key(&file) {
            // Only a name that has moved to another file can cause this, so the oldest rollout is over.
            let oldest = reports.iter().min_by_key(|(_, (rollout, _))| *rollout).map(|(file, _)| file.clone());
            reports.retain(|file, _| Some(file) != oldest.as_ref());
        }
        reports.insert(file, (rollout, progress));
    }
}

impl Roster {
    /// Returns the machines that deploy the name `key`, and may read its file.
    pub(crate) fn deploying(&self, key: NameKey, file: &FileId) -> impl Iterator<Item = (&PeerId, &Machine)> {
        let readers = self.index.readers(file);
        self.machines
            .iter()
            .filter(move |(_, it)| it.info.deployments.contains(&key) && it.exclusion(readers).is_none())
            .filter(move |(_, it)| !self.follows_rival(it, key))
    }

    /// Returns the names of the online machines that will take a candidate only when it is promoted. Omits the
    /// server's own peers, which either run no service or take part.
    pub(crate) fn unstaged(&self, update: &FileUpdate) -> Vec<String> {
        let owner = update.owner.as_ref();
        let is_unstaged = |machine: &&Machine| {
            let takes_part = machine.trials().is_some() && machine.deploys(owner, &update.name);
            let is_remote = machine.source != MachineSource::Local;
            is_remote
                && machine.is_online()
                && machine.info.stores_content
                && machine.selects(owner, &update.name)
                && machine.exclusion(self.index.readers(&update.file)).is_none()
                && !takes_part
        };
        self.machines.values().filter(is_unstaged).map(|machine| machine.name.clone()).collect()
    }

    /// Returns the rollouts that machines have not left and have not been told to leave.
    pub(crate) fn unended_trials(&self) -> BTreeMap<(FileId, RolloutId), Vec<PeerId>> {
        let mut unended: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, trials) in self.machines.iter().filter_map(|(id, machine)| Some((id, machine.trials()?))) {
            for (file, (rollout, progress)) in &trials.reports {
                if *progress != Progress::Ended && trials.sent.get(file) != Some(&(*rollout, None)) {
                    unended.entry((file.clone(), *rollout)).or_default().push(*id);
                }
            }
        }
        unended
    }

    /// Stops [`Self::unended_trials`] from returning a rollout for `machines`.
    pub(crate) fn ignore_trials(&mut self, file: &FileId, rollout: RolloutId, machines: &[PeerId]) {
        for id in machines {
            let open = self.machines.get_mut(id).and_then(|machine| machine.connection.as_mut());
            if let Some(trials) = open.and_then(|open| open.trials.as_mut()) {
                trials.sent.insert(file.clone(), (rollout, None));
            }
        }
    }

    /// Returns whether the overlay has the version whose readers may see a candidate and its hashes.
    pub(crate) fn knows_base(&self, Rollout { candidate, .. }: &Rollout) -> bool {
        self.index.latest(&candidate.update.file).is_some_and(|latest| latest.version >= candidate.base)
    }

    /// Sends every machine in a rollout its position, if that has changed.
    pub(crate) fn send_offers(&mut self, rollout: &Rollout, now_ms: u64) {
        let file = &rollout.candidate.update.file;
        for id in rollout.trials.keys() {
            let is_reader = |machine: &Machine| machine.exclusion(self.index.readers(file)).is_none();
            let may_know = self.knows_base(rollout) && self.machines.get(id).is_some_and(is_reader);
            let is_allowed = |request: &ToMachine| may_know || matches!(request, ToMachine::End(_));
            if let Some(request) = rollout.offer(id, now_ms).filter(is_allowed) {
                self.send_trial_request(*id, request);
            }
        }
    }

    /// Sends an offer or the end of a rollout, unless the machine has it already.
    pub(crate) fn send_trial_request(&mut self, machine: PeerId, request: ToMachine) {
        let Some(open) = self.machines.get_mut(&machine).and_then(|machine| machine.connection.as_mut()) else {
            return;
        };
        let (file, position) = match (&request, request.offer()) {
            (_, Some(offer)) => (offer.candidate.update.file.clone(), (offer.candidate.rollout, Some(offer.order))),
            (ToMachine::End(end), None) => (end.file.clone(), (end.rollout, None)),
            _ => return,
        };
        let granted = match request.offer() {
            Some(offer) if offer.order != Order::Prepare => {
                let Candidate { rollout, update, .. } = &offer.candidate;
                key_of(update).zip(Some(Content {
                    file: file.clone(),
                    version: update.version,
                    rollout: Some(*rollout),
                }))
            }
            _ => None,
        };
        let is_due = open.trials.as_ref().is_some_and(|trials| trials.sent.get(&file) != Some(&position));
        // If the queue is full, the next step sends it.
        if is_due
            && open.request(request)
            && let Some(trials) = &mut open.trials
        {
            trials.granted.extend(granted);
            trials.sent.insert(file, position);
        }
    }
}
