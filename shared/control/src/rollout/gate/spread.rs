//! Finds how a change outside a rollout has fared. The machines remember that, so it survives a restore of the server.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;

use shared::ids::PeerId;
use shared::wire::status::NameKey;

use crate::rollout::coordinator::{Condition, Course};
use crate::rollout::gate::{Contact, Definitions, Seen, View, is_same_service};
use crate::wire::slot::{Cause, Change, NameReport, Outage, Proof, ServiceReport};
use crate::wire::vitals::Check;
use crate::wire::wait::{Wait, WaitReason};

/// The spreads that one step has needed.
pub(super) struct Spreads<'a> {
    view: &'a View,
    witnesses: OnceCell<BTreeMap<NameKey, Vec<Witness<'a>>>>,
    known: BTreeMap<(&'a [String], NameKey, Change), Spread>,
}

pub(super) struct Spread {
    /// The best on any machine.
    pub(super) proof: Proof,
    /// Why no further machine may make the change.
    pub(super) obstacle: Option<Arc<Wait>>,
    /// The same, without counting the machines that have rejected it.
    pub(super) damage: Option<Arc<Wait>>,
    /// Why no healthy one may, with the first machine that they wait for.
    pub(super) unhealthy: Option<(Arc<Wait>, PeerId)>,
    /// Whether it has reached every online machine.
    pub(super) is_complete: bool,
}

/// One deployment of the name.
#[derive(Clone, Copy)]
struct Witness<'a> {
    id: &'a PeerId,
    seen: &'a Seen,
    service: &'a ServiceReport,
    name: &'a NameReport,
    condition: Condition,
    course: Course,
}

impl<'a> Spreads<'a> {
    pub(super) fn new(view: &'a View) -> Self {
        Self { view, witnesses: OnceCell::new(), known: BTreeMap::new() }
    }

    pub(super) fn get(
        &mut self,
        declared: &'a [String],
        name: NameKey,
        change: Change,
        max_failures: usize,
    ) -> &Spread {
        let find = || {
            let named = self.witnesses.get_or_init(|| witnesses(self.view)).get(&name).into_iter().flatten();
            let all: Vec<_> = named.filter(|it| is_same_service(declared, &it.service.declared)).copied().collect();
            Spread::of(self.view, &all, change, max_failures)
        };
        self.known.entry((declared, name, change)).or_insert_with(find)
    }
}

fn witnesses(view: &View) -> BTreeMap<NameKey, Vec<Witness<'_>>> {
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, seen) in view.machines.iter().filter(|(_, seen)| !seen.is_held) {
        for service in &seen.report.services {
            for name in service.names.iter().filter(|it| view.files.contains_key(&it.name)) {
                let observation = view.observation(id, name.name);
                let condition = observation.map_or(Condition::Unknown, |it| it.condition);
                let course = observation.map_or(Course::Tried, |it| it.course);
                all.entry(name.name).or_default().push(Witness { id, seen, service, name, condition, course });
            }
        }
    }
    all
}

impl Spread {
    fn of(view: &View, all: &[Witness<'_>], change: Change, max_failures: usize) -> Self {
        let proof = all.iter().map(|it| it.proof(change)).fold(Proof::None, Proof::max);
        if proof == Proof::Settled || change.cause == Cause::Removal {
            return Self { proof: Proof::Settled, obstacle: None, damage: None, unhealthy: None, is_complete: true };
        }

        let beyond = |limit: usize, reason, matches: &dyn Fn(&Witness<'_>) -> bool| {
            let machines: BTreeSet<_> = all.iter().filter(|it| matches(it)).map(|it| it.id).collect();
            (machines.len() > limit).then(|| view.wait(reason, machines))
        };
        let halt = |has_failed: &dyn Fn(&Witness<'_>) -> bool| {
            beyond(max_failures, WaitReason::Halted, has_failed)
                .or_else(|| {
                    beyond(max_failures, WaitReason::Unconfirmed, &|it| has_failed(it) || it.is_in_doubt(change))
                })
                .or_else(|| beyond(0, WaitReason::Reconnecting, &|it| it.seen.contact == Contact::Reconnecting))
        };
        let obstacle = halt(&|it| it.is_broken_by(change) || it.has_rejected(change));
        let damage = halt(&|it| it.is_broken_by(change));
        let first = all.iter().find(|it| it.goes_first(change)).map(|it| *it.id);
        let unhealthy = beyond(0, WaitReason::Unhealthy, &|it| it.goes_first(change)).zip(first);

        let is_redefining =
            |seen: &Seen| seen.contact == Contact::Online && !seen.is_held && seen.definitions != Definitions::Current;
        let may_spread = all.iter().any(|it| it.has_yet_to_try(change)) || view.machines.values().any(is_redefining);
        Self { proof, is_complete: obstacle.is_none() && !may_spread, obstacle, damage, unhealthy }
    }
}

impl Witness<'_> {
    fn proof(&self, change: Change) -> Proof {
        if let Some(made) = self.name.made.filter(|made| made.change == change) {
            return made.proof;
        }
        let has_version =
            change.cause == Cause::Version && change.settings.is_none() && self.name.live == Some(change.version);
        // It has come through a rollout, or before the policy.
        let is_settled = has_version && self.name.made.is_none() && self.seen.has_own_report;
        if is_settled { Proof::Settled } else { Proof::None }
    }

