//! The one sequence that changes the running release, for a version, a trial and a revert alike.
//!
//! The intent is saved before the symlink moves. A restart then repeats a version's steps from the swap, so its
//! commands run at least once, and reverts an unconfirmed trial.

use std::future::pending;

use shared::wire::deploy_report::{Activity, Health};
use shared::wire::deploy_state::{State, TrialRelease, TrialStep};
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
            self.save_intent(purpose, release).await?;
            self.swap(Some(release), unpacked.is_none()).await?;
            self.on_probation = unpacked.cloned();
            self.reload(purpose, release).await?;
            self.await_health(purpose, release).await?;
            self.soak(purpose, release).await?;
            self.settle(purpose, release).await
        };
        let result = result.await;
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
        checked.map_err(|fault| fault.message)?;
        self.host.perform(Task::Seal(unpacked.clone())).await?;
        self.proceed(purpose, release)
    }

    async fn save_intent(&mut self, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        let mut state = self.state.clone();
        if let Purpose::Trial { trial, .. } = purpose {
            state.trial = Some(TrialRelease { step: TrialStep::Trying, ..trial.clone() });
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
        self.health_due_ms = 0;
        self.publish();
        for secured in former.into_iter().chain(release.filter(|_| is_retained).cloned()) {
            self.attempt_task(Task::Secure(secured)).await;
        }
        if let Some(rejected) = self.state.releases.previous.clone().filter(|_| is_retained) {
            self.attempt_task(Task::Unseed(rejected)).await;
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
        self.insist(State { releases, ..State::default() }).await;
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
        let releases = DeploymentState { live, previous: Some(failed), pending: base.clone() };
        self.health = Health::Unknown;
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
