//! Takes part in staged rollouts: prepares a candidate, tries it in its turn, and keeps or leaves it.
//!
//! The live release in the state stays the one to return to until the candidate is promoted.

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_state::{FailedTrial, State, TrialRelease, TrialStep};
use grapevine_control::wire::trial::{Candidate, Failure, Progress, RolloutId, TrialReport};
use shared::format::truncated;
use shared::ids::FileId;
use shared::wire::status::MAX_TEXT_BYTES;
use tracing::{info, warn};

use crate::deploy::sequence::guard::{Purpose, Stop};
use crate::deploy::sequence::host::{Goal, Host, Wanted};
use crate::deploy::sequence::{Prepared, Sequence};

/// Pause after a failure of `drain` that has kept a withdrawn candidate in place.
const DRAIN_RETRY_MS: u64 = 10_000;

/// The deployment's part in the latest rollout that it knows.
#[derive(Debug, Default)]
pub(super) struct Participation {
    pub(super) report: Option<TrialReport>,
    last_attempt: u32,
    /// The name for which the prepared candidate waits.
    pub(super) awaited: Option<QualifiedName>,
    /// Whether it will not try the candidate again.
    pub(super) has_left: bool,
    /// Whether the running candidate has been withdrawn. A later rollout does not change that.
    pub(super) must_revert: bool,
    /// When to run `drain` again for that revert.
    drain_due_ms: u64,
}

impl Participation {
    fn new(file: &FileId, rollout: RolloutId, progress: Progress) -> Self {
        Self { report: Some(TrialReport { file: file.clone(), rollout, progress }), ..Self::default() }
    }

    pub(super) fn rollout(&self) -> RolloutId {
        self.report.as_ref().map_or(0, |report| report.rollout)
    }

    fn progress(&self) -> Option<&Progress> {
        self.report.as_ref().map(|report| &report.progress)
    }
}

impl<H: Host> Sequence<H> {
    /// Takes up the trial from before a restart.
    pub(super) fn recall_trial(&mut self) {
        if let Some(TrialRelease { rollout, release, step, .. }) = self.begun_trial() {
            let progress = match *step {
                TrialStep::Confirmed { attempt } => Progress::Healthy { attempt },
                TrialStep::Unpacked | TrialStep::Trying => Progress::Trying { attempt: 0 },
            };
            self.participation = Participation::new(&release.file, *rollout, progress);
        } else if let Some(FailedTrial { rollout, rejection, .. }) = &self.state.failed_trial {
            let participation = Participation::new(&rejection.file, *rollout, failure(&rejection.message, None));
            self.participation = Participation { has_left: true, ..participation };
        }
    }

    /// Promotes or reverts the running candidate, if its time has come. Other content replaces it directly.
    pub(super) async fn settle_trial(&mut self) {
        let Some(trial) = self.state.trial.clone() else { return };
        if trial.step == TrialStep::Trying {
            return self.leave_candidate(&Stop::Failed("the peer restarted during its trial".to_owned())).await;
        }
        let Wanted { latest, is_stalled, version, participant, .. } = self.host.wanted();
        let newer = version.filter(|goal| goal.update.file != trial.release.file || goal.update.version > trial.base);
        let is_linked = self.link.leads_to(&trial.release);
        if let Some(goal) = newer.as_ref().filter(|goal| is_linked && self.has_content(&trial.release, goal)) {
            self.participation.has_left |= self.is_on_own_candidate();
            self.participation.must_revert = false;
            self.accept(goal.label(trial.release)).await;
            self.pursuit.restart();
            return self.report_return();
        }
        let is_stranded =
            is_stalled && latest.is_some_and(|it| it.version > trial.base && it.content != Some(trial.release.content));
        self.participation.must_revert |= participant.withdraws(trial.rollout, trial.base);
        let must_revert = newer.map_or(is_stranded || self.participation.must_revert, |goal| {
            self.has_failed(&goal) || self.state.releases.live.as_ref().is_some_and(|it| self.has_content(it, &goal))
        });
        let is_due = (must_revert || !is_linked) && self.host.now_ms() >= self.participation.drain_due_ms;
        if !is_due || !self.take_turn().await {
            return;
        }
        match self.drain(&trial.release).await {
            Err(message) if self.health <= Health::Unknown => {
                warn!("[Deploy] {} stays on the candidate: {}", self.target.deployment.name, headline(&message));
                self.participation.drain_due_ms = self.host.now_ms() + DRAIN_RETRY_MS;
                self.pursuit.fail(message);
            }
            _ if is_linked => self.leave_candidate(&Stop::Cancelled).await,
            _ => self.leave_candidate(&Stop::Failed("the symlink was changed during the rollout".to_owned())).await,
        }
    }

