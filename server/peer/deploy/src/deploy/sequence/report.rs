//! Describes the group and each of its deployments. Everything here is derived.

use std::collections::BTreeSet;
use std::sync::Arc;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::{Activity, Content, Health};
use grapevine_control::wire::slot::{NameReport, Outage, Proof, ServiceReport};
use grapevine_control::wire::trial::{Progress, RolloutId};
use grapevine_control::wire::turn::{Claim, Need};
use shared::ids::Version;
use shared::wire::deployment::Release;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::{Fit, Goal, GroupHost as _, Host, Outcome, Report};
use crate::deploy::sequence::member::{Life, Member};
use crate::deploy::sequence::participation::headline;
use crate::deploy::sequence::planner::{Action, Id, Want};
use crate::deploy::service::Removal;

impl<H: Host> Member<H> {
    /// Returns the version whose failure here must halt the other machines.
    fn halting_version(&self) -> Option<Version> {
        let failed = if self.removal().is_none() { self.state.failed_turn } else { None };
        failed.filter(|version| self.seen.latest.as_ref().is_none_or(|it| it.version <= *version))
    }

    /// Until a late check has passed, the symlink may still lead to an earlier candidate.
    pub(super) fn linked_rollout(&self) -> Option<RolloutId> {
        if self.linked() == self.base() { None } else { self.state.trial.as_ref().map(|it| it.rollout) }
    }

    fn stop_failure(&self) -> Option<&String> {
        if self.removal() == Some(Removal::Stopped) { self.recovery.problem.as_ref() } else { None }
    }
}

impl<H: Host> Sequence<H> {
    pub(super) fn publish(&self) {
        let facts = self.facts();
        // A state that cannot be read may have a slot, which the servers keep while its name is left out.
        let read: Vec<_> = self.ids().filter(|id| matches!(self[*id].life, Life::Running | Life::Ended)).collect();
        let group = (!read.is_empty()).then(|| facts.report_group(&read));
        self.host.report(group, self.ids().map(|id| facts.report(id)).collect());
    }
}

