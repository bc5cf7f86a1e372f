//! Gathers the facts for each of the planner's decisions. Neither this module nor its children change anything.
//!
//! A fact about one name often depends on the whole group. [`Facts`] computes each such part once, so that asking about every
//! name takes linear time. It borrows the sequence, so nothing that it remembers can become stale.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ops::Deref;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::slot::Cause;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::check::CheckId;
use crate::deploy::sequence::digest::identify;
use crate::deploy::sequence::failure::{Failure, Subject};
use crate::deploy::sequence::host::{Goal, Host};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::blame::{self, Blame};
use crate::deploy::sequence::planner::{
    Action, Drain, Found, Id, Mode, Move, Name, Situation, Standing, Unpacking, Want,
};
use crate::deploy::sequence::planner::{duty, standing, want};

mod checks;
mod orders;
mod removals;
pub(super) mod request;
mod services;
mod sets;
mod trials;
mod versions;

/// A view of a sequence at one moment.
pub(super) struct Facts<'a, H: Host> {
    sequence: &'a Sequence<H>,
    known: Known,
}

/// The facts about the whole group that have been asked for.
#[derive(Default)]
struct Known {
    orders: OnceCell<orders::Overview>,
    services: OnceCell<services::Overview>,
    checks: OnceCell<checks::Overview>,
    /// The deployments that a due version is tied to.
    tied: OnceCell<BTreeSet<Id>>,
    standing: OnceCell<Standing>,
    drain: OnceCell<Drain>,
}

impl<H: Host> Deref for Facts<'_, H> {
    type Target = Sequence<H>;

    fn deref(&self) -> &Sequence<H> {
        self.sequence
    }
}

impl<'a, H: Host> Facts<'a, H> {
    pub(super) fn of(sequence: &'a Sequence<H>) -> Self {
        Self { sequence, known: Known::default() }
    }

    pub(super) fn situation(&self) -> Situation {
        let is_urgent = |id| {
            let is_new = || self.due_version(id).is_some_and(|goal| self[id].rejection(goal).is_none());
            !self[id].seen.orders.urgent.is_empty()
                && ((is_new() && self.is_urgent(Move::deploy(id)))
                    || self.duty(id).is_some_and(|action| self.is_urgent(Move { id, action })))
        };
        let awaited: BTreeSet<_> = self.ids().filter_map(|id| self.awaited_by_offer(id)).collect();
        let accepted = self.acceptable();
        let name = |id| Name {
            id,
            service: self.sharing_check(id).next().unwrap_or(id),
            want: self.want(id),
            duty: self.duty(id),
            is_urgent: is_urgent(id),
            current: self[id].identity(self[id].current()),
            base: self[id].identity(self[id].base()),
            rejected: self[id].state.rejected_revisions.clone(),
            is_changing: self.is_changing(id),
            is_awaited: awaited.contains(self[id].name()),
            has_new_offer: self[id].has_new_offer(),
            partners: self.partners(id),
            is_unrecovered: self[id].is_unrecovered(),
            has_passed: accepted.contains_key(&id),
            needs_room: self.needs_room(id),
            needs_inspection: self.needs_inspection(id),
            has_ended: self.has_ended(id),
        };

        let first = &self[Id(0)].seen;
        let has_started = self.members.iter().any(Member::has_run);
        let unless_held = if self.is_slot_in_doubt() { Mode::InDoubt } else { Mode::Running };
        let unless_ending = if self.is_held() { Mode::Held } else { unless_held };

        Situation {
            names: self.ids().map(name).collect(),
            failure: self.failures.front().map(|failure| self.blame_for(failure)),
            is_hopeless: self.is_hopeless,
            mode: if first.is_stopping || first.is_outdated { Mode::Ending } else { unless_ending },
            state: self.state.clone(),
            // Another definition or name may be the remedy for a first start that fails.
            is_starting: self.is_starting && (has_started || first.is_stopping),
            standing: self.standing(),
            found: self.found(),
            is_over: self.is_over(),
            lacks_check: self.lacks_check(),
            answer: self.answer(),
            is_out_of_patience: self.round_ms >= self.return_ms(),
            drain: self.drain(),
            port_drain: self.members.iter().find_map(|member| member.service().systemd.drain),
            may_drain: self.round_ms >= self.draining.due_ms,
        }
    }

    fn is_over(&self) -> bool {
        self.is_interrupted()
            || (self.has_soaked(self.state.soak_ms) && !self.ids().any(|id| self.awaits_confirmation(id)))
    }

