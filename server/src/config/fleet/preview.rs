//! The server's part of `push --dry-run`: reads a fleet configuration for each machine that follows it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_api::fleet_preview::{Audience, Predictor, PreviewError, Proposal};
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::fleet_preview::{Effect, EffectOut, FleetPreviewOut, UnmatchedOut};
use grapevine_deploy::deploy::definitions::Definitions;
use grapevine_deploy::deploy::deployment::Deployment;
use grapevine_deploy::deploy::effects;
use grapevine_deploy::deploy::service::{Artifact, Service};
use grapevine_fleet::followers::{Follower, LocalDeployment};
use shared::format::{counted, listed, natural, truncated};
use shared::wire::labels::Labels;

use super::archive::{Configuration, find_misplaced};
use super::{MAX_PROBLEMS, Machine};

pub(crate) const PREDICTOR: Predictor = Predictor { predict, find_misplaced };

/// With the wait for memory, this stays below the minute after which the CLI and nginx give up on a response.
const MAX_TIME: Duration = Duration::from_secs(20);
const MAX_NAMED_MACHINES: usize = 10;
/// A problem may quote a value of any length.
const MAX_PROBLEM_BYTES: usize = 1024;

/// An effect, with the declared service and the names that it concerns.
type Finding = (Effect, Option<String>, BTreeSet<String>);

/// Collects the results of the machines.
struct Survey<'a> {
    name: &'a QualifiedName,
    audience: &'a Audience,
    proposed: &'a Configuration,
    findings: BTreeMap<Finding, Vec<&'a str>>,
    uncompared: Vec<&'a str>,
    refusing: Vec<&'a str>,
    problems: Vec<String>,
}

fn predict(
    Proposal { name, upload, followers, mut applied, audience }: Proposal,
) -> Result<FleetPreviewOut, PreviewError> {
    let began = Instant::now();
    let proposed = Configuration::read(upload)?;
    let mut survey = Survey {
        name: &name,
        audience: &audience,
        proposed: &proposed,
        findings: BTreeMap::new(),
        uncompared: Vec::new(),
        refusing: Vec::new(),
        problems: Vec::new(),
    };

    let mut by_version: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for follower in &followers {
        by_version.entry(follower.runs.as_ref().map(|it| (it.file.clone(), it.version))).or_default().push(follower);
    }

    for (version, followers) in by_version {
        let current = match version {
            Some(version) => applied.remove(&version).and_then(|archive| Configuration::read(Some(archive)).ok()),
            None => Some(Configuration::default()),
        };
        for alike in group_alike(followers, current.iter().chain([&proposed])) {
            if began.elapsed() > MAX_TIME {
                return Err(PreviewError::TooLarge("for so many different machines within 20 s"));
            }
            survey.add(&alike, current.as_ref());
        }
    }
    survey.finish(&followers)
}

/// Groups the machines that must get the same result, so that a large fleet takes few readings.
fn group_alike<'a, 'b>(
    followers: Vec<&'a Follower>,
    configurations: impl Iterator<Item = &'b Configuration>,
) -> Vec<Vec<&'a Follower>> {
    let selectors: Vec<_> =
        configurations.flat_map(Configuration::selectors).flat_map(|(_, it)| it).flatten().collect();
    let selected: BTreeSet<_> = selectors.iter().flat_map(Labels::iter).collect();

    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for follower in followers {
        let labels: Vec<_> = follower.labels.iter().filter(|label| selected.contains(label)).collect();
        let next = follower.next_labels.as_ref().map(|next| Vec::from_iter(next.iter()));
        groups.entry((labels, next, &follower.local, &follower.unreleased)).or_default().push(follower);
    }
    groups.into_values().collect()
}

