//! State that the tests of one run share. nextest runs each test in its own process, so the state is kept in files.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::{env, io, iter, process};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

/// The process whose exit ends the run: nextest if it is an ancestor, and otherwise this process.
static RUNNER: LazyLock<u32> = LazyLock::new(|| {
    let mut ancestors = iter::successors(Some(process::id()), |pid| stat_field(*pid, PARENT)?.parse().ok());
    let is_nextest = |pid: &u32| fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"cargo-nextest\n");
    ancestors.find(is_nextest).unwrap_or_else(process::id)
});

/// Positions in `/proc/PID/stat`, counted from the field after the process name.
const PARENT: usize = 1;
const START_TIME: usize = 19;

fn stat_field(pid: u32, position: usize) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(stat.rsplit_once(") ")?.1.split(' ').nth(position)?.to_owned())
}

/// Returns a name for a running process. It includes the start time, because process IDs are reused.
pub(crate) fn identify(pid: u32) -> String {
    format!("{pid}-{}", stat_field(pid, START_TIME).unwrap())
}

/// Returns the path of a file that is deleted after the run.
pub(crate) fn path(name: &str) -> PathBuf {
    let dir = env::temp_dir().join(format!("grapevine-run-{}", identify(*RUNNER)));
    if fs::create_dir(&dir).is_ok() {
        drop(remove_at_exit(&dir));
    }
    dir.join(name)
}

/// Opens or creates a file without truncating it.
pub(crate) fn open(path: &Path) -> File {
    File::options().read(true).append(true).create(true).open(path).unwrap()
}

/// Replaces the JSON value in a file, which starts as `None`, under an exclusive lock. Returns the new value.
pub(crate) fn update<T: Serialize + DeserializeOwned>(path: &Path, change: impl FnOnce(Option<T>) -> T) -> T {
    let file = open(path);
    file.lock().unwrap();
    let value = change(serde_json::from_str(&io::read_to_string(&file).unwrap()).ok());
    file.set_len(0).unwrap();
    serde_json::to_writer(file, &value).unwrap();
    value
}

/// Returns the value that the first caller in this run computed for `name`. Other callers wait for it.
pub(crate) fn once<T: Serialize + DeserializeOwned>(name: &str, compute: impl FnOnce() -> T) -> T {
    update(&path(name), |known| known.unwrap_or_else(compute))
}

/// Returns a name that is unique in this run, and valid for both a database and a bucket.
pub(crate) fn unique_name() -> String {
    format!("test{}", update(&path("names"), |last| last.unwrap_or(0_u32) + 1))
}

/// Prepares a process that runs the shell command `script` after the run has ended.
pub(crate) fn at_exit(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("tail --pid={} -f /dev/null; {script}", *RUNNER), "sh"]);
    // In its own process group, so that Ctrl+C does not reach it.
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    command
}

/// Keeps a temporary directory until the run ends.
pub(crate) fn keep(dir: TempDir) {
    drop(remove_at_exit(&dir.keep()));
}

/// Starts a process that deletes `dir` after the run, once its servers have had time to stop.
pub(crate) fn remove_at_exit(dir: &Path) -> Child {
    at_exit(r#"sleep 2; rm -rf -- "$1""#).arg(dir).spawn().unwrap()
}
