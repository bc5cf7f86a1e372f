//! Runs systemd's command-line tools, without a shell.

use std::process::Stdio;
use std::slice;
use std::time::Duration;

use grapevine_control::wire::systemd::Unit;
use rustix::process::geteuid;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

/// Above the 90 s that systemd gives a unit to start or stop.
const TIMEOUT: Duration = Duration::from_secs(100);
/// An upgrade of systemd or D-Bus interrupts queries briefly, which must not fail a release.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const PROPERTIES: &str =
    "--property=Id,LoadState,ActiveState,SubState,InvocationID,NRestarts,UnitFileState,NeedDaemonReload";

/// A unit's properties. systemd adds states over time, so they stay text.
#[derive(Debug, Clone, Default)]
pub(super) struct Status {
    /// The name that polkit sees, which differs for an alias.
    pub(super) id: String,
    pub(super) load: String,
    pub(super) active: String,
    pub(super) file: String,
    /// Empty if it has not started.
    pub(super) invocation: String,
    /// Counts only automatic restarts.
    pub(super) restarts: u32,
    pub(super) awaits_restart: bool,
    pub(super) needs_daemon_reload: bool,
}

impl Status {
    pub(super) fn is_active(&self) -> bool {
        ["active", "reloading", "refreshing"].contains(&self.active.as_str())
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.awaits_restart || self.active == "failed"
    }

    pub(super) fn has_ended(&self) -> bool {
        ["inactive", "failed"].contains(&self.active.as_str())
    }
}

/// Returns the arguments of `systemctl` for one verb.
pub fn arguments(verb: &str, units: &[Unit]) -> Vec<String> {
    ["--no-ask-password", verb, "--"].into_iter().chain(units.iter().map(Unit::as_str)).map(str::to_owned).collect()
}

pub(super) async fn run(verb: &str, units: &[Unit]) -> Result<(), String> {
    output("systemctl", &arguments(verb, units)).await.map(drop)
}

pub(super) async fn show(unit: &Unit) -> Result<Status, String> {
    let args = ["--no-ask-password", "show", PROPERTIES, "--", unit.as_str()].map(str::to_owned);
    let unreachable = |reason: &str| {
        format!(
            "failed to ask systemd about {unit}: {reason}; on a machine without systemd and D-Bus, use commands for `reload` and `drain`"
        )
    };

    let mut answer = output("systemctl", &args).await;
    if answer.is_err() {
        sleep(RETRY_DELAY).await;
        answer = output("systemctl", &args).await;
    }
    let text = answer.map_err(|reason| unreachable(&reason))?;

    let find = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let value = |name| find(name).unwrap_or_default().to_owned();
    Ok(Status {
        id: find("Id").unwrap_or(unit.as_str()).to_owned(),
        load: value("LoadState"),
        // In a chroot, it succeeds without doing anything.
        active: find("ActiveState").ok_or_else(|| unreachable("it gave no answer"))?.to_owned(),
        file: value("UnitFileState"),
        invocation: value("InvocationID"),
        restarts: value("NRestarts").parse().unwrap_or(0),
        awaits_restart: value("SubState").contains("auto-restart"),
        needs_daemon_reload: value("NeedDaemonReload") == "yes",
    })
}

/// Makes a request that needs permission, and starts or stops nothing. `option` is how the installer grants that.
pub(super) async fn check_permission(unit: &Unit, status: &Status, option: &str) -> Result<(), String> {
    if geteuid().is_root() {
        return Ok(());
    }

    let verb = if status.has_ended() { "try-restart" } else { "reset-failed" };
    let result = run(verb, slice::from_ref(unit)).await;
    result
        .map_err(|reason| format!("the peer may not manage {unit}; run `install.sh {option}` on the machine\n{reason}"))
}

/// Returns the standard output, or the first line of the error.
pub(super) async fn output(program: &str, args: &[String]) -> Result<String, String> {
    let mut command = Command::new(program);
    // It would report its exit status to systemd in the peer's name.
    command.args(args).env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);

    let ended = timeout(TIMEOUT, command.output())
        .await
        .map_err(|_elapsed| format!("{program} timed out after {TIMEOUT:?}"))?;
    let output = ended.map_err(|error| format!("failed to run {program}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(stderr.lines().next().map_or_else(|| format!("{program} failed with {}", output.status), str::to_owned))
}
