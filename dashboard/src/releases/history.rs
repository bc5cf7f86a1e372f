//! Judges the versions of a name: how each fared, and whether it is safe to roll back to.

use shared::format::printable;
use shared::wire::deploy_status::{Outcome, VersionOut};
use shared::wire::release_status::ReleaseOut;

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

/// Like [`outcome`], but counts the failures of the latest version as the rest of the page does: as they are now.
pub fn current_outcome(version: &VersionOut, release: &ReleaseOut) -> (Tone, String) {
    let recorded = outcome(version);
    let now = status(release);
    let is_current = release.version == version.file.version && release.stages.is_none();
    if is_current && (now.tone == Tone::Bad || recorded.0 == Tone::Bad) { (now.tone, now.headline) } else { recorded }
}

/// Says where the content of version `target` failed, whether under that number, another, or as a candidate.
pub fn warning(history: &[VersionOut], target: u64) -> Option<String> {
    let content = &history.iter().find(|version| version.file.version == target)?.file.content_hash;
    let failures = |version: &VersionOut| version.outcome.map_or(0, |outcome| outcome.failed);
    let same = history.iter().filter(|version| version.file.content_hash == *content && failures(version) > 0);
    if let Some(version) = same.min_by_key(|version| version.file.version != target) {
        let machines = counted(failures(version).into(), "machine");
        return Some(match version.file.version {
            number if number == target => format!("v{target} failed on {machines}."),
            number => format!("v{target} has the same content as v{number}, which failed on {machines}."),
        });
    }
    let mut aborted = history.iter().flat_map(|version| &version.aborted).filter(|it| it.content_hash == *content);
    let reason = aborted.find_map(|rollout| rollout.reason.as_deref())?;
    Some(format!("A rollout of the content of v{target} was aborted: {}", printable(reason)))
}

/// Returns the newest retained version that went live, never failed, and differs from the latest.
pub fn last_good(history: &[VersionOut]) -> Option<u64> {
    let latest = history.first()?;
    let is_good = |version: &&VersionOut| {
        !version.file.pruned
            && version.file.content_hash != latest.file.content_hash
            && version.outcome.is_some_and(|outcome| outcome.live > 0)
            && warning(history, version.file.version).is_none()
    };
    history.iter().find(is_good).map(|version| version.file.version)
}
