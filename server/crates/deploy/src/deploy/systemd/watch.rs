//! Notices that a unit has crashed, even if systemd has restarted it between two checks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_base::clock;
use grapevine_control::wire::slot::ServiceReport;
use grapevine_control::wire::systemd::Unit;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::deploy::sequence::host::Fault;
use crate::deploy::systemd::journal;
use crate::deploy::systemd::systemctl::{self, Status};
use crate::deploy::target::Target;
use crate::hook::Step;

/// How long a unit stays unhealthy after a crash. It would otherwise pass between the crashes of a loop.
const PROBATION: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(in crate::deploy) struct Watch {
    seen: Mutex<BTreeMap<Unit, Sighting>>,
    /// Whether a change has yet to pass. Only then is a restart by hand a failure.
    is_strict: AtomicBool,
    is_in_maintenance: AtomicBool,
}

#[derive(Debug, Clone, Default)]
struct Sighting {
    status: Status,
    /// In Unix milliseconds.
    at_ms: u64,
    /// Whether a reload has started the unit. After a boot, it may crash until its database is up.
    follows_reload: bool,
    crash: Option<Crash>,
}

#[derive(Debug, Clone)]
struct Crash {
    invocation: String,
    at: Instant,
    message: String,
}

impl Sighting {
    fn has_crashed_by(&self, now: &Status, is_strict: bool) -> bool {
        let is_gone = now.invocation != self.status.invocation || now.has_ended();
        let must_stay = is_strict && (self.follows_reload || self.status.is_active());
        now.has_crashed() || now.restarts > self.status.restarts || (is_gone && must_stay)
    }
}

impl Watch {
    pub(in crate::deploy) fn follow(&self, report: &ServiceReport) {
        let is_changing = report.names.iter().any(|name| name.is_changing);
        self.is_strict.store(is_changing && report.outage.is_none(), Ordering::Relaxed);
        self.is_in_maintenance.store(report.maintenance.is_active(), Ordering::Relaxed);
        if report.maintenance.is_active() {
            self.forget();
        }
    }

    pub(super) fn is_in_maintenance(&self) -> bool {
        self.is_in_maintenance.load(Ordering::Relaxed)
    }

    pub(super) fn forget(&self) {
        self.seen.lock().clear();
    }

    /// Records the invocation that a reload has left.
    pub(super) fn begin(&self, unit: &Unit, status: Status, at_ms: u64) {
        self.seen.lock().insert(unit.clone(), Sighting { status, at_ms, follows_reload: true, crash: None });
    }

    pub(super) async fn check(&self, target: &Target) -> Result<(), Fault> {
        let mut faults = Vec::new();
        for unit in &target.systemd.units {
            faults.extend(self.check_unit(target, unit).await.err());
        }
        faults.into_iter().min_by_key(|fault| !fault.has_crashed).map_or(Ok(()), Err)
    }

    /// Stores nothing before its last `await`, so a check that is cancelled hides no crash from the next.
    async fn check_unit(&self, target: &Target, unit: &Unit) -> Result<(), Fault> {
        let status = systemctl::show(unit).await.map_err(|message| Fault::new(Step::Health, &message))?;
        let at_ms = clock::now_ms();
        let is_strict = self.is_strict.load(Ordering::Relaxed);
        let before = self.seen.lock().get(unit).cloned();
        let before = before.unwrap_or_else(|| Sighting { status: status.clone(), at_ms, ..Sighting::default() });

        let crash = if before.has_crashed_by(&status, is_strict) {
            let invocation = before.status.invocation;
            // A loop keeps its first message, so that it does not fill the log.
            let message = match before.crash {
                Some(known) => known.message,
                None => match journal::cause(target, unit, &invocation, before.at_ms).await {
                    Some(cause) => format!("{unit} has crashed: {cause}"),
                    None => format!(
                        "{unit} has crashed; see `journalctl -u {unit}`, which the peer can read only in the group systemd-journal"
                    ),
                },
            };
            Some(Crash { invocation: status.invocation.clone(), at: Instant::now(), message })
        } else {
            // Any other invocation was started by hand.
            before.crash.filter(|crash| crash.at.elapsed() < PROBATION && crash.invocation == status.invocation)
        };

        let follows_reload = before.follows_reload;
        let result = match &crash {
            Some(crash) => {
                Err(Fault { has_crashed: follows_reload && is_strict, ..Fault::new(Step::Health, &crash.message) })
            }
            None if status.is_active() => Ok(()),
            None if status.load == "not-found" => Err(Fault::new(Step::Health, &format!("{unit} does not exist"))),
            None => Err(Fault::new(Step::Health, &format!("{unit} is {}", status.active))),
        };
        self.seen.lock().insert(unit.clone(), Sighting { status, at_ms, follows_reload, crash });
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(active: &str, invocation: &str, restarts: u32) -> Status {
        Status { active: active.to_owned(), invocation: invocation.to_owned(), restarts, ..Status::default() }
    }

    #[test]
    fn automatic_restart_is_always_a_crash_and_one_by_hand_only_during_a_change() {
        let before = Sighting { status: status("active", "a", 2), ..Sighting::default() };
        for (now, expected) in [
            (status("active", "a", 2), [false, false]),
            (status("reloading", "a", 0), [false, false]),
            (status("active", "b", 0), [false, true]),
            (status("inactive", "", 0), [false, true]),
            (status("active", "b", 3), [true, true]),
            (status("failed", "a", 2), [true, true]),
            (Status { awaits_restart: true, ..status("activating", "a", 2) }, [true, true]),
        ] {
            assert_eq!([false, true].map(|is_strict| before.has_crashed_by(&now, is_strict)), expected, "{now:?}");
        }
    }

    #[test]
    fn start_after_a_boot_is_no_crash() {
        let before = Sighting { status: status("inactive", "", 0), ..Sighting::default() };
        assert!(!before.has_crashed_by(&status("active", "a", 0), true));
    }
}
