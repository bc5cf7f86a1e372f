//! Takes part in staged rollouts: prepares a candidate, tries it in its turn, and keeps or leaves it.
//!
//! The live release in the state stays the one to return to until the candidate is promoted.

use shared::format::truncated;
use shared::ids::FileId;
use shared::wire::deploy_state::{FailedTrial, State, TrialRelease, TrialStep};
use shared::wire::status::MAX_TEXT_BYTES;
use shared::wire::trial::{Candidate, Failure, Progress, RolloutId, TrialReport};
use tracing::{info, warn};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::guard::{Purpose, Stop};
use crate::deploy::sequence::host::{Goal, Host, Wanted};

/// The deployment's part in the latest rollout that it knows.
#[derive(Debug)]
pub(super) struct Participation<U> {
    pub(super) report: Option<TrialReport>,
    unpacked: Option<U>,
    last_attempt: u32,
    /// Whether it will not try the candidate again.
    has_left: bool,
}

impl<U> Default for Participation<U> {
    fn default() -> Self {
        Self { report: None, unpacked: None, last_attempt: 0, has_left: false }
    }
}

impl<U> Participation<U> {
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

    /// Promotes, reverts or drops the candidate on the disk, if its time has come.
    pub(super) async fn settle_trial(&mut self) {
        let Some(trial) = self.state.trial.clone() else { return };
        let Wanted { latest, is_stalled, version, participant, .. } = self.host.wanted();
        let newer = version.filter(|goal| goal.update.file != trial.release.file || goal.update.version > trial.base);
        let stop = match trial.step {
            TrialStep::Unpacked if newer.is_none() && participant.is_open(trial.rollout) => return,
            TrialStep::Unpacked => return self.drop_candidate().await,
            TrialStep::Trying => Stop::Failed("the peer restarted during its trial".to_owned()),
            TrialStep::Confirmed { .. } if !self.link.leads_to(&trial.release) => {
                Stop::Failed("the symlink was changed during the rollout".to_owned())
            }
            TrialStep::Confirmed { .. } => {
                if let Some(goal) = newer.as_ref().filter(|goal| self.has_content(&trial.release, goal)) {
                    self.accept(goal.label(trial.release)).await;
                    self.participation.has_left = true;
                    return self.report_return();
                }
                let is_stranded = is_stalled
                    && latest.is_some_and(|it| it.version > trial.base && it.content != Some(trial.release.content));
                if newer.is_none() && !is_stranded && !participant.withdraws(trial.rollout, trial.base) {
                    return;
                }
                Stop::Cancelled
            }
        };
        self.leave_trial(stop).await;
    }

