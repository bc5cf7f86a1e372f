//! Groups names by their service, and merges their histories.

use std::collections::BTreeMap;

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::facts::FleetFacts;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::rollout::StagesState;
use shared::format::printable;

use super::Tone;
use super::history::current_outcome;

/// A name with its newest versions, newest first.
pub type NameHistory<'a> = (&'a ReleaseOut, &'a [VersionOut]);

/// One entry of a service's history: a version or candidate of one name, or a set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Each `OWNER/NAME` with its version, sorted.
    pub members: Vec<(String, u64)>,
    pub is_candidate: bool,
    /// RFC 3339.
    pub at: String,
    pub note: Note,
    /// For a set, the worst of its members.
    pub outcome: (Tone, String),
}

impl Change {
    /// Is the same for all members of a set. Successive candidates share their numbers, and differ by their time.
    pub fn key(&self) -> String {
        format!("{:?} {}", self.members, if self.is_candidate { self.at.as_str() } else { "" })
    }
}

/// Returns the name's service, if it has one. Machines may call that differently.
pub fn of(release: &ReleaseOut) -> Option<String> {
    (!release.services.is_empty()).then(|| printable(&release.services.join(", ")))
}

/// Moves the names of each service up to its first one.
pub fn gather(rows: &mut [&ReleaseOut]) {
    let mut firsts = BTreeMap::new();
    let first = |(index, row): (usize, &&ReleaseOut)| {
        if row.services.is_empty() { index } else { *firsts.entry(row.services.clone()).or_insert(index) }
    };
    let mut places = rows.iter().enumerate().map(first).collect::<Vec<_>>().into_iter();
    rows.sort_by_cached_key(|_| places.next());
}

/// Returns the changes of all `names`, newest first.
pub fn history(names: &[NameHistory<'_>]) -> Vec<Change> {
    let mut changes: Vec<_> = names.iter().copied().flat_map(changes_of).collect();
    changes.sort_by_cached_key(|change| (change.key(), change.outcome.0));
    changes.dedup_by_key(|change| change.key());
    changes.sort_by(|one, other| other.at.cmp(&one.at));
    changes
}

fn changes_of((release, versions): NameHistory<'_>) -> Vec<Change> {
    let candidate = |number: u64, at: &str, note: &Note, outcome| {
        let others = note.with.iter().map(|it| (it.name.clone(), it.version));
        let mut members: Vec<_> = others.chain([(release.name(), number)]).collect();
        members.sort();
        let note = Note { with: Vec::new(), ..note.clone() };
        Change { members, is_candidate: true, at: at.to_owned(), note, outcome }
    };

    let mut changes = Vec::new();
    if let Some(stages) = release.open_stages() {
        let (tone, word) =
            if stages.state == StagesState::Paused { (Tone::Wait, "Paused") } else { (Tone::News, "Rolling out") };
        changes.push(candidate(stages.version, &release.changed_at, &release.note, (tone, word.to_owned())));
    }
    for version @ VersionOut { file, note, aborted, .. } in versions {
        for rollout in aborted {
            let (tone, word) =
                if rollout.reason.is_some() { (Tone::Bad, "✕ Aborted") } else { (Tone::Idle, "Superseded") };
            changes.push(candidate(file.version + 1, &rollout.started_at, &rollout.note, (tone, word.to_owned())));
        }
        let outcome = current_outcome(version, release);
        changes.push(Change { is_candidate: false, ..candidate(file.version, &file.updated_at, note, outcome) });
    }
    changes
}

/// Returns the name that a service's controls act on: that of its operation, or else the one that changed last.
pub fn foremost<'a>(facts: &FleetFacts, names: &'a [ReleaseOut]) -> Option<&'a ReleaseOut> {
    let subject = facts.operation.as_ref().and_then(|operation| operation.subject.as_ref());
    names.iter().max_by_key(|it| (subject.is_some_and(|subject| subject.id == it.id), &it.changed_at))
}
