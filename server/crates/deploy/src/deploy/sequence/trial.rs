//! Takes part in staged rollouts: prepares a candidate, tries it once that is granted, and keeps or leaves it.
//!
//! The live release in the state stays the one to return to until the candidate is promoted.

use grapevine_base::names::QualifiedName;
use grapevine_control::rollout::participant::{Grant, Verdict};
use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::{Soak, TrialRelease, TrialStep};
use grapevine_control::wire::trial::{Candidate, Failure, Progress, RolloutId, TrialReport};
use shared::format::truncated;
use shared::ids::FileId;
use shared::wire::status::MAX_TEXT_BYTES;
use tracing::{info, warn};

use crate::deploy::sequence::host::{Goal, Host, Wanted};
use crate::deploy::sequence::planner::Duty;
use crate::deploy::sequence::{Id, Member, Sequence};
use crate::deploy::target::Removal;

/// Time for the server's confirmation after a soak.
const CONFIRMATION_MS: u64 = 10_000;

/// The deployment's part in the latest rollout that it knows.
#[derive(Debug, Default)]
pub(super) struct Participation {
    pub(super) report: Option<TrialReport>,
    last_attempt: u32,
    /// The terms of that attempt.
    pub(super) soak: Option<Soak>,
    /// When the candidate must be left, unless a server confirms its trial first.
    pub(super) deadline_ms: u64,
    /// A failure that is not reported yet, because the candidate may get another attempt beside other versions.
    setback: Option<String>,
    pub(super) has_unpacked: bool,
    /// Whether it will not try the candidate again.
    pub(super) has_left: bool,
}

impl Participation {
    fn new(file: &FileId, rollout: RolloutId, progress: Progress) -> Self {
        let last_attempt = match progress {
            Progress::Trying { attempt } | Progress::Healthy { attempt } => attempt,
            Progress::Failed(Failure { expired, .. }) => expired.unwrap_or(0),
            Progress::Preparing | Progress::Ready { .. } | Progress::Ended => 0,
        };
        let has_left = matches!(progress, Progress::Failed(Failure { expired: None, .. }) | Progress::Ended);
        Self {
            report: Some(TrialReport { file: file.clone(), rollout, progress }),
            last_attempt,
            has_left,
            ..Self::default()
        }
    }

    /// Keeps the end of an earlier sequence's trial, whose grant the server no longer counts.
    pub(super) fn after(former: Option<TrialReport>) -> Self {
        let spent = former.filter(|it| is_spent(&it.progress));
        spent.map(|it| Self::new(&it.file, it.rollout, it.progress)).unwrap_or_default()
    }

    pub(super) fn rollout(&self) -> RolloutId {
        self.report.as_ref().map_or(0, |report| report.rollout)
    }

    fn progress(&self) -> Option<&Progress> {
        self.report.as_ref().map(|report| &report.progress)
    }

    fn set_progress(&mut self, progress: Progress) {
        if let Some(report) = &mut self.report {
            report.progress = progress;
        }
    }
}

impl<H: Host> Member<H> {
    /// Returns whether the machine runs the candidate of the rollout that it reports on.
    pub(super) fn is_on_own_candidate(&self) -> bool {
        self.state.trial.as_ref().is_some_and(|trial| trial.rollout == self.participation.rollout())
    }

    /// Returns whether it is a former path that has no part in the newest rollout. If the latest version is bad, a candidate
    /// is the only way to complete the move.
    pub(super) fn is_bystander(&self) -> bool {
        let has_tried = self.state.trial.is_some() || self.participation.last_attempt > 0;
        self.target.removal == Some(Removal::Moved) && !has_tried
    }

    pub(super) fn is_trying(&self) -> bool {
        self.state.trial.as_ref().is_some_and(|trial| trial.step == TrialStep::Trying)
    }

    /// Returns the soak that the candidate has yet to complete.
    pub(super) fn soak_ms(&self) -> Option<u64> {
        Some(self.state.trial.as_ref().filter(|trial| trial.step == TrialStep::Trying)?.soak?.duration_ms)
    }

    /// A soak that begins late, or again, may outlast its grant.
    pub(super) fn begin_soak(&mut self) {
        let end_ms = self.soak_ms().map_or(0, |soak_ms| self.host.now_ms() + soak_ms + CONFIRMATION_MS);
        self.participation.deadline_ms = self.participation.deadline_ms.max(end_ms);
    }

    /// Returns the version that has ended the rollout of the running candidate.
    pub(super) fn successor(&self) -> Option<&Goal> {
        let trial = self.state.trial.as_ref()?;
        self.seen.version.as_ref().filter(|it| it.update.file != trial.release.file || it.update.version > trial.base)
    }

    /// Returns that version if it has the candidate's content.
    pub(super) fn promotion(&self) -> Option<&Goal> {
        let content = self.state.trial.as_ref()?.release.content;
        self.successor().filter(|goal| goal.content == content && self.target.removal.is_none())
    }