    /// Returns whether the machine runs the candidate of the rollout that it reports on.
    fn is_on_own_candidate(&self) -> bool {
        self.begun_trial().is_some_and(|trial| trial.rollout == self.participation.rollout())
    }

    pub(super) fn is_offered(&self, goal: &Goal) -> bool {
        self.host.wanted().candidate.is_some_and(|candidate| candidate.as_ref() == Ok(goal))
    }

    /// Takes the next steps in the name's rollout.
    pub(super) async fn follow_offer(&mut self, loaded: &Result<(), String>) {
        let wanted = self.host.wanted();
        self.participation.awaited = None;
        let participant = &wanted.participant;
        let rollout = participant.rollout();
        if rollout > self.participation.rollout()
            && let Some(file) = participant.file()
        {
            let must_revert = self.participation.must_revert;
            self.participation =
                Participation { must_revert, ..Participation::new(file, rollout, Progress::Preparing) };
        }
        let is_current = rollout == self.participation.rollout() && !self.is_on_own_candidate();
        self.participation.has_left |= is_current && !participant.is_open(rollout);
        self.report_return();
        let Some(candidate) = participant.candidate().filter(|_| is_current && !self.participation.has_left) else {
            if self.prepared.is_some() && !self.pursuit.is_waiting {
                self.discard_prepared();
            }
            return;
        };
        let is_failed = matches!(self.participation.progress(), Some(Progress::Failed(_)));
        if !is_failed && let Some(attempt) = participant.confirmed_attempt() {
            // For example, the server was restored from a backup. It may grant another attempt.
            self.participation.last_attempt = attempt;
            self.set_progress(failure("it no longer runs the candidate", Some(attempt)));
            self.report_return();
        }
        let result = match (loaded, &wanted.candidate) {
            (Err(message), _) | (_, Some(Err(message))) => Err(Stop::Failed(message.clone())),
            (_, Some(Ok(goal))) if self.has_base(candidate, &wanted) => self.try_candidate(candidate, goal).await,
            _ => Ok(()),
        };
        match result {
            Ok(()) => {}
            Err(stop) if self.is_on_own_candidate() => self.leave_candidate(&stop).await,
            Err(stop) => {
                self.end_participation(&stop);
                self.report_return();
            }
        }
    }

    /// Returns whether the version before the candidate has had its attempt, or cannot have one now.
    fn has_base(&self, candidate: &Candidate, wanted: &Wanted) -> bool {
        let latest = wanted.latest.as_ref().filter(|it| it.file == candidate.update.file);
        let is_handled = self.pursuit.outcome.as_ref().map(|outcome| &outcome.update) == latest;
        latest.is_some_and(|it| it.version == candidate.base)
            && (is_handled || wanted.is_stalled || self.pursuit.is_waiting)
            && !wanted.is_stopping
    }

