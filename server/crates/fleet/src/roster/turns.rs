//! Tells machines about policies, turns and holds, and finds those that wait for a turn.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_base::timers::scaled;
use grapevine_control::rollout::turns::{Coordination, REMINDER_MS, fallback_delay_ms};
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::turn::{Hold, Need, PolicyRecord, TurnOrder, Turns};
use shared::format::printable;
use shared::ids::{FileId, PeerId};
use shared::wire::release_event::ReleaseEvent;
use shared::wire::status::NameKey;
use tokio::time::Instant;

use crate::machine::Machine;
use crate::roster::Roster;
use crate::versions::key_of;

impl Machine {
    fn is_waiting(&self, name: &NameKey) -> bool {
        self.records.get(name).is_some_and(|record| record.claim.need == Need::Wanted)
    }

    /// Sends an order that the machine lacks, and repeats it now and then while the machine waits.
    fn tell(&mut self, order: TurnOrder) {
        let is_waiting = self.is_waiting(&order.name);
        let is_due = |(told, at): &(TurnOrder, Instant)| {
            (told.delay_ms != order.delay_ms || told.granted < order.granted)
                || (is_waiting && at.elapsed() >= scaled(Duration::from_millis(REMINDER_MS)))
        };
        if !self.is_old()
            && self.trials().is_some_and(|trials| trials.told.get(&order.name).is_none_or(is_due))
            && let Some(open) = self.connection.as_mut().filter(|open| open.request(ToMachine::Turn(order)))
            && let Some(trials) = &mut open.trials
        {
            trials.told.insert(order.name, (order, Instant::now()));
        }
    }
}

impl Roster {
    pub(crate) fn key_of_file(&self, file: &FileId) -> Option<NameKey> {
        key_of(self.index.latest(file).filter(|update| !update.deleted)?)
    }

    /// Tells the machines which of their names have a policy. Returns the files that have a claim, with or without one.
    pub(crate) fn announce_policies(&mut self, files: &BTreeMap<FileId, Coordination>) -> BTreeSet<FileId> {
        let paced = files.iter().filter(|(_, coordination)| coordination.policy.is_some());
        let paced: BTreeMap<_, _> = paced.filter_map(|(file, _)| Some((self.key_of_file(file)?, file))).collect();
        let mut claimed = BTreeSet::new();
        for (id, machine) in self.machines.iter_mut().filter(|(_, machine)| machine.trials().is_some()) {
            let delay_ms = Some(fallback_delay_ms(id, false));
            let told = machine.trials().map(|trials| &trials.told);
            // `answer_claims` tells a machine that waits.
            let is_news = |name: &&NameKey| {
                told.and_then(|told| told.get(*name)?.0.delay_ms) != delay_ms && !machine.is_waiting(name)
            };
            let news: Vec<_> =
                machine.info.deployments.iter().filter(|it| paced.contains_key(it)).filter(is_news).copied().collect();
            for name in news {
                machine.tell(TurnOrder { name, delay_ms, granted: 0 });
            }
            let file = |record: &DeploymentReport| {
                paced.get(&record.name).copied().or(record.runs.as_ref().map(|runs| &runs.file)).cloned()
            };
            claimed.extend(machine.records.values().filter(|record| record.claim.need >= Need::Taken).filter_map(file));
        }
        claimed
    }

    /// Sends the machines the `stored` records that they lack. Returns those of theirs that are newer.
    pub(crate) fn exchange_policies(&mut self, stored: &BTreeMap<FileId, PolicyRecord>) -> BTreeSet<PolicyRecord> {
        let named: BTreeMap<_, _> = stored.values().filter_map(|it| Some((self.key_of_file(&it.file)?, it))).collect();
        for machine in self.machines.values_mut().filter(|machine| !machine.is_old()) {
            for (name, record) in machine.info.deployments.iter().filter_map(|name| named.get_key_value(name)) {
                if let Some(open) = &mut machine.connection
                    && open.trials.as_ref().is_some_and(|trials| trials.told_policies.get(name) < Some(&record.at_ms))
                    && open.request(ToMachine::Policy(*name, Box::new((*record).clone())))
                    && let Some(trials) = &mut open.trials
                {
                    trials.told_policies.insert(*name, record.at_ms);
                }
            }
        }
        let reported = self.machines.values().flat_map(|it| it.records.values()).filter_map(|it| it.policy.as_deref());
        let is_newer = |record: &&PolicyRecord| stored.get(&record.file).is_none_or(|it| it.at_ms < record.at_ms);
        reported.filter(is_newer).filter(|record| self.key_of_file(&record.file).is_some()).cloned().collect()
    }

