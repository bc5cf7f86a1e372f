//! Tells machines about policies, turns and holds, and finds those that wait for a turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::hint::Hint;
use grapevine_base::timers::scaled;
use grapevine_control::rollout::gate::{Findings, Ledger};
use grapevine_control::rollout::services::Services;
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::halt::{Halt, HaltRemedy};
use grapevine_control::wire::operation::OperationKind;
use grapevine_control::wire::slot::{Change, Grant, Purpose, Slot};
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::turn::{ENDLESS_MS, Hold, Need, PolicyRecord, TurnOrder};
use grapevine_control::wire::wait::{Wait, WaitReason, Waiter};
use shared::format::natural;
use shared::ids::{FileId, PeerId, UserId, Version};
use shared::wire::release_event::ReleaseEvent;
use shared::wire::status::{MAX_DEPLOYMENTS, NameKey};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

use crate::machine::Machine;
use crate::roster::Roster;
use crate::versions::key_of;

/// How often a server tells a waiting machine that it is still there.
const REMINDER: Duration = Duration::from_secs(10);

impl Machine {
    /// Returns why it gets no turn for a name. A fleet configuration waits for the turns of the services that it changes.
    pub(crate) fn wait(&self, name: NameKey) -> Option<&Wait> {
        let is_applying = || self.records.get(&name).is_some_and(DeploymentReport::is_applying);
        let of_service = if !self.waits.is_empty() && is_applying() { self.waits.values().max() } else { None };
        self.waits.get(&name).or(of_service).map(Arc::as_ref)
    }

    pub(super) fn is_told_of_policy(&self, name: NameKey) -> bool {
        self.trials().and_then(|trials| trials.told.get(&name)).is_some_and(|(order, ..)| order.delay_ms.is_some())
    }

    /// A slot with a later serial comes from a report that only another server has received.
    fn note_doubt(&mut self, slot: &Slot) {
        let is_behind = self.slots.as_ref().is_some_and(|report| report.serial < slot.serial);
        if is_behind || matches!(slot.purpose, Purpose::Trial { .. }) {
            self.names_in_doubt.extend(&slot.names);
        }
    }

    fn grant(&mut self, slot: &Slot) {
        let Purpose::Turn { number, soak_ms } = slot.purpose else { return };
        if self.slots.is_some()
            && let Some(open) = &mut self.connection
            && open.trials.as_ref().is_some_and(|trials| !trials.told_grants.contains(&number))
            && open.request(ToMachine::Grant(Grant {
                request: number,
                serial: slot.serial,
                names: slot.names.clone(),
                soak_ms,
            }))
            && let Some(trials) = &mut open.trials
        {
            trials.told_grants.push(number);
            // A service has at most one slot and one request.
            trials.told_grants.drain(..trials.told_grants.len().saturating_sub(2 * MAX_DEPLOYMENTS));
        }
    }