impl<H: Host> Facts<'_, H> {
    /// Returns the names without which the requested version of `id` must not be granted.
    ///
    /// Suppose that two versions have each failed alone, and the machine asks to try both. If one is halted, a turn for the
    /// other would repeat its failure, again and again. So each needs the next, in a ring. For the same reason, a version that has
    /// failed beside a candidate needs that candidate's withdrawal.
    fn prerequisites(&self, id: Id, deploying: &[Id], withdrawing: &[Id]) -> Vec<Id> {
        let is_new = |id: &Id| deploying.binary_search(id).is_ok();
        let Some(Want { mut after, beside, has_failed, .. }) = Some(id).filter(is_new).and_then(|id| self.want(id))
        else {
            return Vec::new();
        };
        // Without its own change, such a name may go back.
        after.extend(beside.into_iter().filter(is_new));
        if has_failed {
            let next = deploying.get(deploying.partition_point(|it| *it <= id)).or(deploying.first());
            after.extend(next.filter(|next| **next != id));
            after.extend(withdrawing);
        }
        after
    }

    /// Returns a partner that needs a slot before the release of `id`, which has passed, can be accepted.
    fn queued_partner(&self, id: Id) -> Option<QualifiedName> {
        let partner = self.partners(id).into_iter().find(|it| self.asked(it.id).is_some())?;
        self.passed(id).map(|_| self[partner.id].name().clone())
    }

    fn report_group(&self, read: &[Id]) -> ServiceReport {
        let [deploying, withdrawing] = [Action::Deploy, Action::Withdraw].map(|action| self.asking_for(action));
        let name = |id: Id| {
            let member = &self[id];
            // A single run vouches for nothing, because its service may never start.
            let is_witness = !self.is_one_run && !member.has_other_name();
            NameReport {
                name: member.key,
                live: if is_witness { member.state.releases.live.as_ref().map(|live| live.version) } else { None },
                wants: self.asked(id),
                after: self
                    .prerequisites(id, &deploying, &withdrawing)
                    .iter()
                    .filter_map(|id| read.binary_search(id).ok())
                    .collect(),
                is_changing: self.is_changing(id),
                made: if member.is_active() { member.state.made } else { None },
                rejected: member.halting_version(),
                restarted: member.restarted(),
                inquires: self.inquiry(id),
                vitals: Some(self.vitals(id)),
            }
        };
        // After a restart, the machine would continue in a slot that is still on its disk.
        let saved = self.saved.iter().flatten().find_map(|record| record.state.slot);
        let declared: BTreeSet<_> = self.members.iter().filter_map(|member| member.service().name.as_deref()).collect();
        let has_failed = |id: Id| self[id].attempts.retry.problem.is_some() || self[id].recovery.problem.is_some();

        ServiceReport {
            declared: declared.into_iter().map(str::to_owned).collect(),
            names: read.iter().copied().map(name).collect(),
            slot: self.state.slot.or(saved).map(|slot| slot.number),
            request: self.request.as_ref().map(|_| self.number),
            is_retry: self.ids().any(|id| self.asked(id).is_some() && has_failed(id)),
            drain: self.drain_mark(),
            maintenance: self.state.maintenance,
            drain_failure: self.draining.problem.as_deref().map(|message| headline(message).to_owned()),
            outage: match self.state.slot {
                Some(slot) => slot.has_failed.then_some(Outage::Failed),
                None if saved.is_some() => Some(Outage::Failed),
                None => (!self.is_starting && self.is_down()).then_some(Outage::Down),
            },
        }
    }

    fn report(&self, id: Id) -> Report {
        let member = &self[id];
        let rollout = member.linked_rollout();
        let health = self.health(id);
        let mut trial = member.participation.report.clone();
        if health != Health::Passed
            && let Some(trial) = &mut trial
            && let Progress::Healthy { attempt } = trial.progress
        {
            trial.progress = Progress::Trying { attempt };
        }
        let awaits_partner = !self.is_changing(id) && !self.partners(id).is_empty();
        let is_soaking = member.unproven().is_some()
            && !awaits_partner
            && !member.state.must_reload
            && member.recovery.problem.is_none()
            && health <= Health::Unknown;
        let is_waiting = self.asked(id).is_none() && member.activity == Activity::Idle;
        let of_set =
            || self.due_version(id).map_or_else(|| self.queued_partner(id), |_| self.awaited_member(id, false));
        let is_linked = self.other_paths(id).chain([id]).any(|it| self[it].is_in_use());
        let awaited = if is_waiting { self.awaited(id).first().cloned().or_else(of_set) } else { None };

        Report {
            link: member.link.clone(),
            live: member.state.live_release(),
            runs: member.in_use().map(|it| Content { file: it.file.clone(), version: it.version, rollout }),
            activity: if is_soaking { member.activity.max(Activity::Activating) } else { member.activity },
            drift: member.attempts.drift.clone(),
            outcome: member.seen.version.as_ref().and_then(|goal| self.outcome(id, goal)),
            trial,
            is_bystander: member.is_bystander(),
            claim: Claim { number: self.number, need: self.need(id), budget_ms: self.budget_ms() },
            hold: member.state.hold,
            policy: member.state.policy.clone(),
            awaited: awaited.or_else(|| self.awaited_by_offer(id)),
            missing: self.missing(id),
            has_started: self.has_started(id),
            has_program_run: self.has_program_run(id),
            is_complete: !self.lacks_names(id) && (self.has_program_run(id) || is_linked),
            is_reloading: member.state.must_reload && member.activity != Activity::Idle,
            is_drained: self.is_drained(),
            is_in_maintenance: self.state.maintenance.is_active(),
            is_one_run: self.is_one_run,
            fit: self.fit(id),
            has_stop_failed: member.stop_failure().is_some(),
            is_check_unproven: self.is_unproven(member.check),
            pushes: member.attempts.pushes,
            health,
        }
    }

    pub(super) fn health(&self, id: Id) -> Health {
        let member = &self[id];
        let is_failing_in_queue = self.asked(id).is_some() && self[member.check].health > Health::Unknown;
        if let Some(message) = member.stop_failure() {
            Health::Unhealthy(headline(message).to_owned())
        } else if member.linked().is_some() && self.lacks_names(id) {
            // Being linked is all that it can do for now.
            Health::Passed
        } else if member.has_run()
            && let Some(reason) = &member.reload_failure
        {
            Health::ReloadFailed(reason.clone())
        } else if (member.linked().is_none() && !self.is_moving(id))
            || (member.state.must_reload && member.state.releases.pending.is_some() && !is_failing_in_queue)
        {
            Health::Unknown
        } else {
            self[member.check].health.clone()
        }
    }

    /// A fleet configuration reports its failure before its services have recovered, which would let the next machine follow.
    fn need(&self, id: Id) -> Need {
        let member = &self[id];
        let broken = member.state.made.filter(|made| made.proof == Proof::Failed).map(|made| made.change.version);
        let failed = member.halting_version().max(broken).map_or(Need::None, Need::Failed);
        let is_changing = self.is_changing(id) && self.state.slot.is_some_and(|slot| !slot.has_failed);
        if self.asked(id).is_some() {
            if member.activity == Activity::Idle { Need::Wanted } else { Need::Taken }
        } else if is_changing && (failed == Need::None || !member.service().is_configuration()) {
            Need::Taken
        } else {
            failed
        }
    }

    /// Returns the result for the latest version, once there is one. A failure waits for the end of its revert.
    fn outcome(&self, id: Id, goal: &Goal) -> Option<Outcome> {
        let member = &self[id];
        let attempts = &member.attempts;
        let outcome = |result| Some(Outcome { update: Arc::clone(&goal.update), pushes: attempts.pushes, result });
        let failure = |message: String| outcome(Some(Err(self.explain(id, message))));
        if member.removal().is_some() || attempts.goal.as_ref() != Some(goal) {
            return None;
        }
        if self.is_held() && self.is_one_run {
            return failure("the machine is held; run `grapevine machines unhold MACHINE`".to_owned());
        }

        if self.is_paused() && self.is_one_run {
            return failure("the machine is drained; run `grapevine machines undrain MACHINE`".to_owned());
        }
        let has_content = |release: &Release| member.has_content(release, goal);
        let is_due = self.due_version(id).is_some();
        let of_duty = if is_due { None } else { member.recovery.problem.as_ref() };
        if let Some(problem) = attempts.retry.problem.as_ref().or(of_duty) {
            return failure(problem.clone());
        }
        let is_about_to_revert = member.must_revert() && self.state.slot.is_some();
        if (member.activity != Activity::Idle || is_about_to_revert) && member.state.trial.is_none() {
            return if attempts.is_repairing() { outcome(None) } else { None };
        }
        if is_due {
            let damage = attempts.damage.as_ref().map_or_default(|message| format!("\n{message}"));
            return match member.rejection(goal) {
                Some(rejection) => failure(format!("{}{damage}", rejection.message)),
                None if attempts.is_repairing() => outcome(None),
                None => None,
            };
        }

        let live = member.state.releases.live.as_ref();
        let is_done = match &member.state.trial {
            Some(_) if member.successor().is_some() => false,
            Some(_) if live.is_none_or(|live| live.content != goal.content) => {
                // A version that the trial has overtaken has no result. A failure would make `rollback` skip it.
                let is_final = self.is_one_run || member.rejection(goal).is_some();
                return if is_final { failure("a candidate runs instead".to_owned()) } else { None };
            }
            Some(_) => true,
            None if self.lacks_names(id) => member.leaving().is_none() && member.linked().is_some_and(has_content),
            // Being linked was a success only while the service could not start.
            None if !member.has_run() && self.asked(id).is_some() => return outcome(None),
            // A check that has never passed reverts nothing, but the soak cannot end either.
            None if member.is_on_probation() && !member.state.must_reload => {
                return self[member.check].health.reason().and_then(|reason| outcome(Some(Err(reason))));
            }
            // A success is reported together with a health result that is at least as new.
            None => {
                member.linked() == live
                    && !member.state.must_reload
                    && attempts.inspection_ms > 0
                    && !attempts.is_unchecked
            }
        };
        if is_done { outcome(Some(Ok(()))) } else { None }
    }

    /// Begins the message of a failed version with its path if that is new, or with the state of the live release if that
    /// does not work either.
    pub(super) fn explain(&self, id: Id, message: String) -> String {
        if self[id].removal().is_none() && self.is_moving(id) {
            return format!("at the new path {}: {message}", self[id].artifact().path.display());
        }

        let Some(Release { version, .. }) = &self[id].state.releases.live else { return message };
        match self.health(id) {
            Health::Passed | Health::Unknown => message,
            Health::Unhealthy(reason) => {
                format!("the service may be down: v{version} is unhealthy: {reason}\n{message}")
            }
            Health::ReloadFailed(reason) => {
                format!("the service may be down: reloading v{version} fails: {reason}\n{message}")
            }
        }
    }

    fn fit(&self, id: Id) -> Fit {
        let member = &self[id];
        let working = member.state.trial.as_ref().map(|trial| &trial.release).or(member.state.releases.live.as_ref());
        match working {
            _ if !self.has_looked => Fit::Unknown,
            Some(_) if member.has_other_name() || self.is_moving(id) => Fit::Inherited,
            Some(release) if release.attributes == member.artifact().attributes => Fit::Current,
            Some(_) => Fit::OtherAttributes,
            None if self.other_paths(id).all(|other| self[other].linked().is_none()) => Fit::Absent,
            None => Fit::Inherited,
        }
    }
}
