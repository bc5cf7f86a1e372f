//! The one sequence that changes the running release, for a version, a trial and a revert alike.
//!
//! The intent is saved before the symlink moves. A restart then repeats a version's steps from the swap, so its
//! commands run at least once, and reverts a trial that has not reached its reload's end.

use std::future::pending;

use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::State;
use grapevine_tree::unpack::links::Sharer;
use shared::wire::deployment::{DeploymentState, Release};
use tracing::info;

use crate::deploy::sequence::guard::{Change, Purpose, Stop};
use crate::deploy::sequence::host::{Host, Task};
use crate::deploy::sequence::{Id, Member, Sequence};
use crate::deploy::target::Target;
use crate::hook::Step;

/// Number of restarts in a row after which a reload is taken to be their cause.
const MAX_RESTARTS: u32 = 3;

impl<H: Host> Sequence<H> {
    /// Makes the service run a release. Without `unpacked`, the release is a retained one that has passed its check.
    pub(super) async fn change(&mut self, change: &Change, unpacked: Option<&H::Unpacked>) -> Result<(), Stop> {
        let id = change.id;
        let is_revert = matches!(change.purpose, Purpose::Revert);
        self[id].activity = if is_revert { Activity::Reverting } else { Activity::Activating };
        self.publish_one(id);
        let result = self.take_steps(change, unpacked).await;
        self.undrain_unlinked(id, &change.release).await;
        let member = &mut self[id];
        member.activity = Activity::Idle;
        member.is_reloading = false;
        member.must_prune = true;
        member.is_resumed = false;
        member.amend(|state| (state.restarts, state.is_undraining) = (0, false)).await;
        result
    }

    async fn take_steps(&mut self, change: &Change, unpacked: Option<&H::Unpacked>) -> Result<(), Stop> {
        let Change { id, ref release, ref purpose } = *change;
        let inherited = self.inherit(id).await;
        if unpacked.is_some() {
            inherited?;
            self.check(change).await?;
        }
        let can_start = self.missing(id).is_empty();
        if can_start
            && let Err(message) = self.drain(id, release).await
            && self.needs_drain(id, unpacked.is_some())
        {
            return Err(Stop::Failed(message));
        }
        if let Some(unpacked) = unpacked {
            self.proceed(Some(change))?;
            self[id].seal(unpacked).await?;
        }
        self[id].save_intent(purpose, release).await?;
        self.swap(id, Some(release), unpacked.is_none()).await?;
        if matches!(purpose, Purpose::Revert) {
            // The next attempt reports damage that remains.
            drop(self[id].repair(Sharer::Failed).await);
        }
        if !can_start {
            return Ok(());
        }
        self.reload(change).await?;
        // The release that it has left may have written while it stopped.
        if matches!(purpose, Purpose::Revert)
            && self[id].repair(Sharer::Failed).await.is_ok()
            && self[id].state.must_reload
        {
            self.reload(change).await?;
        }
        self.await_health(change).await?;
        match purpose {
            Purpose::Version => self.accept(id, release.clone()).await,
            Purpose::Revert if self[id].health == Health::Passed => self[id].log_live(release),
            Purpose::Revert | Purpose::Trial(..) => {}
        }
        Ok(())
    }

    /// Brings the shared data over from the name's other path.
    async fn inherit(&self, id: Id) -> Result<(), String> {
        for twin in self.twins(id).into_iter().map(|twin| &self[twin]) {
            if let Some(linked) = twin.linked() {
                twin.host.perform(Task::Secure(linked.clone())).await?;
            }
            self[id].host.perform(Task::Inherit(twin.target.deployment.path.clone())).await?;
        }
        Ok(())
    }

    async fn check(&mut self, change: &Change) -> Result<(), Stop> {
        let member = &self[change.id];
        if let Some(linked) = member.linked() {
            member.host.perform(Task::Secure(linked.clone())).await?;
        }
        member.host.perform(Task::Share(change.release.clone())).await?;
        member.host.perform(Task::Expose(change.release.clone())).await?;
        let cancel = async { drop(self.wait(Some(change), u64::MAX).await) };
        let checked = member.host.run(Step::Check, &change.release, cancel).await;
        self.proceed(Some(change))?;
        let member = &mut self[change.id];
        let sharer = if checked.is_ok() { Sharer::Stays } else { Sharer::Failed };
        if member.repair(sharer).await.is_err() || member.state.must_reload {
            member.pursuit.restart();
        }
        Ok(checked.map_err(|fault| fault.message)?)
    }

