//! A minimal init process, used when Grapevine is PID 1 of a container.
//!
//! PID 1 inherits the processes that hooks leave behind, and must reap them. Waiting for any child in the process that
//! runs the hooks would take their exit statuses from Tokio, so the command runs in a child process.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::{env, io};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};

/// Shells report death by a signal as this status plus the signal's number.
const SIGNAL_STATUS_BASE: i32 = 128;

/// Runs this process's command line in a child, forwards signals to it and reaps orphans. Returns its exit status.
///
/// # Errors
/// Fails only before the child has started.
pub fn run() -> io::Result<ExitCode> {
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
        let (mut exited, mut hangup) = (signal(SignalKind::child())?, signal(SignalKind::hangup())?);
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let child = spawn_self()?;
        loop {
            let forwarded = tokio::select! {
                _ = hangup.recv() => Signal::HUP,
                _ = interrupt.recv() => Signal::INT,
                _ = terminate.recv() => Signal::TERM,
                _ = exited.recv() => match reap(child) {
                    Some(status) => return Ok(status),
                    None => continue,
                },
            };
            // The child may already have exited.
            let _sent = kill_process(child, forwarded);
        }
    })
}

fn spawn_self() -> io::Result<Pid> {
    let mut args = env::args_os();
    let name = args.next().unwrap_or_default();
    let program = env::current_exe().unwrap_or_else(|_no_procfs| name.clone().into());
    Ok(Pid::from_child(&Command::new(program).arg0(name).args(args).spawn()?))
}

/// Reaps exited processes. Returns the status of `child` if it is one of them.
fn reap(child: Pid) -> Option<ExitCode> {
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid == child {
            let code = status.exit_status().or(status.terminating_signal().map(|signal| SIGNAL_STATUS_BASE + signal));
            return Some(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from));
        }
    }
    None
}
