//! Runs a user's hook without a shell, passing the file's details in environment variables.

use std::ffi::OsString;
use std::future::pending;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::os;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use shared::ids::{ContentHash, FileId, Version};
use shared::wire::update::FileUpdate;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::hook::failure::HookFailure;
use crate::hook::orphan::Marker;
use crate::hook::output_tail::OutputTail;

pub mod environment;
pub mod executable;
pub(crate) mod failure;
pub(crate) mod orphan;
mod output_tail;

/// Exit status of `env` when it cannot find a script's interpreter.
const NOT_FOUND_STATUS: i32 = 127;
/// Time for a killed process to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// A program to run for each exported version.
#[derive(Debug, Clone)]
pub struct Hook {
    pub path: PathBuf,
    /// Time after which the hook is killed.
    pub limit: Duration,
}

#[derive(Debug, Clone)]
pub(crate) struct HookArgs {
    pub(crate) file: FileId,
    pub(crate) version: Version,
    /// The file name as uploaded. Untrusted input.
    pub(crate) name: String,
    /// Path of the file's content on disk.
    pub(crate) path: PathBuf,
    pub(crate) content: ContentHash,
}

/// A command of a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Check,
    Drain,
    Reload,
    Health,
    Undrain,
    Ready,
    Stop,
}

impl Step {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Check => "check",
            Self::Drain => "drain",
            Self::Undrain => "undrain",
            Self::Reload => "reload",
            Self::Health => "health",
            Self::Ready => "ready",
            Self::Stop => "stop",
        }
    }

    /// Returns whether it only observes the service, and runs repeatedly.
    fn is_probe(self) -> bool {
        matches!(self, Self::Health | Self::Ready)
    }

    /// Returns what messages call a deployment's command, or an export hook.
    fn noun(step: Option<Self>) -> &'static str {
        match step {
            Some(Self::Health) => "health check",
            Some(Self::Ready) => "readiness check",
            Some(step) => step.name(),
            None => "hook",
        }
    }
}

impl HookArgs {
    fn variables(&self) -> [(&'static str, OsString); 5] {
        [
            ("GRAPEVINE_FILE", self.file.as_str().into()),
            ("GRAPEVINE_VERSION", self.version.to_string().into()),
            ("GRAPEVINE_NAME", self.name.clone().into()),
            ("GRAPEVINE_PATH", self.path.clone().into()),
            ("GRAPEVINE_HASH", self.content.to_string().into()),
        ]
    }

    pub(crate) fn new(update: &FileUpdate, content: ContentHash, path: PathBuf) -> Self {
        // Arguments cannot contain NUL.
        let name = update.name.replace('\0', "\u{FFFD}");
        let path = std::path::absolute(&path).unwrap_or(path);
        Self { file: update.file.clone(), version: update.version, name, path, content }
    }
}

/// Kills the hook's process group on drop, unless the hook has exited.
struct ProcessGroupGuard(Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            // The process may already have exited.
            let _ended = kill_process_group(leader, Signal::KILL);
        }
    }
}

impl Hook {
    /// Runs an export hook, which also receives the details as arguments.
    pub(crate) async fn run(&self, details: &HookArgs) -> Result<(), String> {
        let mut command = Command::new(&self.path);
        command.args(details.variables().map(|(_, value)| value));
        let result = async { self.supervise(None, self.spawn(None, command, details).await?, pending::<()>()).await };
        let describe = |failure: HookFailure| {
            std::iter::once(failure.reason.as_str()).chain(failure.output()).collect::<Vec<_>>().join("\n")
        };
        result.await.map_err(describe)
    }

    /// Runs a deployment's command in the working directory `dir`, and kills it if `cancel` completes. While it runs,
    /// the file `marker` names it for [`orphan::finish`].
    pub(crate) async fn run_step(
        &self,
        step: Step,
        dir: &Path,
        args: &[String],
        marker: &Path,
        details: &HookArgs,
        cancel: impl Future,
    ) -> Result<(), HookFailure> {
        let mut command = Command::new(&self.path);
        command.args(args).current_dir(dir).env("PWD", dir);
        let child = self.spawn(Some(step), command, details).await?;
        // An interrupted check has no use, whereas killing a reload may leave the service stopped.
        let grace = if step == Step::Reload { self.limit } else { Duration::ZERO };
        let _marker = if step.is_probe() { None } else { pid(&child).map(|pid| Marker::create(marker, pid, grace)) };
        self.supervise(Some(step), child, cancel).await
    }

