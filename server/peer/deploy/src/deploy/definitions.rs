//! Combines the local services with those of the fleet configuration, and has the built-in steps that deploy it.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use grapevine_control::wire::deploy_report::{Activity, MAX_DEFINITION_BYTES};
use shared::format::{printable, truncated};
use shared::wire::status::MAX_ITEMS;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::deploy::Deployer;
use crate::deploy::deployment::{Deployment, deployments};
use crate::deploy::grouping::{obstacle, without_absent};
use crate::deploy::ordering::Adoption;
use crate::deploy::sequence::host::Report;
use crate::deploy::service::{Artifact, Service};
use crate::deploy::status::Warning;
use crate::hook::Step;

/// How long a fleet configuration waits for the downloads that it causes.
const MAX_DOWNLOAD_WAIT: Duration = Duration::from_mins(5);

/// Parses a fleet configuration for this machine.
pub trait Reader: Debug + Send + Sync {
    /// Adds the services that `dir` defines to `local`. Blocking.
    fn read(&self, dir: &Path, local: Vec<Arc<Service>>) -> Definitions;
    /// Describes a file in `dir` whose deployments are not read. Blocking.
    fn find_misplaced(&self, dir: &Path) -> Option<String>;
}

#[derive(Debug, Default)]
pub struct Definitions {
    /// The valid services, which can run together.
    pub services: Vec<Arc<Service>>,
    /// One message for each file or table that is invalid.
    pub problems: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Sources {
    /// Includes the service of the fleet configuration.
    local: Vec<Arc<Service>>,
}

impl Sources {
    /// An invalid table must not keep the others from starting. The health check reports it. Blocks briefly.
    pub(super) fn read_at_start(
        local: Vec<Arc<Service>>,
        reader: Option<&dyn Reader>,
        known: &[Deployment],
    ) -> (Self, Definitions) {
        let definitions = read(reader, None, local.clone(), known);
        (Self { local }, definitions)
    }
}

/// Reads `release`, or else the linked fleet configuration, if there is one. Keeps the `known` deployments if they cannot be
/// changed in that way. Blocking.
fn read(
    reader: Option<&dyn Reader>,
    release: Option<PathBuf>,
    local: Vec<Arc<Service>>,
    known: &[Deployment],
) -> Definitions {
    // The symlink may move while the files are being read.
    let dir = release.or_else(|| configuration(&local)?.artifact.path.canonicalize().ok());
    let Definitions { services, mut problems } = match reader.zip(dir) {
        Some((reader, dir)) => reader.read(&dir, local),
        None => Definitions { services: local, problems: Vec::new() },
    };

    let deployed: Vec<_> = known.iter().filter(|it| it.artifact.has_releases()).cloned().collect();
    let services = without_absent(services, &deployed, Artifact::has_releases);
    let Some(problem) = obstacle(&deployed, &services) else { return Definitions { services, problems } };
    problems.insert(0, problem);
    Definitions { services: services_of(known.iter().filter(|it| it.removal().is_none())), problems }
}

fn configuration(services: &[Arc<Service>]) -> Option<Deployment> {
    deployments(services).find(|it| it.service.is_configuration())
}

/// Returns the services of these deployments, each with only those artifacts.
fn services_of<'a>(deployments: impl Iterator<Item = &'a Deployment>) -> Vec<Arc<Service>> {
    let mut services: Vec<Service> = Vec::new();
    for deployment @ Deployment { service, artifact } in deployments {
        match services.iter_mut().find(|it| it.is_same(service)) {
            Some(known) => known.artifacts.push(Arc::clone(artifact)),
            None => services.push(deployment.alone()),
        }
    }
    services.into_iter().map(Arc::new).collect()
}

impl Deployer {
    /// Replaces the local deployments. If they are invalid or conflict with the fleet configuration, changes nothing
    /// and raises a condition. Returns whether it has replaced them.
    pub async fn reconfigure(self: &Arc<Self>, local: Result<Vec<Arc<Service>>, String>) -> bool {
        let mut sources = self.sources.lock().await;
        let replace = async {
            let local = local?;
            let definitions = self.read(None, local.clone()).await?;
            let known = self.statuses.lock().invalid_tables.clone();
            if let Some(problem) = definitions.problems.iter().find(|problem| !known.contains(problem)) {
                return Err(problem.clone());
            }
            sources.local = local;
            self.define(definitions);
            Ok(())
        };
        let problem = replace.await.err().map(|problem| printable(&problem));
        if let Some(problem) = &problem {
            warn!("[Deploy] failed to read the deployments again, so none has changed: {problem}");
        } else {
            info!("[Deploy] read the deployments again; other settings apply after a restart");
        }
        let mut statuses = self.statuses.lock();
        statuses.config_problem = problem;
        self.results.set_summary(statuses.summary());
        statuses.config_problem.is_none()
    }

    /// Applies the valid tables of the linked fleet configuration, for example after the machine's labels have changed.
    pub async fn refresh(self: &Arc<Self>) -> Result<(), String> {
        let sources = self.sources.lock().await;
        self.define(self.read(None, sources.local.clone()).await?);
        Ok(())
    }

    /// Returns why a table of the linked fleet configuration does not apply.
    pub fn invalid_table(&self) -> Option<String> {
        self.statuses.lock().invalid_tables.first().cloned()
    }

    async fn read(&self, release: Option<PathBuf>, local: Vec<Arc<Service>>) -> Result<Definitions, String> {
        let reader = self.options.reader.clone();
        let known = self.statuses.lock().known();
        self.blocking(move || Ok(read(reader.as_deref(), release, local, &known))).await
    }

