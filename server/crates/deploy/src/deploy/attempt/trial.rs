//! Tries the candidate of a staged rollout: unpack, wait for a grant, check, swap, reload, soak, and keep or revert.
//!
//! The live release in the state stays the one to return to until the candidate is promoted, so a peer that finds an
//! unconfirmed trial at its start reverts it.

use std::sync::Arc;
use std::time::Duration;

use shared::format::truncated;
use shared::rollout::participant::{Grant, Verdict};
use shared::wire::deploy_state::{State, TrialRelease, TrialStep};
use shared::wire::status::MAX_TEXT_BYTES;
use shared::wire::trial::{Candidate, Failure, Progress, RolloutId};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::deploy::attempt::Attempt;
use crate::deploy::candidates::Goal;
use crate::deploy::error::{DeployError, command_message};
use crate::deploy::offer::Offer;
use crate::deploy::unpack::Unpacked;
use crate::hook::Step;

/// A soak has about this many health checks, at intervals within the two limits.
const CHECKS_PER_SOAK: u32 = 10;
const MIN_INTERVAL: Duration = Duration::from_millis(200);
pub(in crate::deploy) const MAX_INTERVAL: Duration = Duration::from_secs(2);

/// A worker's in-memory state for the latest rollout.
#[derive(Debug, Default)]
pub(in crate::deploy) struct TrialMemory {
    unpacked: Option<Arc<Unpacked>>,
    last_attempt: u32,
    /// The rollout that the deployment has left for good.
    left: RolloutId,
    /// Set after a revert, when the base needs another attempt.
    pub(in crate::deploy) has_reverted: bool,
}

/// Why an unconfirmed trial ends.
#[derive(Debug)]
enum Stop {
    Failed(String),
    Expired(u32),
    Aborted,
    /// The file has a version after the base, which may be the candidate itself.
    MovedOn,
    Confirmed,
}

impl From<DeployError> for Stop {
    fn from(error: DeployError) -> Self {
        Self::Failed(error.message())
    }
}

