//! Runs the user's export hook without a shell, passing the file's details as arguments and environment variables.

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

use crate::export::stderr_tail::StderrTail;

pub mod executable;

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
pub(super) struct HookArgs {
    pub(super) file: FileId,
    pub(super) version: Version,
    /// The file name as uploaded. Untrusted input.
    pub(super) name: String,
    /// Path of the file's content on disk.
    pub(super) path: PathBuf,
    pub(super) content: ContentHash,
}

impl HookArgs {
    pub(super) fn new(update: &FileUpdate, content: ContentHash, path: PathBuf) -> Self {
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
    pub(super) async fn run(&self, args: &HookArgs) -> Result<(), String> {
        let HookArgs { file, version, name, path, content } = args;
        let (version, content) = (version.0.to_string(), content.to_string());
        let variables: [(&str, &Path); 5] = [
            ("GRAPEVINE_FILE", Path::new(file.as_str())),
            ("GRAPEVINE_VERSION", Path::new(&version)),
            ("GRAPEVINE_NAME", Path::new(name)),
            ("GRAPEVINE_PATH", path),
            ("GRAPEVINE_HASH", Path::new(&content)),
        ];
        let mut command = Command::new(&self.path);
        command.args(variables.iter().map(|(_, value)| value)).envs(variables).stdin(Stdio::null()).process_group(0);
        command.stderr(Stdio::piped());
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => {
                let cause = self.diagnose().await.unwrap_or_else(|| match error.kind() {
                    ErrorKind::NotFound => "its interpreter or dynamic loader is missing".to_owned(),
                    _ => error.to_string(),
                });
                return Err(format!("failed to start the hook {}: {cause}", self.path.display()));
            }
        };
        let mut group = ProcessGroupGuard(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)));
        let mut stderr = StderrTail::new(child.stderr.take().ok_or("failed to capture the hook's standard error")?);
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
        Err(format!("{reason} ({})\n{output}", self.path.display()).trim_end().to_owned())
    }

    /// Repeats the startup check, because the program may have changed since.
    async fn diagnose(&self) -> Option<String> {
        let path = self.path.clone();
        spawn_blocking(move || executable::check(&path)).await.ok()?.err().map(|cause| cause.to_string())
    }
}
