//! The prerequisites of tests: other programs, root, namespaces and devices.
//!
//! A test that lacks one fails, so it can never pass without running. Outside CI, `make test` counts that failure as a
//! skipped test; see `scripts/test-run.sh`.

use std::path::{Path, PathBuf};
use std::{env, fs};

use rustix::process::geteuid;

/// Ends the test. `what` completes the sentence "this test needs …".
pub fn missing(what: &str) -> ! {
    if let Some(record) = env::var_os("TEST_MISSING") {
        fs::write(record, what).unwrap();
    }
    panic!("this test needs {what}; see \"Run the tests\" in docs/reference/installation.md");
}

pub fn require_root() {
    if !geteuid().is_root() {
        missing("root");
    }
}

/// Requires programs that a script or Grapevine will look up in `PATH`.
pub fn require(programs: &[&str]) {
    for name in programs {
        if !search_path().iter().any(|dir| dir.join(name).is_file()) {
            missing_program(name);
        }
    }
}

/// Returns the path of a program that the test requires.
pub fn program(name: &str) -> String {
    find_programs(name).next().unwrap_or_else(|| missing_program(name))
}

fn missing_program(name: &str) -> ! {
    match name {
        "epmd" | "rabbitmq-server" => missing("RabbitMQ"),
        "initdb" => missing("PostgreSQL"),
        "weed" => missing("SeaweedFS, whose program is weed"),
        _ => missing(&format!("{name} in PATH")),
    }
}

/// Returns every program of this name in the directories that `scripts/prerequisites.sh` searches.
pub fn find_programs(name: &str) -> impl Iterator<Item = String> {
    let data_home = env::var_os("XDG_DATA_HOME").map(PathBuf::from);
    let data_home = data_home.or_else(|| Some(env::home_dir()?.join(".local/share"))).unwrap_or_default();
    // Resolved, because servers run as `nobody`, who cannot follow a link in root's home directory.
    let tools = ["unpacked/bin", "seaweedfs/bin"].map(|dir| data_home.join("grapevine-tools").join(dir).canonicalize());
    let mut dirs: Vec<PathBuf> = tools.into_iter().flatten().collect();

    // Before `PATH`, whose wrappers for these servers change the user or need a system-wide cluster.
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    dirs.extend(versions.map(|version| version.path().join("bin")).filter(|dir| dir.join(name).exists()).max());
    dirs.push("/usr/lib/rabbitmq/bin".into());
    dirs.extend(search_path());
    dirs.extend(["/usr/sbin", "/sbin"].map(PathBuf::from));

    dirs.into_iter().map(move |dir| dir.join(name)).filter(|path| path.is_file()).map(|path| path.display().to_string())
}

/// Returns whether a program is a snap, or one of Ubuntu's scripts that start a snap.
pub fn is_snap(program: &Path) -> bool {
    const MAX_SCRIPT_BYTES: u64 = 64 << 10;
    let is_small = program.metadata().is_ok_and(|found| found.len() < MAX_SCRIPT_BYTES);
    let starts_snap = is_small && fs::read_to_string(program).is_ok_and(|script| script.contains("/snap/bin/"));
    starts_snap || program.canonicalize().is_ok_and(|target| target.ends_with("snap"))
}

fn search_path() -> Vec<PathBuf> {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect()
}
