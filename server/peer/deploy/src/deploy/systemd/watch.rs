//! Notices that a unit has crashed, even if systemd has restarted it between two checks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_control::wire::slot::ServiceReport;
use grapevine_control::wire::systemd::Unit;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::deploy::sequence::host::Fault;
use crate::deploy::service::Service;
use crate::deploy::systemd::systemctl::Status;
use crate::deploy::systemd::{journal, members};
use crate::hook::Step;

/// How long a unit stays unhealthy after a crash. It would otherwise pass between the crashes of a loop.
const PROBATION: Duration = Duration::from_secs(10);
/// The journal may store a process's last lines after its successor has started.
const OVERLAP_MS: u64 = 1000;
/// systemd's default.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, Default)]
pub(in crate::deploy) struct Watch {
    seen: Mutex<BTreeMap<Unit, Sighting>>,
    /// Whether a change has yet to pass. Only then is a restart by hand a failure.
    is_strict: AtomicBool,
    is_in_maintenance: AtomicBool,
    /// Whether the latest check has found no unit with a process, so that its pass proves nothing.
    is_blind: AtomicBool,
    /// Whether a listener has been seen on the drained port since the latest reload.
    pub(super) has_listener: AtomicBool,
    /// How long each unit may take to stop, or zero if that is infinite.
    stop_timeouts: Mutex<BTreeMap<Unit, Duration>>,
}

#[derive(Debug, Clone, Default)]
struct Sighting {
    status: Status,
    /// When the output of its invocation begins, in Unix milliseconds.
    since_ms: u64,
    /// Whether a reload has started the unit. After a boot, it may crash until its database is up.
    follows_reload: bool,
    /// Whether it is between a successful exit and the next start.
    is_recycling: bool,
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

    /// Returns whether systemd has since replaced a process that exited successfully after a long run, or reached its limit.
    async fn is_recycled_by(&self, now: &Status) -> bool {
        let Status { invocation, restarts, .. } = &self.status;
        // A restart by hand also ends successfully, but resets the counter.
        let is_automatic = now.restarts == restarts + 1 || (self.status.is_recycling() && now.restarts == *restarts);
        let is_successor = now.invocation != *invocation && is_automatic;
        if !is_successor || now.has_crashed() || now.has_ended() {
            return false;
        }
        self.status.is_recycling()
            || self.status.had_reached_limit_by(now)
            || (self.status.had_long_run_by(now) && journal::has_succeeded(invocation).await)
    }

