//! Takes part in staged rollouts: prepares a candidate, tries it once that is granted, and keeps or leaves it.
//!
//! The live release in the state stays the one to return to until the candidate is promoted.

use grapevine_control::rollout::participant::{Grant, Verdict};
use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::deploy_state::{Soak, TrialRelease, TrialStep};
use grapevine_control::wire::trial::{Candidate, Progress};
use tracing::info;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::candidate::CONFIRMATION_MS;
use crate::deploy::sequence::failure::Failure;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::participation::{Participation, failure};
use crate::deploy::sequence::planner::Id;
use crate::deploy::service::Removal;

impl<H: Host> Sequence<H> {
    /// Takes up the trial of an earlier sequence. The clock of its grant is gone, so it gets the same time again.
    pub(super) fn recall_trial(&mut self, id: Id, budget_ms: u64) {
        let deadline_ms = self.now_ms().saturating_add(budget_ms).saturating_add(CONFIRMATION_MS);
        let member = &mut self[id];
        let trial = member.state.trial.clone();
        let failed = member
            .state
            .failed_trial
            .as_ref()
            .filter(|it| trial.as_ref().is_none_or(|trial| trial.rollout == it.rollout));
        if let Some(failed) = failed {
            if failed.rollout > member.participation.rollout() {
                member.participation = Participation::new(
                    &failed.rejection.file,
                    failed.rollout,
                    failure(&failed.rejection.message, None),
                );
            }
            if trial.is_some() {
                member.mark_for_revert();
            }
        } else if let Some(TrialRelease { rollout, release, step, soak, .. }) = trial {
            let progress = match step {
                TrialStep::Confirmed { attempt } => Progress::Healthy { attempt },
                TrialStep::Unpacked | TrialStep::Trying => {
                    Progress::Trying { attempt: soak.map_or(0, |it| it.attempt) }
                }
            };
            if rollout >= member.participation.rollout() {
                member.participation =
                    Participation { deadline_ms, ..Participation::new(&release.file, rollout, progress) };
            }
            if step == TrialStep::Trying && soak.is_none() {
                self.failures.push_back(Failure::of_release(id, "the peer restarted during its trial"));
            }
        }
    }

    /// Begins the trial of the prepared release, if that is a candidate.
    pub(super) fn trial_of(&mut self, id: Id) -> Option<TrialRelease> {
        let Grant { attempt, deadline_ms, soak_ms, .. } = self.facts().grant(id)?;
        let member = &mut self[id];
        let Candidate { rollout, base, .. } = *member.candidate()?;
        info!("[Deploy] trying the candidate for {}", member.name());
        member.participation.soak = Some(Soak { attempt, duration_ms: soak_ms });
        member.participation.deadline_ms = deadline_ms?;
        Some(TrialRelease {
            rollout,
            base,
            release: member.prepared.as_ref()?.release.clone(),
            step: TrialStep::Trying,
            soak: None,
        })
    }

    /// Refuses the trial of a name, and of the others in its rollout.
    pub(super) fn decline(&mut self, id: Id) {
        let all = self.facts().all_in_rollout(id);
        for id in all {
            self[id].decline();
        }
    }

    /// Uses up the grant of a candidate that has been linked.
    pub(super) fn begin_trial(&mut self, id: Id) {
        let member = &mut self[id];
        if member.is_on_own_candidate()
            && let Some(Soak { attempt, .. }) = member.participation.soak
        {
            member.participation.last_attempt = attempt;
            member.participation.setback = None;
            member.participation.set_progress(Progress::Trying { attempt });
        }
    }

    /// Confirms each running candidate, or notes that it must be left.
    pub(super) fn review_trials(&mut self) {
        let facts = self.facts();
        let trying =
            self.ids().filter(|id| self[*id].state.trial.is_some() && self[*id].is_usable() && !facts.is_paused());
        let has_soaked = |id: Id| self[id].soak_ms().is_some_and(|soak_ms| facts.has_soaked(soak_ms));
        for (id, has_soaked) in trying.map(|id| (id, has_soaked(id))).collect::<Vec<_>>() {
            self.review_trial(id, has_soaked);
        }
    }