    /// Sends those of the `settled` changes that the previous step did not find.
    fn settle(&mut self, mut settled: Vec<(NameKey, Change)>) {
        let Some(open) = &mut self.connection else { return };
        let Some(trials) = &open.trials else { return };
        settled.retain(|it| trials.told_settled.contains(it) || open.request(ToMachine::Settled(it.0, it.1)));
        if let Some(trials) = &mut open.trials {
            trials.told_settled = settled;
        }
    }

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
            told.delay_ms != order.delay_ms || (is_waiting && (*answered < claim || at.elapsed() >= scaled(REMINDER)))
        };
        if self.trials().is_some_and(|trials| trials.told_hold >= self.hold.mark)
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

    /// Tells the machines which of their names need turns.
    ///
    /// Another server in the overlay may have a policy for a name. So this one says that there is none only about its `own`
    /// names, and about those for which it has announced one.
    pub(crate) fn announce_policies(&mut self, services: &Services, own: impl Fn(NameKey) -> bool) {
        let paced = services.paced();
        for machine in self.machines.values_mut().filter(|machine| machine.trials().is_some()) {
            let asked: Vec<_> =
                machine.records.values().filter(|it| it.claim.need >= Need::Taken && own(it.name)).collect();
            let is_due = |record: &&DeploymentReport| {
                let is_asked = || asked.iter().any(|it| it.name == record.name || it.is_grouped_with(record));
                paced.contains(&record.name) || machine.is_told_of_policy(record.name) || is_asked()
            };
            for name in machine.records.values().filter(is_due).map(|it| it.name).collect::<Vec<_>>() {
                machine.tell(TurnOrder { name, delay_ms: paced.contains(&name).then_some(ENDLESS_MS), granted: 0 });
            }
        }
    }

    /// Sends the machines the `stored` records that they lack. Returns those of theirs that are newer.
    pub(crate) fn exchange_policies(&mut self, stored: &BTreeMap<FileId, PolicyRecord>) -> BTreeSet<PolicyRecord> {
        let named: BTreeMap<_, _> = stored.values().filter_map(|it| Some((self.key_of_file(&it.file)?, it))).collect();
        for machine in self.machines.values_mut() {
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

    /// Tells the machines the result of a committed step.
    pub(crate) fn answer(&mut self, ledger: &Ledger, Findings { turns, trials, settled }: Findings) {
        self.machines.values_mut().for_each(|machine| machine.names_in_doubt.clear());
        for slot in ledger.values().flat_map(|stored| &stored.turns.slots) {
            if let Some(machine) = self.machines.get_mut(&slot.machine) {
                machine.note_doubt(slot);
                machine.grant(slot);
            }
        }
        let mut settled_on: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, name, change) in settled {
            settled_on.entry(id).or_default().push((name, change));
        }

        let mut changed = newly_blocked(&mut self.stalled, trials);
        for (id, machine) in &mut self.machines {
            machine.settle(settled_on.remove(id).unwrap_or_default());
            let waits = turns.iter().filter_map(|(name, all)| Some((*name, Arc::clone(all.get(id)?)))).collect();
            changed.extend(newly_blocked(&mut machine.waits, waits));
        }
        self.files_changed |= !changed.is_empty();
        changed.into_iter().filter_map(|name| self.file_of(name)).for_each(|file| self.announce_progress(file));
    }

    /// Returns why a rollout begins no trial, or its machines get no turn, if that may last until an operator acts.
    pub(crate) fn blockage(&self, name: NameKey, is_open: bool) -> Option<Wait> {
        let is_concerned = |machine: &&Machine| {
            machine.records.get(&name).is_some_and(|it| it.candidate().is_some() && (!is_open || it.is_configuration()))
        };
        let turns = self.machines.values().filter(is_concerned).filter_map(|machine| machine.wait(name));
        turns.chain(self.stalled.get(&name).map(Arc::as_ref)).filter(|wait| wait.is_blocked()).max().cloned()
    }

    /// Returns a machine on which the latest version of a fleet configuration has failed. That halts it even without a policy.
    pub(super) fn rejecter(&self, key: NameKey) -> Option<&Machine> {
        let latest = self.index.latest(self.file_of(key)?)?.version;
        let has_failed =
            |it: &DeploymentReport| matches!(it.claim.need, Need::Failed(it) if it >= latest) && it.is_configuration();
        self.machines.values().find(|machine| machine.records.get(&key).is_some_and(has_failed) && !machine.is_held())
    }

    /// Returns a slot for each machine that deploys anything.
    pub(crate) fn presumed_slots(&self) -> Vec<Slot> {
        let presume = |(id, machine): (&PeerId, &Machine)| Slot {
            machine: *id,
            zone: machine.zone.clone(),
            purpose: Purpose::Unknown,
            serial: 0,
            since_ms: 0,
            declared: Vec::new(),
            group: Vec::new(),
            names: machine.info.deployments.clone(),
            live: Vec::new(),
        };
        self.machines.iter().filter(|(_, it)| !it.info.deployments.is_empty()).map(presume).collect()
    }

    /// Explains why the machines that wait for a turn get none, if there are any.
    pub(crate) fn halt(&self, file: &FileId) -> Option<Halt> {
        let key = self.key_of_file(file)?;
        let mut waits = self.machines.values().filter_map(|machine| machine.waits.get(&key));
        let halting = waits.find(|wait| wait.reason == WaitReason::Halted).and_then(|wait| wait.machines.first());
        let failed = halting.or_else(|| Some(&self.rejecter(key)?.name))?;
        let is_waiting = |(_, machine): &(_, &Machine)| {
            let waits = |it: &DeploymentReport| {
                it.claim.need == Need::Wanted || it.candidate().is_some() || machine.is_held_up(it)
            };
            machine.is_online()
                && machine.records.get(&key).is_some_and(waits)
                && machine.waiter(key) == Waiter::Release
        };
        let (_, waiting) = self.deploying(key, file).find(is_waiting)?;
        let latest = self.index.latest(file)?;
        let record = waiting.records.get(&key)?;
        let (operation, kind) = self.operation_of(file, latest.version).unzip();

        let is_first = latest.version == Version::FIRST;
        let remedy = if record.is_configuration() {
            if is_first { HaltRemedy::PushOrHold } else { HaltRemedy::PushOrRollBack }
        } else if record.candidate().is_some() || kind == Some(OperationKind::Rollback) {
            // Undoing a rollback would lead to the release that it has left.
            HaltRemedy::PushOrHold
        } else if waiting.has_only(latest) {
            HaltRemedy::ReconfigureOrHold
        } else if is_first {
            HaltRemedy::PushOrHold
        } else {
            HaltRemedy::RollBackOrHold
        };

        let FileUpdate { version, name, owner, .. } = &**latest;

        let halt = Halt { version: version.0, operation, machine: failed.clone(), remedy, message: String::new() };
        let rollback = Hint::rollback(owner.as_ref().map_or("OWNER", UserId::as_str), name, halt.change());
        Some(Halt { message: halt.describe(rollback, Hint::client("machines hold").operand(failed)), ..halt })
    }

    /// Describes the held machines that deploy a name.
    pub(crate) fn held(&self, key: NameKey, file: &FileId) -> Vec<String> {
        let describe = |(_, machine): (_, &Machine)| Some(format!("{} ({})", machine.name, machine.hold()?.describe()));
        let mut held: Vec<_> = self.deploying(key, file).filter_map(describe).collect();
        held.sort_by_cached_key(|it| natural(it));
        held
    }

    /// Adopts a stored hold, and passes it on to the machine.
    pub(crate) fn set_hold(&mut self, id: PeerId, hold: Hold) {
        let Some(machine) = self.machines.get_mut(&id).or_else(|| self.vanished.get_mut(&id)) else { return };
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

/// Replaces the `known` waits. Returns the names that are now blocked for another reason, or no longer.
fn newly_blocked(known: &mut BTreeMap<NameKey, Arc<Wait>>, now: BTreeMap<NameKey, Arc<Wait>>) -> BTreeSet<NameKey> {
    let before = std::mem::replace(known, now);
    let blocked = before.iter().chain(&*known).filter(|(_, wait)| wait.is_blocked());
    blocked.map(|(name, _)| *name).filter(|name| before.get(name) != known.get(name)).collect()
}

#[cfg(test)]
mod tests {
    use grapevine_control::wire::deploy_report::{Activity, Health};
    use grapevine_control::wire::slot::SlotReport;

    use super::*;

    /// Returns whether a machine whose latest report has serial 5 may have swapped the name of its slot.
    fn may_have_swapped(purpose: Purpose, serial: u64, activity: Activity) -> bool {
        let name = NameKey::new(&"ci".parse().unwrap(), "site");
        let mut machine = Machine::unreported();
        machine.set_slots(Some(SlotReport { serial: 5, ..SlotReport::default() }));
        machine.set_record(&DeploymentReport { activity, ..DeploymentReport::new(name, None, Health::Passed) });

        machine.note_doubt(&Slot {
            machine: PeerId([1; _]),
            zone: None,
            purpose,
            serial,
            since_ms: 0,
            declared: Vec::new(),
            group: vec![name],
            names: vec![name],
            live: Vec::new(),
        });
        machine.may_have_swapped(name)
    }

    #[test]
    fn only_a_current_and_idle_report_without_a_trial_rules_out_a_swap() {
        let turn = Purpose::Turn { number: 1, soak_ms: None };
        assert!(!may_have_swapped(turn, 5, Activity::Idle));

        assert!(may_have_swapped(turn, 6, Activity::Idle));
        assert!(may_have_swapped(turn, 5, Activity::Activating));
        assert!(may_have_swapped(Purpose::Trial { rollout: 1, attempt: 1 }, 5, Activity::Idle));
    }
}