    /// Points the symlink at `release`, and brings the shared directory up to date before the service reads it.
    async fn swap(&mut self, id: Id, release: Option<&Release>, is_retained: bool) -> Result<(), String> {
        let member = &mut self[id];
        let former = member.linked().cloned();
        // Again afterwards, because the service keeps running meanwhile.
        if let Some(former) = former.clone() {
            member.attempt_task(Task::Secure(former)).await;
        }
        let swapped = member.host.perform(Task::Swap(release.cloned())).await;
        member.link = member.host.observe().await;
        swapped?;
        member.health = Health::Unknown;
        member.is_reloaded = false;
        member.is_reloading = release.is_some();
        self.health_due_ms = 0;
        self.publish();
        let member = &self[id];
        if let Some(former) = former {
            member.attempt_task(Task::Secure(former)).await;
        }
        if is_retained && let Some(release) = release {
            member.attempt_task(Task::Secure(release.clone())).await;
        }
        if is_retained && let Some(rejected) = &member.state.releases.previous {
            member.attempt_task(Task::Unseed(rejected.clone())).await;
        }
        // A first release stays linked even if it fails.
        if !member.has_run() && release.is_some() {
            member.attempt_task(Task::KeepSeeds).await;
        }
        Ok(())
    }

    async fn reload(&mut self, change: &Change) -> Result<(), Stop> {
        let id = change.id;
        let is_revert = matches!(change.purpose, Purpose::Revert);
        for other in self.ids() {
            if self.is_checked(other) && self[other].health == Health::Passed {
                self[other].health = Health::Unknown;
            }
            if other != id {
                self[other].participation.interrupt_soak();
            }
        }
        self.publish();
        // At a first start, the other names have only been linked.
        let is_due = |other: &Id| {
            let is_first = !self[*other].has_run() && self[*other].state.releases.pending.is_some();
            let is_linked = self[*other].linked().is_some() && !self.is_superseded(*other);
            *other == id || (is_first && is_linked && !self[*other].is_active())
        };
        let mut due: Vec<_> = self.family(id).filter(is_due).collect();
        let targets: Vec<_> = due.iter().map(|other| Target::clone(&self[*other].target)).collect();
        due.sort_by_cached_key(|other| self[*other].target.reload_rank(&targets));
        for other in &due {
            // Again, because the service has kept running at the other path.
            drop(self.inherit(*other).await);
        }
        // The service may be leaving a former path whose successor has no release yet.
        for former in self.members.iter().filter(|member| member.target.removal.is_some() && member.is_in_use()) {
            if let Some(linked) = former.linked() {
                former.attempt_task(Task::Secure(linked.clone())).await;
            }
        }
        self.run_reloads(id, &due).await?;
        for other in self.ids() {
            if other != id && self[other].target.deployment.reload == self[id].target.deployment.reload {
                self.complete_change(other).await;
            }
            // A failure belongs to the process that has now been replaced.
            if self.is_checked(other) && self.must_pass(id, other) {
                self[other].health = Health::Unknown;
            }
        }
        self.begin_start(id);
        for other in due {
            self[other].is_reloaded = true;
        }
        self[id].is_reloading = false;
        if is_revert {
            // A restart need not reload it again.
            let finish = |state: &mut State| {
                state.releases.pending.take_if(|pending| Some(&*pending) == state.releases.live.as_ref());
                state.restarts = 0;
                state.must_reload = false;
            };
            self[id].amend(finish).await;
        } else if let Purpose::Trial(_, soak) = change.purpose {
            self[id].amend(|state| state.trial.iter_mut().for_each(|trial| trial.soak = Some(soak))).await;
        }
        self.publish();
        Ok(())
    }

