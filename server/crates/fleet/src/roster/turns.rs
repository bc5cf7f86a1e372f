//! Tells machines about policies, turns and holds, and finds those that wait for a turn.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_base::hint::Hint;
use grapevine_base::timers::scaled;
use grapevine_control::rollout::coordinator::Observations;
use grapevine_control::rollout::services::Services;
use grapevine_control::rollout::turns::{REMINDER_MS, fallback_delay_ms};
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::halt::{Halt, HaltRemedy};
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::turn::{Hold, Need, PolicyRecord, TurnOrder, Turns};
use shared::ids::{FileId, PeerId, UserId};
use shared::wire::release_event::ReleaseEvent;
use shared::wire::status::NameKey;
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

use crate::machine::Machine;
use crate::roster::Roster;
use crate::versions::key_of;

impl Machine {
    pub(super) fn is_waiting(&self, name: &NameKey) -> bool {
        self.records.get(name).is_some_and(|record| record.claim.need == Need::Wanted)
    }

    /// Returns whether `version` is live, and no other version of its file is.
    pub(super) fn has_only(&self, version: &FileUpdate) -> bool {
        self.live.get(&version.file).is_some_and(|live| live.iter().eq([&version.version]))
    }

    /// Sends an order that the machine lacks, and repeats it now and then while the machine waits.
    fn tell(&mut self, order: TurnOrder) {
        let is_waiting = self.is_waiting(&order.name);
        let claim = self.records.get(&order.name).map_or(0, |record| record.claim.number);
        let is_due = |(told, answered, at): &(TurnOrder, u64, Instant)| {
            (told.delay_ms != order.delay_ms || told.granted < order.granted)
                || (is_waiting && (*answered < claim || at.elapsed() >= scaled(Duration::from_millis(REMINDER_MS))))
        };
        if !self.is_old()
            && self.trials().is_some_and(|trials| trials.told.get(&order.name).is_none_or(is_due))
            && let Some(open) = self.connection.as_mut().filter(|open| open.request(ToMachine::Turn(order)))
            && let Some(trials) = &mut open.trials
        {
            trials.told.insert(order.name, (order, claim, Instant::now()));
        }
    }
}

impl Roster {
    pub(crate) fn key_of_file(&self, file: &FileId) -> Option<NameKey> {
        key_of(self.index.latest(file).filter(|update| !update.deleted)?)
    }

    /// Returns the file in which a record's turns are stored. A deleted name has only the one that the machine runs.
    fn claimed_file<'a>(&'a self, record: &'a DeploymentReport) -> Option<&'a FileId> {
        self.file_of(record.name).or(record.runs.as_ref().map(|runs| &runs.file))
    }

    /// Returns the files that have a claim, each with its name.
    pub(crate) fn claimed_files(&self) -> BTreeMap<FileId, NameKey> {
        let records = self.machines.values().filter(|it| it.trials().is_some()).flat_map(|it| it.records.values());
        let claims = records.filter(|record| record.claim.need >= Need::Taken);
        claims.filter_map(|record| Some((self.claimed_file(record)?.clone(), record.name))).collect()
    }

    /// Tells the machines which of their names need turns.
    pub(crate) fn announce_policies(&mut self, services: &Services) {
        for (id, machine) in self.machines.iter_mut().filter(|(_, machine)| machine.trials().is_some()) {
            let delay_ms = Some(fallback_delay_ms(id, false));
            let told = machine.trials().map(|trials| &trials.told);
            // `answer_claims` tells a machine that waits.
            let is_news = |name: &&NameKey| {
                told.and_then(|told| told.get(*name)?.0.delay_ms) != delay_ms && !machine.is_waiting(name)
            };
            let paced = machine.info.deployments.iter().filter(|name| services.is_paced(**name));
            for name in paced.filter(is_news).copied().collect::<Vec<_>>() {
                machine.tell(TurnOrder { name, delay_ms, granted: 0 });
            }
        }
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

    /// Answers the machines that ask for a turn to change `file`. Without `turns`, they need none.
    pub(crate) fn answer_claims(&mut self, file: &FileId, turns: Option<&Turns>, observations: &Observations) {
        let is_halted = self.key_of_file(file).is_some_and(|key| self.halting(key, file).is_some());
        let mut orders = Vec::new();
        for (id, machine) in &self.machines {
            let is_halted = is_halted || observations.online.get(id).is_some_and(|seen| seen.is_halted);
            let waiting = machine.records.values().filter(|record| record.claim.need == Need::Wanted);
            for record in waiting.filter(|record| self.claimed_file(record) == Some(file)) {
                let delay_ms = turns.map(|_| fallback_delay_ms(id, is_halted));
                let granted = turns.map_or(0, |turns| turns.granted(id));
                orders.push((*id, TurnOrder { name: record.name, delay_ms, granted }));
            }
        }
        for (id, order) in orders {
            self.machines.entry(id).and_modify(|machine| machine.tell(order));
        }
    }

    /// Returns the names whose latest version has failed in a machine's turn.
    pub(crate) fn halted_names(&self) -> BTreeSet<NameKey> {
        let records = self.machines.values().flat_map(|machine| machine.records.values());
        let mut names: BTreeSet<_> =
            records.filter(|it| matches!(it.claim.need, Need::Failed(_))).map(|record| record.name).collect();
        names.retain(|name| self.file_of(*name).is_some_and(|file| self.halting(*name, file).is_some()));
        names
    }

    /// Returns the machine in whose turn a file's latest version has failed.
    pub(crate) fn halting(&self, key: NameKey, file: &FileId) -> Option<&Machine> {
        let latest = self.index.latest(file)?.version;
        let has_failed = |record: &DeploymentReport| matches!(record.claim.need, Need::Failed(it) if it >= latest);
        let mut machines = self.deploying(key, file).map(|(_, machine)| machine);
        machines.find(|machine| machine.records.get(&key).is_some_and(has_failed) && !machine.is_held())
    }

    /// Explains why the machines that wait for a turn get none, if there are any.
    pub(crate) fn halt(&self, file: &FileId) -> Option<Halt> {
        let key = self.key_of_file(file)?;
        let failed = &self.halting(key, file)?.name;
        let is_waiting = |(_, machine): &(_, &Machine)| {
            let waits = |it: &DeploymentReport| {
                it.claim.need == Need::Wanted || it.candidate().is_some() || machine.is_held_up(it)
            };
            machine.is_online() && machine.records.get(&key).is_some_and(waits)
        };
        let (_, waiting) = self.deploying(key, file).find(is_waiting)?;
        let latest = self.index.latest(file)?;
        let record = waiting.records.get(&key)?;
        let remedy = if record.is_configuration() {
            HaltRemedy::PushOrRollBack
        } else if record.candidate().is_some() {
            HaltRemedy::PushOrHold
        } else if waiting.has_only(latest) {
            HaltRemedy::ReconfigureOrHold
        } else {
            HaltRemedy::RollBackOrHold
        };

        let FileUpdate { version, name, owner, .. } = &**latest;
        let halt = Halt { version: version.0, machine: failed.clone(), remedy, message: String::new() };
        let rollback = Hint::for_name("rollback", owner.as_ref().map_or("OWNER", UserId::as_str), name);
        Some(Halt { message: halt.describe(rollback, Hint::client("machines hold").operand(failed)), ..halt })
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
