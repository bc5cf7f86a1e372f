//! Adds what `unit`, `unit-file` and a port drain need to the steps of a service.
//!
//! Those keys supply ordinary `systemctl` commands when the definition is read, so the sequence treats all services alike.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::slice;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use grapevine_base::clock;
use grapevine_control::wire::systemd::Unit;
use tokio::time::{Instant, sleep};

use crate::deploy::deployment::Deployment;
use crate::deploy::sequence::host::Fault;
use crate::deploy::service::{Service, systemctl_arguments};
use crate::deploy::status::Warning;
use crate::deploy::systemd::systemctl::Status;
use crate::deploy::systemd::watch::Watch;
use crate::hook::Step;

mod journal;
mod members;
mod port_drain;
mod systemctl;
mod unit_files;
pub(super) mod watch;

/// How often the units are looked at while a health check has yet to answer.
const GLANCE: Duration = Duration::from_millis(500);

/// The command or URL of a step, which has not begun.
type Command<'a> = BoxFuture<'a, Result<(), Fault>>;

pub(super) struct Supervisor<'a> {
    pub(super) deployment: &'a Deployment,
    pub(super) watch: &'a Watch,
    pub(super) warn: &'a (dyn Fn(Warning, Option<String>) + Sync),
}

/// Returns the IDs of the service's running invocations.
pub(super) async fn invocations(service: &Service) -> Result<BTreeSet<String>, String> {
    let mut running = BTreeSet::new();
    for (_, status) in members::show(&service.systemd.units).await? {
        if !status.has_ended() && !status.invocation.is_empty() {
            running.insert(status.invocation);
        }
    }
    Ok(running)
}