    fn lacks_check(&self) -> bool {
        let awaits_result = !self.is_between_changes() && !self.state.maintenance.is_active();
        let awaits_content = || !self.is_starting && self.ids().any(|id| self.is_downloading(id));
        awaits_result && self.running_checks().is_empty() && !awaits_content()
    }

    pub(super) fn want(&self, id: Id) -> Option<Want> {
        let member = &self[id];
        if member.loaded.is_err() || member.seen.is_stopping || member.seen.is_outdated {
            return None;
        }

        let (goal, source, has_failed) = if let Some((grant, goal)) = self.grant(id).zip(member.offer()) {
            (goal, want::Source::Trial(self.trial_facts(id, grant.has_slot)), member.is_on_own_candidate())
        } else {
            let goal = self.due_version(id)?;
            (goal, want::Source::Version(self.version_facts(id)), member.rejection(goal).is_some())
        };
        let unpacking = match &member.prepared {
            Some(prepared) if prepared.goal == *goal => Unpacking::Done,
            Some(prepared) if member.offer() == Some(&prepared.goal) => Unpacking::Displaced,
            Some(_) | None => Unpacking::Due,
        };

        let identity = identify(goal.content, member.artifact().attributes);
        want::want(want::Facts { identity, unpacking, has_failed, source, set: self.set_facts(id) })
    }

    fn trial_facts(&self, id: Id, has_slot: bool) -> want::Trial {
        let attempt = |id: Id| Some((self[id].participation.rollout(), self.grant(id)?.attempt));
        let others = self.others_in_rollout(id);
        want::Trial { has_slot, is_granted_to_all: others.iter().all(|other| attempt(*other) == attempt(id)), others }
    }

    fn version_facts(&self, id: Id) -> want::Version {
        let awaited = |other: Id| want::Awaited {
            id: other,
            is_unsettled: self[other].seen.is_unsettled,
            is_tied: self.needs(id, false).contains(&other) || self.needs(other, false).contains(&id),
        };
        let deployments = |name: &QualifiedName| self.named(name.key()).map(awaited).collect();

        want::Version {
            awaits_restart: self.other_paths(id).any(|other| self.is_restarting(other))
                && !self.is_urgent(Move::deploy(id)),
            is_backing_off: self.round_ms < self[id].attempts.retry.due_ms,
            lacks_names: self.lacks_names(id),
            is_any_downloading: self.service(id).is_downloading,
            awaited: self.awaited(id).iter().map(deployments).collect(),
        }
    }

    /// Returns whether an operator's restart of the deployment is about to ask for its turn, or has yet to end.
    fn is_restarting(&self, id: Id) -> bool {
        if self.is_between_changes() {
            return self[id].due_restart().is_some() && self.duty(id) == Some(Action::Reload);
        }
        self.is_changing(id) && self[id].state.made.is_some_and(|made| matches!(made.change.cause, Cause::Order(_)))
    }

    fn set_facts(&self, id: Id) -> want::Set {
        let unmet = |(other, version): (Id, _)| want::UnmetTie {
            id: other,
            is_linked: self[other].unaccepted_rank() >= Some(version),
            must_revert: self[other].must_revert(),
            can_change: self.can_reach(other, version),
        };
        want::Set {
            is_unknown: self.tied_to(id).chain([id]).any(|it| self.inquiry(it).is_some()),
            has_waited: self.round_ms >= self[id].attempts.ties_due_ms,
            has_slot: self.state.slot.is_some(),
            standing: self.standing(),
            is_overtaken: self.is_overtaken(id),
            unmet: self.unmet_ties(id).into_iter().map(unmet).collect(),
        }
    }

    pub(super) fn duty(&self, id: Id) -> Option<Action> {
        let member = Some(&self[id]).filter(|it| it.is_usable())?;
        let current = member.current().map(|release| {
            let differs = |goal: &Goal| !member.has_content(release, goal);
            duty::Current {
                is_unproven: member.unproven().is_some(),
                can_revert: member.is_on_probation(),
                is_rolled_back: member.seen.version.as_ref().is_some_and(differs) && self.due_version(id).is_none(),
                is_in_the_way: self.is_candidate_in_the_way(id),
                is_unlinked: !member.link.leads_to(release),
                must_reload: member.state.must_reload,
                awaits_repair: member.state.releases.pending.is_none() && member.attempts.damage.is_some(),
                has_run: member.has_run(),
                has_reload_failed: member.reload_failure.is_some(),
                fails_to_start: member.recovery.problem.is_some() && self[member.check].health > Health::Unknown,
                must_restart: member.due_restart().is_some() && self.is_between_changes(),
            }
        });

        duty::duty(duty::Facts {
            is_backing_off: self.round_ms < member.recovery.due_ms,
            removal: member.removal(),
            is_first: self.sharing_check(id).next() == Some(id),
            leaving: member.leaving(),
            is_starting: self.is_starting,
            has_started: self.has_program_run(id),
            lacks_names: self.lacks_names(id),
            current,
        })
    }

