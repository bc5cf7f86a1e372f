//! Adds what `unit`, `unit-file` and a port drain need to the steps of a service. Internal.
//!
//! Those keys supply ordinary `systemctl` commands when the definition is read, so the sequence treats all services alike.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::slice;
use std::time::Duration;

use futures_util::future::BoxFuture;
use grapevine_base::clock;
use grapevine_control::wire::systemd::Unit;
use tokio::time::sleep;

use crate::deploy::sequence::host::Fault;
use crate::deploy::status::Warning;
pub use crate::deploy::systemd::systemctl::arguments;
use crate::deploy::systemd::watch::Watch;
use crate::deploy::target::Target;
use crate::hook::Step;

mod journal;
mod port_drain;
mod systemctl;
mod unit_files;
pub(super) mod watch;

/// How often the units are looked at while a health check has yet to answer.
const GLANCE: Duration = Duration::from_millis(500);

/// The command or URL of a step, which has not begun.
type Command<'a> = BoxFuture<'a, Result<(), Fault>>;

pub(super) struct Supervisor<'a> {
    pub(super) target: &'a Target,
    pub(super) watch: &'a Watch,
    pub(super) warn: &'a (dyn Fn(Warning, Option<String>) + Sync),
}

/// Returns the IDs of the service's running invocations.
pub(super) async fn invocations(target: &Target) -> Result<BTreeSet<String>, String> {
    let mut running = BTreeSet::new();
    for unit in &target.systemd.units {
        let status = systemctl::show(unit).await?;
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
            Step::Health if self.target.has_units() => self.health(command).await,
            Step::Health | Step::Ready => command.await,
            Step::Undrain => {
                self.open_ports().await.map_err(fault)?;
                if let Some(drain) = self.target.systemd.drain {
                    (self.warn)(Warning::UnusedPort, port_drain::describe_unused(drain).await);
                }
                let is_done = self.drain_units().any(|unit| self.is_supplied(step, "stop", &[unit]));
                if is_done { Ok(()) } else { command.await }
            }
            Step::Stop => self.stop(command).await,
        }
    }

    /// Returns whether no explicit command overrides `systemctl VERB UNITS`.
    fn is_supplied(&self, step: Step, verb: &str, units: &[Unit]) -> bool {
        self.target.program(step).is_some_and(|program| program.args == arguments(verb, units))
    }

    fn restarts(&self) -> bool {
        self.is_supplied(Step::Reload, "restart", &self.target.systemd.units)
    }

    fn drain_units(&self) -> impl Iterator<Item = Unit> + use<'_> {
        self.target.systemd.drain.iter().chain(&self.target.systemd.former_drains).map(|drain| drain.unit())
    }

    /// Finds what would make a later step fail, while the machine still serves.
    async fn check(&self, release: &Path) -> Result<(), String> {
        self.check_machine().await?;
        unit_files::check(self.target, release).await
    }

    async fn check_machine(&self) -> Result<(), String> {
        let systemd = &self.target.systemd;
        let will_reload = self.target.removal.is_none() && !self.watch.is_in_maintenance();
        let units = if will_reload { systemd.units.as_slice() } else { &[] };
        for unit in units {
            let status = systemctl::show(unit).await?;
            match status.load.as_str() {
                "masked" => return Err(format!("{unit} is masked; run `systemctl unmask {unit}`")),
                _ if systemd.installs(unit) => {}
                "not-found" => return Err(format!("{unit} does not exist; install it, or set `unit-file`")),
                _ if self.restarts() => {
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
        let Some(drain) = self.target.systemd.drain else { return command.await };

        let started_ms = clock::now_ms();
        if let Err(fault) = command.await {
            return Err(explain_start(self.target, Step::Drain, &[drain.unit()], started_ms).await.unwrap_or(fault));
        }
        (self.warn)(Warning::OpenConnections, port_drain::wait(drain, self.target.deployment.timeout).await.err());
        Ok(())
    }

    async fn open_ports(&self) -> Result<(), String> {
        for unit in self.drain_units().collect::<Vec<_>>() {
            port_drain::open(unit).await?;
        }
        Ok(())
    }

    async fn reload(&self, command: Command<'_>) -> Result<(), Fault> {
        let fault = |message: String| Fault::new(Step::Reload, &message);
        let systemd = &self.target.systemd;
        self.watch.forget();
        unit_files::install(systemd).await.map_err(fault)?;
        if self.restarts() {
            // A crash loop has used up the unit's starts, which would keep its revert from starting. This fails for a unit
            // that is not loaded, and so has nothing to reset.
            drop(systemctl::run("reset-failed", &systemd.units).await);
        } else {
            restart_crashed(&systemd.units).await;
        }

        let started_ms = clock::now_ms();
        if let Err(fault) = command.await {
            let units = if self.restarts() { systemd.units.as_slice() } else { &[] };
            return Err(explain_start(self.target, Step::Reload, units, started_ms).await.unwrap_or(fault));
        }

        let mut disabled = None;
        for unit in &systemd.units {
            let status = systemctl::show(unit).await.map_err(fault)?;
            if status.file == "disabled" {
                disabled =
                    Some(format!("{unit} is disabled, and may not start at boot; run `systemctl enable {unit}`"));
            }
            // Another command may only have asked for a start.
            if self.restarts() || status.is_active() {
                self.watch.begin(unit, status, started_ms);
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
                if let Err(fault) = self.watch.check(self.target).await {
                    return fault;
                }
            }
        };
        let result = tokio::select! {
            result = &mut command => result,
            fault = crash => return Err(fault),
        };

        let is_refused = result.as_ref().is_err_and(|fault| fault.is_refused);
        self.watch.check(self.target).await.map_err(|fault| Fault { is_refused, ..fault }).and(result)
    }

    async fn stop(&self, command: Command<'_>) -> Result<(), Fault> {
        let fault = |message: String| Fault::new(Step::Stop, &message);
        let systemd = &self.target.systemd;
        if let Err(failure) = command.await {
            // Stopping fails for a unit that does not exist, as when a removal is repeated after a crash.
            let is_supplied = self.is_supplied(Step::Stop, "stop", &systemd.units);
            if !is_supplied || !invocations(self.target).await.is_ok_and(|running| running.is_empty()) {
                return Err(failure);
            }
        }

        unit_files::remove(systemd).await.map_err(fault)?;
        self.open_ports().await.map_err(fault)
    }
}

/// Suppose that `reload` sends a signal, and a bad release has killed the process. Its revert would have nothing to signal.
async fn restart_crashed(units: &[Unit]) {
    for unit in units {
        if systemctl::show(unit).await.is_ok_and(|status| status.has_crashed()) {
            // Without permission, the command may still start it.
            drop(systemctl::run("reset-failed", slice::from_ref(unit)).await);
            drop(systemctl::run("restart", slice::from_ref(unit)).await);
        }
    }
}

/// Describes the first unit that has failed to start, because `systemctl` only refers to the journal.
async fn explain_start(target: &Target, step: Step, units: &[Unit], since_ms: u64) -> Option<Fault> {
    let has_timed_out = Duration::from_millis(clock::now_ms().saturating_sub(since_ms)) >= target.deployment.timeout;
    for unit in units {
        let status = systemctl::show(unit).await.ok()?;
        if has_timed_out && status.active == "deactivating" {
            return Some(Fault::new(
                step,
                &format!("{unit} is still stopping; raise `timeout`, or lower its TimeoutStopSec"),
            ));
        }
        if !status.is_active()
            && let Some(cause) = journal::cause(target, unit, "", since_ms).await
        {
            return Some(Fault::new(step, &format!("{unit} failed to start: {cause}")));
        }
    }
    None
}
