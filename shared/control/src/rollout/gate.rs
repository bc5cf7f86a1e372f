//! The one allocator of slots, for trials and turns alike. `docs/internals/gate.md` has its rules.
//!
//! Any host may step it, in one transaction, with reports of any age. `slots` follows what the machines hold, `pool`
//! counts that against the limits, and `spread` finds how a change has fared so far.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shared::ids::{FileId, PeerId, Version};
use shared::wire::status::{MAX_ITEMS, NameKey};
use shared::wire::zone::Zone;

use crate::rollout::coordinator::{Condition, Observation, Observations};
use crate::rollout::gate::pool::Pools;
use crate::rollout::gate::spread::Spreads;
use crate::rollout::services::Services;
use crate::wire::rollout::{Rollout, State};
use crate::wire::slot::{Cause, Change, Maintenance, NameReport, Outage, Proof, Purpose, ServiceReport, SlotReport};
use crate::wire::trial::RolloutId;
use crate::wire::turn::Turns;
use crate::wire::urgency::{URGENCY_MS, Urgent};
use crate::wire::wait::{Wait, WaitReason};

mod drain;
mod pool;
mod slots;
mod spread;
#[cfg(test)]
mod tests;
mod trials;

/// The longest soak of a change that undoes or restarts something.
pub const UNDO_SOAK_MS: u64 = 10_000;

/// The stored state of every file that has slots, an active rollout or a request.
pub type Ledger = BTreeMap<FileId, Coordination>;

/// All that is stored about when the machines change one file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coordination {
    pub rollout: Option<Rollout>,
    pub turns: Turns,
    /// A deletion has a version too.
    pub latest: Option<Version>,
}

/// One host's knowledge of the machines.
#[derive(Debug, Default)]
pub struct View {
    pub machines: BTreeMap<PeerId, Seen>,
    /// The holders that an operator has forgotten.
    pub forgotten: BTreeSet<PeerId>,
    /// The file of each name in the ledger.
    pub files: BTreeMap<NameKey, FileId>,
    pub observations: BTreeMap<FileId, Observations>,
    /// The names of fleet configurations.
    pub configurations: BTreeSet<NameKey>,
    pub services: Services,
    /// The restarts that `--now` covers.
    pub urgent_restarts: Vec<Urgent>,
}

#[derive(Debug, Clone)]
pub struct Seen {
    pub name: String,
    pub zone: Option<Zone>,
    pub contact: Contact,
    /// Whether it is held, and either knows that or is offline. It then counts for nothing.
    pub is_held: bool,
    /// Whether an operator has ordered its drain, or has ended that while it is offline.
    pub is_draining: bool,
    /// Whether `report` is its own, and not derived from its stored records.
    pub has_own_report: bool,
    pub definitions: Definitions,
    pub report: Arc<SlotReport>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    Online,
    /// It has said goodbye, so its report is final.
    Stopped,
    /// It has not reported since the server started, a few seconds ago.
    Reconnecting,
    Offline,
}

/// The state of a machine's fleet configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Definitions {
    Current,
    /// It has a candidate, or has yet to apply the latest version. More machines may then want the same changes.
    Changing,
    /// It is applying a version that has failed on another machine, or has been replaced.
    Doomed,
}

/// The results of a step that are not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// Why each machine gets no turn for a name.
    pub turns: BTreeMap<NameKey, BTreeMap<PeerId, Arc<Wait>>>,
    /// Why a rollout begins no further trial.
    pub trials: BTreeMap<NameKey, Arc<Wait>>,
    /// The machines to tell that a change has reached all.
    pub settled: Vec<(PeerId, NameKey, Change)>,
}

/// The terms on which a turn is granted.
struct Terms {
    names: Vec<NameKey>,
    soak_ms: Option<u64>,
}

struct Gate<'a> {
    view: &'a View,
    ledger: &'a mut Ledger,
    pools: Pools<'a>,
    spreads: Spreads<'a>,
    findings: Findings,
    now_ms: u64,
}

/// Applies the reports, and grants turns and trials. The mere passing of time changes nothing.
pub fn step(ledger: &mut Ledger, view: &View, now_ms: u64) -> Findings {
    for file in leaders(ledger) {
        if let Some(mut rollout) = ledger.get_mut(&file).and_then(|it| it.rollout.take()) {
            view.observations_for(&rollout).inspect(|observations| rollout.step(observations, now_ms));
            put_back(ledger, rollout);
        }
    }
    slots::follow(ledger, view, now_ms);

    let mut pools = Pools::new(ledger, view);
    slots::of_drained(view, now_ms).for_each(|slot| pools.add(slot));
    let mut gate = Gate { view, ledger, pools, spreads: Spreads::new(view), findings: Findings::default(), now_ms };
    // Turns go first, because they undo damage, or bring a machine to the state that a candidate was made for.
    gate.grant_turns();
    gate.grant_trials();
    gate.settle();
    gate.findings
}

