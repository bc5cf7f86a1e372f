//! One script for all commands of a deployment, which logs its runs and fails on request.

use std::fs;
use std::path::PathBuf;

use crate::client::Workspace;
use crate::process::write_script;

/// In place of a machine's name, makes the script take the `--machine-name` of the peer that runs it.
pub const RUNNING_PEER: &str = "-";

/// The script `hook` in a workspace, for releases that have a one-line file `page`.
///
/// `health` fails for a page that begins with `bad`, and hangs for one that begins with `hang`. `check`, `reload`,
/// `drain` and `undrain` are logged, and fail if the release has a file `fail-STEP`. Any other step fails. Files in the
/// workspace cause further faults:
///
/// | File | Effect |
/// |---|---|
/// | `refuse-STEP` | A logged step fails, with the file's text as its error |
/// | `hold-STEP` | A logged step waits until the file is gone |
/// | `reject-PAGE` | The reload of that page fails |
/// | `restart` | A reload stops the peer that runs it |
/// | `sick-MACHINE` | No page is healthy. The reload of the page `migration` creates this file. |
/// | `broken-MACHINE` | Only the page `good` is healthy |
/// | `migrated` | Only a page that begins with `schema` is healthy |
/// | `hold` | The health check of a page that contains `new` creates `held`, and waits until the file is gone |
/// | `crash-MACHINE` | Such a page passes only the first health check after a reload |
#[derive(Debug)]
pub struct Hooks {
    script: PathBuf,
    log: PathBuf,
}

/// The start of a step other than `health`.
#[derive(Debug)]
pub struct Run {
    pub machine: String,
    pub step: String,
    /// The deployed name, without its owner.
    pub name: String,
    pub page: String,
    /// The page at `MACHINE/live` in the workspace at that time, or `-`.
    pub live_page: String,
}

impl Hooks {
    pub fn install(workspace: &Workspace) -> Self {
        let script = workspace.path("hook");
        write_script(&script, include_str!("hook.sh"));
        Self { script, log: workspace.path("hook.log") }
    }

    /// Returns the program and its arguments.
    pub fn command<'a>(&'a self, step: &'a str, machine: &'a str) -> [&'a str; 3] {
        [self.script.to_str().unwrap(), step, machine]
    }

    /// Returns the runs since the last [`Self::take_runs`], oldest first.
    pub fn runs(&self) -> Vec<Run> {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        // The last line may be incomplete.
        let lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        lines.map(Run::parse).collect()
    }

    /// Like [`Self::runs`], and empties the log.
    pub fn take_runs(&self) -> Vec<Run> {
        let runs = self.runs();
        fs::write(&self.log, "").unwrap();
        runs
    }
}

impl Run {
    fn parse(line: &str) -> Self {
        let fields: Vec<String> = line.split('\t').map(str::to_owned).collect();
        let [machine, step, name, page, live_page] = <[String; 5]>::try_from(fields).unwrap();
        Self { machine, step, name, page, live_page }
    }
}
