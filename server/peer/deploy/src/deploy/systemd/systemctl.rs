//! Runs systemd's command-line tools, without a shell.

use std::process::Stdio;
use std::slice;
use std::time::Duration;

use grapevine_base::clock;
use grapevine_base::flag_values::duration;
use grapevine_control::wire::systemd::Unit;
use rustix::process::geteuid;
use rustix::time::{ClockId, clock_gettime};
use shared::gossip::runtime::millis;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::deploy::service::systemctl_arguments;

/// Above the 90 s that systemd gives a unit to start or stop.
const TIMEOUT: Duration = Duration::from_secs(100);
/// An upgrade of systemd or D-Bus interrupts queries briefly, which must not fail a release.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const PROPERTIES: &str = "--property=Id,LoadState,ActiveState,SubState,InvocationID,NRestarts,UnitFileState,NeedDaemonReload,\
    TimeoutStopUSec,ExecStop,ExecStopPost,RuntimeMaxUSec,\
    Type,Result,RemainAfterExit,Job,ConditionResult,ConsistsOf,Wants,Requires,Triggers,WantedBy,RequiredBy,\
    TriggeredBy,BoundBy,ExecMainStartTimestampMonotonic,ActiveEnterTimestampMonotonic,ActiveExitTimestampMonotonic,\
    ConditionTimestampMonotonic";
/// A process that exits successfully after this time has reached a limit of its own, as queue workers do.
const MIN_LIFETIME_MS: u64 = 10_000;

/// A unit's properties. systemd adds states over time, so they stay text.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(super) struct Status {
    /// The name that polkit sees, which differs for an alias.
    pub(super) id: String,
    pub(super) load: String,
    pub(super) active: String,
    pub(super) file: String,
    /// The `Type` of a service.
    pub(super) kind: String,
    /// How its latest invocation has ended, or `success` so far.
    pub(super) result: String,
    /// Empty if it has not started.
    pub(super) invocation: String,
    /// Counts only automatic restarts.
    pub(super) restarts: u32,
    pub(super) awaits_restart: bool,
    pub(super) needs_daemon_reload: bool,
    /// How long a stop may take. `None` if systemd waits for ever, or the unit has no process.
    pub(super) stop_timeout: Option<Duration>,
    /// The time after which systemd ends each invocation.
    pub(super) runtime_limit: Option<Duration>,
    /// Whether systemd has yet to finish a start or a stop.
    pub(super) has_job: bool,
    /// Whether it is a service that stays active only while a process runs.
    pub(super) has_process: bool,
    pub(super) remains_after_exit: bool,
    pub(super) has_failed_condition: bool,
    /// Whether a timer, socket or path starts it on demand.
    pub(super) is_triggered: bool,
    /// Whether another unit starts it.
    pub(super) is_pulled_in: bool,
    /// The units that are `PartOf` it, and so restart with it.
    pub(super) parts: Vec<Unit>,
    /// The units that start with it.
    pub(super) dependencies: Vec<Unit>,
    /// The services of a socket or timer.
    pub(super) triggers: Vec<Unit>,
    /// When its latest main process started, in Unix milliseconds. 0 if it has had none.
    pub(super) started_ms: u64,
    /// When it last became active, and when it last stopped being so, in milliseconds since the boot.
    pub(super) active_ms: (u64, u64),
}

impl Status {
    pub(super) fn is_active(&self) -> bool {
        ["active", "reloading", "refreshing"].contains(&self.active.as_str())
    }

    pub(super) fn has_crashed(&self) -> bool {
        (self.awaits_restart && !self.is_recycling()) || self.active == "failed"
    }

    /// Returns whether its process has exited successfully after a long run or reached its time limit, and systemd has yet
    /// to start the next.
    pub(super) fn is_recycling(&self) -> bool {
        let has_exited = self.awaits_restart || (self.active == "deactivating" && !self.has_job);
        match self.result.as_str() {
            "success" => has_exited && self.had_long_run_by(self),
            "timeout" => has_exited && self.had_reached_limit_by(self),
            _ => false,
        }
    }

    /// Returns whether `RuntimeMaxSec` has ended its invocation. `later` may already have the next one.
    pub(super) fn had_reached_limit_by(&self, later: &Self) -> bool {
        self.runtime_limit.is_some_and(|limit| later.active_ms.1 >= self.active_ms.0.saturating_add(millis(limit)))
    }

    /// Returns whether its invocation had run for long when it ended. `later` may already have the next one.
    pub(super) fn had_long_run_by(&self, later: &Self) -> bool {
        later.active_ms.1 >= self.active_ms.0 + MIN_LIFETIME_MS
    }

    pub(super) fn is_finished_oneshot(&self) -> bool {
        self.kind == "oneshot" && !self.remains_after_exit && self.active == "inactive" && !self.has_job
    }

    pub(super) fn has_ended(&self) -> bool {
        ["inactive", "failed"].contains(&self.active.as_str())
    }
}

pub(super) async fn run(verb: &str, units: &[Unit]) -> Result<(), String> {
    output("systemctl", &systemctl_arguments(verb, units)).await.map(drop)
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
    // In a chroot, it succeeds without doing anything.
    parse(unit, &text, boot_ms()).ok_or_else(|| unreachable("it gave no answer"))
}

/// Returns the Unix time from which systemd's monotonic timestamps count.
fn boot_ms() -> u64 {
    let uptime = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    clock::now_ms().saturating_sub(millis(uptime))
}