    /// Answers the machines that ask for a turn to change `file`. Without `turns`, it has no policy.
    pub(crate) fn answer_claims(&mut self, file: &FileId, key: Option<NameKey>, turns: Option<&Turns>) {
        let is_halted = key.is_some_and(|key| self.halting(key, file).is_some());
        for (id, machine) in &mut self.machines {
            let is_about = |record: &&DeploymentReport| match key {
                Some(key) if turns.is_some() => record.name == key,
                Some(_) | None => record.runs.as_ref().is_some_and(|runs| runs.file == *file),
            };
            if let Some(record) = machine.records.values().filter(is_about).find(|it| it.claim.need == Need::Wanted) {
                let granted = turns.map_or(0, |turns| turns.granted(id));
                machine.tell(TurnOrder {
                    name: record.name,
                    delay_ms: turns.map(|_| fallback_delay_ms(id, is_halted)),
                    granted,
                });
            }
        }
    }

    /// Returns the machine in whose turn a file's latest version has failed.
    pub(crate) fn halting(&self, key: NameKey, file: &FileId) -> Option<&Machine> {
        let latest = self.index.latest(file)?.version;
        let has_failed = |record: &DeploymentReport| matches!(record.claim.need, Need::Failed(it) if it >= latest);
        let mut machines = self.deploying(key, file).map(|(_, machine)| machine);
        machines.find(|machine| machine.records.get(&key).is_some_and(has_failed) && !machine.is_held())
    }

    /// Explains why the machines that wait for a turn get none, if there are any.
    pub(crate) fn halt(&self, file: &FileId) -> Option<String> {
        let key = self.key_of_file(file)?;
        let failed = &self.halting(key, file)?.name;
        let is_waiting = |it: &DeploymentReport| it.claim.need == Need::Wanted || it.candidate().is_some();
        self.deploying(key, file).find(|(_, it)| it.is_online() && it.records.get(&key).is_some_and(is_waiting))?;
        let latest = self.index.latest(file)?;
        Some(printable(&format!(
            "v{version} does not work on {failed}, so no further machine changes to it; to change them all at once, run \
             `grapevine rollback {name} --to {version} --now`",
            version = latest.version,
            name = latest.name,
        )))
    }

    /// Describes the held machines that deploy a name.
    pub(crate) fn held(&self, key: NameKey, file: &FileId) -> Vec<String> {
        let describe = |(_, machine): (_, &Machine)| Some(format!("{} ({})", machine.name, machine.hold()?.describe()));
        self.deploying(key, file).filter_map(describe).collect()
    }

    /// Adopts a stored hold, and passes it on to the machine.
    pub(crate) fn set_hold(&mut self, id: PeerId, hold: Hold) {
        let Some(machine) = self.machines.get_mut(&id) else { return };
        let is_news = hold.mark > machine.hold.mark;
        if is_news {
            machine.hold = hold;
        }
        let mark = machine.hold.mark;
        if machine.trials().is_some_and(|trials| trials.told_hold < mark)
            && let Some(open) = machine.connection.as_mut().filter(|open| open.request(ToMachine::Hold(mark)))
            && let Some(trials) = &mut open.trials
        {
            trials.told_hold = mark;
        }
        if is_news {
            for runs in machine.records.values().filter_map(|record| record.runs.as_ref()) {
                self.hub.emit_release(runs.file.clone(), runs.version, ReleaseEvent::Progress);
            }
            self.files_changed = true;
            self.note_outcomes_of(id);
            self.touch(id);
        }
    }
}
