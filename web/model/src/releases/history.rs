//! Judges the versions of a name: how each fared, and whether it is safe to roll back to.

use grapevine_control::wire::deploy_status::{Outcome, VersionOut};
use grapevine_control::wire::operation::{Operation, OperationState};
use grapevine_control::wire::release_status::ReleaseOut;

use crate::format::counted;
use crate::releases::Tone;

pub fn outcome(version: &VersionOut) -> (Tone, String) {
    let Outcome { live, unhealthy, failed, offline } = version.outcome.unwrap_or_default();
    let total = live + failed + offline;
    let later = if unhealthy > 0 { format!("; {unhealthy} unhealthy later") } else { String::new() };
    match version.running {
        _ if failed > 0 => (Tone::Bad, format!("✕ Failed on {failed} of {total}{later}")),
        _ if unhealthy > 0 => (Tone::Wait, format!("Went live on {live} of {total}{later}")),
        0 if live == 0 => (Tone::Idle, "Was not live".to_owned()),
        0 => (Tone::Idle, format!("Was live on {live} of {total}")),
        // The count includes machines that are down.
        running => (Tone::Idle, format!("Installed on {}", counted(running.into(), "machine"))),
    }
}

/// Returns a version's progress while machines are changing to it, and otherwise its [`outcome`].
pub fn current_outcome(version: &VersionOut, release: &ReleaseOut) -> (Tone, String) {
    let is_own = |it: &&Operation| {
        it.stage.is_none() && it.subject.as_ref().is_some_and(|subject| subject.version == version.file.version)
    };
    match release.facts.operation.as_ref().filter(is_own) {
        Some(operation) if matches!(operation.state, OperationState::Running | OperationState::Blocked) => {
            (operation.level().into(), format!("Runs on {} of {} so far", operation.done, operation.total))
        }
        Some(_) | None => outcome(version),
    }
}

pub fn last_good(history: &[VersionOut]) -> Option<u64> {
    history.iter().find(|version| version.last_good == Some(true)).map(|version| version.file.version)
}
