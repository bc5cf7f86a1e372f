//! Counts the machines that are out of service against a policy's limits.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shared::ids::PeerId;
use shared::wire::status::NameKey;
use shared::wire::zone::Zone;

use crate::rollout::gate::{Contact, Ledger, Seen, View, is_same_service};
use crate::rollout::services::Pace;
use crate::wire::policy::Policy;
use crate::wire::slot::{Outage, Purpose, ServiceReport, Slot};
use crate::wire::wait::{Complication, Wait, WaitReason};

/// The pools that one step has needed. A thousand requests usually share one.
pub(super) struct Pools<'a> {
    view: &'a View,
    slots: Vec<Slot>,
    /// By the declared services, the name, and whether it is for a trial.
    known: BTreeMap<(&'a [String], NameKey, bool), Option<Pool<'a>>>,
}

/// The holders that count against the change of one name in one service.
pub(super) struct Pool<'a> {
    pub(super) pace: Pace,
    declared: &'a [String],
    name: NameKey,
    reach: BTreeSet<NameKey>,
    /// The holders that are making progress, with their zones.
    busy: BTreeMap<PeerId, Option<Zone>>,
    /// The holders that have failed or are offline.
    stuck: BTreeMap<PeerId, (WaitReason, Option<Zone>)>,
    /// Those in `busy` that are changing this name.
    changing: BTreeSet<PeerId>,
    /// Those in `busy` that an operator has drained.
    drained: BTreeSet<PeerId>,
    /// The holders that count only because their service has the same `name`.
    foreign: BTreeSet<PeerId>,
    /// The answer while the pool is full.
    refusal: OnceCell<Arc<Wait>>,
}

impl<'a> Pools<'a> {
    pub(super) fn new(ledger: &Ledger, view: &'a View) -> Self {
        Self { view, slots: ledger.values().flat_map(|it| &it.turns.slots).cloned().collect(), known: BTreeMap::new() }
    }

    /// Returns `None` if the service has no policy.
    pub(super) fn get(&mut self, declared: &'a [String], name: NameKey, rollout: Option<&Policy>) -> Option<&Pool<'a>> {
        let create = || {
            let mut pool = Pool {
                pace: self.view.services.pace(declared, name, rollout)?,
                declared,
                name,
                reach: self.view.services.reach(name),
                busy: BTreeMap::new(),
                stuck: BTreeMap::new(),
                changing: BTreeSet::new(),
                drained: BTreeSet::new(),
                foreign: BTreeSet::new(),
                refusal: OnceCell::new(),
            };
            self.slots.iter().for_each(|slot| pool.count(self.view, slot));
            Some(pool)
        };
        self.known.entry((declared, name, rollout.is_some())).or_insert_with(create).as_ref()
    }

    /// Returns whether the machine counts as a failed holder for the service of `name`, although it cannot report that.
    pub(super) fn has_lost_slot(&self, id: &PeerId, seen: &Seen, name: NameKey) -> bool {
        self.slots.iter().any(|slot| slot.machine == *id && slot.group.contains(&name) && slot.is_lost_in(&seen.report))
    }

    pub(super) fn add(&mut self, slot: Slot) {
        self.known.values_mut().flatten().for_each(|pool| pool.count(self.view, &slot));
        self.slots.push(slot);
    }
}

impl Pool<'_> {
    fn count(&mut self, view: &View, slot: &Slot) {
        let seen = view.machines.get(&slot.machine);
        // The service may have been renamed since the grant.
        let holds_it = |it: &ServiceReport| {
            matches!(slot.purpose, Purpose::Turn { number, .. } if it.slot == Some(number))
                && it.declared.iter().any(|name| self.declared.contains(name))
        };
        let is_related = if self.declared.is_empty() || slot.declared.is_empty() {
            slot.group.contains(&self.name) || slot.names.iter().any(|name| self.reach.contains(name))
        } else {
            is_same_service(self.declared, &slot.declared)
                || seen.is_some_and(|it| it.report.services.iter().any(holds_it))
        };
        if !is_related || seen.is_some_and(|seen| seen.is_held) {
            return;
        }

        if !self.declared.is_empty() && !slot.declared.is_empty() && !slot.group.contains(&self.name) {
            self.foreign.insert(slot.machine);
        }

        // An older report may show a failure from which the machine has recovered, before it got this slot.
        let has_failed = |it: &ServiceReport| {
            it.outage == Some(Outage::Failed)
                && matches!(slot.purpose, Purpose::Turn { number, .. } if it.slot == Some(number))
        };
        let reason = match seen.filter(|seen| matches!(seen.contact, Contact::Online | Contact::Reconnecting)) {
            Some(seen) if seen.contact == Contact::Online && slot.is_unread_in(&seen.report) => {
                Some(WaitReason::Failed)
            }
            Some(seen) => seen.report.services.iter().any(has_failed).then_some(WaitReason::Failed),
            None => Some(WaitReason::Offline),
        };
        // A reboot is no failure, so `max-failures` must not let the next machine follow.
        let is_changing =
            |it: &ServiceReport| it.names.iter().any(|it| it.is_changing && slot.group.contains(&it.name));
        if seen.is_some_and(|seen| seen.is_draining && !seen.report.services.iter().any(is_changing)) {
            self.busy.insert(slot.machine, slot.zone.clone());
            self.drained.insert(slot.machine);
        } else if let Some(reason) = reason {
            self.stuck.insert(slot.machine, (reason, slot.zone.clone()));
        } else {
            self.busy.insert(slot.machine, slot.zone.clone());
            self.changing.extend(slot.names.contains(&self.name).then_some(slot.machine));
        }
        if self.busy.contains_key(&slot.machine) {
            self.stuck.remove(&slot.machine);
        }
        self.refusal.take();
    }

