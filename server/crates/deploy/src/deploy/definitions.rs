//! Combines the local deployments with those of the fleet configuration, and has the built-in steps that deploy it.
//! Internal.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shared::format::printable;
use shared::wire::deploy_report::{Activity, Health};
use tracing::{info, warn};

use crate::deploy::Deployer;
use crate::deploy::sequence::host::{Outcome, Report};
use crate::deploy::target::{Source, Target};
use crate::hook::Step;

/// Parses a fleet configuration for this machine.
pub trait Reader: Debug + Send + Sync {
    /// Adds the deployments that `dir` defines to `local`. Blocking.
    fn read(&self, dir: &Path, local: Vec<Target>) -> Definitions;
}

#[derive(Debug, Default)]
pub struct Definitions {
    /// The valid deployments, which can run together.
    pub targets: Vec<Target>,
    /// One message for each file or table that is invalid.
    pub problems: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Sources {
    /// Includes the deployment of the fleet configuration.
    local: Vec<Target>,
    /// Those of the linked fleet configuration.
    problems: Vec<String>,
    /// The deployments' reports from before the fleet configuration began to change.
    baseline: BTreeMap<usize, Report>,
}

impl Sources {
    /// An invalid table must not keep the others from starting. The health check reports it. Blocks briefly.
    pub(super) fn read_at_start(local: Vec<Target>, reader: Option<&dyn Reader>) -> (Self, Vec<Target>) {
        let Definitions { targets, problems } = read(reader, None, local.clone());
        (Self { local, problems, baseline: BTreeMap::new() }, targets)
    }
}

/// Reads `release`, or else the linked fleet configuration, if there is one. Blocking.
fn read(reader: Option<&dyn Reader>, release: Option<PathBuf>, local: Vec<Target>) -> Definitions {
    let configuration = local.iter().find(|target| target.source == Source::ConfigFrom);
    // The symlink may move while the files are being read.
    let dir = release.or_else(|| configuration?.deployment.path.canonicalize().ok());
    match reader.zip(dir) {
        Some((reader, dir)) => reader.read(&dir, local),
        None => Definitions { targets: local, problems: Vec::new() },
    }
}

impl Deployer {
    /// Replaces the local deployments. If they are invalid or conflict with the fleet configuration, changes nothing
    /// and raises a condition.
    #[doc(hidden)] // internal
    pub async fn reconfigure(self: &Arc<Self>, local: Result<Vec<Target>, String>) {
        let mut sources = self.sources.lock().await;
        let replace = async {
            let local = local?;
            let Definitions { targets, problems } = self.read(None, local.clone()).await?;
            if let Some(problem) = problems.iter().find(|problem| !sources.problems.contains(problem)) {
                return Err(problem.clone());
            }
            sources.local = local;
            sources.problems = problems;
            self.define(targets);
            Ok(())
        };
        let problem = replace.await.err().map(|problem| printable(&problem));
        match &problem {
            Some(problem) => warn!("[Deploy] failed to read the deployments again, so none has changed: {problem}"),
            None => info!("[Deploy] read the deployments again; other settings apply after a restart"),
        }
        let mut statuses = self.statuses.lock();
        statuses.config_problem = problem;
        self.results.set_summary(statuses.summary());
    }

    /// Applies the valid tables of the linked fleet configuration, for example after the machine's labels have changed.
    ///
    /// # Errors
    /// Fails if the reader has panicked.
    #[doc(hidden)] // internal
    pub async fn refresh(self: &Arc<Self>) -> Result<(), String> {
        let mut sources = self.sources.lock().await;
        let Definitions { targets, problems } = self.read(None, sources.local.clone()).await?;
        sources.problems = problems;
        self.define(targets);
        Ok(())
    }

    async fn read(&self, release: Option<PathBuf>, local: Vec<Target>) -> Result<Definitions, String> {
        let reader = self.options.reader.clone();
        self.blocking(move || Ok(read(reader.as_deref(), release, local))).await
    }

    /// Runs a step of the deployment `index`, which is the fleet configuration, on the content at `release`.
    pub(super) async fn run_built_in(
        self: &Arc<Self>,
        index: usize,
        step: Step,
        release: PathBuf,
    ) -> Result<(), String> {
        match step {
            Step::Check => self.check_configuration(index, release).await,
            Step::Reload => self.refresh().await,
            Step::Health => self.judge_configuration(index).await,
            Step::Drain | Step::Undrain => Ok(()),
        }
    }

    async fn check_configuration(&self, index: usize, release: PathBuf) -> Result<(), String> {
        let mut sources = self.sources.lock().await;
        let Definitions { problems, .. } = self.read(Some(release), sources.local.clone()).await?;
        if !problems.is_empty() {
            return Err(problems.join("\n"));
        }
        // A deployment that has yet to recover from the previous configuration still counts as working.
        if self.is_settled() {
            sources.baseline.clear();
        }
        for (other, slot) in self.statuses.lock().slots.iter().filter(|(other, _)| **other != index) {
            if let Some(report) = &slot.report {
                sources.baseline.entry(*other).or_insert_with(|| report.clone());
            }
        }
        Ok(())
    }

    /// Fails if a table is invalid or, until the configuration is live, if a deployment has stopped working.
    async fn judge_configuration(self: &Arc<Self>, index: usize) -> Result<(), String> {
        // A missing program may have been installed since.
        if !self.sources.lock().await.problems.is_empty() {
            self.refresh().await?;
        }
        if let Some(problem) = self.sources.lock().await.problems.first() {
            return Err(problem.clone());
        }
        let Report { activity, runs, .. } = self.statuses.lock().get(index).cloned().unwrap_or_default();
        let is_on_probation = activity == Activity::Activating || runs.is_some_and(|runs| runs.rollout.is_some());
        let mut changed = self.changed.subscribe();
        while (is_on_probation || activity == Activity::Reverting) && !self.is_settled() {
            // The deployer owns the sender.
            drop(changed.changed().await);
        }
        if !is_on_probation {
            return Ok(());
        }
        let sources = self.sources.lock().await;
        let statuses = self.statuses.lock();
        let failure = sources.baseline.iter().find_map(|(other, before)| {
            let slot = statuses.slots.get(other)?;
            Some(format!("{} {}", slot.target.name(), regression(before, slot.report.as_ref()?)?))
        });
        failure.map_or(Ok(()), Err)
    }
}

/// Describes how a deployment that worked `before` fails `now`. The failure of a newer version is that version's.
fn regression(before: &Report, now: &Report) -> Option<String> {
    if before.live.is_none() || before.health > Health::Unknown {
        return None;
    }
    if let Some(reason) = now.health.reason() {
        return Some(format!("has become unhealthy: {reason}"));
    }
    match (before.outcome.as_ref()?, now.outcome.as_ref()?) {
        (Outcome { update, result: Some(Ok(())), .. }, Outcome { update: same, result: Some(Err(reason)), .. })
            if update == same =>
        {
            Some(format!("fails now: {reason}"))
        }
        _ => None,
    }
}
