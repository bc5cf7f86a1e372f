//! The state of all deployments, as the peer reports it: live releases, records, trials and conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_report::{Definition, DeploymentReport, Health};
use grapevine_control::wire::trial::{Progress, TrialReport};
use grapevine_tree::unpack::inventory::Drift;
use shared::format::{counted, printable, truncated};
use shared::ids::FileId;
use shared::wire::status::{MAX_TEXT_BYTES, NameKey};
use tracing::{info, warn};

use crate::deploy::sequence::host::{Removal, Report, Wanted};
use crate::deploy::target::{Source, Target};
use crate::results::Summary;

/// Number of deployments that a condition names.
const MAX_NAMED: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Statuses {
    /// All definitions, including those that wait for a removed deployment to end.
    pub(super) defined: Vec<Arc<Target>>,
    /// The running deployments. An index is never reused.
    pub(super) slots: BTreeMap<usize, Slot>,
    next_index: usize,
    unknown: BTreeSet<QualifiedName>,
    /// Why tables of the linked fleet configuration do not apply.
    pub(super) invalid_tables: Vec<String>,
    /// Why the local configuration could not be read again.
    pub(super) config_problem: Option<String>,
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) target: Arc<Target>,
    /// Set if the deployment ends once its current change has.
    pub(super) removal: Option<Removal>,
    /// The first name in `after` that is not live.
    pub(super) awaited: Option<QualifiedName>,
    /// `None` until the deployment's state has been read.
    pub(super) report: Option<Report>,
    /// The latest reason, if the deployment has been unhealthy since its last pass.
    unhealthy: Option<String>,
    shared_problem: Option<String>,
}

impl Slot {
    pub(super) fn is_removed(&self) -> bool {
        self.removal.is_some()
    }

    /// Returns whether a release is live, and no reload of it has failed since.
    pub(super) fn is_serving(&self) -> bool {
        let works =
            |it: &Report| it.live.is_some() && it.runs.is_some() && !matches!(it.health, Health::ReloadFailed(_));
        self.report.as_ref().is_some_and(works)
    }

    /// Returns the result of the latest version. One that cannot arrive has failed.
    pub(super) fn has_succeeded(&self, wanted: &Wanted) -> Option<bool> {
        let outcome = self.report.as_ref().and_then(|report| report.outcome.as_ref());
        let result = outcome.filter(|it| Some(&it.update) == wanted.latest.as_ref()).and_then(|it| it.result.as_ref());
        result.map(Result::is_ok).or(wanted.is_stalled.then_some(false))
    }

    /// Returns whether the deployment has reported on its present settings. The fleet configuration cannot wait for itself.
    pub(super) fn is_settled(&self) -> bool {
        let adopted = self.report.as_ref().and_then(|report| report.adopted.as_ref());
        self.target.source == Source::ConfigFrom || (!self.is_removed() && adopted == Some(&self.target))
    }

    fn record(&self) -> Option<DeploymentReport> {
        let Report { runs, activity, health, drift, claim, hold, policy, awaited, .. } = self.report.as_ref()?;
        let Target { deployment, source, .. } = &*self.target;
        let path = deployment.path.to_string_lossy();
        Some(DeploymentReport {
            activity: *activity,
            drift: drift.as_ref().map(|drift| truncated(&describe(drift), MAX_TEXT_BYTES).to_owned()),
            claim: *claim,
            hold: *hold,
            policy: policy.clone(),
            awaited: awaited.as_ref().map(|name| truncated(&name.to_string(), MAX_TEXT_BYTES).to_owned()),
            definitions: vec![Definition::new(&deployment.name.to_string(), &path, &source.to_string())],
            ..DeploymentReport::new(deployment.name.key(), runs.clone(), health.clone())
        })
    }
}

impl Statuses {
    /// Returns the index of the new slot.
    pub(super) fn add(&mut self, target: Arc<Target>) -> usize {
        self.next_index += 1;
        let slot = Slot { target, removal: None, awaited: None, report: None, unhealthy: None, shared_problem: None };
        self.slots.insert(self.next_index, slot);
        self.next_index
    }

