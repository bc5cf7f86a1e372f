//! The state of all deployments, as the peer reports it: live releases, records, trials and conditions.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use grapevine_base::clock;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_report::{DeploymentReport, Health, MAX_DEFINITION_BYTES, waiting_for};
use grapevine_control::wire::trial::TrialReport;
use grapevine_control::wire::turn::Need;
use shared::format::{printable, truncated};
use shared::ids::{FileId, Version};
use shared::wire::status::{MAX_DEPLOYMENTS, NameKey};
use tracing::{info, warn};

use crate::deploy::candidates::Candidates;
use crate::deploy::deployment::Deployment;
use crate::deploy::ordering::View;
use crate::deploy::record::{describe, least_advanced};
use crate::deploy::sequence::host::{Outcome, Report, Wanted};
use crate::deploy::service::Service;
use crate::deploy::service_reports::ServiceReports;
use crate::results::Summary;

/// Number of deployments that a condition names.
const MAX_NAMED: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Statuses {
    /// All definitions, including those that wait for a removed deployment to end.
    pub(super) defined: Vec<Arc<Service>>,
    /// The deployments that have not ended. An index is never reused.
    pub(super) slots: BTreeMap<usize, Slot>,
    /// The latest deployment of each name that was omitted, and has ended.
    pub(super) ended: Vec<Deployment>,
    /// The slots of each running sequence.
    pub(super) sequences: Vec<Vec<usize>>,
    /// The names that the latest reload of the fleet configuration has taken off the machine.
    pub(super) omitted: Vec<String>,
    pub(super) services: ServiceReports,
    next_index: usize,
    unknown: BTreeSet<QualifiedName>,
    /// Why tables of the linked fleet configuration do not apply.
    pub(super) invalid_tables: Vec<String>,
    /// Why the local configuration could not be read again.
    pub(super) config_problem: Option<String>,
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) deployment: Deployment,
    /// In Unix milliseconds.
    added_ms: u64,
    /// Identifies its sequence to servers.
    pub(super) group: NameKey,
    /// Whether its sequence ends once the current change has.
    pub(super) is_outdated: bool,
    /// Whether its definition has changed since the fleet configuration was last judged.
    pub(super) is_changed: bool,
    /// Its failure from before the latest fleet configuration.
    pub(super) inherited: Option<Outcome>,
    /// The names that must be live before it changes.
    pub(super) awaited: Vec<QualifiedName>,
    /// `None` until the deployment's state has been read.
    pub(super) report: Option<Report>,
    /// Stands in for `report` on a new machine that lacks a program, user or group, so that it counts in its service.
    pub(super) unstarted: Option<Report>,
    /// The rollout that has failed here for lack of a program, user or group.
    pub(super) refusal: Option<TrialReport>,
    /// The latest reason, if the deployment has been unhealthy since its last pass.
    unhealthy: Option<String>,
    /// The detail of each condition that concerns its files.
    problems: BTreeMap<ConditionCode, String>,
    pub(super) warnings: BTreeMap<Warning, String>,
}

/// The subject of a line in the output of `push` and `status`, which changes no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Warning {
    OldProcess,
    OpenConnections,
    UnusedPort,
    LongDelay,
    DisabledUnit,
    NoCheck,
    MisplacedFile,
    Written,
}

impl Slot {
    fn record(&self, omitted: &[String]) -> Option<DeploymentReport> {
        let record = self.report.as_ref().or(self.unstarted.as_ref())?.record(&self.deployment, self.group, omitted);
        Some(DeploymentReport { warnings: self.warnings.values().cloned().collect(), ..record })
    }

    pub(super) fn is_serving(&self) -> bool {
        self.report.as_ref().is_some_and(Report::is_serving)
    }
}

impl Statuses {
    /// Returns the index of the new slot.
    pub(super) fn add(&mut self, deployment: Deployment) -> usize {
        self.next_index += 1;
        let slot = Slot {
            group: deployment.name().key(),
            deployment,
            added_ms: clock::now_ms(),
            is_outdated: false,
            is_changed: true,
            inherited: None,
            awaited: Vec::new(),
            report: None,
            unstarted: None,
            refusal: None,
            unhealthy: None,
            problems: BTreeMap::new(),
            warnings: BTreeMap::new(),
        };
        self.slots.insert(self.next_index, slot);
        self.next_index
    }

