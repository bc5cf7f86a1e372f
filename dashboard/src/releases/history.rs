//! Judges the versions of a name: how each fared, and whether it is safe to roll back to.

use std::collections::BTreeMap;

use grapevine_control::wire::deploy_status::{Outcome, VersionOut};
use grapevine_control::wire::release_status::ReleaseOut;
use shared::format::printable;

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

/// Like [`outcome`], but gives the name's verdict for its latest version.
pub fn current_outcome(version: &VersionOut, release: &ReleaseOut) -> (Tone, String) {
    let now = status(release);
    let is_current = release.version == version.file.version && release.stages.is_none() && release.is_deployed();
    if is_current { (now.tone, now.marked()) } else { outcome(version) }
}

/// Says which other names a rollback to version `target` returns, if it undoes a set. `history` is sorted newest first.
pub fn undone_sets(history: &[VersionOut], target: u64) -> Option<String> {
    if history.last().is_none_or(|oldest| oldest.file.version > target + 1) {
        return Some("Any names that were published together with a later version return too.".to_owned());
    }

    let mut firsts = BTreeMap::new();
    for other in history.iter().filter(|it| it.file.version > target).flat_map(|it| &it.note.with) {
        firsts.insert(&other.name, other.version);
    }
    let describe = |(name, first): (&String, u64)| match first {
        0 | 1 => format!("{name} has no earlier version to return to"),
        _ => format!("{name} also returns to v{}", first - 1),
    };
    let returns: Vec<_> = firsts.into_iter().map(describe).collect();
    (!returns.is_empty()).then(|| printable(&format!("This undoes a set: {}.", returns.join("; "))))
}

/// Says what speaks against a rollback to version `target`.
pub fn warning(history: &[VersionOut], target: u64) -> Option<String> {
    let objection = history.iter().find(|version| version.file.version == target)?.objection.as_deref()?;
    Some(format!("v{target} {objection}."))
}

pub fn last_good(history: &[VersionOut]) -> Option<u64> {
    history.iter().find(|version| version.last_good == Some(true)).map(|version| version.file.version)
}
