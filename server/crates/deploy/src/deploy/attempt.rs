//! The steps of one deployment: unpack, check, swap, reload, and restore after a failure.
//!
//! A release is recorded as pending before the symlink moves, and as live after its reload. A restart repeats the steps
//! in between, so commands run at least once.

use std::ffi::OsString;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::FutureExt as _;
use futures_util::future::FusedFuture as _;
use grapevine_tree::unpack::inventory::Drift;
use shared::wire::deploy_state::{Rejection, State};
use shared::wire::deployment::{DeploymentState, Release};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::deploy::attempt::trial::TrialMemory;
use crate::deploy::candidates::Goal;
use crate::deploy::error::{DeployError, command_message};
use crate::deploy::releases::{Releases, linked_release};
use crate::deploy::unpack::Unpacked;
use crate::deploy::{Deployer, Program, Target};
use crate::hook::failure::HookFailure;
use crate::hook::{Hook, HookArgs, Step};

pub(super) mod trial;

/// The pause between the health checks of a service that is starting is a tenth of the time so far, within these limits.
const MIN_START_INTERVAL: Duration = Duration::from_millis(10);
const MAX_START_INTERVAL: Duration = Duration::from_secs(1);

/// A worker's in-memory state, kept between attempts.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// Whether the goal was pushed again since the last attempt.
    pub(super) is_pushed: bool,
    /// Whether drift is to be repaired. Stays set through retries.
    pub(super) must_repair: bool,
    /// Whether the previous attempt with these inputs failed.
    pub(super) is_failing: bool,
    pub(super) drift: Option<Drift>,
    /// The failure of the latest reload, if that was for the live release.
    pub(super) outage: Option<HookFailure>,
    /// Why the latest health check of the live release failed.
    pub(super) unhealthy: Option<String>,
    pub(super) trial: TrialMemory,
}

/// One pass over a deployment, with its loaded state.
pub(super) struct Attempt<'a> {
    pub(super) deployer: &'a Deployer,
    pub(super) index: usize,
    pub(super) target: Arc<Target>,
    pub(super) releases: Arc<Releases>,
    pub(super) state: State,
    pub(super) memory: &'a mut Memory,
    pub(super) shutdown: &'a CancellationToken,
}

