//! Shows on the map what the machines run under one name.

use std::collections::BTreeMap;

use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseOut, ReleaseState};
use grapevine_control::wire::verdict::VerdictState;
use shared::format::printable;
use shared::ids::PeerId;

use super::label::Label;
use super::stages::by_name;
use super::{live_version, named, runs_withdrawn};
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
            [VerdictState::Failed, VerdictState::Unhealthy].map(|state| release.verdict.count(state) > 0),
            &release.changed_at,
        )
    })
}

/// Returns a machine's symbol, and whether it is an exception.
fn symbol(machine: &ReleaseMachine) -> (Symbol, bool) {
    let label = Label::of(machine);
    let (shape, tone, is_exception) = match label {
        Label::Verdict(VerdictState::Failed | VerdictState::Unhealthy)
        | Label::Step(ReleaseState::Failed)
        | Label::Reverted
        | Label::Refused => (Status::Failed, "bad", true),
        Label::Verdict(VerdictState::Held) => (Status::Frozen, "ink", true),
        Label::Verdict(VerdictState::Drained) => (Status::Standby, "wait", true),
        Label::Verdict(VerdictState::Drifted) => (Status::Holding, "wait", true),
        Label::Verdict(VerdictState::Offline | VerdictState::Stopped) => (Status::Unknown, "idle", true),
        Label::Starting | Label::Step(ReleaseState::Deploying) => (Status::Announced, "news", true),
        Label::Step(ReleaseState::Trying) => (Status::Behind, "news", true),
        Label::Step(ReleaseState::Healthy) => (Status::Holding, "news", false),
        Label::Step(ReleaseState::Downloading) | Label::Verdict(VerdictState::Blocked) => {
            (Status::Behind, "wait", false)
        }
        Label::Step(ReleaseState::Ready) if machine.live_version.is_none() => return (NOT_STARTED, false),
        Label::Step(ReleaseState::Ready) if runs_withdrawn(machine) => (Status::Behind, "wait", true),
        Label::Verdict(VerdictState::Live) | Label::Step(ReleaseState::Live | ReleaseState::Ready) => {
            (Status::Holding, "good", false)
        }
        Label::Verdict(_) | Label::Step(_) => (Status::Unknown, "idle", false),
    };
    (Symbol { shape, tone, label: label.word() }, is_exception)
}

/// `peers` are those on the map, except the server. `release` must list all its machines.
pub fn overlay(release: &ReleaseOut, peers: &[PeerId]) -> Overlay {
    let mut overlay = Overlay::default();
    for machine in &release.machines {
        let (symbol, is_exception) = symbol(machine);
        let label = symbol.label;
        let caption = match Label::of(machine) {
            Label::Reverted => format!("back on {}", live_version(machine)),
            Label::Refused => format!("stays on {}", live_version(machine)),
            _ if is_exception && machine.live_version.is_none() => label.to_owned(),
            _ if is_exception => format!("{} {label}", live_version(machine)),
            _ => live_version(machine),
        };
        overlay.marks.put(machine.id, Mark { symbol, caption, is_exception });
        // The map has its own legend for these.
        let is_absent = matches!(machine.verdict, VerdictState::Offline | VerdictState::Stopped);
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
