//! The one sequence that changes the running release, for a version, a trial and a revert alike.
//!
//! The intent is saved before the symlink moves. A restart then repeats a version's steps from the swap, so its
//! commands run at least once, and reverts an unconfirmed trial.

use std::future::pending;

use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::{State, TrialRelease, TrialStep};
use grapevine_control::wire::trial::Progress;
use shared::gossip::runtime::millis;
use shared::wire::deployment::{DeploymentState, Release};
use tracing::{info, warn};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::guard::{Purpose, Stop};
use crate::deploy::sequence::host::{Host, Task};
use crate::hook::Step;

/// Number of restarts in a row after which a reload is taken to be their cause.
const MAX_RESTARTS: u32 = 3;

impl<H: Host> Sequence<H> {
    /// Makes the service run `release`. Without `unpacked`, the release is a retained one that has passed its check.
    pub(super) async fn change(
        &mut self,
        purpose: &Purpose,
        release: &Release,
        unpacked: Option<&H::Unpacked>,
    ) -> Result<(), Stop> {
        self.activity = if matches!(purpose, Purpose::Revert) { Activity::Reverting } else { Activity::Activating };
        self.publish();
        let result = async {
            if let Some(unpacked) = unpacked {
                self.check(purpose, release, unpacked).await?;
            }
            // A `drain` that needs the service must not keep a failed release in place.
            if let Err(message) = self.drain(release).await
                && (self.health == Health::Passed || (self.health == Health::Unknown && unpacked.is_some()))
            {
                return Err(Stop::Failed(message));
            }
            if let Some(unpacked) = unpacked {
                self.seal(purpose, release, unpacked).await?;
            }
            self.save_intent(purpose, release).await?;
            self.swap(Some(release), unpacked.is_none()).await?;
            self.on_probation = unpacked.cloned();
            self.reload(purpose, release).await?;
            self.await_health(purpose, release).await?;
            self.review_turn().await;
            self.soak(purpose, release).await?;
            self.settle(purpose, release).await
        };
        let result = result.await;
        // No health check follows, but another deployment may be serving.
        if self.state.must_undrain && self.linked().is_none() {
            drop(self.undrain(release).await);
        }
        self.activity = Activity::Idle;
        self.must_prune = true;
        if self.state.restarts > 0 {
            self.insist(State { restarts: 0, ..self.state.clone() }).await;
        }
        result
    }

    async fn check(&mut self, purpose: &Purpose, release: &Release, unpacked: &H::Unpacked) -> Result<(), Stop> {
        if let Some(linked) = self.linked() {
            self.host.perform(Task::Secure(linked.clone())).await?;
        }
        self.host.perform(Task::Share(release.clone())).await?;
        let cancel = async { drop(self.wait(purpose, release, u64::MAX).await) };
        let checked = self.host.run(Step::Check, release, cancel).await;
        if self.target.deployment.check.is_some() {
            self.host.perform(Task::Protect(unpacked.clone())).await?;
        }
        self.proceed(purpose, release)?;
        Ok(checked.map_err(|fault| fault.message)?)
    }

    /// Waits for the service's other deployments, and takes the machine out of its load balancer. The next health check
    /// that passes puts it back.
    pub(super) async fn drain(&mut self, next: &Release) -> Result<(), String> {
        self.host.perform(Task::LockService).await?;
        if self.target.drain.is_none() || self.is_drained {
            return Ok(());
        }
        self.insist(State { must_undrain: true, ..self.state.clone() }).await;
        self.health_due_ms = 0;
        match self.host.run(Step::Drain, self.linked().unwrap_or(next), pending()).await {
            Ok(()) => self.is_drained = true,
            // The service may not have started yet.
            Err(_) if self.linked().is_none() => {}
            Err(fault) => return Err(fault.message),
        }
        Ok(())
    }

    /// Lets a new release supply the shared paths that nothing else has, in place of a candidate that it replaces.
    async fn seal(&mut self, purpose: &Purpose, release: &Release, unpacked: &H::Unpacked) -> Result<(), Stop> {
        self.proceed(purpose, release)?;
        if let Some(trial) = self.begun_trial() {
            self.attempt_task(Task::Secure(trial.release.clone())).await;
            self.attempt_task(Task::Unseed(trial.release.clone())).await;
        }
        Ok(self.host.perform(Task::Seal(unpacked.clone())).await?)
    }

    async fn save_intent(&mut self, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        let mut state = self.state.clone();
        if let Some(replaced) = state.trial.take() {
            self.participation.has_left |= replaced.rollout == self.participation.rollout();
            self.participation.must_revert = false;
            state.replaced = Some(replaced.release);
        } else if state.releases.pending.as_ref() != Some(release) {
            state.replaced = None;
        }
        if state.releases.pending.as_ref() != Some(release) {
            state.restarts = 0;
        }
        if let Purpose::Trial { trial, .. } = purpose {
            state.trial = Some(trial.clone());
        } else {
            let replaced = state.releases.pending.replace(release.clone());
            // A first release that has failed is still linked, and may have workers.
            let failed = replaced.filter(|it| it.dir != release.dir && self.link.leads_to(it) && !self.is_live(it));
            state.releases.previous = failed.or(state.releases.previous);
        }
        match purpose {
            _ if state == self.state => {}
            Purpose::Revert => self.insist(state).await,
            _ => self.save(state).await?,
        }
        Ok(())
    }

