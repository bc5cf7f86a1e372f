//! Puts the state of a deployed name into words, and divides its machines into stages. Internal.

pub mod history;
pub mod map;
pub mod policy;
pub mod services;
pub mod stages;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

use grapevine_control::wire::machine::{MachineOut, RunningOut};
use grapevine_control::wire::policy::{Limit, Policy, Stage};
use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseOut, ReleaseState, TrialOut};
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use shared::format::printable;
use shared::wire::fleet::MachineState;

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

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub tone: Tone,
    pub headline: String,
    pub detail: String,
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

pub fn needs_attention(release: &ReleaseOut) -> bool {
    release.count(ReleaseState::Failed) > 0
        || release.drifted > 0
        || release.stages.as_ref().is_some_and(|it| it.state != StagesState::Running)
}

/// Returns the names that contain `search`, those that need attention first.
pub fn matching<'a>(all: &'a [ReleaseOut], search: &str, only_attention: bool) -> Vec<&'a ReleaseOut> {
    let search = fold(search.trim());
    let is_match = |release: &&ReleaseOut| {
        (!only_attention || needs_attention(release)) && fold(&qualified(release)).contains(&search)
    };
    let mut rows: Vec<_> = all.iter().filter(is_match).collect();
    rows.sort_by_cached_key(|release| (!needs_attention(release), status(release).tone, natural(&release.name())));
    rows
}

/// Returns the machines whose name contains `search`, or whose state or version is exactly that.
pub fn matching_machines<'a>(release: &'a ReleaseOut, search: &str) -> Vec<&'a ReleaseMachine> {
    let search = fold(search.trim());
    let is_match = |machine: &&ReleaseMachine| {
        fold(&machine.name).contains(&search) || machine_label(machine) == search || live_version(machine) == search
    };
    let mut rows: Vec<_> = release.machines.iter().filter(is_match).collect();
    rows.sort_by_cached_key(|machine| (machine.state, natural(&machine.name)));
    rows
}

pub fn has_failed_trial(release: &ReleaseOut) -> bool {
    release.machines.iter().any(has_failed)
}

fn has_failed(machine: &ReleaseMachine) -> bool {
    matches!(machine.trial, Some(TrialOut::Failed | TrialOut::Rejected))
}

/// Says how far an aborted candidate got. `release` must list all its machines.
pub fn verdict(release: &ReleaseOut) -> Option<String> {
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
        .map(|stages| format!(" This ends the open rollout of v{}.", stages.version))
        .unwrap_or_default()
}

/// Lists what keeps machines from changing.
pub fn remarks(release: &ReleaseOut) -> impl Iterator<Item = String> {
    [release.halted.clone(), release.held_remark()].into_iter().flatten().map(|remark| printable(&remark))
}

pub fn status(release: &ReleaseOut) -> Status {
    let status = release.stages.as_ref().map_or_else(|| plain_status(release), |stages| staged_status(release, stages));
    let detail = Some(printable(&status.detail)).filter(|detail| !detail.is_empty());
    let detail = detail.into_iter().chain(remarks(release)).collect::<Vec<_>>().join(" · ");
    let status = Status { detail, ..status };
    if release.drifted == 0 {
        return status;
    }
    let drift = format!("drift on {}", counted(release.drifted.into(), "machine"));
    let headline = format!("{}; {drift}", status.headline.trim_start_matches("✓ "));
    Status { tone: status.tone.min(Tone::Wait), headline, ..status }
}

fn plain_status(release: &ReleaseOut) -> Status {
    let ReleaseOut { version, .. } = release;
    let total = release.total();
    let waiting = release.count(ReleaseState::Ready);
    let live = release.count(ReleaseState::Live);
    let failed = release.count(ReleaseState::Failed);
    let offline = release.count(ReleaseState::Offline);
    let downloading = release.count(ReleaseState::Downloading);
    let (tone, headline, detail) = match failed {
        0 if total == 0 && release.is_deployed() => (Tone::Wait, "Every machine is held".to_owned(), String::new()),
        0 if total == 0 => (Tone::Idle, "No machine deploys this name".to_owned(), String::new()),
        1.. => (Tone::Bad, format!("✕ v{version} failed on {failed} of {total}"), worst(release)),
        0 if release.unstarted > 0 => (
            Tone::Wait,
            format!("Not started on {} of {total}", release.unstarted),
            "Its service lacks a name".to_owned(),
        ),
        0 if offline == total => (Tone::Wait, "Every machine is offline".to_owned(), worst(release)),
        0 if live + offline == total && live < offline => {
            (Tone::Wait, format!("Live on {live} of {total}"), worst(release))
        }
        0 if live + offline == total => (Tone::Good, format!("✓ Live on {live} of {total}"), worst(release)),
        0 if release.count(ReleaseState::Reconnecting) > 0 => {
            (Tone::Idle, "Machines are reconnecting".to_owned(), format!("Live on {live} of {total}"))
        }
        0 if waiting > 0 => (
            Tone::Wait,
            format!("Deploying v{version} in turns"),
            format!("Live on {live} of {total} · {waiting} waiting"),
        ),
        0 => {
            let activity = match (downloading, release.count(ReleaseState::Deploying)) {
                (0, 0) => "Waiting for machines to receive",
                (0, _) => "Deploying",
                _ => "Downloading",
            };
            (Tone::Wait, format!("{activity} v{version}"), format!("Live on {live} of {total}"))
        }
    };
    Status { tone, headline, detail }
}