/// Ends the open rollouts whose base is no longer the latest version, and those of the sets that have lost a member.
pub fn end_stale_rollouts(ledger: &mut Ledger) {
    for Coordination { rollout, latest, .. } in ledger.values_mut() {
        if let Some(rollout) = rollout.as_mut().filter(|it| it.is_open() && Some(it.candidate.base) != *latest) {
            rollout.state = State::Superseded;
        }
    }

    let ending = |stored: &Coordination| {
        let own = stored.rollout.as_ref()?;
        own.set.iter().find_map(|member| own.ending_beside(ledger.get(&member.file).and_then(|it| it.rollout.as_ref())))
    };
    let endings: Vec<_> = ledger.values().map(ending).collect();
    for (rollout, state) in ledger.values_mut().zip(endings).filter_map(|(it, state)| it.rollout.as_mut().zip(state)) {
        rollout.state = state;
    }
}

/// Stores a rollout that has been changed, and gives the other members of its set the same progress.
fn put_back(ledger: &mut Ledger, rollout: Rollout) {
    for member in &rollout.set {
        ledger
            .get_mut(&member.file)
            .into_iter()
            .flat_map(|it| &mut it.rollout)
            .for_each(|other| other.follow(&rollout));
    }
    let stored = ledger.entry(rollout.candidate.update.file.clone()).or_default();
    stored.rollout = Some(rollout);
}

/// Returns the files whose rollouts need a step of their own.
fn leaders(ledger: &Ledger) -> Vec<FileId> {
    let leads = |it: &Rollout| !(it.is_open() && it.is_follower());
    ledger.iter().filter(|(_, it)| it.rollout.as_ref().is_some_and(leads)).map(|(file, _)| file.clone()).collect()
}

impl Turns {
    /// Records whether the latest push or rollback had `--now`, or else the abort of `rollout`.
    pub fn set_urgent(&mut self, is_urgent: bool, rollout: Option<RolloutId>, now_ms: u64) {
        self.urgent_until_ms = if is_urgent { now_ms + URGENCY_MS } else { 0 };
        self.urgent_rollout = rollout;
    }
}

impl Coordination {
    /// Returns what `--now` covers, given the file's name.
    pub fn urgent(&self, name: NameKey, now_ms: u64) -> Vec<Urgent> {
        let Turns { urgent_until_ms, urgent_rollout, .. } = self.turns;
        if now_ms >= urgent_until_ms {
            return Vec::new();
        }
        if let Some(rollout) = urgent_rollout {
            return vec![Urgent::Abort(name, rollout)];
        }

        // A push or a rollback also ends every earlier rollout, whose ID is the time at which it began.
        let ordered_ms = urgent_until_ms.saturating_sub(URGENCY_MS);
        let ended = self.rollout.as_ref().filter(|it| !it.is_open()).map_or(0, |it| it.candidate.rollout);
        let version = self.latest.map(|version| Urgent::Version(name, version));
        version.into_iter().chain([Urgent::Abort(name, ordered_ms.max(ended))]).collect()
    }
}

impl View {
    fn observations_for(&self, rollout: &Rollout) -> Option<Cow<'_, Observations>> {
        if rollout.set.is_empty() || !rollout.is_open() {
            return self.observations.get(&rollout.candidate.update.file).map(Cow::Borrowed);
        }
        let members: Vec<_> = rollout.set.iter().map(|it| self.observations.get(&it.file)).collect::<Option<_>>()?;
        Some(Cow::Owned(Observations::of_set(rollout.candidate.rollout, &members)))
    }

    fn observation(&self, machine: &PeerId, name: NameKey) -> Option<&Observation> {
        self.observations.get(self.files.get(&name)?)?.online.get(machine)
    }

    fn is_failing(&self, machine: &PeerId, name: NameKey) -> bool {
        self.observation(machine, name).is_some_and(|it| it.condition == Condition::Failing)
    }

    /// Returns the services of the machines that are online and not held.
    fn active(&self) -> impl Iterator<Item = (&PeerId, &Seen, &ServiceReport)> {
        let machines = self.machines.iter().filter(|(_, seen)| seen.contact == Contact::Online && !seen.is_held);
        machines.flat_map(|(id, seen)| seen.report.services.iter().map(move |service| (id, seen, service)))
    }

    /// Returns whether `name` is a fleet configuration, and may have the fix for a service that has failed on the machine.
    ///
    /// Suppose that web-1 has failed with a wrong `undrain`, and keeps the service's only slot. If web-2 were first to get
    /// the corrected configuration, it would wait for that slot while it held the configuration's, which web-1 needs.
    fn may_fix(&self, seen: &Seen, name: NameKey) -> bool {
        let has_failed = |service: &ServiceReport| service.outage == Some(Outage::Failed);
        self.configurations.contains(&name) && seen.report.services.iter().any(has_failed)
    }

    /// Returns whether a service has been failing since a change, and asks to repeat that or to change another name.
    ///
    /// Suppose that web-1 has taken only the fix of the code, and web-2 only that of the settings. Both fail after their soaks,
    /// and neither must halt the fix that the other lacks.
    fn may_recover(&self, id: &PeerId, service: &ServiceReport, asked: &NameReport) -> bool {
        let mut changes =
            service.names.iter().filter(|it| self.is_failing(id, it.name)).filter_map(|it| Some((it.name, it.made?)));
        changes
            .any(|(name, made)| made.proof == Proof::Failed && (name != asked.name || asked.wants == Some(made.change)))
    }

    fn wait<'a>(&self, reason: WaitReason, machines: impl IntoIterator<Item = &'a PeerId>) -> Arc<Wait> {
        let name = |id: &PeerId| self.machines.get(id).map_or_else(|| id.short(), |seen| seen.name.clone());
        let machines: BTreeSet<_> = machines.into_iter().take(MAX_ITEMS).map(name).collect();
        Arc::new(Wait { reason, machines: Vec::from_iter(machines), complication: None })
    }
}