impl<'a> Survey<'a> {
    fn add(&mut self, alike: &[&'a Follower], current: Option<&Configuration>) {
        let Some(first) = alike.first() else { return };
        let names = || alike.iter().map(|follower| follower.name.as_str());
        match self.examine(first, current) {
            Ok(Some(findings)) => {
                for finding in findings {
                    self.findings.entry(finding).or_default().extend(names());
                }
            }
            Ok(None) => self.uncompared.extend(names()),
            Err(problems) => {
                self.refusing.extend(names());
                for problem in problems.iter().map(|problem| truncated(problem, MAX_PROBLEM_BYTES).to_owned()) {
                    if self.problems.len() < MAX_PROBLEMS && !self.problems.contains(&problem) {
                        self.problems.push(problem);
                    }
                }
            }
        }
    }

    /// Fails with the machine's reasons to refuse. Returns `None` if its current definitions are unknown.
    fn examine(
        &self,
        follower: &Follower,
        current: Option<&Configuration>,
    ) -> Result<Option<Vec<Finding>>, Vec<String>> {
        let machine =
            Machine { labels: &follower.labels, is_remote: true, is_visible: &|name| self.audience.may_see(name) };
        let own = Service::config_from(self.name.clone(), Path::new("DATA-DIR"));
        let local: Vec<_> = follower.local.iter().map(local_service).chain([own]).map(Arc::new).collect();

        let Definitions { services, mut problems } = self.proposed.define(machine, local.clone());
        problems.extend(self.proposed.misplaced.clone());
        if problems.is_empty()
            && let Some(labels) = &follower.next_labels
        {
            let later = self.proposed.define(Machine { labels, ..machine }, local.clone()).problems;
            problems.extend(later.iter().map(|problem| format!("with the granted labels {labels}: {problem}")));
        }
        if !problems.is_empty() {
            return Err(problems);
        }

        let Some(before) = current.map(|it| it.define(machine, local)).filter(|it| it.problems.is_empty()) else {
            return Ok(None);
        };
        let has_release = |artifact: &Artifact| !follower.unreleased.contains(&artifact.name.key());
        let effects = effects::predict(&before.services, &services, has_release).map_err(|problem| vec![problem])?;
        Ok(Some(by_service(effects)))
    }

    fn finish(self, followers: &[Follower]) -> Result<FleetPreviewOut, PreviewError> {
        let machines = followers.len() as u64;
        if !self.refusing.is_empty() {
            let names = sorted(self.refusing, usize::MAX);
            let machines = format!("{} of {} ({})", names.len(), counted(machines, "machine"), listed(&names));
            return Err(PreviewError::Refused { machines, problems: self.problems });
        }

        let effects = self.findings.into_iter().map(|((effect, service, names), machines)| EffectOut {
            effect,
            service,
            names: Vec::from_iter(names),
            machines: machines.len() as u64,
            machine_names: sorted(machines, MAX_NAMED_MACHINES),
        });
        let unmatched = self.proposed.selectors().filter_map(|(place, [labels, _canary])| {
            let labels = labels.filter(|labels| !followers.iter().any(|it| it.labels.has_all(labels)))?;
            Some(UnmatchedOut { place, labels: labels.iter().map(str::to_owned).collect() })
        });
        let uncompared = sorted(self.uncompared, usize::MAX);
        Ok(FleetPreviewOut { machines, effects: effects.collect(), uncompared, unmatched: unmatched.collect() })
    }
}

/// Machines report enough of a local table to find conflicts, but none of its commands.
fn local_service(LocalDeployment { name, path, service }: &LocalDeployment) -> Service {
    Service { name: service.clone(), ..Artifact::new(name.clone(), path.into()).into() }
}

fn by_service(effects: Vec<(Effect, Deployment)>) -> Vec<Finding> {
    let mut findings: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (effect, deployment) in effects {
        let name = deployment.name().to_string();
        let service = deployment.service.name.clone();
        let undeclared = service.is_none().then(|| name.clone());
        findings.entry((effect, service, undeclared)).or_default().insert(name);
    }

    // A service that restarts must not also be said to change without a restart.
    let restarted: Vec<_> = findings.keys().filter(|(effect, ..)| *effect == Effect::Restarted).cloned().collect();
    for (effect, service, undeclared) in restarted {
        let changed = findings.remove(&(Effect::Changed, service.clone(), undeclared.clone()));
        findings.entry((effect, service, undeclared)).or_default().extend(changed.unwrap_or_default());
    }
    findings.into_iter().map(|((effect, service, _), names)| (effect, service, names)).collect()
}

fn sorted(mut machines: Vec<&str>, limit: usize) -> Vec<String> {
    machines.sort_by_cached_key(|name| natural(name));
    machines.into_iter().take(limit).map(str::to_owned).collect()
}