    /// Prepares the candidate, and changes to it if it has a grant.
    async fn try_candidate(&mut self, candidate: &Candidate, goal: &Goal) -> Result<(), Stop> {
        self.prepare(goal).await?;
        if self.state.failed_trial.is_some() {
            self.save(State { failed_trial: None, ..self.state.clone() }).await?;
        }
        // A machine that is ready must use its grant, or the trial would fail.
        if self.participation.progress() == Some(&Progress::Preparing)
            && let Some(awaited) = self.host.wanted().awaited
        {
            self.participation.awaited = Some(awaited);
            return Ok(());
        }
        if self.participation.last_attempt == 0 {
            self.set_progress(Progress::Ready { budget_ms: self.budget_ms() });
        }
        let last_attempt = self.participation.last_attempt;
        let Some(grant) = self.host.wanted().participant.grant(candidate.rollout, last_attempt, self.host.now_ms())
        else {
            return Ok(());
        };
        self.participation.last_attempt = grant.attempt;
        self.seize_turn();
        self.set_progress(Progress::Trying { attempt: grant.attempt });
        info!("[Deploy] trying the candidate for {}", self.target.deployment.name);
        let Prepared { release, unpacked, .. } = self.take_prepared(goal, true).await?;
        let Candidate { rollout, base, .. } = *candidate;
        let trial = TrialRelease { rollout, base, release: release.clone(), step: TrialStep::Trying };
        let purpose = Purpose::Trial { trial, attempt: grant.attempt, soak_ms: grant.soak_ms };
        self.change(&purpose, &release, Some(&unpacked)).await
    }

    /// Gives up the rollout that the machine reports on. After an expiry, it may get another grant.
    fn end_participation(&mut self, stop: &Stop) {
        let (reason, expired) = cause(stop);
        let headline = reason.map_or("the rollout has ended", headline);
        warn!("[Deploy] leaving the candidate for {}: {headline}", self.target.deployment.name);
        self.participation.has_left = expired.is_none();
        if let Some((reason, report)) = reason.zip(self.participation.report.as_mut()) {
            report.progress = failure(reason, expired);
        }
    }

    /// Returns from the running candidate to the live release, at once.
    pub(super) async fn leave_candidate(&mut self, stop: &Stop) {
        let Some(TrialRelease { rollout, release, .. }) = self.begun_trial().cloned() else { return };
        if self.is_on_own_candidate() {
            self.end_participation(stop);
        }
        let rejection = if let Stop::Failed(reason) = stop { Some(self.reject(&release, reason)) } else { None };
        let failed_trial = rejection.map(|rejection| FailedTrial { rollout, content: release.content, rejection });
        self.participation.must_revert = false;
        self.revert(release, State { failed_trial, ..self.state.clone() }).await;
        self.pursuit.restart();
        self.report_return();
    }

    /// Tells the servers once the deployment no longer runs a candidate that it has failed or left.
    fn report_return(&mut self) {
        let is_astray = self.state.releases.previous.as_ref().is_some_and(|failed| self.link.leads_to(failed));
        if is_astray || self.is_on_own_candidate() {
            return;
        }
        match self.participation.progress() {
            Some(Progress::Failed(failure)) => {
                self.set_progress(Progress::Failed(Failure { is_reverted: true, ..failure.clone() }));
            }
            Some(_) if self.participation.has_left => self.set_progress(Progress::Ended),
            Some(_) | None => {}
        }
    }

    pub(super) fn set_progress(&mut self, progress: Progress) {
        if let Some(report) = &mut self.participation.report {
            report.progress = progress;
        }
        self.publish();
    }
}

/// Returns why a trial has failed, if it has, and the attempt if that has only expired.
fn cause(stop: &Stop) -> (Option<&str>, Option<u32>) {
    match stop {
        Stop::Failed(reason) => (Some(reason), None),
        Stop::Expired(attempt) => (Some("no server confirmed its trial in time"), Some(*attempt)),
        Stop::Cancelled | Stop::Decided => (None, None),
    }
}

fn headline(message: &str) -> &str {
    message.lines().next().unwrap_or_default()
}

fn failure(reason: &str, expired: Option<u32>) -> Progress {
    Progress::Failed(Failure { is_reverted: false, expired, reason: truncated(reason, MAX_TEXT_BYTES).to_owned() })
}