    async fn describe_crash(&self, service: &Service, unit: &Unit, now: &Status) -> String {
        let has_successor =
            now.invocation != self.status.invocation && self.status.started_ms > 0 && now.started_ms > 0;
        let until_ms = has_successor.then_some(now.started_ms.max(self.since_ms) + OVERLAP_MS);
        match journal::cause(service, unit, self.since_ms, until_ms).await {
            Some(cause) if journal::has_succeeded(&self.status.invocation).await => format!(
                "{unit} has crashed: it has ended with status 0; a worker may do that only after 10 seconds, and with Restart=always\n{cause}"
            ),
            Some(cause) => format!("{unit} has crashed: {cause}"),
            None => format!(
                "{unit} has crashed; see `journalctl -u {unit}`, which the peer can read only in the group systemd-journal"
            ),
        }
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

    pub(in crate::deploy) fn is_blind(&self) -> bool {
        self.is_blind.load(Ordering::Relaxed)
    }

    pub(super) fn note_stop_timeout(&self, unit: &Unit, status: &Status) {
        self.stop_timeouts.lock().insert(unit.clone(), status.stop_timeout.unwrap_or_default());
    }

    /// Returns how long systemd may wait for the units to stop. They may be ordered, and so stop one after another.
    pub(in crate::deploy) fn stop_limit(&self, service: &Service) -> Duration {
        let known = self.stop_timeouts.lock();
        let unknown = service.systemd.units.iter().filter(|unit| !known.contains_key(unit)).map(|_| STOP_TIMEOUT);
        known.values().copied().chain(unknown).sum()
    }

    pub(super) fn forget(&self) {
        self.seen.lock().clear();
        self.has_listener.store(false, Ordering::Relaxed);
    }

    /// Records the invocation that a reload has left.
    pub(super) fn begin(&self, unit: &Unit, status: Status, at_ms: u64) {
        let since_ms = at_ms.max(status.started_ms);
        let sighting = Sighting { status, since_ms, follows_reload: true, ..Sighting::default() };
        self.seen.lock().insert(unit.clone(), sighting);
    }

    pub(super) async fn check(&self, service: &Service) -> Result<(), Fault> {
        let units =
            members::show(&service.systemd.units).await.map_err(|message| Fault::new(Step::Health, &message))?;
        self.is_blind.store(!units.iter().any(|(_, status)| status.has_process), Ordering::Relaxed);

        let mut faults = Vec::new();
        for (unit, status) in units {
            faults.extend(self.check_unit(service, &unit, status).await.err());
        }
        faults.into_iter().min_by_key(|fault| !fault.has_crashed).map_or(Ok(()), Err)
    }

    /// Stores nothing before its last `await`, so a check that is cancelled hides no crash from the next.
    async fn check_unit(&self, service: &Service, unit: &Unit, status: Status) -> Result<(), Fault> {
        self.note_stop_timeout(unit, &status);
        let is_strict = self.is_strict.load(Ordering::Relaxed);
        let before = self.seen.lock().get(unit).cloned();
        let fault = |message: String| Fault::new(Step::Health, &message);

        if status.is_finished_oneshot() {
            let message = format!("{unit} has Type=oneshot, and has finished; set RemainAfterExit=yes in it");
            return Err(Fault {
                has_crashed: is_strict && before.is_some_and(|it| it.follows_reload),
                ..fault(message)
            });
        }

        let first = || Sighting { status: status.clone(), since_ms: status.started_ms, ..Sighting::default() };
        let before = before.unwrap_or_else(first);
        let is_same = status.invocation == before.status.invocation;
        let is_recycled = (status.is_recycling() && is_same) || before.is_recycled_by(&status).await;
        let crash = if !is_recycled && before.has_crashed_by(&status, is_strict) {
            // A loop keeps its first message, so that it does not fill the log.
            let message = match before.crash.clone() {
                Some(known) => known.message,
                None => before.describe_crash(service, unit, &status).await,
            };
            Some(Crash { invocation: status.invocation.clone(), at: Instant::now(), message })
        } else {
            // Any other invocation was started by hand.
            before.crash.filter(|crash| crash.at.elapsed() < PROBATION && crash.invocation == status.invocation)
        };

        let follows_reload = before.follows_reload;
        let is_recycling =
            (is_recycled || (before.is_recycling && is_same)) && !status.is_active() && !status.has_ended();
        let result = match &crash {
            Some(crash) => Err(Fault { has_crashed: follows_reload && is_strict, ..fault(crash.message.clone()) }),
            None if status.is_active() || is_recycling => Ok(()),
            None if status.load == "not-found" => Err(fault(format!("{unit} does not exist"))),
            None => Err(fault(format!("{unit} is {}", status.active))),
        };

        let since_ms = before.since_ms.max(status.started_ms);
        self.seen.lock().insert(unit.clone(), Sighting { status, since_ms, follows_reload, is_recycling, crash });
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

    #[tokio::test]
    async fn process_that_was_replaced_at_its_runtime_limit_is_recycled() {
        let limited =
            Status { runtime_limit: Some(Duration::from_secs(5)), active_ms: (1000, 0), ..status("active", "a", 0) };
        let before = Sighting { status: limited, ..Sighting::default() };
        for (ended_ms, expected) in [(6000, true), (5000, false)] {
            let now = Status { active_ms: (7000, ended_ms), ..status("active", "b", 1) };
            assert_eq!(before.is_recycled_by(&now).await, expected);
        }
    }

    #[test]
    fn start_after_a_boot_is_no_crash() {
        let before = Sighting { status: status("inactive", "", 0), ..Sighting::default() };
        assert!(!before.has_crashed_by(&status("active", "a", 0), true));
    }
}
