//! Compares the desired and observed state of one file and chooses the actions. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use shared::wire::update::FileUpdate;

use crate::export::names::ExportPath;
use crate::export::state::{FileCopy, Recorded};

/// The observed state of the recorded and desired paths of one file. Vacant paths have no entry.
pub(super) type Observed = BTreeMap<ExportPath, Found>;

#[derive(Debug, Clone)]
pub(super) struct Found {
    /// Content hash. `None` for anything but a regular file.
    pub(super) content: Option<String>,
    pub(super) fingerprint: String,
}

/// A change to the export directory. Every action preserves content that Grapevine did not write as `NAME.mine`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Copies a blob, with the owner and permissions of the file at `like`.
    Write {
        copy: FileCopy,
        like: Option<ExportPath>,
    },
    Move {
        from: ExportPath,
        to: ExportPath,
    },
    Remove(ExportPath),
    /// Removes the temporary files of an interrupted action.
    Tidy(ExportPath),
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) actions: Vec<Action>,
    pub(super) needs_hook: bool,
    /// The file was modified locally, and stays as it is until its next version.
    pub(super) has_drifted: bool,
}

/// Plans the export of `update` as `wanted`, whose path no other file may occupy.
pub(super) fn export(update: &FileUpdate, wanted: &FileCopy, recorded: &Recorded, observed: &Observed) -> Plan {
    let target = &wanted.path;
    let is_wanted = |path| content_at(observed, path) == Some(&wanted.content);
    let is_done = recorded.is_done(update.version, &wanted.content) && recorded.path() == Some(target);
    let differs = observed.contains_key(target) && !is_wanted(target);
    let is_outdated = differs && is_ours(recorded, observed, target);
    let has_drifted = is_done && differs && !is_outdated;

    // On a case-insensitive file system, a path in the target's slot is the target. It must be moved or removed first.
    let is_alias = |path: &ExportPath| path.slot() == target.slot();
    let previous = recorded.path().filter(|path| *path != target && observed.contains_key(path));
    let moved = previous.filter(|path| is_alias(path) || is_wanted(path));
    let obsolete = removable(recorded, observed).into_iter().filter(|path| *path != target && Some(*path) != moved);
    let (aliases, elsewhere): (Vec<_>, Vec<_>) = obsolete.partition(|path| is_alias(path));
    let needs_write = !has_drifted && (!aliases.is_empty() || !is_wanted(moved.unwrap_or(target)));

    let mut actions = tidy(recorded);
    actions.extend(moved.map(|from| Action::Move { from: from.clone(), to: target.clone() }));
    actions.extend(aliases.into_iter().cloned().map(Action::Remove));
    if needs_write {
        actions.push(Action::Write { copy: wanted.clone(), like: previous.filter(|_| moved.is_none()).cloned() });
    }
    actions.extend(elsewhere.into_iter().cloned().map(Action::Remove));
    Plan { actions, needs_hook: !is_done || is_outdated, has_drifted }
}

/// Plans the removal of every copy of a file.
pub(super) fn removal(recorded: &Recorded, observed: &Observed) -> Vec<Action> {
    tidy(recorded).into_iter().chain(removable(recorded, observed).into_iter().cloned().map(Action::Remove)).collect()
}

/// Plans moving a file to `spare` to free its path. Other content stays for the next write to replace or preserve.
pub(super) fn eviction(recorded: &Recorded, observed: &Observed, spare: &ExportPath) -> Vec<Action> {
    let intact = recorded.copy().filter(|copy| content_at(observed, &copy.path) == Some(&copy.content));
    intact.map(|copy| Action::Move { from: copy.path.clone(), to: spare.clone() }).into_iter().collect()
}

/// Whether an excluded file keeps its export. The filter never removes a name; a rename does, as on every other peer.
pub(super) fn is_retained(update: &FileUpdate, recorded: &Recorded) -> bool {
    recorded.path().is_some_and(|path| {
        let candidates = ExportPath::preferred(update).candidates(&update.file);
        candidates.take_while(|candidate| candidate.name.len() <= path.name.len()).any(|candidate| candidate == *path)
    })
}

fn tidy(recorded: &Recorded) -> Vec<Action> {
    recorded.attempts.iter().map(|attempt| Action::Tidy(attempt.path.clone())).collect()
}

/// Returns the recorded path, and those at which an attempt left a copy.
fn removable<'a>(recorded: &'a Recorded, observed: &Observed) -> BTreeSet<&'a ExportPath> {
    let attempts = recorded.attempts.iter().map(|attempt| &attempt.path);
    attempts.filter(|path| is_ours(recorded, observed, path)).chain(recorded.path()).collect()
}

fn is_ours(recorded: &Recorded, observed: &Observed, path: &ExportPath) -> bool {
    content_at(observed, path).is_some_and(|content| recorded.hashes.contains(content))
}

fn content_at<'a>(observed: &'a Observed, path: &ExportPath) -> Option<&'a String> {
    observed.get(path)?.content.as_ref()
}
