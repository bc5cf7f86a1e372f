//! Puts the state of a deployed name into words, and divides its machines into stages.

pub mod blockage;
pub mod comparison;
pub mod history;
pub mod locks;
pub mod machines;
pub mod map;
pub mod policy;
pub mod rights;
pub mod rollback;
pub mod services;
pub mod stages;
mod status;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

use grapevine_control::wire::machine::{MachineOut, RunningOut};
use grapevine_control::wire::policy::{Limit, Policy, Stage};
use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseOut, ReleaseState, TrialOut};
use grapevine_control::wire::rollout::StagesState;
use grapevine_control::wire::verdict::VerdictLevel;
use shared::format::printable;
use shared::wire::fleet::MachineState;

pub use self::status::Line;
use crate::fleet::fold;
use crate::format::{counted, natural, seconds};

/// Machines that a sentence names before it counts the rest.
const MAX_NAMED: usize = 5;

/// In the order in which names are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Bad,
    Wait,
    News,
    Good,
    Idle,
}

impl From<VerdictLevel> for Tone {
    fn from(level: VerdictLevel) -> Self {
        match level {
            VerdictLevel::Error => Self::Bad,
            VerdictLevel::Warning => Self::Wait,
            VerdictLevel::Progress => Self::News,
            VerdictLevel::Good => Self::Good,
            VerdictLevel::Idle => Self::Idle,
        }
    }
}

impl Tone {
    pub fn name(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Wait => "wait",
            Self::News => "new",
            Self::Good => "good",
            Self::Idle => "idle",
        }
    }
}

pub fn qualified(release: &ReleaseOut) -> String {
    printable(&release.name())
}

/// Returns the names that contain `search`, those that need attention first.
pub fn matching<'a>(all: &'a [ReleaseOut], search: &str, only_attention: bool) -> Vec<&'a ReleaseOut> {
    let search = fold(search.trim());
    let is_match = |release: &&ReleaseOut| {
        (!only_attention || release.facts.needs_attention()) && fold(&qualified(release)).contains(&search)
    };
    let mut rows: Vec<_> = all.iter().filter(is_match).collect();
    rows.sort_by_cached_key(|release| (release.facts.level().min(VerdictLevel::Good), natural(&release.name())));
    rows
}

/// Returns the service of which `release` is the only artifact, and which is its only service. The two then share a page.
pub fn sole_service<'a>(release: &'a ReleaseOut, all: &[ReleaseOut]) -> Option<&'a String> {
    let [service] = release.services.as_slice() else { return None };
    let has_others = all.iter().any(|other| other.id != release.id && other.services.contains(service));
    (!has_others && release.facts.missing.iter().all(|name| *name == release.name())).then_some(service)
}

fn has_failed(machine: &ReleaseMachine) -> bool {
    matches!(machine.trial, Some(TrialOut::Failed | TrialOut::Rejected))
}