    async fn run_reloads(&mut self, id: Id, due: &[Id]) -> Result<(), String> {
        let is_revert = self[id].activity == Activity::Reverting;
        if std::mem::take(&mut self[id].is_resumed) {
            self[id].amend(|state| state.restarts += 1).await;
        }
        if self[id].state.restarts >= MAX_RESTARTS {
            let has_failed = !is_revert && self[id].state.releases.live.is_some();
            let message = format!("reload: the peer restarted {MAX_RESTARTS} times before it finished");
            return if has_failed { Err(message) } else { Ok(()) };
        }
        for own in self.distinct(Step::Reload, due.iter().copied()) {
            let Target { deployment, .. } = &*self[own].target;
            let is_shared = |other: &Target| other.inherits_reload() && other.deployment.reload == deployment.reload;
            let runner = self.lead(own, is_shared).unwrap_or(own);
            let Some(release) = self[runner].linked() else { continue };
            if let Err(fault) = self[runner].host.run(Step::Reload, release, pending()).await {
                if is_revert {
                    self[id].health = Health::ReloadFailed(fault.headline);
                }
                return Err(fault.message);
            }
        }
        Ok(())
    }

    /// Repeats the reload of an unfinished revert or an interrupted change within another name's change, so that it needs no
    /// drain of its own.
    async fn complete_change(&mut self, id: Id) {
        let member = &self[id];
        let Some(pending) = member.state.releases.pending.as_ref().filter(|it| member.link.leads_to(it)) else {
            return;
        };
        let is_revert = member.is_live(pending);
        let is_interrupted = member.is_resumed && member.has_run() && !member.is_reloaded;
        if (is_revert || is_interrupted) && self.run_reloads(id, &[id]).await.is_ok() {
            let member = &mut self[id];
            if is_revert {
                member.amend(|state| (state.releases.pending, state.restarts) = (None, 0)).await;
            }
            member.is_reloaded = true;
            member.health = Health::Unknown;
            member.pursuit.restart();
        }
    }

    /// Makes the linked release, which works, the live one.
    pub(super) async fn accept(&mut self, id: Id, release: Release) {
        // The service has left the former path, so a return to it is a first release again.
        for twin in self.twins(id) {
            let leave = |state: &mut State| {
                let left = state.trial.take().map(|trial| trial.release).or(state.releases.live.take());
                state.releases =
                    DeploymentState { previous: left.or(state.releases.previous.take()), ..Default::default() };
                state.replaced = None;
            };
            if self[twin].target.removal.is_some() {
                self[twin].amend(leave).await;
            }
        }
        let member = &mut self[id];
        member.attempt_task(Task::KeepSeeds).await;
        let DeploymentState { live, previous, pending } = member.state.releases.clone();
        let previous = live.or(pending.filter(|pending| pending.dir != release.dir)).or(previous);
        let releases = DeploymentState { live: Some(release.clone()), previous, pending: None };
        let name = Some(member.target.name().to_string());
        let mut state = State { releases, rejected: None, trial: None, restarts: 0, name, ..member.state.clone() };
        state.is_undraining = false;
        state.must_reload = false;
        // A candidate that has failed here may yet be promoted.
        state.failed_trial.take_if(|it| it.rejection.version <= release.version);
        member.insist(state).await;
        member.drift = None;
        member.must_prune = true;
        member.log_live(&release);
    }

    /// Adopts `state`, and leaves `failed` for the release that ran before it, if there is one. `failed` stays on disk,
    /// because its workers may still be finishing.
    pub(super) async fn revert(&mut self, id: Id, failed: Release, state: State) {
        let DeploymentState { live, previous, pending } = state.releases.clone();
        let base = live.clone().or(pending.filter(|pending| pending.dir != failed.dir));
        // After a crash, the symlink may still lead to the candidate that `failed` was to replace.
        let former = self[id].linked().filter(|linked| Some(*linked) != base.as_ref()).cloned().unwrap_or(failed);
        let previous = if base.as_ref() == Some(&former) { previous } else { Some(former.clone()) };
        let releases = DeploymentState { live, previous, pending: base.clone() };
        self[id].health = Health::Unknown;
        self.seize_turn(id);
        let stand_in = if base.is_none() { self.stand_in(id) } else { None };
        if let Some((other, release)) = &stand_in {
            drop(self.drain(id, &former).await);
            if self[*other].is_live(release) {
                self[*other].amend(|state| state.releases.pending = Some(release.clone())).await;
            }
        }
        // Before the state, in which a restart would find nothing left to undo.
        if base.is_none() {
            self.publish_one(id);
            self[id].attempt_task(Task::Secure(former.clone())).await;
            self[id].attempt_task(Task::Swap(None)).await;
        }
        self[id].insist(State { releases, trial: None, restarts: 0, is_undraining: false, ..state }).await;
        // A failure leaves the base pending, so the next attempt repeats and reports it.
        if let Some(base) = base {
            return drop(self.change(&self.change_to(id, base), None).await);
        }
        drop(self.swap(id, None, true).await);
        match stand_in {
            Some((other, release)) => self.restart(other, release).await,
            None => self.undrain_unlinked(id, &former).await,
        }
    }