    /// Returns the candidate that it may still try.
    fn candidate(&self) -> Option<&Candidate> {
        let Participation { has_left, setback, .. } = &self.participation;
        let may_try = !has_left && self.target.removal.is_none() && (setback.is_some() || !self.is_on_own_candidate());
        self.seen.participant.candidate().filter(|it| {
            may_try && self.seen.participant.is_open(it.rollout) && it.rollout == self.participation.rollout()
        })
    }

    /// Returns that candidate once it is stored, and the version before it has arrived or cannot.
    pub(super) fn offer(&self) -> Option<&Goal> {
        let Candidate { update, base, .. } = self.candidate()?;
        let Wanted { latest, version, is_stalled, candidate, .. } = &self.seen;
        let has_base = latest.as_ref().is_some_and(|it| it.file == update.file && it.version == *base)
            && (version.is_some() || *is_stalled);
        candidate.as_ref()?.as_ref().ok().filter(|goal| has_base && *goal.update == *update)
    }

    pub(super) fn has_new_offer(&self) -> bool {
        !self.participation.has_unpacked && self.offer().is_some()
    }

    /// Gives up the rollout that the machine reports on. After an `expired` attempt, it may get another grant.
    pub(super) fn fail_trial(&mut self, reason: &str, expired: Option<u32>) {
        warn!("[Deploy] leaving the candidate for {}: {}", self.target.name(), headline(reason));
        self.participation.has_left = expired.is_none();
        self.participation.last_attempt = expired.unwrap_or(self.participation.last_attempt);
        self.participation.setback = None;
        self.participation.set_progress(failure(reason, expired));
    }

    /// Notes that the running candidate has failed, which may be that of an earlier rollout.
    pub(super) fn fail_candidate(&mut self, reason: &str, may_retry: bool) {
        match (self.is_on_own_candidate(), may_retry && self.is_trying()) {
            (true, true) => self.participation.setback = Some(reason.to_owned()),
            (true, false) => self.fail_trial(reason, None),
            (false, _) => {}
        }
    }

    pub(super) fn leave_candidate(&mut self) {
        if let Some(reason) = self.participation.setback.take() {
            self.fail_trial(&reason, None);
        } else if self.is_on_own_candidate() && !matches!(self.participation.progress(), Some(Progress::Failed(_))) {
            warn!("[Deploy] leaving the candidate for {}: the rollout has ended", self.target.name());
            self.participation.has_left = true;
        }
    }

    pub(super) fn decline(&mut self) {
        let grant = self.seen.participant.grant(self.participation.rollout(), 0, 0);
        self.fail_trial("its service has recovered, and needs a turn", grant.map(|grant| grant.attempt));
    }

    /// Notes that the deployment no longer runs a candidate that it has failed or left, once that is so.
    fn note_return(&mut self) {
        let is_astray =
            self.state.releases.previous.as_ref().is_some_and(|failed| self.link.leads_to(failed)) && self.has_run();
        if is_astray || self.activity == Activity::Reverting || self.is_on_own_candidate() {
            return;
        }
        let progress = match (self.participation.progress(), self.participation.has_left) {
            (Some(Progress::Failed(failure @ Failure { expired: None, .. })), _)
            | (Some(Progress::Failed(failure)), false) => {
                Progress::Failed(Failure { is_reverted: true, ..failure.clone() })
            }
            // The server ignores an expiry once it has granted another attempt.
            (_, true) => Progress::Ended,
            (_, false) => return,
        };
        self.participation.set_progress(progress);
    }
}