    /// Returns the deployments whose releases a service may be using.
    pub(super) fn known(&self) -> Vec<Deployment> {
        self.slots.values().map(|slot| &slot.deployment).chain(&self.ended).cloned().collect()
    }

    /// Returns all inputs of a deployment, except whether the peer is stopping.
    pub(super) fn wanted(&self, index: usize, candidates: &Candidates) -> Wanted {
        let slot = self.slots.get(&index);
        let awaited = slot.map_or_default(|slot| slot.awaited.clone());
        let wanted = candidates.wanted(index);
        // The first push can arrive before the peer knows that its catalogue is complete.
        let first_ms = wanted.latest.as_ref().filter(|it| it.version == Version::FIRST).map(|it| it.stamp.wall_ms());
        let is_unpublished =
            slot.is_some_and(|it| self.unknown.contains(it.deployment.name()) || first_ms > Some(it.added_ms));
        Wanted { awaited, is_unpublished, is_outdated: slot.is_none_or(|slot| slot.is_outdated), ..wanted }
    }

    /// Returns the views of all deployments, in the order of their slots. Most uses need the inputs of only a few.
    pub(super) fn views<'a>(&'a self, candidates: &'a Candidates) -> Vec<View<'a, impl Deref<Target = Wanted>>> {
        let view = |(index, slot): (&'a usize, &'a Slot)| {
            let wanted = LazyCell::new(|| self.wanted(*index, candidates));
            View { deployment: &slot.deployment, report: slot.report.as_ref(), wanted }
        };
        self.slots.iter().map(view).collect()
    }

    pub(super) fn set(&mut self, index: usize, report: Report) {
        let Some(Slot { deployment, report: known, unhealthy, .. }) = self.slots.get_mut(&index) else { return };
        let name = deployment.name();
        if let Some(awaited) = &report.awaited
            && known.as_ref().is_none_or(|known| known.awaited != report.awaited)
        {
            info!("[Deploy] {name} is {}", waiting_for(&awaited.to_string()));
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
        *known = Some(report);
    }

    /// Returns whether the summary has changed.
    pub(super) fn set_unknown(&mut self, names: BTreeSet<QualifiedName>) -> bool {
        for name in names.difference(&self.unknown) {
            warn!("[Deploy] {name} has not been published; check the owner and the name");
        }
        std::mem::replace(&mut self.unknown, names) != self.unknown
    }

    /// Returns whether the summary has changed.
    pub(super) fn set_problem(&mut self, index: usize, code: ConditionCode, problem: Option<String>) -> bool {
        let Some(slot) = self.slots.get_mut(&index) else { return false };
        let Some(problem) = problem else { return slot.problems.remove(&code).is_some() };
        let detail = printable(&format!("{}: {problem}", slot.deployment.name()));
        let is_new = slot.problems.insert(code, detail.clone()).as_ref() != Some(&detail);
        if is_new {
            warn!("[Deploy] {detail}");
        }
        is_new
    }

    /// Returns whether the summary has changed. A warning about a service applies to all its names.
    pub(super) fn set_warning(&mut self, own: &Deployment, subject: Warning, text: Option<String>) -> bool {
        let text = text.map(|text| truncated(&printable(&text), MAX_DEFINITION_BYTES).to_owned());
        let applies = |it: &Deployment| {
            it.is_same(own)
                || (!matches!(subject, Warning::OldProcess | Warning::Written) && it.service.is_same(&own.service))
        };

        let mut has_changed = false;
        for slot in self.slots.values_mut().filter(|slot| applies(&slot.deployment)) {
            has_changed |= slot.warnings.remove(&subject) != text;
            slot.warnings.extend(text.clone().map(|text| (subject, text)));
        }

        if has_changed && let Some(text) = text {
            warn!("[Deploy] {}: {text}", own.name());
        }
        has_changed
    }

    /// Returns the deployments whose names no file has.
    pub(super) fn unpublished(&self) -> impl Iterator<Item = usize> {
        self.slots.iter().filter(|(_, slot)| self.unknown.contains(slot.deployment.name())).map(|(index, _)| *index)
    }

    /// Returns the deployments whose service lacks a program, user or group.
    fn waiting(&self) -> Vec<usize> {
        let is_waiting =
            |index: &usize| self.slots.get(index).is_some_and(|slot| slot.deployment.service.lacks().is_some());
        self.sequences.iter().filter(|sequence| sequence.iter().any(is_waiting)).flatten().copied().collect()
    }

    pub(super) fn review_services(&mut self) {
        let waiting = self.waiting();
        let deployments = self.slots.iter().map(|(index, slot)| (*index, slot.deployment.name().key())).collect();
        self.services.review(deployments, |index| !waiting.contains(&index));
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
        let all = || self.slots.values().map(|slot| &slot.deployment);
        let is_any = all().any(|it| it.service.is_canary);
        let first = all().filter(|it| it.service.is_canary || (is_any && it.service.is_configuration()));
        first.map(|it| it.name().key()).collect()
    }

    fn by_name(&self) -> impl Iterator<Item = Vec<&Slot>> {
        let mut names: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for slot in self.slots.values() {
            names.entry(slot.deployment.name()).or_default().push(slot);
        }
        names.into_values()
    }

    /// Returns each name's progress in its newest rollout, once all its deployments have reported. The least advanced counts.
    pub(super) fn trials(&self) -> impl Iterator<Item = TrialReport> {
        let reports = |slots: Vec<&'_ Slot>| {
            least_advanced(&slots.iter().map(|it| it.report.as_ref()).collect::<Option<Vec<_>>>()?)
        };
        self.by_name().filter_map(reports).chain(self.slots.values().filter_map(|slot| slot.refusal.clone()))
    }