impl<'a> Gate<'a> {
    fn stored(&self, name: NameKey) -> Option<&Coordination> {
        self.ledger.get(self.view.files.get(&name)?)
    }

    /// Returns whether `--now` covers the change that a name wants. It covers no second attempt at a version.
    fn is_urgent(&self, service: &ServiceReport, name: &NameReport) -> bool {
        let is_repeat = |change: &Change| {
            matches!(change.cause, Cause::Version | Cause::Repair) && name.rejected == Some(change.version)
        };
        let Some(change) = name.wants.filter(|change| !is_repeat(change)) else { return false };
        let of_name = self.stored(name.name).map(|it| it.urgent(name.name, self.now_ms)).unwrap_or_default();
        of_name.iter().chain(&self.view.urgent_restarts).any(|it| it.covers(&service.declared, name.name, change))
    }

    fn grant_turns(&mut self) {
        let view = self.view;
        let answered = slots::numbers(self.ledger);
        let is_open =
            |id: &PeerId, service: &ServiceReport| service.request.is_some_and(|it| !answered.contains(&(*id, it)));
        let open = view.active().filter(|(id, _, service)| is_open(id, service));
        let (drains, mut queue): (Vec<_>, Vec<_>) = open.partition(|(.., service)| service.drain_request().is_some());
        self.grant_drains(&drains);

        queue.sort_by_cached_key(|&(id, seen, service)| {
            let observations = || service.names.iter().filter_map(|it| view.observation(id, it.name));
            let is_failing = observations().any(|it| it.condition == Condition::Failing);
            (service.is_retry, !is_failing, !observations().any(|it| it.is_canary), &seen.zone, &seen.name)
        });

        for (id, seen, service) in queue {
            // Machines also ask about the names of other servers in the overlay.
            let asked: Vec<_> =
                service.names.iter().filter(|it| it.wants.is_some() && self.stored(it.name).is_some()).collect();
            match self
                .judge_turn(id, seen, service, &asked)
                .or_else(|wait| self.bypass(seen, service, &asked, &wait).ok_or(wait))
            {
                Ok(Terms { names, soak_ms }) => {
                    let soak_ms = if asked.iter().all(|name| self.is_urgent(service, name)) { None } else { soak_ms };
                    self.give(
                        *id,
                        seen,
                        service,
                        Purpose::Turn { number: service.request.unwrap_or(0), soak_ms },
                        names,
                    );
                }
                Err(wait) => {
                    for name in asked {
                        self.findings.turns.entry(name.name).or_default().insert(*id, Arc::clone(&wait));
                    }
                }
            }
        }
    }

    /// Returns the part of a request that need not wait for anything.
    fn bypass(&self, seen: &Seen, service: &ServiceReport, asked: &[&NameReport], wait: &Wait) -> Option<Terms> {
        let may_bypass = |name: &&&NameReport| {
            (wait.reason != WaitReason::Halted && self.view.may_fix(seen, name.name)) || self.is_urgent(service, name)
        };
        let names = with_prerequisites(service, asked.iter().filter(may_bypass).map(|it| it.name).collect());
        (!names.is_empty()).then_some(Terms { names, soak_ms: None })
    }