fn staged_status(release: &ReleaseOut, stages: &StagesOut) -> Status {
    let position = format!("stage {} of {}", stages.stage, stages.policy.stages.len());
    let progress = format!("passed on {} of {} so far", stages.healthy, release.total());
    let reason = printable(stages.reason.as_deref().unwrap_or_default());
    let base = stages.base_version;
    let (tone, headline, detail) = match stages.state {
        StagesState::Aborted if stages.reverting.is_empty() => {
            (Tone::Bad, format!("✕ Aborted; back on v{base}"), with_failure(release, reason))
        }
        StagesState::Aborted => (
            Tone::Bad,
            format!("✕ Aborted; {} not back on {}", named(&stages.reverting), stages.revert_targets()),
            with_failure(release, reason),
        ),
        StagesState::Paused => (Tone::Wait, format!("Paused at {position}"), format!("{progress} · {reason}")),
        StagesState::Running | StagesState::Promoted | StagesState::Superseded => {
            let online = release.total() - release.count(ReleaseState::Offline);
            let waiting = (online as usize).saturating_sub(stages.healthy + stages.failed + stages.trying.len());
            let waves = waiting.div_ceil(stages.policy.parallel(stages.machines)) as u64;
            let left = Some(waves * stages.policy.soak_ms / 1000).filter(|left| *left > 0);
            let left = left.map(|left| format!(" · at least {} left", seconds(left))).unwrap_or_default();
            (Tone::News, format!("Rolling out, {position}"), format!("{progress}{left}"))
        }
    };
    Status { tone, headline, detail }
}

/// Adds the first machine's error to the reason for an abort, unless it repeats it: the restored release may fail too.
fn with_failure(release: &ReleaseOut, reason: String) -> String {
    let failed = release.machines.iter().find(|machine| machine.state == ReleaseState::Failed);
    match failed.and_then(|machine| machine.error.as_deref()?.lines().next()) {
        Some(error) if !reason.contains(&printable(error)) => format!("{reason} · {}", worst(release)),
        Some(_) | None => reason,
    }
}

/// Describes the first machine that has failed, or else is offline.
fn worst(release: &ReleaseOut) -> String {
    let find = |state| release.machines.iter().find(|machine| machine.state == state);
    let Some(machine) = find(ReleaseState::Failed).or_else(|| find(ReleaseState::Offline)) else {
        return String::new();
    };
    let name = &machine.name;
    printable(&match machine.error.as_deref().and_then(|error| error.lines().next()) {
        Some(error) if machine.state == ReleaseState::Failed => {
            format!("{name}, on {}: {error}", live_version(machine))
        }
        _ => format!("{name} is offline, on {}", live_version(machine)),
    })
}

pub fn live_version(machine: &ReleaseMachine) -> String {
    let kind = if runs_withdrawn(machine) { "withdrawn " } else { "" };
    machine.live_version.map_or_else(|| "no version".to_owned(), |version| format!("{kind}v{version}"))
}

/// A rollback or another candidate takes the number of a candidate that machines may still run.
fn runs_withdrawn(machine: &ReleaseMachine) -> bool {
    machine.runs_candidate && machine.trial.is_none() && machine.state != ReleaseState::Live
}

pub fn state_label(state: ReleaseState) -> &'static str {
    match state {
        ReleaseState::Failed => "failed",
        ReleaseState::Healthy => "healthy",
        ReleaseState::Trying => "soaking",
        ReleaseState::Deploying => "deploying",
        ReleaseState::Live => "live",
        ReleaseState::Ready => "ready",
        ReleaseState::Downloading => "downloading",
        ReleaseState::Pending => "pending",
        ReleaseState::Reconnecting => "reconnecting",
        ReleaseState::Offline => "offline",
    }
}

pub fn machine_label(machine: &ReleaseMachine) -> &'static str {
    match machine.state {
        _ if machine.held => "held",
        ReleaseState::Failed | ReleaseState::Offline | ReleaseState::Reconnecting => state_label(machine.state),
        _ if machine.drained => "drained",
        ReleaseState::Live if machine.trial == Some(TrialOut::Failed) => "reverted",
        ReleaseState::Live if machine.trial == Some(TrialOut::Rejected) => "refused",
        ReleaseState::Trying if machine.soak_ends_at.is_none() => "starting",
        state => state_label(state),
    }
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

/// Lists the first few names, and counts the others.
pub fn named(names: &[String]) -> String {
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

pub fn stage_list(policy: &Policy) -> String {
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