    pub(super) fn summary(&self) -> Summary {
        let known = || self.slots.values().filter_map(|slot| Some((slot.deployment.name(), slot.report.as_ref()?)));
        let waiting = self.waiting();
        let is_complete = self.slots.iter().all(|(index, slot)| slot.report.is_some() || waiting.contains(index));
        let live =
            is_complete.then(|| known().filter_map(|(_, status)| status.live.clone()).take(MAX_DEPLOYMENTS).collect());
        let drifted =
            known().filter_map(|(name, status)| Some(format!("{name} has {}", describe(status.drift.as_ref()?))));
        let unknown = self.unknown.iter().map(|name| {
            let service = self
                .slots
                .values()
                .filter(|it| it.deployment.name() == name)
                .find_map(|it| it.deployment.service.name.as_ref());
            let consequence = service.map(|service| format!(", and a new machine cannot start {service} without it"));
            format!("{name} has not been published{}", consequence.unwrap_or_default())
        });
        let unhealthy =
            |slot: &Slot| Some(format!("{} is unhealthy: {}", slot.deployment.name(), slot.unhealthy.as_ref()?));
        let record = |slots: Vec<&Slot>| {
            let records: Option<Vec<_>> = slots.into_iter().map(|slot| slot.record(&self.omitted)).collect();
            records?.into_iter().reduce(DeploymentReport::merge)
        };
        let mut records: Vec<_> = self.by_name().filter_map(record).collect();
        // A server must know the whole service before it answers a claim.
        records.sort_by_key(|record| record.claim.need == Need::Wanted);
        let found = |code| self.slots.values().filter_map(move |slot| slot.problems.get(&code).cloned());
        let conditions = [
            (ConditionCode::UnknownName, join(unknown)),
            (ConditionCode::Drift, join(found(ConditionCode::Drift).chain(drifted))),
            (ConditionCode::Unhealthy, join(self.slots.values().filter_map(unhealthy))),
            (ConditionCode::SharedPath, join(found(ConditionCode::SharedPath))),
            (ConditionCode::Linked, join(found(ConditionCode::Linked))),
            (ConditionCode::NameConflict, join(found(ConditionCode::NameConflict))),
            (
                ConditionCode::ConfigInvalid,
                join(self.config_problem.iter().cloned().chain(found(ConditionCode::ConfigInvalid))),
            ),
        ];
        let conditions = conditions.into_iter().filter(|(_, detail)| !detail.is_empty()).collect();
        Summary { live, conditions, records, slots: self.services.combined() }
    }
}

fn join(mut details: impl Iterator<Item = String>) -> String {
    let mut named: Vec<_> = details.by_ref().take(MAX_NAMED).collect();
    named.extend(details.next().map(|_| "…".to_owned()));
    named.join("; ")
}