    /// Returns the deployment whose reload makes the service forget a name that is no longer linked.
    fn stand_in(&self, id: Id) -> Option<(Id, Release)> {
        let others = self.twins(id).into_iter().chain(self.family(id)).chain(self.ids());
        let mut running = others.filter(|other| *other != id && self[*other].has_run());
        running.find_map(|other| Some((other, self[other].linked()?.clone())))
    }

    /// Reloads the service with the release that a deployment has linked.
    async fn restart(&mut self, id: Id, release: Release) {
        let change = Change { id, release, purpose: Purpose::Revert };
        self[id].activity = Activity::Reverting;
        self[id].participation.interrupt_soak();
        if self.reload(&change).await.is_ok() {
            drop(self.await_health(&change).await);
        } else {
            self[id].pursuit.restart();
        }
        self[id].activity = Activity::Idle;
    }

    pub(super) fn change_to(&self, id: Id, release: Release) -> Change {
        Change { id, purpose: if self[id].is_live(&release) { Purpose::Revert } else { Purpose::Version }, release }
    }
}

impl<H: Host> Member<H> {
    /// Lets a new release supply the shared paths that nothing else has, in place of a candidate that it replaces.
    async fn seal(&self, unpacked: &H::Unpacked) -> Result<(), String> {
        if let Some(trial) = &self.state.trial {
            self.attempt_task(Task::Secure(trial.release.clone())).await;
            self.attempt_task(Task::Unseed(trial.release.clone())).await;
        }
        self.host.perform(Task::Seal(unpacked.clone())).await
    }

    async fn save_intent(&mut self, purpose: &Purpose, release: &Release) -> Result<(), String> {
        let mut state = State { is_undraining: false, ..self.state.clone() };
        if let Some(replaced) = state.trial.take() {
            self.participation.has_left |= replaced.rollout == self.participation.rollout();
            self.participation.must_revert = false;
            state.replaced = Some(replaced.release);
        } else if state.releases.pending.as_ref() != Some(release) {
            state.replaced = None;
        }
        if state.releases.pending.as_ref() != Some(release) {
            state.restarts = 0;
            // Half of a fix has been linked in place of the live release, and may have workers.
            let is_half_a_fix =
                |it: &Release| state.releases.live.is_some() && !self.is_live(it) && self.link.leads_to(it);
            state.replaced = state.releases.pending.clone().filter(is_half_a_fix).or(state.replaced);
        }
        self.participation.interrupt_soak();
        if let Purpose::Trial(trial, soak) = purpose {
            state.trial = Some(trial.clone());
            self.participation.lease = Some(soak.attempt);
        } else {
            let replaced = state.releases.pending.replace(release.clone());
            // A first release that has failed is still linked, and may have workers.
            let failed = replaced.filter(|it| it.dir != release.dir && self.link.leads_to(it) && !self.is_live(it));
            state.releases.previous = failed.or(state.releases.previous).filter(|it| it.dir != release.dir);
        }
        match purpose {
            _ if state == self.state => {}
            Purpose::Revert => self.insist(state).await,
            _ => self.save(state).await?,
        }
        Ok(())
    }

    fn log_live(&self, release: &Release) {
        let deployment = &self.target.deployment;
        info!("[Deploy] {} v{} is live at {}", deployment.name, release.version, deployment.path.display());
    }
}
