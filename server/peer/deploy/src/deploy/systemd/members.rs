//! Finds the services behind units that have no process of their own.
//!
//! A target stays active whatever happens to its workers. So does a `oneshot` that groups instances, as Debian's
//! `postgresql.service` does.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use grapevine_control::wire::systemd::Unit;
use tokio::time::sleep;

use crate::deploy::systemd::systemctl::{self, Status};

/// Each costs a process in every check.
const MAX_UNITS: usize = 256;
const INTERVAL: Duration = Duration::from_millis(100);

/// Returns `units`, followed by the services that restart with them and should be running.
pub(super) async fn show(units: &[Unit]) -> Result<Vec<(Unit, Status)>, String> {
    let mut found = Vec::new();
    let mut known: BTreeSet<_> = units.iter().cloned().collect();
    let mut unvisited: VecDeque<_> = units.iter().map(|unit| (unit.clone(), true)).collect();

    while let Some((unit, is_wanted)) = unvisited.pop_front() {
        let status = systemctl::show(&unit).await?;
        if !status.has_process {
            for part in &status.parts {
                if known.len() < MAX_UNITS && known.insert(part.clone()) {
                    unvisited.push_back((part.clone(), is_wanted && status.dependencies.contains(part)));
                }
            }
        }

        if units.contains(&unit) || should_run(&status, is_wanted) {
            found.push((unit, status));
        }
    }
    Ok(found)
}

/// A part that its target does not start may be the job of a timer, or an instance that is not in use.
fn should_run(part: &Status, is_wanted: bool) -> bool {
    let is_expected =
        if is_wanted { !part.has_failed_condition } else { !part.is_triggered && part.active != "inactive" };
    // A set-up step that does not remain after its exit is done once it is inactive.
    let is_set_up = part.kind == "oneshot" && is_wanted && !part.is_triggered && !part.is_finished_oneshot();
    (part.has_process || is_set_up) && is_expected
}

/// Waits until systemd has restarted all of them. A target's restart need not wait for its parts.
pub(super) async fn await_restarts(units: &[Unit]) {
    let is_restarting = |(_, status): &(Unit, Status)| status.has_job && !status.awaits_restart && status.restarts == 0;
    while show(units).await.is_ok_and(|found| found.iter().any(is_restarting)) {
        sleep(INTERVAL).await;
    }
}

/// Returns the names that [`show`] does, or `units` if systemd does not answer.
pub(super) async fn names(units: &[Unit]) -> Vec<Unit> {
    show(units).await.map_or_else(|_| units.to_vec(), |found| found.into_iter().map(|(unit, _)| unit).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_should_run_if_it_is_wanted_or_was_started_to_stay() {
        let part = |active: &str| Status { active: active.to_owned(), has_process: true, ..Status::default() };
        let oneshot = |active| Status { kind: "oneshot".to_owned(), has_process: false, ..part(active) };
        for (status, expected) in [
            (part("active"), [true, true]),
            (part("failed"), [true, true]),
            (part("inactive"), [false, true]),
            (Status { has_failed_condition: true, ..part("inactive") }, [false, false]),
            (Status { is_triggered: true, ..part("active") }, [false, true]),
            (Status { has_process: false, ..part("active") }, [false, false]),
            (oneshot("failed"), [false, true]),
            (oneshot("activating"), [false, true]),
            (oneshot("inactive"), [false, false]),
            (Status { is_triggered: true, ..oneshot("failed") }, [false, false]),
        ] {
            assert_eq!([false, true].map(|is_wanted| should_run(&status, is_wanted)), expected, "{status:?}");
        }
    }
}
