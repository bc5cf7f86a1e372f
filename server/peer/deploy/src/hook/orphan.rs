//! Finds a command that outlived a killed peer, so that the next command does not run beside it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use grapevine_base::clock;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::{Instant, sleep};
use tracing::info;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A file that names a running command. Deleted on drop.
pub(super) struct Marker<'a>(&'a Path);

impl<'a> Marker<'a> {
    /// After a restart, the command may run for the rest of `grace`. Writes at once, because the peer may be killed
    /// at any time.
    pub(super) fn create(path: &'a Path, pid: Pid, grace: Duration) -> Self {
        let deadline_ms = clock::now_ms().saturating_add(u64::try_from(grace.as_millis()).unwrap_or(u64::MAX));
        if let Some(identity) = identity(pid) {
            // A full disk must not prevent a reload.
            drop(fs::write(path, format!("{} {deadline_ms} {identity}", pid.as_raw_nonzero())));
        }
        Self(path)
    }
}

impl Drop for Marker<'_> {
    fn drop(&mut self) {
        // A leftover is harmless, because it names a process that has ended.
        drop(fs::remove_file(self.0));
    }
}

/// Waits for the command that `marker` names, if it is still running, and kills it at its deadline or after `limit`.
pub(crate) async fn finish(marker: &Path, limit: Duration) {
    let Ok(text) = tokio::fs::read_to_string(marker).await else { return };
    let Some((pid, deadline_ms, recorded)) = parse(&text) else { return };
    let is_running = || identity(pid).as_deref() == Some(recorded);
    let deadline = Instant::now() + limit.min(Duration::from_millis(deadline_ms.saturating_sub(clock::now_ms())));
    if is_running() {
        info!("[Deploy] waiting for process {}, a command from before the restart", pid.as_raw_nonzero());
    }
    while is_running() {
        // A process that cannot be killed must not block deployments for ever.
        if Instant::now() >= deadline && kill_process_group(pid, Signal::KILL).is_err() {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    drop(Marker(marker));
}

fn parse(text: &str) -> Option<(Pid, u64, &str)> {
    let mut fields = text.splitn(3, ' ');
    let pid = Pid::from_raw(fields.next()?.parse().ok().filter(|pid| *pid > 1)?)?;
    Some((pid, fields.next()?.parse().ok()?, fields.next()?))
}

/// Distinguishes a running process from any other that has had its ID: its start time, and the boot's ID.
fn identity(pid: Pid) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // The fields after the command's name, which may contain anything, begin with the third.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| !["Z", "X"].contains(state))?;
    let started = fields.nth(18)?;
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    Some(format!("{started} {}", boot.trim()))
}