/// Says how far an aborted candidate got. `release` must list all its machines.
pub fn extent_of_abort(release: &ReleaseOut) -> Option<String> {
    const NUMBERS: [&str; 10] = ["", "machine", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    let stages = release.stages.as_ref().filter(|stages| stages.state == StagesState::Aborted)?;
    let machines = stages::by_name(release);
    let with = |trial: Option<TrialOut>| machines.iter().filter(move |machine| machine.trial == trial);
    let failed: Vec<_> = machines.iter().filter(|it| has_failed(it)).map(|machine| machine.name.clone()).collect();
    let stop = match (failed.is_empty(), with(Some(TrialOut::Granted)).count() as u64) {
        (true, 0) if stages.healthy + stages.failed > 0 => "Stopped at a machine that has left.".to_owned(),
        (true, 0) => return Some("Stopped before any machine ran it.".to_owned()),
        (true, count) => format!("Stopped after {}.", counted(count, "machine")),
        (false, 0) => format!("Stopped at {}.", named(&failed)),
        (false, count) => format!("Stopped at {}. {} ran it too.", named(&failed), counted(count, "other machine")),
    };
    let untouched = with(None).count();
    let others = NUMBERS.get(untouched).map_or_else(|| untouched.to_string(), ToString::to_string);
    Some(if untouched == 0 { stop } else { format!("{stop} The other {others} never ran it.") })
}

/// Returns the sentence that a confirmation adds while a rollout is open, with a space before it.
pub fn rollout_warning(release: &ReleaseOut) -> String {
    release
        .open_stages()
        .map(|stages| format!(" This ends the open rollout of v{}.{}", stages.version, set_warning(release)))
        .unwrap_or_default()
}

/// Returns the sentence that a confirmation adds if the rollout is that of a set, with a space before it.
pub fn set_warning(release: &ReleaseOut) -> String {
    let others: Vec<_> = release.note.with.iter().map(|it| it.name.clone()).collect();
    if others.is_empty() || release.stages.is_none() {
        return String::new();
    }
    format!(" This also applies to the rest of its set: {}.", named(&others))
}

pub fn live_version(machine: &ReleaseMachine) -> String {
    let kind = if runs_withdrawn(machine) { "withdrawn " } else { "" };
    machine.live_version.map_or_else(|| "no version".to_owned(), |version| format!("{kind}v{version}"))
}

/// A rollback or another candidate takes the number of a candidate that machines may still run.
fn runs_withdrawn(machine: &ReleaseMachine) -> bool {
    machine.runs_candidate
        && machine.trial.is_none()
        && !matches!(machine.state, ReleaseState::Live | ReleaseState::Healthy)
}

/// Returns counts such as `1 failed, 11 live`.
pub fn tally(cells: &[(&str, u32)]) -> String {
    cells.iter().map(|(label, count)| format!("{count} {label}")).collect::<Vec<_>>().join(", ")
}

/// Describes a machine's releases, such as `runs ci/shop v3`. Returns `None` if it has reported none.
pub fn running(machine: &MachineOut) -> Option<String> {
    let describe = |release: &RunningOut| {
        format!("{} v{}{}", release.name, release.version, if release.candidate { " candidate" } else { "" })
    };
    let releases: Vec<_> = machine.runs.iter().map(describe).collect();
    let verb = if machine.state == MachineState::Online { "runs" } else { "last ran" };
    (!releases.is_empty()).then(|| format!("{verb} {}", named(&releases)))
}

/// Lists the first few names in natural order, and counts the others.
pub fn named(names: &[String]) -> String {
    let mut names = names.to_vec();
    names.sort_by_cached_key(|name| natural(name));
    let (first, rest) = names.split_at(names.len().min(MAX_NAMED));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    format!("{}{more}", printable(&first.join(", ")))
}

pub fn describe_policy(policy: &Policy) -> String {
    let failures = match policy.failure_limit() {
        Limit::Machines(0) | Limit::Percent(0) => "stops at the first failure".to_owned(),
        Limit::Machines(count) => format!("tolerates {}", counted(count.into(), "failure")),
        share @ Limit::Percent(_) => format!("tolerates failures on {share}"),
    };
    let soak = seconds(policy.soak_ms.div_ceil(1000));
    let zones = if policy.one_zone_at_a_time { " and in one zone" } else { "" };
    format!(
        "stages {}; at most {} at once{zones}, {soak} soak, {failures}",
        stage_list(policy),
        policy.parallel_limit()
    )
}

fn stage_list(policy: &Policy) -> String {
    policy.stages.iter().map(Stage::to_string).collect::<Vec<_>>().join(", ")
}

/// Groups machines by the first line of their error, largest group first. Each group has its first machine's full error.
pub fn error_groups(machines: &[ReleaseMachine]) -> Vec<(&str, Vec<String>)> {
    let mut groups: BTreeMap<&str, (&str, Vec<String>)> = BTreeMap::new();
    for machine in machines {
        if let Some(error) = &machine.error {
            let group = groups.entry(error.lines().next().unwrap_or_default()).or_insert_with(|| (error, Vec::new()));
            group.1.push(format!("{} (on {})", machine.name, live_version(machine)));
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|(_, names)| std::cmp::Reverse(names.len()));
    groups
}