impl Attempt<'_> {
    /// Without a goal, only finishes an interrupted activation and restores the symlink.
    pub(super) async fn run(&mut self, goal: Option<&Goal>, mut linked: Option<OsString>) -> Result<(), DeployError> {
        let attributes = self.target.deployment.attributes;
        let is_wanted = |release: &Release| {
            goal.is_none_or(|goal| (release.content, release.attributes) == (goal.content, attributes))
        };
        if std::mem::take(&mut self.memory.is_pushed) && self.state.rejected.is_some() {
            self.save(State { rejected: None, ..self.state.clone() }).await?;
        }
        if self.state.trial.is_some() {
            if self.settle_trial(goal).await? {
                let has_base = self.live().is_some_and(|live| is_wanted(&live));
                return if has_base {
                    Ok(())
                } else {
                    Err(DeployError::Rejected("a candidate runs instead".to_owned()))
                };
            }
            linked = self.on_disk(|releases, _| linked_release(releases.link())).await?;
        }
        let unlinked = self.live().filter(|live| linked.as_deref() != Some(live.dir.as_ref()));
        if let Some(release) = self.state.releases.pending.clone().or(unlinked) {
            let is_final = is_wanted(&release);
            self.activate(release, None).await.or_else(|error| if is_final { Err(error) } else { Ok(()) })?;
        }
        let Some(goal) = goal else { return Ok(()) };
        self.refuse_downgrade(goal)?;
        if let Some(live) = self.live() {
            let linked = live.clone();
            self.on_disk(move |releases, target| releases.link_shared(&linked, target, true)).await?;
            if !is_wanted(&live) && self.memory.is_failing {
                self.memory.drift = self.on_disk(move |releases, _| Ok(releases.drift_by_metadata(&live))).await?;
            } else if is_wanted(&live) && self.state.releases.pending.is_none() && self.keep(live, goal).await? {
                return Ok(());
            }
        }
        let is_current = |rejected: &&Rejection| {
            (&rejected.file, rejected.version) == (&goal.update.file, goal.update.version)
                && rejected.configuration == self.target.fingerprint()
        };
        if let Some(rejected) = self.state.rejected.as_ref().filter(is_current) {
            return Err(DeployError::Rejected(rejected.message.clone()));
        }
        let unpacked = self.unpack(goal).await?;
        self.check(&unpacked, goal).await?;
        self.activate(unpacked.release.clone(), Some(unpacked)).await
    }

    /// Keeps the live release, which has the content of `goal`, unless it has drifted and was pushed again.
    async fn keep(&mut self, live: Release, goal: &Goal) -> Result<bool, DeployError> {
        let is_new_version = (&live.file, live.version) != (&goal.update.file, goal.update.version);
        let must_repair = self.memory.must_repair || is_new_version;
        let compared = live.clone();
        let wanted = goal.clone();
        match self.on_disk(move |releases, target| releases.drift(&compared, &wanted, target)).await {
            Ok(drift) => self.memory.drift = drift,
            Err(error) if must_repair => return Err(error),
            // The service does not depend on the blob, which may be under repair.
            Err(_) => {}
        }
        if must_repair && self.memory.drift.is_some() {
            warn!("[Deploy] {} was modified locally; deploying it again", self.target.deployment.path.display());
            self.deployer.results.publish_retry(&goal.update, true);
            return Ok(false);
        }
        let live = Some(goal.label(live));
        if live != self.state.releases.live {
            let releases = DeploymentState { live, ..self.state.releases.clone() };
            self.save(State { releases, rejected: None, ..self.state.clone() }).await?;
        }
        Ok(true)
    }

    /// A peer that has lost its catalogue may receive an old version first.
    fn refuse_downgrade(&self, goal: &Goal) -> Result<(), DeployError> {
        let is_newer = |live: &Release| live.file == goal.update.file && live.version > goal.update.version;
        let Some(live) = self.live().filter(is_newer) else { return Ok(()) };
        let publisher = live.publisher.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok()).map(Arc::from);
        let is_more_trusted = self.deployer.candidates.lock().trust.compare(&goal.publisher, &publisher).is_gt();
        if is_more_trusted { Ok(()) } else { Err(DeployError::Outdated(live.version)) }
    }

    async fn unpack(&mut self, goal: &Goal) -> Result<Arc<Unpacked>, DeployError> {
        let goal = goal.clone();
        let base = self.live().or_else(|| self.state.releases.pending.clone());
        let keep_free_bytes = self.deployer.options.keep_free_bytes;
        let early_copies = Arc::clone(&self.deployer.early_copies);
        let index = self.index;
        let unpack = move |releases: &Releases, target: &Target| {
            // A crash may have left a partial release.
            releases.prune()?;
            let early = early_copies.take(index, goal.update.manifest);
            let unpacked = releases.unpack(&goal, base.as_ref(), early, target, keep_free_bytes)?;
            // Unpacking may have dropped the previous release.
            Ok((unpacked, releases.load()?))
        };
        let (unpacked, reloaded) = self.on_disk(unpack).await?;
        self.state = reloaded;
        Ok(Arc::new(unpacked))
    }

    /// Runs the check, and cancels it once the version is superseded, deleted or distrusted.
    async fn check(&self, unpacked: &Arc<Unpacked>, goal: &Goal) -> Result<(), DeployError> {
        let is_superseded =
            || self.deployer.candidates.lock().goal(self.index).is_none_or(|now| now.update != goal.update);
        let mut changed = self.deployer.candidates.lock().subscribe(self.index);
        let cancel =
            self.shutdown.run_until_cancelled(async { while !is_superseded() && changed.changed().await.is_ok() {} });
        let program = self.target.deployment.check.as_ref();
        let result = self.run_command(Step::Check, program, &unpacked.release, cancel).await;
        if program.is_some() {
            self.protect_base(unpacked).await?;
        }
        let is_cancelled = is_superseded() || self.shutdown.is_cancelled();
        let result = if is_cancelled {
            Err(DeployError::Superseded)
        } else {
            result.map_err(|failure| DeployError::Command(Step::Check, failure))
        };
        let unpacked = Arc::clone(unpacked);
        let finish = move |releases: &Releases, target: &Target| match result {
            Ok(()) => releases.seal(&unpacked, target),
            Err(error) => unpacked.unseed().and(Err(error)),
        };
        self.on_disk(finish).await
    }

    /// Makes `release` live, or restores the live one if the reload or the health check fails.
    /// A release with no predecessor stays linked,
    /// because its service may need it in order to start.
    async fn activate(&mut self, release: Release, unpacked: Option<Arc<Unpacked>>) -> Result<(), DeployError> {
        let earlier = self.live().filter(|live| live.dir != release.dir);
        if self.state.releases.pending.as_ref() != Some(&release) {
            self.save(self.state.with_pending(Some(release.clone()))).await?;
        }
        let Err((step, failure)) = self.start(&release).await? else { return self.confirm(release, earlier).await };
        let Some(earlier) = earlier else { return Err(DeployError::Command(step, failure)) };
        if let Some(unpacked) = unpacked
            && let Err(error) = self.protect_base(&unpacked).await
        {
            warn!("[Deploy] {}", error.message());
        }
        let outcome = format!("restored v{}; push again to retry", earlier.version);
        let message = format!("{}\n{outcome}", command_message(step, &failure));
        let configuration = self.target.fingerprint();
        let rejection = Rejection { file: release.file, version: release.version, configuration, message };
        self.state.rejected = Some(rejection.clone());
        // A full disk must not prevent the restore. If the state stays as it is, a restart repeats this attempt.
        drop(self.save(self.state.with_pending(Some(earlier.clone()))).await);
        if self.switch_to(&earlier).await?.is_ok() {
            drop(self.save(self.state.with_pending(None)).await);
        }
        Err(DeployError::Rejected(rejection.message))
    }

    /// Links and reloads `release`, and waits until it is healthy unless it is the live one.
    async fn start(&mut self, release: &Release) -> Result<Result<(), (Step, HookFailure)>, DeployError> {
        if let Err(failure) = self.switch_to(release).await? {
            return Ok(Err((Step::Reload, failure)));
        }
        if self.live().is_some_and(|live| live.dir == release.dir) {
            return Ok(Ok(()));
        }
        let is_superseded =
            || self.deployer.candidates.lock().goal(self.index).is_some_and(|goal| goal.content != release.content);
        let mut changed = self.deployer.candidates.lock().subscribe(self.index);
        let superseded = async { while !is_superseded() && changed.changed().await.is_ok() {} };
        Ok(self.await_health(release, superseded).await.map_err(|failure| (Step::Health, failure)))
    }

    /// Repeats the health check until it passes, the deployment's timeout is over or `cancel` completes.
    async fn await_health(&self, release: &Release, cancel: impl Future) -> Result<(), HookFailure> {
        let started = Instant::now();
        let mut cancel = pin!(cancel.fuse());
        loop {
            let result = self.run_command(Step::Health, self.target.health.as_ref(), release, &mut cancel).await;
            let is_final =
                result.is_ok() || cancel.is_terminated() || started.elapsed() >= self.target.deployment.timeout;
            let pause = (started.elapsed() / 10).clamp(MIN_START_INTERVAL, MAX_START_INTERVAL);
            if is_final || timeout(pause, &mut cancel).await.is_ok() {
                return result;
            }
        }
    }

    /// Checks the health of the live release. A failure is only reported, because its cause may be elsewhere.
    async fn watch_live(&mut self, is_due: bool) -> Result<(), DeployError> {
        let Some(live) = self.live().filter(|_| is_due) else { return Ok(()) };
        let result =
            self.run_command(Step::Health, self.target.health.as_ref(), &live, self.shutdown.cancelled()).await;
        if !self.shutdown.is_cancelled() {
            self.memory.unhealthy = result.err().map(|failure| failure.headline().to_owned());
        }
        Ok(())
    }

    /// Records that the reload of `release` has succeeded. It replaces `earlier`, or else is the live release itself.
    async fn confirm(&mut self, release: Release, earlier: Option<Release>) -> Result<(), DeployError> {
        let version = release.version;
        let rejected = self.state.rejected.clone().filter(|_| earlier.is_none());
        if earlier.is_some() || self.live().is_none() {
            self.memory.drift = None;
            self.memory.unhealthy = None;
        }
        let trial = self.state.trial.clone().filter(|trial| earlier.is_none() && trial.release.dir != release.dir);
        let previous = earlier.or_else(|| self.state.releases.previous.clone());
        self.save(State {
            releases: DeploymentState { live: Some(release), previous, pending: None },
            rejected,
            trial,
        })
        .await?;
        let deployment = &self.target.deployment;
        info!("[Deploy] {} v{version} is live at {}", deployment.name, deployment.path.display());
        Ok(())
    }

    /// Links `release` and returns the result of its reload.
    async fn switch_to(&mut self, release: &Release) -> Result<Result<(), HookFailure>, DeployError> {
        let linked = release.clone();
        self.on_disk(move |releases, _| releases.swap(&linked)).await?;
        let program = self.target.deployment.reload.as_ref();
        let result = self.run_command(Step::Reload, program, release, pending::<()>()).await;
        let is_live = self.live().is_some_and(|live| live.dir == release.dir);
        self.memory.outage = result.clone().err().filter(|_| is_live);
        Ok(result)
    }

    async fn run_command(
        &self,
        step: Step,
        program: Option<&Program>,
        release: &Release,
        cancel: impl Future,
    ) -> Result<(), HookFailure> {
        let Some(Program { path, args }) = program else { return Ok(()) };
        let deployment = &self.target.deployment;
        let details = HookArgs {
            file: release.file.clone(),
            version: release.version,
            name: deployment.name.name.to_string(),
            path: self.releases.content_path(release),
            content: release.content,
        };
        let hook = Hook { path: path.clone(), limit: deployment.timeout };
        let dir = self.releases.dir(release);
        let result = hook.run_step(step, &dir, args, &self.releases.command_marker(), &details, cancel).await;
        result.map_err(|failure| failure.relative_to(&dir))
    }

    async fn protect_base(&self, unpacked: &Arc<Unpacked>) -> Result<(), DeployError> {
        let unpacked = Arc::clone(unpacked);
        self.on_disk(move |releases, _| releases.protect_base(&unpacked)).await
    }

    fn live(&self) -> Option<Release> {
        self.state.releases.live.clone()
    }

    async fn save(&mut self, state: State) -> Result<(), DeployError> {
        self.state = self.on_disk(move |releases, _| releases.save(&state).map(|()| state)).await?;
        Ok(())
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Releases, &Target) -> Result<T, DeployError> + Send + 'static,
    ) -> Result<T, DeployError> {
        let releases = Arc::clone(&self.releases);
        let target = Arc::clone(&self.target);
        self.deployer.blocking(move || work(&releases, &target)).await
    }
}