    async fn spawn(&self, step: Option<Step>, mut command: Command, details: &HookArgs) -> Result<Child, HookFailure> {
        for name in environment::withheld() {
            command.env_remove(name);
        }
        command.envs(details.variables()).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let error = match spawn_with_huge_pages(&mut command) {
            Ok(child) => return Ok(child),
            Err(error) => error,
        };
        let cause = self.diagnose().await.unwrap_or_else(|| match error.kind() {
            ErrorKind::NotFound => "its interpreter or dynamic loader is missing".to_owned(),
            _ => error.to_string(),
        });
        Err(format!("failed to start the {} {}: {cause}", Step::noun(step), self.path.display()).into())
    }

    async fn supervise(&self, step: Option<Step>, mut child: Child, cancel: impl Future) -> Result<(), HookFailure> {
        let noun = Step::noun(step);
        let group = ProcessGroupGuard(pid(&child));
        let (mut stdout, mut stderr) =
            capture(&mut child).map_err(|error| format!("failed to capture the {noun}'s output: {error}"))?;
        if step.is_some_and(Step::is_probe) {
            // It runs often, and may print a whole response.
            stdout.mute();
            stderr.mute();
        }
        // Without a guard, the reload still works unless the peer is killed.
        let guards = (step == Some(Step::Reload)).then(|| [stdout.guard(), stderr.guard()]);
        let ended = stdout.copy_until(stderr.copy_until(self.wait(&mut child, group, cancel))).await;
        for mut guard in guards.into_iter().flatten().flatten() {
            // Closing its input first would make it read the pipe.
            drop(guard.start_kill());
        }
        let stdout = stdout.finish();
        let stderr = stderr.finish();
        let reason = match ended {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) if status.code() == Some(NOT_FOUND_STATUS) => {
                let cause = self.diagnose().await.map(|cause| format!(": {cause}"));
                format!("failed with {status}{}", cause.unwrap_or_default())
            }
            Ok(status) => format!("failed with {status}"),
            Err(reason) => reason,
        };
        Err(HookFailure { reason: format!("the {noun} {reason} ({})", self.path.display()), stdout, stderr })
    }

    /// Waits until the process has ended, and leaves its group alone unless it must be killed.
    async fn wait(
        &self,
        child: &mut Child,
        mut group: ProcessGroupGuard,
        cancel: impl Future,
    ) -> Result<ExitStatus, String> {
        let reason = tokio::select! {
            // After the peer was suspended, the timeout of a command that has long succeeded is due too.
            biased;
            status = child.wait() => {
                group.0 = None;
                return status.map_err(|error| format!("could not be awaited: {error}"));
            }
            () = sleep(self.limit) => format!("timed out and was killed after {:?}", self.limit),
            _ = cancel => "was cancelled".to_owned(),
        };
        drop(group);
        // A process of another user, as under `sudo`, may survive the signal.
        drop(tokio::time::timeout(KILL_TIMEOUT, child.wait()).await);
        Err(reason)
    }

    /// Repeats the startup check, because the program may have changed since.
    async fn diagnose(&self) -> Option<String> {
        let path = self.path.clone();
        spawn_blocking(move || executable::check(&path)).await.ok()?.err().map(|cause| cause.to_string())
    }
}

/// The allocator disables transparent huge pages for this process. A command would inherit that, and pass it on to its
/// service.
fn spawn_with_huge_pages(command: &mut Command) -> io::Result<Child> {
    static SPAWNING: Mutex<()> = Mutex::new(());
    let _lock = SPAWNING.lock();
    let was_disabled = os::are_huge_pages_disabled() == Ok(true) && os::disable_huge_pages(false).is_ok();
    let child = command.spawn();
    if was_disabled {
        // The same call has just worked.
        let _disabled = os::disable_huge_pages(true);
    }
    child
}

fn pid(child: &Child) -> Option<Pid> {
    Pid::from_raw(i32::try_from(child.id()?).ok()?)
}

/// Returns the tails of the standard output and error.
fn capture(child: &mut Child) -> io::Result<(OutputTail, OutputTail)> {
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).ok_or(ErrorKind::BrokenPipe)?;
    Ok((
        OutputTail::new(stdout.into_owned_fd()?, io::stdout())?,
        OutputTail::new(stderr.into_owned_fd()?, io::stderr())?,
    ))
}

#[cfg(test)]
mod tests {
    use grapevine_control::output::message_without_output;

    use super::Step::{Check, Drain, Health, Ready, Reload, Stop, Undrain};

    #[test]
    fn server_finds_the_output_of_each_step() {
        for step in [Check, Drain, Reload, Health, Undrain, Ready, Stop] {
            let shown = message_without_output(&format!("{}: PASSWORD=x", step.name()));
            assert!(!shown.contains("PASSWORD"), "{shown}");
        }
    }
}
