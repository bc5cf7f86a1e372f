//! Shows on the map what the machines run under one name.

use std::collections::BTreeMap;

use grapevine_control::wire::facts::{ActivityState, HealthState, MachineFacts};
use grapevine_control::wire::operation::OperationState;
use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseOut, TrialOut};
use shared::format::printable;
use shared::ids::PeerId;

use super::stages::by_name;
use super::{live_version, named, runs_withdrawn};
use crate::layout::overlay::{Mark, Overlay, Symbol};
use crate::layout::status::Status;

const BYSTANDER: Symbol = Symbol { shape: Status::Pending, tone: "idle", label: "does not deploy it" };

/// Returns the name to show of `candidates`: one that is changing, or else one that has failed, or else the newest.
pub fn foremost<'a>(candidates: impl Iterator<Item = &'a ReleaseOut>) -> Option<&'a ReleaseOut> {
    candidates.max_by_key(|release| {
        let is_reverting = release.stages.as_ref().is_some_and(|stages| !stages.reverting.is_empty());
        let state = release.facts.operation.as_ref().filter(|it| it.kind.is_release()).map(|it| it.state);
        (
            is_reverting || release.open_stages().is_some(),
            state == Some(OperationState::Running),
            state == Some(OperationState::Failed),
            release.facts.count(HealthState::Unhealthy) > 0,
            &release.changed_at,
        )
    })
}

/// Returns a machine's symbol, and whether it is an exception.
fn symbol(machine: &ReleaseMachine) -> (Symbol, bool) {
    let facts @ MachineFacts { health, activity, .. } = &machine.facts;
    let of_health = match health {
        HealthState::Unhealthy | HealthState::NotResponding => (Status::Failed, "bad", true),
        HealthState::Offline | HealthState::Stopped => (Status::Unknown, "idle", true),
        HealthState::Drained => (Status::Standby, "wait", true),
        HealthState::Starting => (Status::Announced, "news", true),
        HealthState::NotStarted | HealthState::Unknown => (Status::Unknown, "idle", false),
        HealthState::Healthy | HealthState::NoCheck if facts.held => return mark(Status::Frozen, "ink", "held"),
        HealthState::Healthy | HealthState::NoCheck if facts.drifted => {
            return mark(Status::Holding, "wait", "drifted");
        }
        HealthState::Healthy => (Status::Holding, "good", false),
        HealthState::NoCheck => (Status::Holding, "ink", false),
    };

    let label = facts.word();
    let (shape, tone, is_exception) = match activity.state {
        _ if label == health.word() => of_health,
        ActivityState::Failed => (Status::Failed, "bad", true),
        ActivityState::Updating | ActivityState::Reverting => (Status::Announced, "news", true),
        ActivityState::Soaking => (Status::Behind, "news", true),
        ActivityState::Passed => (Status::Holding, "news", false),
        ActivityState::Downloading => (Status::Behind, "wait", false),
        ActivityState::Waiting if runs_withdrawn(machine) => (Status::Behind, "wait", true),
        ActivityState::Waiting | ActivityState::None => of_health,
    };
    (Symbol { shape, tone, label }, is_exception)
}

fn mark(shape: Status, tone: &'static str, label: &'static str) -> (Symbol, bool) {
    (Symbol { shape, tone, label }, true)
}

/// `peers` are those on the map, except the server. `release` must list all its machines.
pub fn overlay(release: &ReleaseOut, peers: &[PeerId]) -> Overlay {
    let mut overlay = Overlay::default();
    for machine in &release.machines {
        let (symbol, is_exception) = symbol(machine);
        let label = symbol.label;
        let has_left = machine.facts.activity.state == ActivityState::Failed && !machine.runs_candidate;
        let caption = match machine.trial {
            Some(TrialOut::Failed) if has_left => format!("back on {}", live_version(machine)),
            Some(TrialOut::Rejected) if has_left => format!("stays on {}", live_version(machine)),
            _ if is_exception && machine.live_version.is_none() => label.to_owned(),
            _ if is_exception => format!("{} {label}", live_version(machine)),
            _ => live_version(machine),
        };
        overlay.marks.put(machine.id, Mark { symbol, caption, is_exception });
        // The map has its own legend for these.
        let is_absent = matches!(machine.facts.health, HealthState::Offline | HealthState::Stopped);
        if !is_absent && !overlay.legend.contains(&symbol) {
            overlay.legend.push(symbol);
        }
    }
    overlay.legend.extend(peers.iter().any(|peer| !overlay.marks.has(peer)).then_some(BYSTANDER));
    overlay
}

fn by_zone(release: &ReleaseOut) -> BTreeMap<String, Vec<&ReleaseMachine>> {
    let mut zones: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for machine in by_name(release) {
        zones
            .entry(machine.zone.as_ref().map_or_else(|| "no zone".to_owned(), ToString::to_string))
            .or_default()
            .push(machine);
    }
    zones
}

/// Puts the map into words, with a line for each zone that names the exceptions and counts the other machines.
pub fn lines(release: &ReleaseOut) -> Vec<String> {
    let zones = by_zone(release);
    let has_zones = zones.len() > 1;
    let line = |(zone, machines): (String, Vec<&ReleaseMachine>)| {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for machine in machines {
            let (Symbol { label, .. }, is_exception) = symbol(machine);
            groups.entry((!is_exception, label, live_version(machine))).or_default().push(machine.name.clone());
        }
        let group = |((is_usual, label, version), names): ((bool, &str, String), Vec<String>)| {
            format!("{} {label} on {version}", if is_usual { names.len().to_string() } else { named(&names) })
        };
        let groups = groups.into_iter().map(group).collect::<Vec<_>>().join(" · ");
        if has_zones { format!("{}: {groups}", printable(&zone)) } else { groups }
    };
    zones.into_iter().map(line).collect()
}
