//! Runs a user's hook without a shell, passing the file's details in environment variables.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use shared::ids::{ContentHash, FileId, Version};
use shared::wire::update::FileUpdate;
use tokio::process::Command;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::hook::stderr_tail::StderrTail;

pub mod executable;
mod stderr_tail;

/// Exit status of `env` when it cannot find a script's interpreter.
const NOT_FOUND_STATUS: i32 = 127;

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

#[derive(Debug)]
pub(crate) struct HookFailure {
    pub(crate) reason: String,
    /// The end of the hook's standard error.
    pub(crate) output: String,
}

impl From<String> for HookFailure {
    fn from(reason: String) -> Self {
        Self { reason, output: String::new() }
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
        let (file, version, name) = (update.file.clone(), update.version, update.name.replace('\0', "\u{FFFD}"));
        Self { file, version, name, path, content }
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
        let result = self.supervise(command, details).await;
        result.map_err(|HookFailure { reason, output }| format!("{reason}\n{output}").trim_end().to_owned())
    }

    /// Runs a deployment's hook in the working directory `dir`.
    pub(crate) async fn run_in(&self, dir: &Path, args: &[String], details: &HookArgs) -> Result<(), HookFailure> {
        let mut command = Command::new(&self.path);
        command.args(args).current_dir(dir).env("PWD", dir);
        // Otherwise `systemctl` and daemons that the hook starts would report to systemd in this service's name.
        command.env_remove("NOTIFY_SOCKET");
        self.supervise(command, details).await
    }

    async fn supervise(&self, mut command: Command, details: &HookArgs) -> Result<(), HookFailure> {
        command.envs(details.variables()).stdin(Stdio::null()).stderr(Stdio::piped()).process_group(0);
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => {
                let cause = self.diagnose().await.unwrap_or_else(|| match error.kind() {
                    ErrorKind::NotFound => "its interpreter or dynamic loader is missing".to_owned(),
                    _ => error.to_string(),
                });
                return Err(format!("failed to start the hook {}: {cause}", self.path.display()).into());
            }
        };
        let mut group = ProcessGroupGuard(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)));
        let pipe = child.stderr.take().ok_or_else(|| "failed to capture the hook's standard error".to_owned())?;
        let mut stderr = StderrTail::new(pipe);
        let ended = stderr.copy_until(timeout(self.limit, child.wait())).await;
        if ended.is_ok() {
            group.0 = None;
        }
        drop(group);
        let output = stderr.finish();
        let reason = match ended {
            Ok(Ok(status)) if status.success() => return Ok(()),
            Ok(Ok(status)) if status.code() == Some(NOT_FOUND_STATUS) => {
                let cause = self.diagnose().await.map(|cause| format!(": {cause}"));
                format!("the hook failed with {status}{}", cause.unwrap_or_default())
            }
            Ok(Ok(status)) => format!("the hook failed with {status}"),
            Ok(Err(error)) => format!("failed to wait for the hook: {error}"),
            Err(_elapsed) => format!("the hook timed out and was killed after {:?}", self.limit),
        };
        Err(HookFailure { reason: format!("{reason} ({})", self.path.display()), output })
    }

    /// Repeats the startup check, because the program may have changed since.
    async fn diagnose(&self) -> Option<String> {
        let path = self.path.clone();
        spawn_blocking(move || executable::check(&path)).await.ok()?.err().map(|cause| cause.to_string())
    }
}