    pub(super) fn standing(&self) -> Standing {
        *self.known.standing.get_or_init(|| {
            standing::standing(&standing::Facts {
                is_paced: self.is_paced(),
                has_nothing_to_stop: self.members.iter().all(|it| it.removal().is_some() && it.workplace().is_none()),
                may_be_new: self.may_be_new(),
                is_down: self.is_down(),
                checks: self.check_facts(),
            })
        })
    }

    /// Returns whether a service that may be new ran before Grapevine, once that is known.
    pub(super) fn was_running(&self) -> Option<bool> {
        standing::was_running(&self.check_facts())
    }

    fn check_facts(&self) -> Vec<standing::Check> {
        let facts = |&(check, runner): &(CheckId, Id)| {
            let service = self[runner].service();
            (service.health.is_some() || service.ready.is_some()).then_some(standing::Check {
                has_health: service.health.is_some(),
                has_ever_passed: self[check].record.proven.is_some(),
                found: self[check].found,
            })
        };
        self.running_checks().iter().filter_map(facts).collect()
    }

    fn blame_for(&self, Failure { subject, .. }: &Failure) -> Blame {
        match *subject {
            Subject::Release(id) => Blame::Releases(vec![id]),
            Subject::Reload(check) => self.blame(check, true),
            Subject::Check(check) => {
                // A check that has never passed may be wrong itself, so it counts against no release that is already running.
                // Nor does any check while a version awaits its reload, as after a crash in a slot that has since been revoked.
                let is_unread = self.members.iter().any(|it| it.is_on_probation() && it.state.must_reload);
                let is_telling = self.is_starting || !(is_unread || self.is_unproven(check));
                self.blame(check, self.is_deciding(check) && !self.is_held() && is_telling)
            }
        }
    }

    pub(super) fn blame(&self, check: CheckId, counts: bool) -> Blame {
        let name = |id: Id| blame::Name {
            must_revert: self[id].must_revert(),
            is_on_probation: self[id].is_on_probation(),
            rollout: self[id].state.trial.as_ref().map(|trial| trial.rollout),
            is_changing: self.is_changing(id),
            owns_check: self[id].check == check,
        };
        let names = self.ids().map(name).collect();
        blame::blame(&blame::Facts { counts, is_starting: self.is_starting, decides: self[check].decides, names })
    }

    pub(super) fn drain(&self) -> Drain {
        *self.known.drain.get_or_init(|| self.find_drain())
    }

    fn find_drain(&self) -> Drain {
        let is_ordered = self.latest_drain_mark().is_held && !self.has_missed_undrain();
        if self.state.maintenance.is_active() {
            return if is_ordered { Drain::Nothing } else { Drain::Lifted };
        }

        // A granted trial goes first, because the server waits for its result.
        let is_due = self.drain_mark().is_held
            && self.is_between_changes()
            && self.members.iter().all(Member::is_usable)
            && !self.ids().any(|id| self.is_granted(id));
        // A service that ran before Grapevine has users, but no release for `drain` to run in. So its first change goes first.
        let awaits_release = |it: &Member<H>| it.state.is_adopted && !it.is_in_use() && it.seen.latest.is_some();

        match self.ids().find(|id| is_due && self.may_have_users(*id)) {
            Some(id) => Drain::Due(id),
            None if is_due && !self.members.iter().any(awaits_release) => Drain::Unused,
            None => Drain::Nothing,
        }
    }

    fn may_have_users(&self, id: Id) -> bool {
        let member = &self[id];
        let check = &self[member.check];
        let has_served =
            check.record.proven.is_some() || (member.service().has_health() && check.found >= Found::Healthy);
        !member.service().is_configuration()
            && (member.has_run() || (member.is_in_use() && (has_served || !self.lacks_names(id))))
    }
}