impl Supervisor<'_> {
    /// Runs a step. For a deployment without those keys, that is only `command`. `dir` returns the step's release.
    pub(super) async fn surround(
        &self,
        step: Step,
        dir: impl Fn() -> Result<PathBuf, String>,
        command: Command<'_>,
    ) -> Result<(), Fault> {
        let fault = |message: String| Fault::new(step, &message);
        match step {
            Step::Check => {
                self.check(&dir().map_err(fault)?).await.map_err(fault)?;
                command.await
            }
            Step::Drain => self.drain(command).await,
            Step::Reload => self.reload(command).await,
            Step::Health => {
                let result = if self.service().has_units() { self.health(command).await } else { command.await };
                if result.is_ok() {
                    (self.warn)(Warning::NoCheck, self.describe_missing_check());
                    self.review_listeners().await;
                }
                result
            }
            Step::Ready => command.await,
            Step::Undrain => {
                self.open_ports().await.map_err(fault)?;
                (self.warn)(Warning::LongDelay, self.describe_long_delay());
                let is_done = self.drain_units().any(|unit| self.is_supplied(step, "stop", &[unit]));
                if is_done { Ok(()) } else { command.await }
            }
            Step::Stop => self.stop(command).await,
        }
    }

    /// Returns whether no explicit command overrides `systemctl VERB UNITS`.
    fn is_supplied(&self, step: Step, verb: &str, units: &[Unit]) -> bool {
        self.deployment.program(step).is_some_and(|program| program.args == systemctl_arguments(verb, units))
    }

    fn service(&self) -> &Service {
        &self.deployment.service
    }

    fn describe_long_delay(&self) -> Option<String> {
        let timeout = self.service().timeout();
        let delays = self.service().systemd.drain.is_some_and(|drain| drain.delays);
        (delays && self.service().timeout.is_none()).then(|| {
            format!("with `delay`, a release that fails to start keeps all requests waiting for {timeout:?}; set `timeout` to the time that a start needs")
        })
    }

    /// Only a service that has passed `health` must be listening. With `delay`, the port may open before that.
    async fn review_listeners(&self) {
        if let Some(drain) = self.service().systemd.drain
            && !self.watch.has_listener.load(Ordering::Relaxed)
        {
            let warning = port_drain::describe_unused(drain).await;
            self.watch.has_listener.store(warning.is_none(), Ordering::Relaxed);
            (self.warn)(Warning::UnusedPort, warning);
        }
    }

    fn drain_units(&self) -> impl Iterator<Item = Unit> + use<'_> {
        self.service().systemd.drain.iter().chain(&self.service().systemd.former_drains).map(|drain| drain.unit())
    }

    /// Finds what would make a later step fail, while the machine still serves.
    async fn check(&self, release: &Path) -> Result<(), String> {
        self.check_machine().await?;
        unit_files::check(self.deployment, release).await
    }

    async fn check_machine(&self) -> Result<(), String> {
        let systemd = &self.service().systemd;
        let will_reload = self.service().removal.is_none() && !self.watch.is_in_maintenance();
        let units = if will_reload { systemd.units.as_slice() } else { &[] };
        for unit in units {
            let status = systemctl::show(unit).await?;
            match status.load.as_str() {
                "masked" => return Err(format!("{unit} is masked; run `systemctl unmask {unit}`")),
                _ if systemd.installs(unit) => {}
                "not-found" => return Err(format!("{unit} does not exist; install it, or set `unit-file`")),
                _ if self.deployment.restarts_units() => {
                    systemctl::check_permission(unit, &status, &format!("--allow-unit {}", status.id)).await?;
                }
                _ => {}
            }
        }

        if let Some(drain) = systemd.drain {
            port_drain::check(drain).await?;
        }
        Ok(())
    }

    async fn drain(&self, command: Command<'_>) -> Result<(), Fault> {
        // A restart has no `check`.
        self.check_machine().await.map_err(|message| Fault::new(Step::Drain, &message))?;
        let Some(drain) = self.service().systemd.drain else { return command.await };

        let started_ms = clock::now_ms();
        if let Err(fault) = command.await {
            return Err(explain_start(self.service(), Step::Drain, &[drain.unit()], started_ms).await.unwrap_or(fault));
        }
        Ok(())
    }

    pub(super) async fn await_connections(&self, hurry: impl Future<Output = ()>) {
        if let Some((drain, limit)) = self.service().systemd.drain.zip(self.service().connection_wait()) {
            (self.warn)(Warning::OpenConnections, port_drain::wait(drain, limit, hurry).await.err());
        }
    }

    /// Returns whether the step's command stops the units, so that [`Self::after_stop`] enforces its `timeout`.
    pub(super) fn stops_units(&self, step: Step) -> bool {
        match step {
            Step::Reload => self.deployment.restarts_units(),
            Step::Stop => self.is_supplied(step, "stop", &self.service().systemd.units),
            Step::Check | Step::Drain | Step::Health | Step::Ready | Step::Undrain => false,
        }
    }

    /// Runs a command whose `timeout` pauses while the old process stops.
    ///
    /// Suppose that a bad release hangs and ignores SIGTERM. systemd kills it after 90 s, which is no fault of its successor.
    async fn after_stop(&self, step: Step, command: Command<'_>) -> Result<(), Fault> {
        if !self.stops_units(step) {
            return command.await;
        }

        let timeout = self.service().timeout();
        let expiry = async {
            let started = Instant::now();
            let mut paused = Duration::ZERO;
            while started.elapsed() < timeout + paused {
                let before = Instant::now();
                sleep(GLANCE).await;
                if self.is_stopping().await {
                    paused = (paused + before.elapsed()).min(self.watch.stop_limit(self.service()));
                }
            }
        };
        tokio::select! {
            result = command => result,
            () = expiry => Err(Fault::new(step, &format!("systemctl timed out after {timeout:?}"))),
        }
    }

    async fn is_stopping(&self) -> bool {
        let units = members::show(&self.service().systemd.units).await.unwrap_or_default();
        for (unit, status) in &units {
            self.watch.note_stop_timeout(unit, status);
        }
        units.iter().any(|(_, status)| status.active == "deactivating")
    }

    async fn open_ports(&self) -> Result<(), String> {
        for unit in self.drain_units().collect::<Vec<_>>() {
            port_drain::open(unit).await?;
        }
        Ok(())
    }

    async fn reload(&self, command: Command<'_>) -> Result<(), Fault> {
        let fault = |message: String| Fault::new(Step::Reload, &message);
        let systemd = &self.service().systemd;
        self.watch.forget();
        unit_files::install(systemd, self.deployment.restarts_units()).await.map_err(fault)?;
        let watched = members::names(&systemd.units).await;
        if self.deployment.restarts_units() {
            // A crash loop has used up the unit's starts, which would keep its revert from starting. This fails for a unit
            // that is not loaded, and so has nothing to reset.
            drop(systemctl::run("reset-failed", &watched).await);
        } else {
            restart_crashed(&watched).await;
        }

        let started_ms = clock::now_ms();
        let restart = async {
            command.await?;
            if self.deployment.restarts_units() {
                members::await_restarts(&systemd.units).await;
            }
            Ok(())
        };
        if let Err(failure) = self.after_stop(Step::Reload, Box::pin(restart)).await {
            let units = if self.deployment.restarts_units() { systemd.units.as_slice() } else { &[] };
            // A restart has no `check`, and may have no drain either.
            self.check_machine().await.map_err(fault)?;
            return Err(explain_start(self.service(), Step::Reload, units, started_ms).await.unwrap_or(failure));
        }

        let mut disabled = None;
        for (unit, status) in members::show(&systemd.units).await.map_err(fault)? {
            if systemd.units.contains(&unit) {
                disabled = disabled.or(describe_boot(&unit, &status));
            }
            // Another command may only have asked for a start.
            if self.deployment.restarts_units() || status.is_active() {
                self.watch.begin(&unit, status, started_ms);
            }
        }
        (self.warn)(Warning::DisabledUnit, disabled);
        unit_files::start_others(systemd).await.map_err(fault)
    }

    /// The units come last, so that a pass also covers the time that the command took.
    async fn health(&self, mut command: Command<'_>) -> Result<(), Fault> {
        let crash = async {
            loop {
                sleep(GLANCE).await;
                if let Err(fault) = self.watch.check(self.service()).await {
                    return fault;
                }
            }
        };
        let result = tokio::select! {
            result = &mut command => result,
            fault = crash => return Err(fault),
        };

        let is_refused = result.as_ref().is_err_and(|fault| fault.is_refused);
        self.watch.check(self.service()).await.map_err(|fault| Fault { is_refused, ..fault }).and(result)
    }

    fn describe_missing_check(&self) -> Option<String> {
        let unit = self.service().systemd.units.first()?;
        (self.watch.is_blind() && !self.service().has_probe()).then(|| {
            format!("{unit} has no process, so nothing checks a release after its start; add `health`, or list its services in `unit`")
        })
    }

    async fn stop(&self, command: Command<'_>) -> Result<(), Fault> {
        let fault = |message: String| Fault::new(Step::Stop, &message);
        let systemd = &self.service().systemd;
        if let Err(failure) = self.after_stop(Step::Stop, command).await {
            // Stopping fails for a unit that does not exist, as when a removal is repeated after a crash.
            if !self.stops_units(Step::Stop)
                || !invocations(self.service()).await.is_ok_and(|running| running.is_empty())
            {
                return Err(failure);
            }
        }

        unit_files::remove(systemd).await.map_err(fault)?;
        self.open_ports().await.map_err(fault)
    }
}