    fn review_trial(&mut self, id: Id, has_soaked: bool) {
        let Some(trial) = self[id].state.trial.clone() else { return };
        if self[id].must_revert() {
            return;
        }
        if !self[id].link.leads_to(&trial.release) {
            return self.failures.push_back(Failure::of_release(id, "the symlink was changed during the rollout"));
        }

        if self[id].promotion().is_some() {
            return;
        }
        let attempt = trial.soak.map_or(0, |soak| soak.attempt);
        let has_soaked = has_soaked && self[id].leaving().is_none();
        let has_expired = !self.is_starting
            && self.round_ms >= self[id].participation.deadline_ms
            && self.facts().awaits_confirmation(id);
        let is_starting = self.is_starting && self[id].activity == Activity::Activating;
        if has_expired {
            for other in self.facts().partners(id).into_iter().filter(|it| it.is_exact).map(|it| it.id).chain([id]) {
                self[other].fail_trial("no server confirmed its trial in time", Some(attempt));
                self[other].mark_for_withdrawal();
            }
        }

        // The new path gets another attempt, for which the rest of its set must still be in the rollout.
        if self[id].removal() == Some(Removal::Moved) && self[id].leaving().is_none() {
            for other in self.facts().partners(id).into_iter().filter(|it| it.is_exact).map(|it| it.id) {
                if self[other].is_on_own_candidate() && !self[other].participation.has_left {
                    self[other].fail_trial("another name of its set has moved", Some(attempt));
                }
            }
        }

        let member = &mut self[id];
        if has_soaked && !has_expired {
            member.state.trial.iter_mut().for_each(|trial| trial.step = TrialStep::Confirmed { attempt });
            if member.is_on_own_candidate() {
                member.participation.set_progress(Progress::Healthy { attempt });
            }
        }

        let participant = &member.seen.participant;
        let now_ms = member.host.now_ms();
        let is_late = is_starting
            && matches!(participant.verdict(trial.rollout, attempt, now_ms), Verdict::Replaced(at_ms) if now_ms >= at_ms);
        // A removed deployment would not learn how the rollout ends. A later rollout does not undo an abort.
        if is_late || member.removal().is_some() || participant.withdraws(trial.rollout, trial.base) {
            member.mark_for_withdrawal();
        }
    }

    /// Follows each name's newest rollout, and reports whether its candidate is ready.
    pub(super) fn review_offers(&mut self) {
        self.fail_tied_trials();
        self.ids().for_each(|id| self.review_offer(id));

        let facts = self.facts();
        let progress = |id: Id| {
            let participation = &self[id].participation;
            let Some(Progress::Preparing | Progress::Ready { .. }) = participation.progress() else { return None };
            let is_ready =
                participation.has_unpacked && facts.awaited_by_offer(id).is_none() && facts.inquiry(id).is_none();
            Some((id, if is_ready { Progress::Ready { budget_ms: facts.budget_ms() } } else { Progress::Preparing }))
        };
        for (id, progress) in self.ids().filter_map(progress).collect::<Vec<_>>() {
            self[id].participation.set_progress(progress);
        }
    }

    fn review_offer(&mut self, id: Id) {
        let member = &mut self[id];
        let participant = member.seen.participant.clone();
        let rollout = participant.rollout();
        if rollout > member.participation.rollout()
            && let Some(file) = participant.file()
        {
            member.participation = Participation::new(file, rollout, Progress::Preparing);
        }
        let is_current = rollout == member.participation.rollout() && !member.is_on_own_candidate();
        member.participation.has_left |= is_current && !participant.is_open(rollout);

        if is_current && member.candidate().is_some() {
            let is_news = |attempt: &u32| !matches!(member.participation.progress(), Some(Progress::Failed(it)) if it.expired >= Some(*attempt));
            if let Some(attempt) = participant.confirmed_attempt().filter(is_news) {
                // For example, the server was restored from a backup. It may grant another attempt.
                member.fail_trial("it no longer runs the candidate", Some(attempt));
            }
            if let Err(message) = member.loaded.clone().and(member.seen.candidate.clone().transpose()) {
                member.fail_trial(&message, None);
            }
        }
        member.note_return();
    }
}
