//! What one deployment does with a candidate, whatever the rest of its service does.

use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::deploy_state::TrialStep;
use grapevine_control::wire::trial::{Candidate, Failure, Progress};
use tracing::warn;

use crate::deploy::sequence::host::{Goal, Host, Wanted};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::participation::{Participation, failure, headline, is_spent};
use crate::deploy::service::Removal;

/// Time for the server's confirmation after a soak.
pub(super) const CONFIRMATION_MS: u64 = 10_000;

impl<H: Host> Member<H> {
    /// Returns whether the machine runs the candidate of the rollout that it reports on.
    pub(super) fn is_on_own_candidate(&self) -> bool {
        self.state.trial.as_ref().is_some_and(|trial| trial.rollout == self.participation.rollout())
    }

    /// Returns whether it is a former path that has no part in the newest rollout. If the latest version is bad, a candidate
    /// is the only way to complete the move.
    ///
    /// Suppose that a trial ends and returns its slot, and the definition then changes, which forgets the attempt. The new path
    /// still sees that grant, so the former one keeps its part for as long as the rollout is open.
    pub(super) fn is_bystander(&self) -> bool {
        let has_spent_grant = self.participation.progress().is_some_and(is_spent)
            && self.seen.participant.is_open(self.participation.rollout());
        let has_tried = self.state.trial.is_some() || self.participation.last_attempt > 0 || has_spent_grant;
        self.removal() == Some(Removal::Moved) && !has_tried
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
        self.successor().filter(|goal| goal.content == content && self.removal().is_none())
    }

    /// Returns the candidate that it may still try.
    pub(super) fn candidate(&self) -> Option<&Candidate> {
        let Participation { has_left, setback, .. } = &self.participation;
        let may_try = !has_left && self.removal().is_none() && (setback.is_some() || !self.is_on_own_candidate());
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
        warn!("[Deploy] leaving the candidate for {}: {}", self.name(), headline(reason));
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
            warn!("[Deploy] leaving the candidate for {}: the rollout has ended", self.name());
            self.participation.has_left = true;
        }
    }

    pub(super) fn decline(&mut self) {
        let grant = self.seen.participant.grant(self.participation.rollout(), 0, 0);
        self.fail_trial("its service has recovered, and needs a turn", grant.map(|grant| grant.attempt));
    }

    /// Notes that the deployment no longer runs a candidate that it has failed or left, once that is so.
    pub(super) fn note_return(&mut self) {
        let is_on_failed =
            self.state.releases.previous.as_ref().is_some_and(|failed| self.link.leads_to(failed)) && self.has_run();
        if is_on_failed || self.activity == Activity::Reverting || self.is_on_own_candidate() {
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
