//! Judges the versions of a name: how each fared, and whether it is safe to roll back to.

use grapevine_control::wire::deploy_status::{Outcome, VersionOut};
use grapevine_control::wire::release_status::ReleaseOut;

use crate::format::counted;
use crate::releases::{Tone, status};

pub fn outcome(version: &VersionOut) -> (Tone, String) {
    let Outcome { live, failed, offline } = version.outcome.unwrap_or_default();
    let total = live + failed + offline;
    match version.running {
        _ if failed > 0 => (Tone::Bad, format!("✕ Failed on {failed} of {total}")),
        0 if live == 0 => (Tone::Idle, "Was not live".to_owned()),
        0 => (Tone::Idle, format!("Was live on {live} of {total}")),
        running => (Tone::Good, format!("✓ Live on {}", counted(running.into(), "machine"))),
    }
}

/// Like [`outcome`], but gives the page's current status for a latest version that has failed or is not live yet.
pub fn current_outcome(version: &VersionOut, release: &ReleaseOut) -> (Tone, String) {
    let recorded = outcome(version);
    let now = status(release);
    let is_current = release.version == version.file.version && release.stages.is_none();
    let is_outdated = now.tone == Tone::Bad || recorded.0 == Tone::Bad || (version.running == 0 && release.total() > 0);
    if is_current && is_outdated { (now.tone, now.headline) } else { recorded }
}

/// Says what speaks against a rollback to version `target`.
pub fn warning(history: &[VersionOut], target: u64) -> Option<String> {
    let objection = history.iter().find(|version| version.file.version == target)?.objection.as_deref()?;
    Some(format!("v{target} {objection}."))
}

pub fn last_good(history: &[VersionOut]) -> Option<u64> {
    history.iter().find(|version| version.last_good == Some(true)).map(|version| version.file.version)
}