    /// Points the symlink at `release`, and brings the shared directory up to date before the service reads it.
    async fn swap(&mut self, release: Option<&Release>, is_retained: bool) -> Result<(), String> {
        if let Some(unpacked) = self.on_probation.take() {
            self.attempt_task(Task::Protect(unpacked)).await;
        }
        let former = self.linked().cloned();
        // Again afterwards, because the service keeps running meanwhile.
        if let Some(former) = former.clone() {
            self.attempt_task(Task::Secure(former)).await;
        }
        let swapped = self.host.perform(Task::Swap(release.cloned())).await;
        self.link = self.host.observe().await;
        swapped?;
        self.health = Health::Unknown;
        self.passed_ms = None;
        self.health_due_ms = 0;
        self.publish();
        if let Some(former) = former {
            self.attempt_task(Task::Secure(former)).await;
        }
        if is_retained && let Some(release) = release {
            self.attempt_task(Task::Secure(release.clone())).await;
        }
        if is_retained && let Some(rejected) = &self.state.releases.previous {
            self.attempt_task(Task::Unseed(rejected.clone())).await;
        }
        // A first release stays linked even if it fails.
        if self.state.releases.live.is_none() && self.begun_trial().is_none() && release.is_some() {
            self.attempt_task(Task::KeepSeeds).await;
        }
        Ok(())
    }

    async fn reload(&mut self, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        let is_revert = matches!(purpose, Purpose::Revert);
        if self.state.restarts < MAX_RESTARTS {
            if let Err(fault) = self.host.run(Step::Reload, release, pending()).await {
                if is_revert {
                    self.health = Health::ReloadFailed(fault.headline);
                }
                return Err(Stop::Failed(fault.message));
            }
        } else if !is_revert && self.state.releases.live.is_some() {
            return Err(Stop::Failed(format!("reload: the peer restarted {MAX_RESTARTS} times before it finished")));
        }
        self.starting_until_ms = Some(self.host.now_ms().saturating_add(millis(self.target.deployment.timeout)));
        if is_revert {
            // A restart need not reload it again.
            let releases = DeploymentState { pending: None, ..self.state.releases.clone() };
            self.insist(State { releases, restarts: 0, ..self.state.clone() }).await;
        }
        Ok(())
    }

    async fn settle(&mut self, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        match purpose {
            Purpose::Trial { trial, attempt, .. } => {
                let trial = TrialRelease { step: TrialStep::Confirmed { attempt: *attempt }, ..trial.clone() };
                self.save(State { trial: Some(trial), ..self.state.clone() }).await?;
                self.set_progress(Progress::Healthy { attempt: *attempt });
            }
            Purpose::Version => self.accept(release.clone()).await,
            Purpose::Revert | Purpose::Watch(_) if self.health == Health::Passed => self.log_live(release),
            Purpose::Revert | Purpose::Watch(_) => {}
        }
        Ok(())
    }

    /// Makes the linked release, which works, the live one.
    pub(super) async fn accept(&mut self, release: Release) {
        self.attempt_task(Task::KeepSeeds).await;
        let DeploymentState { live, previous, pending } = self.state.releases.clone();
        let previous = live.or(pending.filter(|pending| pending.dir != release.dir)).or(previous);
        let releases = DeploymentState { live: Some(release.clone()), previous, pending: None };
        let state = self.state.clone();
        // A candidate that has failed here may yet be promoted.
        let failed_trial = self.state.failed_trial.clone().filter(|it| it.rejection.version > release.version);
        self.insist(State { releases, rejected: None, trial: None, failed_trial, restarts: 0, ..state }).await;
        self.on_probation = None;
        self.drift = None;
        self.must_prune = true;
        self.log_live(&release);
    }

    fn log_live(&self, release: &Release) {
        let deployment = &self.target.deployment;
        info!("[Deploy] {} v{} is live at {}", deployment.name, release.version, deployment.path.display());
    }

    /// Adopts `state`, and leaves `failed` for the release that ran before it. `failed` stays on disk, because its
    /// workers may still be finishing.
    pub(super) async fn revert(&mut self, failed: Release, state: State) {
        let DeploymentState { live, pending, .. } = state.releases.clone();
        let base = live.clone().or(pending);
        // After a crash, the symlink may still lead to the candidate that `failed` was to replace.
        let former = self.linked().filter(|linked| Some(*linked) != base.as_ref()).cloned().unwrap_or(failed);
        let releases = DeploymentState { live, previous: Some(former), pending: base.clone() };
        self.health = Health::Unknown;
        self.seize_turn();
        self.insist(State { releases, trial: None, restarts: 0, ..state }).await;
        // A failure leaves the base pending, so the next attempt repeats and reports it.
        match base {
            Some(base) => drop(self.change(&self.purpose_of(&base), &base, None).await),
            None => drop(self.swap(None, true).await),
        }
    }

    pub(super) fn purpose_of(&self, release: &Release) -> Purpose {
        if self.is_live(release) { Purpose::Revert } else { Purpose::Version }
    }

    /// Performs a task whose failure must not stop the sequence.
    async fn attempt_task(&self, task: Task<H::Unpacked>) {
        if let Err(message) = self.host.perform(task).await {
            warn!("[Deploy] {message}");
        }
    }
}