impl Attempt<'_> {
    /// Promotes or reverts a candidate that is linked, if its time has come. Returns whether it stays linked.
    pub(super) async fn settle_trial(&mut self, goal: Option<&Goal>) -> Result<bool, DeployError> {
        let Some(trial) = self.state.trial.clone() else { return Ok(false) };
        let newer = goal.filter(|goal| goal.update.file != trial.release.file || goal.update.version > trial.base);
        let stop = match trial.step {
            TrialStep::Unpacked if newer.is_none() && self.memory.trial.unpacked.is_some() => return Ok(false),
            TrialStep::Unpacked => return self.drop_trial().await.map(|()| false),
            TrialStep::Trying => Stop::Failed("the peer restarted during its trial".to_owned()),
            TrialStep::Confirmed { attempt } => {
                self.deployer.resume_trial(self.index, &trial, attempt);
                let is_same = |goal: &&Goal| {
                    (goal.content, self.target.deployment.attributes)
                        == (trial.release.content, trial.release.attributes)
                };
                if let Some(goal) = newer.filter(is_same) {
                    self.confirm(goal.label(trial.release.clone()), self.live()).await?;
                    self.leave(&trial, Progress::Ended);
                    return Ok(false);
                }
                let participant = self.offer().participant;
                let verdict = participant.verdict(trial.rollout, attempt, self.deployer.now_ms());
                // The next rollout can overtake the version that this candidate has become.
                let awaits_version = participant.candidate().is_some_and(|next| next.base > trial.base);
                if newer.is_none() && (verdict == Verdict::Confirmed || awaits_version) {
                    return Ok(true);
                }
                Stop::Aborted
            }
        };
        self.revert(&trial, stop).await.map(|()| false)
    }

    /// Takes the next steps in the name's rollout, and checks the health of whatever runs.
    pub(in crate::deploy) async fn follow_offer(
        &mut self,
        goal: Option<&Goal>,
        is_health_due: bool,
    ) -> Result<(), DeployError> {
        if self.settle_trial(goal).await? {
            return self.watch_candidate().await;
        }
        let offer = self.offer();
        if let Some(trial) = self.state.trial.clone().filter(|trial| !offer.participant.is_open(trial.rollout)) {
            self.leave(&trial, Progress::Ended);
            self.drop_trial().await?;
        }
        let is_next = |candidate: &&Candidate| {
            let has_base = goal.is_some_and(|goal| {
                (&goal.update.file, goal.update.version) == (&candidate.update.file, candidate.base)
            });
            has_base && offer.participant.is_open(candidate.rollout) && candidate.rollout > self.memory.trial.left
        };
        let Some(candidate) = offer.participant.candidate().filter(is_next) else {
            return self.watch_live(is_health_due).await;
        };
        if self.state.trial.is_none() {
            self.memory.trial.last_attempt = 0;
            if let Err(error) = self.prepare(candidate, &offer).await {
                self.memory.trial.left = candidate.rollout;
                warn!(
                    "[Deploy] failed to prepare the candidate for {}: {}",
                    self.target.deployment.name,
                    error.message()
                );
                let failure = failure(&error.message(), None, true);
                self.deployer.set_progress(self.index, &candidate.update.file, candidate.rollout, failure);
            }
        }
        let last_attempt = self.memory.trial.last_attempt;
        let grant = self.offer().participant.grant(candidate.rollout, last_attempt, self.deployer.now_ms());
        match self.state.trial.clone().zip(grant) {
            Some((trial, grant)) => self.try_candidate(trial, grant, candidate, &offer).await,
            None => self.watch_live(is_health_due).await,
        }
    }

    /// Unpacks the candidate once its content is stored.
    async fn prepare(&mut self, candidate: &Candidate, offer: &Offer) -> Result<(), DeployError> {
        let Some((blob_dir, content)) = offer.blob_dir.clone().zip(candidate.update.content) else { return Ok(()) };
        let blob_dir = blob_dir.map_err(DeployError::Download)?;
        let update = Arc::new(candidate.update.clone());
        let is_confidential = self.deployer.candidates.lock().confidential.contains_key(&update.file);
        let unpacked = self.unpack(&Goal { update, content, publisher: None, blob_dir, is_confidential }).await?;
        let release = unpacked.release.clone();
        let trial =
            TrialRelease { rollout: candidate.rollout, base: candidate.base, release, step: TrialStep::Unpacked };
        self.save(State { trial: Some(trial.clone()), ..self.state.clone() }).await?;
        self.memory.trial.unpacked = Some(unpacked);
        if self.memory.trial.last_attempt == 0 {
            self.report_trial(&trial, Progress::Ready { budget_ms: self.target.budget_ms() });
        }
        Ok(())
    }

    async fn try_candidate(
        &mut self,
        trial: TrialRelease,
        grant: Grant,
        candidate: &Candidate,
        offer: &Offer,
    ) -> Result<(), DeployError> {
        let attempt = grant.attempt;
        self.memory.trial.last_attempt = attempt;
        self.report_trial(&trial, Progress::Trying { attempt });
        info!("[Deploy] trying the candidate for {}", self.target.deployment.name);
        let result = self.run_trial(grant, candidate, offer).await;
        let trial = self.state.trial.clone().unwrap_or(trial);
        let confirmed = Some(TrialRelease { step: TrialStep::Confirmed { attempt }, ..trial.clone() });
        let stop = match result {
            Ok(()) => match self.save(State { trial: confirmed, ..self.state.clone() }).await {
                Ok(()) => return Ok(()),
                Err(error) => error.into(),
            },
            Err(stop) => stop,
        };
        self.revert(&trial, stop).await
    }

    /// Succeeds once the candidate has been healthy throughout the soak, and the server has accepted that.
    async fn run_trial(&mut self, grant: Grant, candidate: &Candidate, offer: &Offer) -> Result<(), Stop> {
        // The service may have written to a linked file while the candidate waited.
        let waiting = self.memory.trial.unpacked.clone().ok_or(Stop::Aborted)?;
        if self.on_disk(move |_, _| waiting.has_base_changed()).await? {
            self.prepare(candidate, offer).await?;
        }
        let (trial, unpacked) =
            self.state.trial.clone().zip(self.memory.trial.unpacked.clone()).ok_or(Stop::Aborted)?;
        let attempt = grant.attempt;
        let release = &trial.release;
        let check = self.target.deployment.check.as_ref();
        let checked = self.run_command(Step::Check, check, release, self.stopped(&trial, attempt)).await;
        self.protect_base(&unpacked).await?;
        self.proceed(&trial, attempt, checked.map_err(|failure| command_message(Step::Check, &failure)))?;
        self.on_disk(move |releases, target| releases.seal(&unpacked, target)).await?;
        let trying = TrialRelease { step: TrialStep::Trying, ..trial.clone() };
        self.save(State { trial: Some(trying), ..self.state.clone() }).await?;
        self.proceed(&trial, attempt, Ok(()))?;
        let reloaded = self.switch_to(release).await?;
        self.proceed(&trial, attempt, reloaded.map_err(|failure| command_message(Step::Reload, &failure)))?;
        let started = self.await_health(release, self.stopped(&trial, attempt)).await;
        self.proceed(&trial, attempt, started.map_err(|failure| command_message(Step::Health, &failure)))?;

        let soak = Duration::from_millis(grant.soak_ms);
        let end = Instant::now() + soak;
        while Instant::now() < end {
            let interval = (soak / CHECKS_PER_SOAK).clamp(MIN_INTERVAL, MAX_INTERVAL);
            self.check_health_after(interval.min(end - Instant::now()), &trial, attempt).await?;
        }
        self.report_trial(&trial, Progress::Healthy { attempt });
        loop {
            match self.check_health_after(MAX_INTERVAL, &trial, attempt).await {
                Ok(()) => {}
                // The last machine is confirmed by the promotion itself.
                Err(Stop::Confirmed | Stop::MovedOn) => return Ok(()),
                Err(stop) => return Err(stop),
            }
        }
    }

    async fn check_health_after(&self, pause: Duration, trial: &TrialRelease, attempt: u32) -> Result<(), Stop> {
        drop(timeout(pause, self.stopped(trial, attempt)).await);
        self.proceed(trial, attempt, Ok(()))?;
        let health = self.target.health.as_ref();
        let result = self.run_command(Step::Health, health, &trial.release, self.stopped(trial, attempt)).await;
        self.proceed(trial, attempt, result.map_err(|failure| command_message(Step::Health, &failure)))
    }

    /// A stop takes precedence over the `result` of a command, which it may have cancelled.
    fn proceed(&self, trial: &TrialRelease, attempt: u32, result: Result<(), String>) -> Result<(), Stop> {
        self.time_left(trial, attempt)?;
        result.map_err(Stop::Failed)
    }

    fn time_left(&self, trial: &TrialRelease, attempt: u32) -> Result<Duration, Stop> {
        let now_ms = self.deployer.now_ms();
        let has_moved_on =
            self.deployer.candidates.lock().version_of(&trial.release.file).is_some_and(|known| known > trial.base);
        match self.offer().participant.verdict(trial.rollout, attempt, now_ms) {
            Verdict::Confirmed => Err(Stop::Confirmed),
            _ if has_moved_on => Err(Stop::MovedOn),
            Verdict::MovedOn => Err(Stop::MovedOn),
            Verdict::Aborted => Err(Stop::Aborted),
            Verdict::Expired => Err(Stop::Expired(attempt)),
            _ if self.shutdown.is_cancelled() => Err(Stop::Failed("the peer stopped during its trial".to_owned())),
            Verdict::Until(deadline_ms) => Ok(Duration::from_millis(deadline_ms - now_ms)),
        }
    }

    /// Completes when the trial may not simply continue.
    async fn stopped(&self, trial: &TrialRelease, attempt: u32) {
        let mut changed = self.deployer.candidates.lock().subscribe(self.index);
        while let Ok(left) = self.time_left(trial, attempt) {
            tokio::select! {
                Ok(()) = changed.changed() => {}
                () = self.shutdown.cancelled() => {}
                () = sleep(left) => {}
            }
        }
    }

    /// Checks the health of a confirmed candidate, and reverts it if that fails.
    async fn watch_candidate(&mut self) -> Result<(), DeployError> {
        let Some(trial) = self.state.trial.clone() else { return Ok(()) };
        let health = self.target.health.as_ref();
        match self.run_command(Step::Health, health, &trial.release, self.shutdown.cancelled()).await {
            Err(failure) if !self.shutdown.is_cancelled() => {
                self.revert(&trial, Stop::Failed(command_message(Step::Health, &failure))).await
            }
            _ => Ok(()),
        }
    }

    /// Returns to the release from before the trial. After an expiry, the candidate stays ready for another grant.
    async fn revert(&mut self, trial: &TrialRelease, stop: Stop) -> Result<(), DeployError> {
        let (reason, expired) = match stop {
            Stop::Failed(reason) => (Some(reason), None),
            Stop::Expired(attempt) => (Some("no server confirmed its trial in time".to_owned()), Some(attempt)),
            Stop::Aborted | Stop::MovedOn | Stop::Confirmed => (None, None),
        };
        let headline = reason.as_deref().and_then(|reason| reason.lines().next()).unwrap_or("the rollout has ended");
        warn!("[Deploy] leaving the candidate for {}: {headline}", self.target.deployment.name);
        let progress = |is_reverted| reason.as_deref().map(|reason| failure(reason, expired, is_reverted));
        let is_linked = trial.step != TrialStep::Unpacked;
        if let Some(progress) = progress(!is_linked) {
            self.report_trial(trial, progress);
        }
        if let Some(unpacked) = self.memory.trial.unpacked.as_ref().filter(|_| is_linked)
            && let Err(error) = self.protect_base(unpacked).await
        {
            warn!("[Deploy] {}", error.message());
        }
        self.state.trial = expired.map(|_| TrialRelease { step: TrialStep::Unpacked, ..trial.clone() });
        let restored = if is_linked { self.restore_base().await } else { self.save_revert().await };
        // A failed reload is the base's problem, which its next attempt reports.
        let is_reverted = matches!(restored, Ok(()) | Err(DeployError::Command(..)));
        let progress = progress(is_reverted).unwrap_or(Progress::Ended);
        if expired.is_some() {
            self.report_trial(trial, progress);
        } else {
            self.leave(trial, progress);
        }
        restored
    }

    async fn restore_base(&mut self) -> Result<(), DeployError> {
        let base = self.state.releases.pending.clone().or_else(|| self.live());
        // A full disk must not prevent this. If the state stays as it is, a restart reverts again.
        self.state = self.state.with_pending(base.clone());
        drop(self.save_revert().await);
        match base {
            Some(base) => self.activate(base, None).await,
            None => self.on_disk(|releases, _| releases.unlink()).await,
        }
    }

    async fn drop_trial(&mut self) -> Result<(), DeployError> {
        self.memory.trial.unpacked = None;
        self.state.trial = None;
        self.save_revert().await
    }

    /// Unless the revert is saved, the next attempt repeats it, and so must not follow at once.
    async fn save_revert(&mut self) -> Result<(), DeployError> {
        self.save(self.state.clone()).await?;
        self.memory.trial.has_reverted = true;
        Ok(())
    }

    fn leave(&mut self, trial: &TrialRelease, progress: Progress) {
        self.memory.trial.left = trial.rollout;
        self.memory.trial.unpacked = None;
        self.report_trial(trial, progress);
    }

    fn report_trial(&self, trial: &TrialRelease, progress: Progress) {
        self.deployer.set_progress(self.index, &trial.release.file, trial.rollout, progress);
    }

    fn offer(&self) -> Offer {
        self.deployer.candidates.lock().offer(self.index)
    }
}

pub(in crate::deploy) fn failure(reason: &str, expired: Option<u32>, is_reverted: bool) -> Progress {
    Progress::Failed(Failure { is_reverted, expired, reason: truncated(reason, MAX_TEXT_BYTES).to_owned() })
}