    /// Machines can have different paths or owners, or leave different candidates, so those do not matter.
    fn has_made(&self, change: Change) -> bool {
        self.name.unsettled().is_some_and(|made| {
            if matches!(change.cause, Cause::Order(_)) {
                return made.cause == change.cause;
            }
            made.version == change.version && discriminant(&made.cause) == discriminant(&change.cause)
        })
    }

    fn has_rejected(&self, change: Change) -> bool {
        // One machine's rejection of a version keeps no other from returning to it. A stored record does not say
        // which change has failed.
        let is_forward = matches!(change.cause, Cause::Version | Cause::Settings);
        self.name.rejected == Some(change.version) && (is_forward || !self.seen.has_own_report)
    }

    fn is_broken_by(&self, change: Change) -> bool {
        self.has_made(change) && self.name.made.is_some_and(|made| made.proof == Proof::Failed)
    }

    /// A service that asks for a change of the name cannot pass before it gets that turn.
    ///
    /// Suppose that web-1 has started `web` and web-2 `worker`, from one name. A report without vitals has only one health for that, which is
    /// unknown until the other service has started too. If both were in doubt, neither would get that turn.
    fn is_in_doubt(&self, change: Change) -> bool {
        let is_asking = |it: &NameReport| it.name == self.name.name && it.wants.is_some();
        let is_excused = if let Some(vitals) = &self.name.vitals {
            vitals.check == Check::Passed || self.service.names.iter().any(is_asking)
        } else {
            let mut names = self.seen.report.services.iter().flat_map(|service| &service.names);
            self.condition == Condition::Passing || names.any(is_asking)
        };

        self.has_made(change)
            && !(is_excused && self.seen.contact == Contact::Online)
            && !self.is_busy()
            && self.seen.contact != Contact::Stopped
            && !self.seen.is_draining
    }

    /// Returns whether it is changing the name, and has no result yet.
    fn is_busy(&self) -> bool {
        self.seen.contact == Contact::Online && self.name.is_changing && self.service.outage != Some(Outage::Failed)
    }

    fn has_yet_to_try(&self, change: Change) -> bool {
        let is_behind = match change.cause {
            Cause::Version => self.course != Course::Tried,
            Cause::Order(counter) => self.name.restarted.is_some_and(|restarted| restarted < counter),
            Cause::Settings | Cause::Repair | Cause::Undo(_) | Cause::Restart | Cause::Removal | Cause::Drain => false,
        };
        let wants = self.name.wants.is_some_and(|it| it.version == change.version && it.cause == change.cause);
        self.seen.contact == Contact::Online
            && !self.seen.is_draining
            && (is_behind || wants || (self.is_busy() && self.has_made(change)))
    }

    fn goes_first(&self, change: Change) -> bool {
        let can_try = self.course != Course::Deferred
            && self.service.names.iter().all(|it| it.name != self.name.name || it.after.is_empty())
            && self.seen.definitions != Definitions::Doomed
            && !self.service.is_retry;
        self.condition == Condition::Failing && can_try && self.has_yet_to_try(change)
    }
}
