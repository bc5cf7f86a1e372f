//! The state of all deployments, as the peer reports it: live releases, records, trials and conditions.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::names::QualifiedName;
use grapevine_tree::unpack::inventory::Drift;
use shared::format::{counted, printable, truncated};
use shared::ids::FileId;
use shared::wire::deploy_report::{DeploymentReport, Health};
use shared::wire::deploy_status::DeployCondition;
use shared::wire::status::MAX_TEXT_BYTES;
use shared::wire::trial::{Progress, TrialReport};
use tracing::{info, warn};

use crate::deploy::sequence::host::{Link, Report};
use crate::results::Summary;

/// Number of deployments that a condition names.
const MAX_NAMED: usize = 3;

#[derive(Debug)]
pub(super) struct Statuses {
    /// `None` until the deployment's state has been read.
    deployments: Vec<(QualifiedName, Option<Report>)>,
    /// The deployments that have been unhealthy since their last pass, with the latest reason.
    unhealthy: BTreeMap<usize, String>,
    shared_problems: BTreeMap<usize, String>,
    unknown: BTreeSet<QualifiedName>,
}

impl Statuses {
    pub(super) fn new(names: Vec<QualifiedName>) -> Self {
        let deployments = names.into_iter().map(|name| (name, None)).collect();
        Self { deployments, unhealthy: BTreeMap::new(), shared_problems: BTreeMap::new(), unknown: BTreeSet::new() }
    }

    /// Returns the previous report.
    pub(super) fn set(&mut self, index: usize, report: Report) -> Option<Report> {
        let (name, known) = self.deployments.get_mut(index)?;
        if let Some(drift) = &report.drift
            && known.as_ref().is_none_or(|known| known.drift.is_none())
        {
            warn!("[Deploy] {name} has {}; push it again to repair it, or list the path in `shared`", describe(drift));
        }
        match &report.health {
            Health::Unhealthy(reason) if self.unhealthy.insert(index, reason.clone()).is_none() => {
                warn!("[Deploy] {name} is unhealthy: {}", printable(reason));
            }
            Health::Passed if self.unhealthy.remove(&index).is_some() => info!("[Deploy] {name} is healthy again"),
            _ => {}
        }
        known.replace(report)
    }

    /// Returns whether the summary has changed.
    pub(super) fn set_unknown(&mut self, names: BTreeSet<QualifiedName>) -> bool {
        for name in names.difference(&self.unknown) {
            warn!("[Deploy] {name} has not been published; check the owner and the name");
        }
        std::mem::replace(&mut self.unknown, names) != self.unknown
    }

    /// Returns whether the summary has changed.
    pub(super) fn set_shared_problem(&mut self, index: usize, problem: Option<String>) -> bool {
        let Some(((name, _), problem)) = self.deployments.get(index).zip(problem) else {
            return self.shared_problems.remove(&index).is_some();
        };
        let detail = printable(&format!("{name}: {problem}"));
        let is_new = self.shared_problems.get(&index) != Some(&detail);
        if is_new {
            warn!("[Deploy] {detail}");
            self.shared_problems.insert(index, detail);
        }
        is_new
    }

    pub(super) fn link(&self, index: usize) -> Option<&Link> {
        self.get(index).map(|report| &report.link)
    }

    /// Returns whether a release is live, and no reload of it has failed since.
    pub(super) fn is_serving(&self, index: usize) -> bool {
        let works =
            |it: &Report| it.live.is_some() && it.runs.is_some() && !matches!(it.health, Health::ReloadFailed(_));
        self.get(index).is_some_and(works)
    }

    fn get(&self, index: usize) -> Option<&Report> {
        self.deployments.get(index)?.1.as_ref()
    }

    /// Returns a deployment that has reported about a rollout of `file`.
    pub(super) fn reporter(&self, file: &FileId) -> Option<usize> {
        let is_about = |report: &Report| report.trial.as_ref().is_some_and(|trial| trial.file == *file);
        self.deployments.iter().position(|(_, report)| report.as_ref().is_some_and(is_about))
    }

    fn by_name(&self) -> impl Iterator<Item = (&QualifiedName, Vec<&Report>)> {
        let mut names: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, report) in &self.deployments {
            names.entry(name).or_default().push(report.as_ref());
        }
        names.into_iter().filter_map(|(name, reports)| Some((name, reports.into_iter().collect::<Option<_>>()?)))
    }

    /// Returns each name's progress in its newest rollout. Of several deployments, the least advanced counts.
    pub(super) fn trials(&self) -> impl Iterator<Item = TrialReport> {
        self.by_name().filter_map(|(_, reports)| {
            let trials = || reports.iter().map(|report| report.trial.as_ref());
            let newest = trials().flatten().max_by_key(|trial| trial.rollout)?;
            let progress = |trial: Option<&TrialReport>| {
                trial.filter(|it| it.rollout == newest.rollout).map_or(Progress::Preparing, |it| it.progress.clone())
            };
            let slowest = |a, b| match (&a, &b) {
                (Progress::Ready { .. }, Progress::Ready { .. }) => a.max(b),
                _ => a.min(b),
            };
            Some(TrialReport { progress: trials().map(progress).reduce(slowest)?, ..newest.clone() })
        })
    }

    pub(super) fn summary(&self) -> Summary {
        let known = || self.deployments.iter().filter_map(|(name, status)| Some((name, status.as_ref()?)));
        let is_complete = known().count() == self.deployments.len();
        let live = is_complete.then(|| known().filter_map(|(_, status)| status.live.clone()).collect());
        let drifted =
            known().filter_map(|(name, status)| Some(format!("{name} has {}", describe(status.drift.as_ref()?))));
        let unknown = self.unknown.iter().map(|name| format!("{name} has not been published"));
        let unhealthy = self.unhealthy.iter();
        let unhealthy = unhealthy
            .filter_map(|(index, reason)| Some(format!("{} is unhealthy: {reason}", self.deployments.get(*index)?.0)));
        let records = self.by_name().filter_map(|(name, reports)| {
            reports.into_iter().map(|report| record(name, report)).reduce(DeploymentReport::merge)
        });
        let conditions = [
            (DeployCondition::UnknownName, join(unknown)),
            (DeployCondition::Drift, join(drifted)),
            (DeployCondition::Unhealthy, join(unhealthy)),
            (DeployCondition::SharedPath, join(self.shared_problems.values().cloned())),
        ];
        let conditions = conditions.into_iter().filter(|(_, detail)| !detail.is_empty()).collect();
        Summary { live, conditions, records: records.collect() }
    }
}

fn record(
    name: &QualifiedName,
    Report { runs, activity, health, drift, claim, hold, policy, .. }: &Report,
) -> DeploymentReport {
    let drift = drift.as_ref().map(|drift| truncated(&describe(drift), MAX_TEXT_BYTES).to_owned());
    let idle = DeploymentReport::new(name.key(), runs.clone(), health.clone());
    DeploymentReport { activity: *activity, drift, claim: *claim, hold: *hold, policy: policy.clone(), ..idle }
}

fn describe(Drift { count, first }: &Drift) -> String {
    let example = if *count > 1 { "such as " } else { "" };
    format!("{} modified or deleted locally ({example}{})", counted(*count, "file"), printable(first))
}

fn join(mut details: impl Iterator<Item = String>) -> String {
    let mut named: Vec<_> = details.by_ref().take(MAX_NAMED).collect();
    named.extend(details.next().map(|_| "…".to_owned()));
    named.join("; ")
}