fn parse(unit: &Unit, text: &str, boot_ms: u64) -> Option<Status> {
    let find = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let value = |name| find(name).unwrap_or_default().to_owned();
    let time_ms = |name| value(name).parse::<u64>().map_or(0, |microseconds| microseconds / 1000);
    // A name with a backslash is quoted. Other kinds, such as devices, would be read as services.
    let unit_of = |word: &str| {
        let name = word.trim_matches('"').replace(r"\\", r"\");
        name.parse().ok().filter(|unit: &Unit| unit.as_str() == name)
    };
    let units = |name| value(name).split_whitespace().filter_map(unit_of).collect::<Vec<_>>();

    let kind = if unit.is_service() { value("Type") } else { String::new() };
    // `TimeoutStopSec` applies to each stop command, and then to the process.
    let stop_commands =
        text.lines().filter(|line| line.starts_with("ExecStop={") || line.starts_with("ExecStopPost={"));
    let stop_steps = stop_commands.fold(1, |steps: u32, _| steps.saturating_add(1));
    let started_ms = time_ms("ExecMainStartTimestampMonotonic");
    Some(Status {
        id: find("Id").unwrap_or(unit.as_str()).to_owned(),
        load: value("LoadState"),
        active: find("ActiveState")?.to_owned(),
        file: value("UnitFileState"),
        result: value("Result"),
        invocation: value("InvocationID"),
        restarts: value("NRestarts").parse().unwrap_or(0),
        awaits_restart: value("SubState").contains("auto-restart"),
        needs_daemon_reload: value("NeedDaemonReload") == "yes",
        stop_timeout: duration(&value("TimeoutStopUSec")).ok().map(|each| each.saturating_mul(stop_steps)),
        runtime_limit: duration(&value("RuntimeMaxUSec")).ok().filter(|limit| !limit.is_zero()),
        has_job: !["", "0"].contains(&value("Job").as_str()),
        has_process: unit.is_service() && kind != "oneshot" && value("SubState") != "exited",
        remains_after_exit: value("RemainAfterExit") == "yes",
        // The result is also `no` if systemd has never tried to start it.
        has_failed_condition: value("ConditionResult") == "no" && time_ms("ConditionTimestampMonotonic") > 0,
        is_triggered: !value("TriggeredBy").is_empty(),
        is_pulled_in: ["WantedBy", "RequiredBy", "TriggeredBy", "BoundBy"].iter().any(|name| !value(name).is_empty()),
        parts: units("ConsistsOf"),
        dependencies: [units("Wants"), units("Requires")].concat(),
        triggers: units("Triggers"),
        started_ms: if started_ms == 0 { 0 } else { boot_ms.saturating_add(started_ms) },
        active_ms: (time_ms("ActiveEnterTimestampMonotonic"), time_ms("ActiveExitTimestampMonotonic")),
        kind,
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

#[cfg(test)]
mod tests {
    use super::*;

    fn status(unit: &str, properties: &str) -> Status {
        parse(&unit.parse().unwrap(), &properties.replace("; ", "\n"), 1000).unwrap()
    }

    #[test]
    fn only_a_successful_exit_after_ten_seconds_is_no_crash() {
        for (result, exit_us, has_crashed) in
            [("success", 15_000_000, false), ("success", 14_999_000, true), ("exit-code", 60_000_000, true)]
        {
            let times = format!("ActiveEnterTimestampMonotonic=5000000; ActiveExitTimestampMonotonic={exit_us}");
            let state = format!("ActiveState=activating; SubState=auto-restart; Result={result}; {times}");
            assert_eq!(status("jobs", &state).has_crashed(), has_crashed, "{state}");
        }
    }

    #[test]
    fn end_by_the_runtime_limit_is_no_crash_but_any_other_timeout_is() {
        for (limit, has_crashed) in [("15s", false), ("16s", true), ("infinity", true)] {
            let times = "ActiveEnterTimestampMonotonic=5000000; ActiveExitTimestampMonotonic=20000400";
            let state = format!(
                "ActiveState=activating; SubState=auto-restart; Result=timeout; RuntimeMaxUSec={limit}; {times}"
            );
            assert_eq!(status("jobs", &state).has_crashed(), has_crashed, "{state}");
        }
    }

    #[test]
    fn stop_timeout_applies_to_each_command_and_to_the_process() {
        for (commands, seconds) in
            [("ExecStop=", 12), ("ExecStop={ a }", 24), ("ExecStop={ a }; ExecStop={ b }; ExecStopPost={ c }", 48)]
        {
            let status = status("jobs", &format!("ActiveState=active; TimeoutStopUSec=12s; {commands}"));
            assert_eq!(status.stop_timeout, Some(Duration::from_secs(seconds)), "{commands}");
        }
    }

    #[test]
    fn only_a_running_service_has_a_process() {
        for (unit, properties, has_process) in [
            ("a", "Type=simple; SubState=running", true),
            ("a", "Type=forking; SubState=exited", false),
            ("a", "Type=oneshot; SubState=start", false),
            ("a.target", "SubState=active", false),
            ("a.socket", "SubState=running", false),
        ] {
            assert_eq!(status(unit, &format!("ActiveState=active; {properties}")).has_process, has_process, "{unit}");
        }
    }

    #[test]
    fn lists_have_quoted_names_and_other_kinds_of_units() {
        let parts = status("a.target", r#"ActiveState=active; ConsistsOf=a.service "b@c\\x2dd.service" e.scope"#).parts;
        assert_eq!(parts.iter().map(Unit::as_str).collect::<Vec<_>>(), ["a.service", r"b@c\x2dd.service"]);
    }

    proptest::proptest! {
        #[test]
        fn any_value_is_read(value in "\\PC{0,40}|[0-9]{1,20}") {
            let names = PROPERTIES.trim_start_matches("--property=").split(',');
            let text = names.map(|name| format!("{name}={value}")).collect::<Vec<_>>().join("\n");
            let status = parse(&"a".parse().unwrap(), &text, u64::MAX / 2).unwrap();
            assert!(!status.had_long_run_by(&status));
        }
    }
}
