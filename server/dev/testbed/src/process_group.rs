//! Runs a server under a watchdog that stops it when its handle is dropped or the test process dies.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::test_run;
use crate::wait::wait_until_stopped;

/// Watchdog script: runs its arguments in a new process group and kills the group when standard input closes.
const WATCHDOG: &str = r#"
set -m
"$@" </dev/null >>"$LOG" 2>&1 &
group=$!
echo "$group"
read -r _
kill "-${STOP_SIGNAL:-KILL}" -- "-$group" 2>/dev/null
wait "$group" 2>/dev/null
"#;

/// A process group that is killed on drop or when the test process dies.
#[derive(Debug)]
pub struct ProcessGroup {
    /// `None` if the group outlives this process.
    watchdog: Option<Child>,
    /// Closing this pipe makes the watchdog kill the group.
    lifeline: Option<ChildStdin>,
    group: Pid,
}

impl ProcessGroup {
    /// Starts `command`. `STOP_SIGNAL` in `environment` replaces SIGKILL.
    pub fn spawn(command: &[&str], log: &Path, environment: &[(&str, String)]) -> Self {
        // Its own group keeps Ctrl+C from killing the watchdog before it cleans up.
        Self::watch(Command::new("bash").process_group(0), command, log, environment)
    }

    /// Starts `command` in its own session. Linux usually divides CPU time between sessions before processes, so a server
    /// that computes on one thread is not starved by the many threads of other tests.
    pub(crate) fn spawn_session(command: &[&str], log: &Path, environment: &[(&str, String)]) -> Self {
        Self::watch(Command::new("setsid").arg("bash"), command, log, environment)
    }

    fn watch(bash: &mut Command, command: &[&str], log: &Path, environment: &[(&str, String)]) -> Self {
        let mut watchdog = bash
            .args(["-c", WATCHDOG, "guardian"])
            .args(command)
            .envs(environment.iter().map(|(name, value)| (name, value)))
            .env("LOG", log)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::options().append(true).create(true).open(log).unwrap())
            .spawn()
            .unwrap();
        let mut group = String::new();
        BufReader::new(watchdog.stdout.take().unwrap()).read_line(&mut group).unwrap();
        let group = Pid::from_raw(group.trim().parse().unwrap()).unwrap();
        Self { lifeline: watchdog.stdin.take(), watchdog: Some(watchdog), group }
    }

    /// Lets the group run until the test run ends, and returns its ID.
    pub(crate) fn share(mut self) -> i32 {
        self.watchdog = None;
        drop(test_run::at_exit("").stdout(self.lifeline.take().unwrap()).spawn().unwrap());
        self.group.as_raw_nonzero().get()
    }

    /// Returns a handle to a shared group. Dropping it has no effect.
    pub(crate) fn shared(id: i32) -> Self {
        Self { watchdog: None, lifeline: None, group: Pid::from_raw(id).unwrap() }
    }

    /// Suspends the group with SIGSTOP, and waits until its leader has stopped.
    pub(crate) fn freeze(&self) {
        self.signal(Signal::STOP);
        wait_until_stopped(self.group);
    }

    pub fn signal(&self, signal: Signal) {
        kill_process_group(self.group, signal).unwrap();
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        drop(self.lifeline.take());
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.wait().unwrap();
        }
    }
}