    /// Checks that the limits allow a machine to hold a slot. It may already have one for this name.
    pub(super) fn admit(&self, view: &View, id: &PeerId, seen: &Seen) -> Result<(), Arc<Wait>> {
        if self.busy.contains_key(id) && !self.changing.contains(id) {
            return Err(view.wait(WaitReason::Limit, [id]));
        }
        let busy = self.busy.len() - usize::from(self.busy.contains_key(id));
        let stuck = (self.stuck.len() - usize::from(self.stuck.contains_key(id))).saturating_sub(self.pace.failures);
        if busy + stuck >= self.pace.parallel {
            return Err(Arc::clone(self.refusal.get_or_init(|| self.explain(view, stuck >= self.pace.parallel))));
        }
        if !self.pace.is_by_zone {
            return Ok(());
        }

        if self.stuck.values().filter(|(_, zone)| *zone != seen.zone).count() > self.pace.failures {
            return Err(self.explain(view, true));
        }
        let elsewhere = self.busy.iter().find(|(other, zone)| *other != id && **zone != seen.zone);
        let reason = |other| if self.drained.contains(other) { WaitReason::Drained } else { WaitReason::Zone };
        elsewhere.map_or(Ok(()), |(other, _)| Err(view.wait(reason(other), [other])))
    }

    /// Checks that no other machine is changing the name. Those that already are must not wait for each other.
    pub(super) fn admit_first(&self, view: &View, id: &PeerId) -> Result<(), Arc<Wait>> {
        match self.changing.first() {
            Some(other) if !self.changing.contains(id) => Err(view.wait(WaitReason::Soak, [other])),
            Some(_) | None => Ok(()),
        }
    }

    fn explain(&self, view: &View, is_stuck: bool) -> Arc<Wait> {
        match self.stuck.values().map(|(reason, _)| *reason).max() {
            Some(worst) if is_stuck => {
                self.blocked_by(view, worst, self.stuck.iter().filter(|(_, it)| it.0 == worst).map(|(id, _)| id))
            }
            Some(_) | None if self.drained.len() == self.busy.len() => {
                self.blocked_by(view, WaitReason::Drained, self.drained.iter())
            }
            Some(_) | None => view.wait(WaitReason::Limit, self.busy.keys()),
        }
    }

    fn blocked_by<'a>(&self, view: &View, reason: WaitReason, holders: impl Iterator<Item = &'a PeerId>) -> Arc<Wait> {
        let holders: Vec<_> = holders.collect();
        let is_foreign = holders.iter().all(|id| self.foreign.contains(id));
        let mut wait = view.wait(reason, holders);
        Arc::make_mut(&mut wait).complication = is_foreign.then_some(Complication::SharedServiceName);
        wait
    }
}