    /// Returns the previous report.
    pub(super) fn set(&mut self, index: usize, report: Report) -> Option<Report> {
        let Slot { target, report: known, unhealthy, .. } = self.slots.get_mut(&index)?;
        let name = target.name();
        if let Some(awaited) = &report.awaited
            && known.as_ref().is_none_or(|known| known.awaited != report.awaited)
        {
            info!("[Deploy] {name} waits until {awaited} is live");
        }
        if let Some(drift) = &report.drift
            && known.as_ref().is_none_or(|known| known.drift.is_none())
        {
            warn!("[Deploy] {name} has {}; push it again to repair it, or list the path in `shared`", describe(drift));
        }
        match &report.health {
            Health::Unhealthy(reason) if unhealthy.replace(reason.clone()).is_none() => {
                warn!("[Deploy] {name} is unhealthy: {}", printable(reason));
            }
            Health::Passed if unhealthy.take().is_some() => info!("[Deploy] {name} is healthy again"),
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
        let Some(slot) = self.slots.get_mut(&index) else { return false };
        let detail = problem.map(|problem| printable(&format!("{}: {problem}", slot.target.name())));
        let is_new = std::mem::replace(&mut slot.shared_problem, detail) != slot.shared_problem;
        if is_new && let Some(detail) = &slot.shared_problem {
            warn!("[Deploy] {detail}");
        }
        is_new
    }

    pub(super) fn is_serving(&self, index: usize) -> bool {
        self.slots.get(&index).is_some_and(Slot::is_serving)
    }

    pub(super) fn get(&self, index: usize) -> Option<&Report> {
        self.slots.get(&index)?.report.as_ref()
    }

    /// Returns a deployment that has reported about a rollout of `file`.
    pub(super) fn reporter(&self, file: &FileId) -> Option<usize> {
        let is_about = |report: &Report| report.trial.as_ref().is_some_and(|trial| trial.file == *file);
        self.slots.keys().copied().find(|index| self.get(*index).is_some_and(is_about))
    }

    /// Returns the names for which this machine goes first. A canary for any name is one for the fleet configuration.
    pub(super) fn canary_for(&self) -> Vec<NameKey> {
        let targets = || self.slots.values().map(|slot| &slot.target);
        let is_any = targets().any(|target| target.is_canary);
        let first = targets().filter(|target| target.is_canary || (is_any && target.source == Source::ConfigFrom));
        first.map(|target| target.name().key()).collect()
    }

    /// Groups the slots by name, and omits the names of which one has not reported yet.
    fn by_name(&self) -> impl Iterator<Item = Vec<&Slot>> {
        let mut names: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for slot in self.slots.values() {
            names.entry(slot.target.name()).or_default().push(slot);
        }
        names.into_values().filter(|slots| slots.iter().all(|slot| slot.report.is_some()))
    }

    /// Returns each name's progress in its newest rollout. Of several deployments, the least advanced counts.
    pub(super) fn trials(&self) -> impl Iterator<Item = TrialReport> {
        self.by_name().filter_map(|slots| {
            let trials = || slots.iter().map(|slot| slot.report.as_ref()?.trial.as_ref());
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
        let known = || self.slots.values().filter_map(|slot| Some((slot.target.name(), slot.report.as_ref()?)));
        let is_complete = known().count() == self.slots.len();
        let live = is_complete.then(|| known().filter_map(|(_, status)| status.live.clone()).collect());
        let drifted =
            known().filter_map(|(name, status)| Some(format!("{name} has {}", describe(status.drift.as_ref()?))));
        let unknown = self.unknown.iter().map(|name| format!("{name} has not been published"));
        let unhealthy =
            |slot: &Slot| Some(format!("{} is unhealthy: {}", slot.target.name(), slot.unhealthy.as_ref()?));
        let records = self
            .by_name()
            .filter_map(|slots| slots.into_iter().filter_map(Slot::record).reduce(DeploymentReport::merge));
        let conditions = [
            (ConditionCode::UnknownName, join(unknown)),
            (ConditionCode::Drift, join(drifted)),
            (ConditionCode::Unhealthy, join(self.slots.values().filter_map(unhealthy))),
            (ConditionCode::SharedPath, join(self.slots.values().filter_map(|slot| slot.shared_problem.clone()))),
            (ConditionCode::ConfigInvalid, self.config_problem.clone().unwrap_or_default()),
        ];
        let conditions = conditions.into_iter().filter(|(_, detail)| !detail.is_empty()).collect();
        Summary { live, conditions, records: records.collect() }
    }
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