impl<H: Host> Sequence<H> {
    /// Takes up the trial of an earlier sequence. The clock of its grant is gone, so it gets the same time again.
    pub(super) fn recall_trial(&mut self, id: Id) {
        let deadline_ms = self.now_ms().saturating_add(self.budget_ms()).saturating_add(CONFIRMATION_MS);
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
            member.leaving = member.leaving.or(trial.map(|_| Duty::Revert));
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
                self.reject(id, "the peer restarted during its trial");
            }
        }
    }

    /// Returns the grant with which the offered candidate may be tried in this round.
    pub(super) fn grant(&self, id: Id) -> Option<Grant> {
        let Member { participation, seen, .. } = &self[id];
        let used = participation.last_attempt.saturating_sub(participation.setback.is_some().into());
        // Suppose that a trial fails and returns its slot, and the name then moves. The new path still sees that grant.
        let has_spent_it =
            |twin: &Participation| twin.rollout() == participation.rollout() && twin.progress().is_some_and(is_spent);
        // The server withdraws the grant of a name whose former path is leaving the rollout.
        let can_try = self[id].offer().is_some()
            && self.missing(id).is_empty()
            && self.twins(id).all(|it| self[it].is_bystander() && !has_spent_it(&self[it].participation));
        if can_try { seen.participant.grant(participation.rollout(), used, self.round_ms) } else { None }
    }

    pub(super) fn is_granted(&self, id: Id) -> bool {
        self.grant(id).is_some()
    }

    /// Begins the trial of the prepared release, if that is a candidate.
    pub(super) fn trial_of(&mut self, id: Id) -> Option<TrialRelease> {
        let Grant { attempt, deadline_ms, soak_ms, .. } = self.grant(id)?;
        let member = &mut self[id];
        let Candidate { rollout, base, .. } = *member.candidate()?;
        info!("[Deploy] trying the candidate for {}", member.target.name());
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

    /// Returns whether the service keeps its slot in order to revert the candidate without a server.
    pub(super) fn awaits_confirmation(&self, id: Id) -> bool {
        let Member { state, seen, leaving, .. } = &self[id];
        let Some(trial) = &state.trial else { return false };
        let is_over = seen.latest.as_ref().is_some_and(|it| it.file == trial.release.file && it.version > trial.base);
        let verdict = seen.participant.verdict(trial.rollout, trial.soak.map_or(0, |it| it.attempt), self.round_ms);
        let is_open =
            seen.participant.rollout() < trial.rollout || matches!(verdict, Verdict::Until(_) | Verdict::Expired);
        is_open && !is_over && leaving.is_none() && self.state.slot.is_some() && self.is_changing(id)
    }

    /// Confirms the running candidate, or notes that it must be left.
    pub(super) fn review_trial(&mut self, id: Id) {
        let Some(trial) = self[id].state.trial.clone() else { return };
        if self[id].leaving == Some(Duty::Revert) {
            return;
        }
        if !self[id].link.leads_to(&trial.release) {
            return self.reject(id, "the symlink was changed during the rollout");
        }

        if self[id].promotion().is_some() {
            return;
        }
        let attempt = trial.soak.map_or(0, |soak| soak.attempt);
        let has_soaked =
            self[id].leaving.is_none() && self[id].soak_ms().is_some_and(|soak_ms| self.has_soaked(soak_ms));
        let has_expired =
            !self.is_starting && self.round_ms >= self[id].participation.deadline_ms && self.awaits_confirmation(id);
        let is_starting = self.is_starting && self[id].activity == Activity::Activating;
        if has_expired {
            for mate in self.partners(id).into_iter().filter(|it| it.is_exact).map(|it| it.id).chain([id]) {
                self[mate].fail_trial("no server confirmed its trial in time", Some(attempt));
                self[mate].leaving.get_or_insert(Duty::Withdraw);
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
        if is_late || member.target.removal.is_some() || participant.withdraws(trial.rollout, trial.base) {
            member.leaving = Some(Duty::Withdraw);
        }
    }

    /// Returns whether a version has ended the candidate's rollout, and cannot replace it directly.
    pub(super) fn is_candidate_in_the_way(&self, id: Id) -> bool {
        let member = &self[id];
        let Some(trial) = &member.state.trial else { return false };
        let Wanted { latest, is_stalled, .. } = &member.seen;
        let Some(goal) = member.successor() else {
            return *is_stalled
                && latest
                    .as_ref()
                    .is_some_and(|it| it.version > trial.base && it.content != Some(trial.release.content));
        };
        // The name that the version waits for may be failing only because of this candidate.
        let blocks_after = !self.awaited(id).is_empty() && self[member.check].health > Health::Unknown;
        let has_failed = member.rejection(goal).is_some() || member.pursuit.retry.problem.is_some();
        goal.content != trial.release.content && (has_failed || blocks_after || self.due_version(id).is_none())
    }

    /// Returns the name for which the offered candidate waits.
    pub(super) fn awaited_by_offer(&self, id: Id) -> Option<QualifiedName> {
        self[id].offer()?;
        let needed = self.needs(id, true);
        let mut earlier =
            self[id].seen.awaited.iter().filter(|name| needed.iter().all(|it| self[*it].target.name() != *name));
        self.missing(id).pop().or_else(|| earlier.next().cloned()).or_else(|| self.awaited_member(id, true))
    }

    /// Follows the name's newest rollout, and reports whether its candidate is ready.
    pub(super) fn review_offer(&mut self, id: Id) {
        self.fail_tied_trial(id);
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

        if let Some(Progress::Preparing | Progress::Ready { .. }) = member.participation.progress() {
            let is_ready =
                member.participation.has_unpacked && self.awaited_by_offer(id).is_none() && self.inquiry(id).is_none();
            let progress = if is_ready { Progress::Ready { budget_ms: self.budget_ms() } } else { Progress::Preparing };
            self[id].participation.set_progress(progress);
        }
    }
}

fn is_spent(progress: &Progress) -> bool {
    matches!(progress, Progress::Failed(_) | Progress::Ended)
}

pub(super) fn headline(message: &str) -> &str {
    truncated(message.lines().next().unwrap_or_default(), MAX_TEXT_BYTES)
}

fn failure(reason: &str, expired: Option<u32>) -> Progress {
    Progress::Failed(Failure { is_reverted: false, expired, reason: truncated(reason, MAX_TEXT_BYTES).to_owned() })
}
