//! Draws the conclusions from the checks: a change has passed, must be reverted, or has left the service failing.

use grapevine_control::rollout::participant::remember;
use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::{FailedTrial, Phase, Rejection, ServiceState};
use shared::wire::deployment::{DeploymentState, Release};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::attempts::Retry;
use crate::deploy::sequence::check::CheckId;
use crate::deploy::sequence::host::{Fault, Host, Task};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::blame::Blame;
use crate::deploy::sequence::planner::{Found, Id};
use crate::deploy::target::Source;

/// How long the workers of a failed release may still answer after the first pass of the release that replaces it.
const OVERLAP_MS: u64 = 2000;

impl<H: Host> Sequence<H> {
    /// A service that is on its way back passes only once it is there. But one table's failure says nothing about another.
    pub(super) fn note_pass(&mut self, check: CheckId, runner: Id) {
        let is_on_its_way = self.state.phase != Phase::Serving && (self.is_starting || self.found() == Found::Ready);
        if is_on_its_way || !self.sharing_check(runner).any(|id| self[id].is_active()) {
            return;
        }

        let is_soaking = self.state.soak_ms > 0 || self.members.iter().any(|it| it.state.trial.is_some());
        self[check].patience_ms = self[check].patience_ms.min(self.now_ms() + if is_soaking { 0 } else { OVERLAP_MS });
        self[check].record.passed = Some(self[runner].health_fingerprint.clone());
        self[check].health = Health::Passed;
        self[check].decides = true;
        for member in self.members.iter_mut().filter(|member| member.check == check) {
            member.note_result(member.reload_failure.is_none());
        }
    }

    pub(super) fn note_failure(&mut self, check: CheckId, mut fault: Fault) {
        if self.state == ServiceState::default() && !self[check].members.iter().any(|id| self[*id].is_active()) {
            return;
        }
        let decides = self.deciding_checks().iter().any(|(deciding, _)| *deciding == check);
        if decides {
            self.well_since_ms = None;
        }
        // A check that has never passed may be wrong itself, so it counts against no release that is already running.
        // Nor does any check while a version awaits its reload, as after a crash in a slot that has since been revoked.
        let is_unread = self.members.iter().any(|it| it.is_on_probation() && it.state.must_reload);
        let counts = decides && !self.is_held() && (self.is_starting || !(is_unread || self.is_unproven(check)));
        self[check].error = Some(fault.headline.clone());
        if fault.has_crashed {
            self[check].patience_ms = 0;
        } else if self.is_starting
            && let Some(first) = self[check].members.first().filter(|it| self[**it].target.source != Source::ConfigFrom)
        {
            let timeout = self[*first].target.deployment.timeout;
            fault.message = format!("{}\nit did not pass within `timeout` ({timeout:?})", fault.message);
        }
        if self.now_ms() < self[check].patience_ms || (counts && self.reject_blamed(check, &fault.message)) {
            return self[check].doubt();
        }

        let is_news = std::mem::replace(&mut self[check].health, Health::Unhealthy(fault.headline)) <= Health::Unknown;
        if !self.is_unproven(check) {
            self[check].record.passed = None;
        }
        for id in self[check].members.clone() {
            self[id].note_result(false);
            let is_first_release = self[id].unproven().is_some() && !self[id].is_on_probation();
            if is_news && is_first_release && !self[id].state.must_reload {
                self.retry_duty(id, fault.message.clone());
            }
        }
        if decides {
            self.give_up();
        }
    }

    /// Rejects the releases that a failure of `check` counts against. Returns whether a revert will deal with the failure.
    pub(super) fn reject_blamed(&mut self, check: CheckId, message: &str) -> bool {
        let blamed = match self.blame(check) {
            Blame::Nobody => return false,
            // If the revert is about to begin, the failure needs no report of its own.
            Blame::PendingRevert => return self.is_starting,
            Blame::Releases(blamed) => blamed,
        };

        for id in blamed {
            let table = self[check].members.first().filter(|first| self[**first].check != self[id].check);
            let table = table.map_or_default(|table| format!("{}: ", self[*table].target.name()));
            self.reject(id, &format!("{table}{message}"));
        }
        true
    }

    /// Records that the current release of `id` has failed in the current revision.
    pub(super) fn reject(&mut self, id: Id, message: &str) {
        let Some(Release { file, version, content, .. }) = self[id].current().cloned() else { return };
        let digest = self.members.iter().map(|it| it.identity(it.current())).fold(0, u64::wrapping_add);
        let may_halt = self.is_paced() || self[id].target.source == Source::ConfigFrom;
        let has_left_out = self.ids().any(|it| it != id && self.want(it).is_some_and(|want| want.has_failed));
        let may_retry = has_left_out && self.is_changing(id);

        let member = &mut self[id];
        let restored = member.state.releases.live.as_ref().map(|live| format!("restored v{}; ", live.version));
        let advice = format!("{message}\n{}push again to retry", restored.unwrap_or_default());
        let rejection = Rejection { file, version, configuration: member.target.fingerprint(), message: advice };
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
        for (check, runner) in
            self.running_checks().filter(|(it, _)| self[*it].found == Found::Ready).collect::<Vec<_>>()
        {
            self.note_pass(check, runner);
        }
    }

    pub(super) fn review_soak(&mut self) {
        if self.is_back() {
            self.state.slot.iter_mut().for_each(|slot| slot.has_failed = false);
            if self.well_since_ms.is_none() && !self.is_held() {
                self.well_since_ms = Some(self.now_ms());
                self.members.iter_mut().for_each(Member::begin_soak);
            }
        }
    }

    /// Makes the linked release, which works, the live one.
    pub(super) async fn accept(&mut self, id: Id, release: Release) {
        // The service has left the former path, so a return to it is a first release again.
        for other in self.other_paths(id).filter(|other| self[*other].target.removal.is_some()).collect::<Vec<_>>() {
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
        member.state.name = Some(member.target.name().to_string());
        member.unmark();
        member.recovery = Retry::default();
        member.must_prune = true;
    }
}
