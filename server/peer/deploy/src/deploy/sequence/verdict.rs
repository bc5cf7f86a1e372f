//! Records what the checks have shown, and takes the planner's steps in answer: accept, reject, report or give up.

use grapevine_control::rollout::participant::remember;
use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::{FailedTrial, GroupState, Phase, Rejection};
use shared::wire::deployment::{DeploymentState, Release};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::attempts::Retry;
use crate::deploy::sequence::check::CheckId;
use crate::deploy::sequence::failure::{Failure, Subject};
use crate::deploy::sequence::host::{Fault, Host, Task};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::{Found, Id};

/// How long the workers of a failed release may still answer after the first pass of the release that replaces it.
const OVERLAP_MS: u64 = 2000;

impl<H: Host> Sequence<H> {
    /// A service that is on its way back passes only once it is there. But one service's failure says nothing about another.
    pub(super) fn note_passes(&mut self, checks: &[(CheckId, Id)]) {
        if self.state.phase != Phase::Serving && (self.is_starting || self.facts().found() == Found::Ready) {
            return;
        }

        let is_soaking = self.state.soak_ms > 0 || self.members.iter().any(|it| it.state.trial.is_some());
        let overlap_end_ms = self.now_ms() + if is_soaking { 0 } else { OVERLAP_MS };
        for &(check, runner) in checks {
            if !self.sharing_check(runner).any(|id| self[id].is_active()) {
                continue;
            }

            self[check].patience_ms = self[check].patience_ms.min(overlap_end_ms);
            self[check].record.passed = Some(self[runner].health_fingerprint.clone());
            self[check].health = Health::Passed;
            self[check].decides = true;
            for id in self[check].members.clone() {
                let works = self[id].reload_failure.is_none();
                self[id].note_result(works);
            }
        }
    }

    /// Leaves a failure to the planner, unless the check still has time to pass.
    pub(super) fn note_failure(&mut self, check: CheckId, mut fault: Fault) {
        if self.state == GroupState::default() && !self[check].members.iter().any(|id| self[*id].is_active()) {
            return;
        }
        if self.well_since_ms.is_some() && self.facts().is_deciding(check) {
            self.well_since_ms = None;
        }

        self[check].error = Some(fault.headline.clone());
        if fault.has_crashed {
            self[check].patience_ms = 0;
        } else if self.is_starting
            && let Some(first) = self[check].members.first().filter(|it| !self[**it].service().is_configuration())
        {
            let timeout = self[*first].service().timeout();
            fault.message = format!("{}\nit did not pass within `timeout` ({timeout:?})", fault.message);
        }

        if self.now_ms() < self[check].patience_ms {
            self[check].doubt();
        } else {
            self.failures.push_back(Failure { subject: Subject::Check(check), fault });
        }
    }

    /// Counts the oldest failure against these releases. Their reverts will deal with it, so it needs no report of its own.
    pub(super) fn reject(&mut self, blamed: &[Id]) {
        let Some(Failure { subject, fault }) = self.failures.pop_front() else { return };
        let check = match subject {
            Subject::Check(check) | Subject::Reload(check) => Some(check),
            Subject::Release(_) => None,
        };

        for &id in blamed {
            let other = check.filter(|check| *check != self[id].check).and_then(|check| self[check].members.first());
            let other = other.map_or_default(|other| format!("{}: ", self[*other].name()));
            self.reject_release(id, &format!("{other}{}", fault.message));
        }
        if let Some(check) = check {
            self[check].doubt();
        }
    }

    /// Makes the oldest failure the health of its service.
    pub(super) fn report_failure(&mut self) {
        let Some(Failure { subject: Subject::Check(check) | Subject::Reload(check), fault }) =
            self.failures.pop_front()
        else {
            return;
        };
        self.is_hopeless |= self.facts().is_deciding(check);

        let is_news = std::mem::replace(&mut self[check].health, Health::Unhealthy(fault.headline)) <= Health::Unknown;
        if !self.facts().is_unproven(check) {
            self[check].record.passed = None;
        }
        for id in self[check].members.clone() {
            self[id].note_result(false);
            let is_first_release = self[id].unproven().is_some() && !self[id].is_on_probation();
            if is_news && is_first_release && !self[id].state.must_reload {
                self.retry_duty(id, fault.message.clone());
            }
        }
    }