    /// Runs a step of the deployment `index`, which is the fleet configuration, on the content at `release`.
    pub(super) async fn run_built_in(
        self: &Arc<Self>,
        index: usize,
        step: Step,
        release: PathBuf,
    ) -> Result<(), String> {
        match step {
            Step::Check => self.check_configuration(release).await,
            Step::Health => self.judge_configuration(index).await,
            Step::Drain | Step::Reload | Step::Undrain | Step::Ready | Step::Stop => Ok(()),
        }
    }

    async fn check_configuration(&self, release: PathBuf) -> Result<(), String> {
        let sources = self.sources.lock().await;
        let Definitions { services, mut problems } = self.read(Some(release.clone()), sources.local.clone()).await?;

        // Earlier releases accepted misplaced files, so one is a fault only if it may be what has dropped a deployment.
        let is_dropped = |it: Deployment| it.removal().is_none() && !deployments(&services).any(|new| new.is_same(&it));
        if deployments(&self.statuses.lock().defined).any(is_dropped) {
            let reader = self.options.reader.clone();
            problems.extend(self.blocking(move || Ok(reader.and_then(|it| it.find_misplaced(&release)))).await?);
        }
        if !problems.is_empty() {
            return Err(problems.join("\n"));
        }
        // The failures so far are no fault of this configuration.
        for slot in self.statuses.lock().slots.values_mut() {
            slot.is_changed = false;
            slot.inherited = slot.report.as_ref().and_then(Report::stranded);
        }
        Ok(())
    }

    /// Applies the fleet configuration that has just been linked.
    pub(super) async fn apply_configuration(self: &Arc<Self>) -> Result<(), String> {
        let sources = self.sources.lock().await;
        if let Some(own) = configuration(&sources.local) {
            let reader = self.options.reader.clone();
            let link = own.artifact.path.clone();
            let misplaced = self.blocking(move || Ok(reader.and_then(|it| it.find_misplaced(&link)))).await?;
            self.report_warning(&own, Warning::MisplacedFile, misplaced);
        }

        let definitions = self.read(None, sources.local.clone()).await?;
        {
            let mut statuses = self.statuses.lock();
            let is_omitted = |it: &Deployment| {
                it.removal().is_none() && deployments(&definitions.services).all(|new| new.name() != it.name())
            };
            let name = |it: Deployment| truncated(&it.name().to_string(), MAX_DEFINITION_BYTES).to_owned();
            statuses.omitted = deployments(&statuses.defined).filter(is_omitted).map(name).take(MAX_ITEMS).collect();
        }
        self.define(definitions);
        Ok(())
    }

    /// Fails if a table is invalid or, until the configuration is live, if a deployment fails with its new definition.
    async fn judge_configuration(self: &Arc<Self>, index: usize) -> Result<(), String> {
        // A missing program may have been installed since.
        if self.invalid_table().is_some() {
            self.refresh().await?;
        }
        self.invalid_table().map_or(Ok(()), Err)?;
        let Report { activity, runs, .. } = self.statuses.lock().get(index).cloned().unwrap_or_default();
        let is_on_probation = activity == Activity::Activating || runs.is_some_and(|runs| runs.rollout.is_some());
        if !is_on_probation && activity != Activity::Reverting {
            return Ok(());
        }
        let is_without = |this: &Self, open: &[Adoption]| {
            let is_listed = this.candidates.lock().is_listed();
            is_listed && this.find_adoption(|adoption| open.contains(&adoption).then_some(())).is_none()
        };
        // A long download must not outlast the trial.
        let downloads = self.wait_until(|this| is_without(this, &[Adoption::Applying, Adoption::Downloading]));
        drop(timeout(MAX_DOWNLOAD_WAIT, downloads).await);
        self.wait_until(|this| is_without(this, &[Adoption::Applying])).await;
        let failure = |adoption| if let Adoption::Failed(reason) = adoption { Some(reason) } else { None };
        let (true, Some(reason)) = (is_on_probation, self.find_adoption(failure)) else {
            return Ok(());
        };
        // A first configuration stays, and is judged again.
        self.statuses.lock().slots.values_mut().for_each(|slot| slot.is_changed = false);
        Err(reason)
    }

    /// Searches the progress of the deployments whose definition has changed, or is about to.
    fn find_adoption<T>(&self, find: impl Fn(Adoption) -> Option<T>) -> Option<T> {
        let candidates = self.candidates.lock();
        let statuses = self.statuses.lock();
        let views = statuses.views(&candidates);
        let configuration =
            views.iter().find(|it| it.deployment.service.is_configuration()).map(|it| it.deployment.name());
        let others =
            views.iter().zip(statuses.slots.values()).filter(|(it, _)| !it.deployment.service.is_configuration());

        others.filter(|(_, slot)| slot.is_changed || slot.is_outdated).find_map(|(view, slot)| {
            // It has waited only for the configuration's own swap, and has yet to notice that this is over.
            let awaited = view.report.and_then(|report| report.awaited.as_ref());
            let is_waking = awaited.is_some_and(|name| Some(name) == configuration && !slot.awaited.contains(name));
            find(if is_waking { Adoption::Applying } else { view.adoption(slot.inherited.as_ref()) })
        })
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        let mut changed = self.changed.subscribe();
        while !condition(self) {
            // The deployer owns the sender.
            drop(changed.changed().await);
        }
    }
}
