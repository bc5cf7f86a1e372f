//! Groups names by their service, and judges each service as a whole.

use std::collections::BTreeMap;

use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use shared::format::printable;

use super::{Tone, status};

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

/// Returns the health of the service that `name` belongs to. A failure of one name is a failure of the service, but a
/// rollout that was aborted and reverted is not.
pub fn health(all: &[ReleaseOut], name: &ReleaseOut) -> (Tone, &'static str) {
    let judge = |release: &ReleaseOut| match release.total() {
        // Unlike the counts, the list includes a held machine.
        _ if release.machines.iter().any(|machine| machine.state == ReleaseState::Failed) => (Tone::Bad, "✕ Failing"),
        _ if release.unstarted > 0 => (Tone::Wait, "Not started: a name is missing"),
        _ if release.count(ReleaseState::Offline) > 0 => (Tone::Wait, "Unknown on offline machines"),
        _ if release.open_stages().is_some() => (Tone::News, "Changing"),
        total if total > 0 && release.count(ReleaseState::Live) == total => (Tone::Good, "✓ Healthy"),
        _ if status(release).tone == Tone::Idle || release.total() == 0 => (Tone::Wait, "Unknown"),
        _ => (Tone::News, "Changing"),
    };
    all.iter().filter(|other| other.services == name.services).map(judge).min().unwrap_or_else(|| judge(name))
}