    /// Records that the current release of `id` has failed in the current revision.
    fn reject_release(&mut self, id: Id, message: &str) {
        let Some(Release { file, version, content, .. }) = self[id].current().cloned() else { return };
        let digest = self.members.iter().map(|it| it.identity(it.current())).fold(0, u64::wrapping_add);
        let facts = self.facts();
        let may_halt = facts.is_paced() || self[id].service().is_configuration();
        let has_left_out = self.ids().any(|it| it != id && facts.want(it).is_some_and(|want| want.has_failed));
        let may_retry = has_left_out && self.is_changing(id);

        let member = &mut self[id];
        let restored = member.state.releases.live.as_ref().map(|live| format!("restored v{}; ", live.version));
        let advice = format!("{message}\n{}push again to retry", restored.unwrap_or_default());
        let rejection = Rejection { file, version, configuration: member.fingerprint.clone(), message: advice };
        member.mark_for_revert();
        member.recovery = Retry::default();
        remember(&mut member.state.rejected_revisions, digest);

        if let Some(trial) = &member.state.trial {
            member.state.failed_trial = Some(FailedTrial { rollout: trial.rollout, content, rejection });
            member.fail_candidate(message, may_retry);
        } else {
            member.log_rejection(&rejection);
            member.state.rejected = Some(rejection);
            member.state.failed_turn = may_halt.then_some(version);
        }
    }

    /// Undoes the swaps of a change that could not be completed. That is no fault of its releases.
    pub(super) fn abandon(&mut self) {
        for member in self.members.iter_mut().filter(|member| member.state.must_reload) {
            if member.unproven().is_some() || member.state.trial.as_ref().is_some_and(|it| it.soak.is_none()) {
                member.mark_for_revert();
            }
        }
    }

    /// Stops waiting for a service that has nothing left to revert. It keeps its slot, and is still checked.
    pub(super) fn give_up(&mut self) {
        self.is_hopeless = false;
        match &mut self.state.slot {
            Some(slot) => slot.has_failed = true,
            None => self.state.names.clear(),
        }
        self.end_start();
    }

    pub(super) fn resume_service(&mut self) {
        self.state.phase = Phase::Serving;
        for member in self.members.iter().filter(|member| member.activity == Activity::Reverting) {
            member.current().filter(|it| member.is_live(it)).inspect(|it| member.log_live(it));
        }
        self.end_start();
    }

    fn end_start(&mut self) {
        self.is_starting = false;
        for member in &mut self.members {
            member.activity = Activity::Idle;
            member.state.restarts = 0;
        }

        let mut ready = self.facts().running_checks().to_vec();
        ready.retain(|(check, _)| self[*check].found == Found::Ready);
        self.note_passes(&ready);
    }

    pub(super) fn review_soak(&mut self) {
        if self.facts().is_back() {
            self.state.slot.iter_mut().for_each(|slot| slot.has_failed = false);
            if self.well_since_ms.is_none() && !self.facts().is_held() {
                self.well_since_ms = Some(self.now_ms());
                self.members.iter_mut().for_each(Member::begin_soak);
            }
        }
    }

    /// Makes the linked releases, which work, the live ones.
    pub(super) async fn accept(&mut self, ids: &[Id]) {
        let mut passed = self.facts().acceptable();
        for (id, release) in ids.iter().filter_map(|id| passed.remove_entry(id)) {
            // A name can pass at its new and its former path together. Accepting the new one ends the former.
            if self[id].current().is_some() {
                self.accept_release(id, release).await;
            }
        }
    }

    async fn accept_release(&mut self, id: Id, release: Release) {
        // The service has left the former path, so a return to it is a first release again.
        for other in self.other_paths(id).filter(|other| self[*other].removal().is_some()).collect::<Vec<_>>() {
            let other = &mut self[other];
            let previous = other.current().cloned().or(other.state.releases.previous.take());
            other.state.releases = DeploymentState { previous, ..DeploymentState::default() };
            other.state.trial = None;
            other.state.partners.clear();
            other.state.replaced = None;
            other.unmark();
        }

        let member = &mut self[id];
        if member.state.trial.is_some() {
            member.participation.has_left |= member.is_on_own_candidate();
            member.state.made = None;
        }
        member.attempt(Task::KeepSeeds).await;
        member.host.review_processes().await;
        member.log_live(&release);
        // A candidate that has failed here may yet be promoted.
        let failed_trial = member.state.failed_trial.take().filter(|it| it.rejection.version > release.version);
        member.forget_rejections();
        member.state.failed_trial = failed_trial;
        member.note_live(&release);

        let previous = member.base().cloned().or(member.state.releases.previous.take());
        member.state.releases = DeploymentState { live: Some(release), previous, pending: None };
        member.state.trial = None;
        member.state.name = Some(member.name().to_string());
        member.unmark();
        member.recovery = Retry::default();
        member.must_prune = true;
    }
}
