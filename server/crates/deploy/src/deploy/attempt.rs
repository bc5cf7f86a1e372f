//! The steps of one deployment: stage, check, swap, reload, and restore after a failure.
//!
//! A release is recorded as pending before the symlink moves, and as live after its reload. A restart repeats the steps
//! in between, so hooks run at least once.

use std::ffi::OsString;
use std::io;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use shared::wire::deployment::{DeploymentState, Release};
use tracing::{info, warn};

use crate::deploy::candidates::Goal;
use crate::deploy::error::DeployError;
use crate::deploy::releases::Releases;
use crate::deploy::{Deployer, Deployment, Program};
use crate::hook::{Hook, HookArgs, HookFailure};

/// One pass over a deployment, with its loaded state.
pub(super) struct Attempt<'a> {
    pub(super) deployer: &'a Deployer,
    pub(super) index: usize,
    pub(super) config: &'a Deployment,
    pub(super) keep_free_bytes: Option<u64>,
    pub(super) releases: Arc<Releases>,
    pub(super) state: DeploymentState,
    /// The directory of the release that this process unpacked or verified last.
    pub(super) verified: &'a mut Option<String>,
}

impl Attempt<'_> {
    /// Without a goal, only finishes an interrupted activation and restores the symlink.
    pub(super) async fn run(&mut self, goal: Option<&Goal>, linked: Option<OsString>) -> Result<(), DeployError> {
        let (config, keep_free_bytes) = (self.config, self.keep_free_bytes);
        let is_wanted = |release: &Release| {
            goal.is_none_or(|goal| (release.content, release.attributes) == (goal.content, config.attributes))
        };
        let unlinked = self.state.live.clone().filter(|live| linked.as_deref() != Some(live.dir.as_ref()));
        if let Some(release) = self.state.pending.clone().or(unlinked) {
            let is_final = is_wanted(&release);
            self.activate(release).await.or_else(|error| if is_final { Err(error) } else { Ok(()) })?;
        }
        let Some(goal) = goal else { return Ok(()) };
        self.refuse_downgrade(goal)?;
        if let Some(live) = self.state.live.clone().filter(|live| is_wanted(live) && self.state.pending.is_none())
            && self.verify(&live, goal).await?
        {
            let relabelled = Some(labelled(live, goal));
            if relabelled != self.state.live {
                self.save(DeploymentState { live: relabelled, ..self.state.clone() }).await?;
            }
            return Ok(());
        }
        // A crash may have left a partial release.
        on_disk(&self.releases, Releases::prune).await?;
        let (wanted, attributes) = (goal.clone(), config.attributes);
        let base = self.state.live.clone().or_else(|| self.state.pending.clone());
        let stage = move |releases: &Releases| releases.stage(&wanted, base.as_ref(), attributes, keep_free_bytes);
        let release = labelled(on_disk(&self.releases, stage).await?, goal);
        *self.verified = Some(release.dir.clone());
        self.run_hook(config.check.as_ref(), &release).await.map_err(DeployError::Check)?;
        // The version may have been superseded, deleted or distrusted during the check.
        if self.deployer.candidates.lock().goal(self.index).is_none_or(|now| now.update != goal.update) {
            return Err(DeployError::Superseded);
        }
        self.activate(release).await
    }

    /// Whether the live release is free of local edits and deletions.
    async fn verify(&mut self, live: &Release, goal: &Goal) -> Result<bool, DeployError> {
        if self.verified.as_ref() != Some(&live.dir) {
            let (release, goal) = (live.clone(), goal.clone());
            if !on_disk(&self.releases, move |releases| releases.is_intact(&release, &goal)).await? {
                warn!("[Deploy] {} was modified locally; deploying it again", self.config.path.display());
                return Ok(false);
            }
            *self.verified = Some(live.dir.clone());
        }
        Ok(true)
    }

    /// A peer that has lost its catalogue may receive an old version first.
    fn refuse_downgrade(&self, goal: &Goal) -> Result<(), DeployError> {
        let is_newer = |live: &&Release| live.file == goal.update.file && live.version > goal.update.version;
        let Some(live) = self.state.live.as_ref().filter(is_newer) else { return Ok(()) };
        let publisher = live.publisher.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok()).map(Arc::from);
        let is_more_trusted = self.deployer.candidates.lock().trust.compare(&goal.publisher, &publisher).is_gt();
        if is_more_trusted { Ok(()) } else { Err(DeployError::Outdated(live.version)) }
    }

    /// Makes `release` live, or restores the live one if the reload fails. A release with no predecessor stays linked,
    /// because its service may need it in order to start.
    async fn activate(&mut self, release: Release) -> Result<(), DeployError> {
        let earlier = self.state.live.clone().filter(|live| live.dir != release.dir);
        self.save(DeploymentState { pending: Some(release.clone()), ..self.state.clone() }).await?;
        let Err(failure) = self.switch_to(&release).await? else {
            let (config, version) = (self.config, release.version);
            let previous = earlier.or_else(|| self.state.previous.clone());
            self.save(DeploymentState { live: Some(release), previous, pending: None }).await?;
            info!("[Deploy] {} v{version} is live at {}", config.name, config.path.display());
            return Ok(());
        };
        let Some(earlier) = earlier else { return Err(DeployError::Reload(failure)) };
        // A full disk must not prevent the restore. If the state stays as it is, a restart repeats this attempt.
        drop(self.save(DeploymentState { pending: Some(earlier.clone()), ..self.state.clone() }).await);
        let outcome = match self.switch_to(&earlier).await? {
            Ok(()) => {
                drop(self.save(DeploymentState { pending: None, ..self.state.clone() }).await);
                format!("restored v{}", earlier.version)
            }
            Err(again) => format!("restored v{}, but its reload failed too: {}", earlier.version, again.reason),
        };
        Err(DeployError::Restored { failure, outcome })
    }

    /// Links `release` and returns the result of its reload.
    async fn switch_to(&self, release: &Release) -> Result<Result<(), HookFailure>, DeployError> {
        let linked = release.clone();
        on_disk(&self.releases, move |releases| releases.swap(&linked)).await?;
        Ok(self.run_hook(self.config.reload.as_ref(), release).await)
    }

    async fn run_hook(&self, program: Option<&Program>, release: &Release) -> Result<(), HookFailure> {
        let Some(Program { path, args }) = program else { return Ok(()) };
        let (config, file, version) = (self.config, release.file.clone(), release.version);
        let (name, content_path) = (config.name.name.to_string(), self.releases.content_path(release));
        let details = HookArgs { file, version, name, path: content_path, content: release.content };
        Hook { path: path.clone(), limit: config.timeout }.run_in(&self.releases.dir(release), args, &details).await
    }

    async fn save(&mut self, state: DeploymentState) -> Result<(), DeployError> {
        self.state = on_disk(&self.releases, move |releases| releases.save(&state).map(|()| state)).await?;
        Ok(())
    }
}

/// Records that `release` has the content of the version `goal`.
fn labelled(release: Release, goal: &Goal) -> Release {
    let publisher = goal.publisher.as_ref().map(|certificate| BASE64_STANDARD.encode(certificate));
    Release { file: goal.update.file.clone(), version: goal.update.version, publisher, ..release }
}

async fn on_disk<T: Send + 'static>(
    releases: &Arc<Releases>,
    work: impl FnOnce(&Releases) -> Result<T, DeployError> + Send + 'static,
) -> Result<T, DeployError> {
    let releases = Arc::clone(releases);
    blocking(move || work(&releases)).await
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DeployError> + Send + 'static,
) -> Result<T, DeployError> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