/// Returns a warning if no boot would start the unit.
fn describe_boot(unit: &Unit, status: &Status) -> Option<String> {
    match status.file.as_str() {
        "disabled" | "linked" | "enabled-runtime" => {
            Some(format!("{unit} is disabled, and may not start at boot; run `systemctl enable {unit}`"))
        }
        "static" if !status.is_pulled_in => Some(format!(
            "{unit} has no [Install] section, and will not start at boot; add one with `WantedBy=multi-user.target`"
        )),
        _ => None,
    }
}

/// Returns why systemd may still be waiting for the start of a program that is running.
fn describe_hanging_start(status: &Status) -> Option<&'static str> {
    let is_hanging = (status.active == "activating" && !status.awaits_restart) || status.result == "timeout";
    match status.kind.as_str() {
        _ if !is_hanging => None,
        "notify" | "notify-reload" => {
            Some("has not reported that it is ready; make it call sd_notify, or set Type=exec")
        }
        "forking" | "oneshot" => Some("has not exited; if it stays in the foreground, set Type=exec"),
        _ => None,
    }
}

/// Suppose that `reload` sends a signal, and a bad release has killed the process. Its revert would have nothing to signal.
async fn restart_crashed(units: &[Unit]) {
    for unit in units {
        if systemctl::show(unit).await.is_ok_and(|status| status.has_crashed() || status.is_recycling()) {
            // Without permission, the command may still start it.
            drop(systemctl::run("reset-failed", slice::from_ref(unit)).await);
            drop(systemctl::run("restart", slice::from_ref(unit)).await);
        }
    }
}

/// Describes the first unit that has failed to start, because `systemctl` only refers to the journal.
async fn explain_start(service: &Service, step: Step, units: &[Unit], since_ms: u64) -> Option<Fault> {
    let has_timed_out = Duration::from_millis(clock::now_ms().saturating_sub(since_ms)) >= service.timeout();
    let mut units = members::show(units).await.ok()?;
    // A target, or a unit that has yet to begin, only waits for the culprit.
    units.sort_by_key(|(_, status)| !status.has_process || (status.has_job && status.has_ended()));

    for (unit, status) in &units {
        if has_timed_out && status.active == "deactivating" {
            return Some(Fault::new(
                step,
                &format!("{unit} is still stopping; give it a finite TimeoutStopSec, such as 15"),
            ));
        }
        if status.is_active() {
            continue;
        }

        let cause = journal::cause(service, unit, since_ms, None).await;
        if let Some(reason) = describe_hanging_start(status) {
            let message =
                format!("{unit} has Type={}, but its program {reason}\n{}", status.kind, cause.unwrap_or_default());
            return Some(Fault::new(step, message.trim_end()));
        }
        if let Some(cause) = cause {
            return Some(Fault::new(step, &format!("{unit} failed to start: {cause}")));
        }
    }
    None
}