    /// Takes the next steps in the name's rollout.
    pub(super) async fn follow_offer(&mut self, loaded: &Result<(), String>) {
        let wanted = self.host.wanted();
        let participant = &wanted.participant;
        let rollout = participant.rollout();
        let is_on_candidate = self.begun_trial().is_some();
        if let Some(file) = participant.file().filter(|_| rollout > self.participation.rollout() && !is_on_candidate) {
            self.participation = Participation::new(file, rollout, Progress::Preparing);
        }
        let is_current = rollout == self.participation.rollout() && !is_on_candidate;
        self.participation.has_left |= is_current && !participant.is_open(rollout);
        self.report_return();
        let Some(candidate) = participant.candidate().filter(|_| is_current && !self.participation.has_left) else {
            return;
        };
        let is_failed = matches!(self.participation.progress(), Some(Progress::Failed(_)));
        if let Some(attempt) = participant.confirmed_attempt().filter(|_| !is_failed) {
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
        if let Err(stop) = result {
            self.leave_trial(stop).await;
        }
    }

    /// Returns whether the version before the candidate has had its attempt, or cannot have one.
    fn has_base(&self, candidate: &Candidate, wanted: &Wanted) -> bool {
        let latest = wanted.latest.as_ref().filter(|it| it.file == candidate.update.file);
        let is_handled = self.pursuit.outcome.as_ref().map(|outcome| &outcome.update) == latest;
        latest.is_some_and(|it| it.version == candidate.base)
            && (is_handled || wanted.is_stalled)
            && !wanted.is_stopping
    }

    /// Prepares the candidate, and changes to it if it has a grant.
    async fn try_candidate(&mut self, candidate: &Candidate, goal: &Goal) -> Result<(), Stop> {
        let prepared = self.state.trial.clone().filter(|trial| trial.rollout == candidate.rollout);
        let mut prepared = match prepared.zip(self.participation.unpacked.clone()) {
            Some(prepared) => prepared,
            None => self.prepare(candidate, goal).await?,
        };
        let last_attempt = self.participation.last_attempt;
        let Some(grant) = self.host.wanted().participant.grant(candidate.rollout, last_attempt, self.host.now_ms())
        else {
            return Ok(());
        };
        self.participation.last_attempt = grant.attempt;
        self.set_progress(Progress::Trying { attempt: grant.attempt });
        info!("[Deploy] trying the candidate for {}", self.target.deployment.name);
        if self.host.is_stale(&prepared.1).await {
            prepared = self.prepare(candidate, goal).await?;
        }
        let (trial, unpacked) = prepared;
        let release = trial.release.clone();
        self.participation.unpacked = None;
        let purpose = Purpose::Trial { trial, attempt: grant.attempt, soak_ms: grant.soak_ms };
        self.change(&purpose, &release, Some(&unpacked)).await
    }

    async fn prepare(&mut self, candidate: &Candidate, goal: &Goal) -> Result<(TrialRelease, H::Unpacked), Stop> {
        let (release, unpacked) = self.unpack(goal).await?;
        let trial =
            TrialRelease { rollout: candidate.rollout, base: candidate.base, release, step: TrialStep::Unpacked };
        self.save(State { trial: Some(trial.clone()), failed_trial: None, ..self.state.clone() }).await?;
        self.participation.unpacked = Some(unpacked.clone());
        if self.participation.last_attempt == 0 {
            self.set_progress(Progress::Ready { budget_ms: self.target.budget_ms() });
        }
        Ok((trial, unpacked))
    }

    /// Returns to the release from before the trial. After an expiry, the candidate is prepared for another grant.
    pub(super) async fn leave_trial(&mut self, stop: Stop) {
        let (reason, expired) = match &stop {
            Stop::Failed(reason) => (Some(reason.as_str()), None),
            Stop::Expired(attempt) => (Some("no server confirmed its trial in time"), Some(*attempt)),
            Stop::Cancelled | Stop::Decided => (None, None),
        };
        let headline = reason.and_then(|reason| reason.lines().next()).unwrap_or("the rollout has ended");
        warn!("[Deploy] leaving the candidate for {}: {headline}", self.target.deployment.name);
        self.participation.has_left = expired.is_none();
        if let Some((reason, report)) = reason.zip(self.participation.report.as_mut()) {
            report.progress = failure(reason, expired);
        }
        if let Some(TrialRelease { rollout, release, .. }) = self.begun_trial().cloned() {
            let rejection = reason.filter(|_| expired.is_none()).map(|reason| self.reject(&release, reason));
            let failed_trial = rejection.map(|rejection| FailedTrial { rollout, content: release.content, rejection });
            self.revert(release, State { failed_trial, ..self.state.clone() }).await;
            self.pursuit.restart();
        } else {
            self.drop_candidate().await;
        }
        self.report_return();
    }

    async fn drop_candidate(&mut self) {
        self.participation.unpacked = None;
        self.must_prune = true;
        if self.state.trial.is_some() {
            self.insist(State { trial: None, ..self.state.clone() }).await;
        }
    }

    /// Tells the servers once the deployment no longer runs a candidate that it has failed or left.
    fn report_return(&mut self) {
        let is_astray = self.state.releases.previous.as_ref().is_some_and(|failed| self.link.leads_to(failed));
        if is_astray || self.begun_trial().is_some() {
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

fn failure(reason: &str, expired: Option<u32>) -> Progress {
    Progress::Failed(Failure { is_reverted: false, expired, reason: truncated(reason, MAX_TEXT_BYTES).to_owned() })
}
