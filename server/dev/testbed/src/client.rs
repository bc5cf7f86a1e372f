//! Runs the client commands against a [`Fleet`], in a scratch directory, as the user `alice`.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use serde::de::DeserializeOwned;
use shared::wire::rest::Problem;
use tempfile::TempDir;

use crate::fleet::Fleet;
use crate::leftovers::end_with_test;
use crate::process::binary;
use crate::proxy::PendingInterruption;

#[derive(Debug)]
pub struct Workspace {
    url: String,
    dir: TempDir,
}

#[derive(Debug)]
pub struct Outcome {
    pub status: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl From<Output> for Outcome {
    fn from(output: Output) -> Self {
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Self { status: output.status.code(), stdout, stderr }
    }
}

impl Workspace {
    pub fn new(fleet: &Fleet) -> Self {
        Self { url: fleet.url.clone(), dir: tempfile::tempdir().unwrap() }
    }

    /// Creates a workspace for commands that need no server.
    pub fn offline() -> Self {
        Self { url: String::new(), dir: tempfile::tempdir().unwrap() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a file, creating its parent directories.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    /// Returns a file's text, or an empty string if it cannot be read.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Prepares `grapevine` with the space-separated `args`.
    pub fn command(&self, args: &str) -> Command {
        let mut command = Command::new(binary());
        command.args(args.split(' ')).current_dir(&self.dir).env("GRAPEVINE_URL", &self.url);
        command.env("GRAPEVINE_USER", "alice").env_remove("RUST_LOG");
        end_with_test(&mut command).env("XDG_CACHE_HOME", self.path("cache"));
        for name in ["HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"] {
            command.env_remove(name);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command and asserts its exit status.
    #[track_caller]
    pub fn expect(&self, status: i32, args: &str) -> Outcome {
        let outcome = Outcome::from(self.command(args).output().unwrap());
        assert_eq!(outcome.status, Some(status), "{args}: {outcome:#?}");
        outcome
    }

    /// Runs a command through a proxy, and calls `meanwhile` while the proxy interrupts it.
    pub fn run_interrupted(&self, args: &str, interruption: PendingInterruption, meanwhile: impl FnOnce()) -> Outcome {
        let child = self.command(&format!("{args} --url {}", interruption.url)).spawn().unwrap();
        interruption.meanwhile(meanwhile);
        child.wait_with_output().unwrap().into()
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn run(&self, args: &str) -> String {
        self.expect(0, args).stdout
    }

    #[track_caller]
    pub fn json<T: DeserializeOwned>(&self, args: &str) -> T {
        serde_json::from_str(&self.run(&format!("{args} --json"))).unwrap()
    }

    /// Asserts that a command prints one line that contains `reason`, and exits with status 2.
    #[track_caller]
    pub fn refuses(&self, args: &str, reason: &str) {
        let Outcome { stdout, stderr, .. } = self.expect(2, args);
        assert!(stderr.lines().count() == 1 && stderr.contains(reason), "{args}: {stderr}");
        if args.contains("--json") {
            let problem: Problem = serde_json::from_str(&stdout).unwrap();
            assert!(problem.detail.contains(reason), "{args}: {stdout}");
        } else {
            assert_eq!(stdout, "", "{args}");
        }
    }
}
