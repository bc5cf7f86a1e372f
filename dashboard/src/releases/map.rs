//! Shows on the map what the machines run under one name.

use std::collections::BTreeMap;

use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseOut, ReleaseState};
use shared::format::printable;
use shared::ids::PeerId;

use super::stages::by_name;
use super::{live_version, machine_label, named, runs_withdrawn};
use crate::layout::overlay::{Mark, Overlay, Symbol};
use crate::layout::status::Status;

const NOT_STARTED: Symbol = Symbol { shape: Status::Unknown, tone: "idle", label: "not started" };
const BYSTANDER: Symbol = Symbol { shape: Status::Pending, tone: "idle", label: "does not deploy it" };

/// Returns the name to show of `candidates`: one that is changing, or else one that has failed, or else the newest.
pub fn foremost<'a>(candidates: impl Iterator<Item = &'a ReleaseOut>) -> Option<&'a ReleaseOut> {
    candidates.max_by_key(|release| {
        let is_reverting = release.stages.as_ref().is_some_and(|stages| !stages.reverting.is_empty());
        // A service's restart makes its other names look as if they were deploying.
        let is_restarting = release.count(ReleaseState::Deploying) > 0;
        (
            is_reverting || release.open_stages().is_some(),
            is_restarting,
            release.count(ReleaseState::Failed) > 0,
            &release.changed_at,
        )
    })
}

/// Returns a machine's symbol, and whether it is an exception.
fn symbol(machine: &ReleaseMachine) -> (Symbol, bool) {
    let label = machine_label(machine);
    let (shape, tone, is_exception) = match label {
        "failed" | "reverted" | "refused" => (Status::Failed, "bad", true),
        "held" => (Status::Frozen, "ink", true),
        "drained" => (Status::Standby, "wait", true),
        "starting" | "deploying" => (Status::Announced, "news", true),
        "soaking" => (Status::Behind, "news", true),
        "healthy" => (Status::Holding, "news", false),
        "downloading" => (Status::Behind, "wait", false),
        "live" | "ready" if machine.live_version.is_none() => return (NOT_STARTED, false),
        "ready" if runs_withdrawn(machine) => (Status::Behind, "wait", true),
        "live" | "ready" => (Status::Holding, "good", false),
        _ => (Status::Unknown, "idle", machine.state == ReleaseState::Offline),
    };
    (Symbol { shape, tone, label }, is_exception)
}

/// `peers` are those on the map, except the server. `release` must list all its machines.
pub fn overlay(release: &ReleaseOut, peers: &[PeerId]) -> Overlay {
    let mut overlay = Overlay::default();
    for machine in &release.machines {
        let (symbol, is_exception) = symbol(machine);
        let caption = match symbol.label {
            "reverted" => format!("back on {}", live_version(machine)),
            "refused" => format!("stays on {}", live_version(machine)),
            label if is_exception && machine.live_version.is_none() => label.to_owned(),
            label if is_exception => format!("{} {label}", live_version(machine)),
            _ => live_version(machine),
        };
        overlay.marks.put(machine.id, Mark { symbol, caption, is_exception });
        if symbol.label != "offline" && !overlay.legend.contains(&symbol) {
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