    /// A halted name is left out, so that it does not block the others. For any other reason the whole request waits,
    /// because its versions may work only together.
    fn judge_turn(
        &mut self,
        id: &PeerId,
        seen: &Seen,
        service: &'a ServiceReport,
        asked: &[&NameReport],
    ) -> Result<Terms, Arc<Wait>> {
        let view = self.view;
        // Suppose that new code and new settings work only together. web-1 rejects the code, and web-2 the settings. If
        // those rejections halted them too, neither would ever try both.
        let has_rejected = service.names.iter().any(|it| it.rejected.is_some());
        let is_unwell = |it: &NameReport| view.is_failing(id, it.name) || self.pools.has_lost_slot(id, seen, it.name);
        let is_unhealthy = service.names.iter().any(is_unwell);
        let mut terms = Terms { names: Vec::new(), soak_ms: None };
        let mut halt = None;

        for (name, change) in asked.iter().filter_map(|it| Some((*it, it.wants?))) {
            let latest = self.stored(name.name).and_then(|it| it.latest);
            let Some(pool) = self.pools.get(&service.declared, name.name, None) else {
                terms.names.push(name.name);
                continue;
            };
            if seen.definitions == Definitions::Doomed && !view.configurations.contains(&name.name) {
                return Err(view.wait(WaitReason::Configuration, [id]));
            }
            if change.cause == Cause::Version && Some(change.version) < latest {
                return Err(view.wait(WaitReason::Outdated, [id]));
            }

            let spread = self.spreads.get(&service.declared, name.name, change, pool.pace.failures);
            let obstacle = if has_rejected { &spread.damage } else { &spread.obstacle };
            // A machine does not block its own next attempt, and no halt keeps a failing one from its possible fix.
            let obstacle = obstacle
                .clone()
                .filter(|wait| wait.machines != [seen.name.as_str()] && !view.may_recover(id, service, name));
            if obstacle.as_ref().is_some_and(|wait| wait.reason == WaitReason::Halted) {
                halt = obstacle;
                continue;
            }
            // It must not wait for unhealthy machines that are halted.
            let is_first = spread.obstacle.is_some() || is_unhealthy;
            let (unhealthy, ahead) = if is_first { None } else { spread.unhealthy.clone() }.unzip();
            let of_ahead = ahead.and_then(|ahead| self.findings.turns.get(&name.name)?.get(&ahead).cloned());
            // A service that changes on its way back from an operator's drain is still out, and already counted.
            let is_out = service.maintenance == Maintenance::Ending && service.slot.is_some();
            let limit = if is_out { None } else { pool.admit(view, id, seen).err() };
            // The gravest reason has the remedy.
            obstacle.max(unhealthy).max(of_ahead).max(limit).map_or(Ok(()), Err)?;

            if spread.proof == Proof::None {
                pool.admit_first(view, id)?;
                // Under its own policy, a name gets a further version outside a rollout only through a rollback.
                let is_rollback = name.live.is_some() && view.services.has_policy(name.name);
                let is_new = change.settings.is_some() || (change.cause == Cause::Version && !is_rollback);
                terms.soak_ms =
                    terms.soak_ms.max(Some(pool.pace.soak_ms.min(if is_new { u64::MAX } else { UNDO_SOAK_MS })));
            }
            terms.names.push(name.name);
        }

        terms.names = with_prerequisites(service, terms.names);
        match halt {
            Some(halt) if terms.names.is_empty() => Err(halt),
            Some(_) | None => Ok(terms),
        }
    }

    fn give(&mut self, id: PeerId, seen: &Seen, service: &ServiceReport, purpose: Purpose, names: Vec<NameKey>) {
        let slot = slots::new(id, seen, service, purpose, names, self.now_ms);
        if slots::store(self.ledger, self.view, &slot) {
            self.pools.add(slot);
        }
    }

    fn settle(&mut self) {
        for (id, _, service) in self.view.active() {
            let unsettled = service.names.iter().filter_map(|it| Some((it.name, it.unsettled()?)));
            for (name, change) in unsettled.filter(|(name, _)| self.view.files.contains_key(name)) {
                let failures =
                    self.pools.get(&service.declared, name, None).map_or(usize::MAX, |pool| pool.pace.failures);
                if service.slot.is_none() && self.spreads.get(&service.declared, name, change, failures).is_complete {
                    self.findings.settled.push((*id, name, change));
                }
            }
        }
    }
}

/// Drops the names whose `after` is not among `names`.
fn with_prerequisites(service: &ServiceReport, mut names: Vec<NameKey>) -> Vec<NameKey> {
    loop {
        let is_absent = |position: &usize| service.names.get(*position).is_none_or(|it| !names.contains(&it.name));
        let lacking = service.names.iter().find(|it| it.after.iter().any(is_absent) && names.contains(&it.name));
        let Some(lacking) = lacking else { return names };
        names.retain(|name| *name != lacking.name);
    }
}

/// Returns whether two machines' services with a name in common are the same service. A table matches any, so that
/// converting it to a declared service lifts no limit.
fn is_same_service(one: &[String], other: &[String]) -> bool {
    one.is_empty() || other.is_empty() || one.iter().any(|name| other.contains(name))
}
