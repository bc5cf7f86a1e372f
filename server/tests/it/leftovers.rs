//! The suite cleans up after a test that cannot do so itself.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::{env, fs};

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use rustix::process::{Signal, getpid, kill_process};

const CHILD_VAR: &str = "TEST_DIES";

async fn start_a_daemon_and_die() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let daemon = format!("setsid sleep 600 >/dev/null 2>&1 & echo $! >{}", env::temp_dir().join("pid").display());
    let deployment = Deployment::new("alice/app", workspace.path("live")).shell("reload", &daemon);
    let _machine = fleet.new_machine("web").deploy(&deployment).start().await;
    workspace.write("app", "one");
    workspace.run("push app --wait 1m");

    assert!(is_running(&fs::read_to_string(env::temp_dir().join("pid")).unwrap()));
    kill_process(getpid(), Signal::KILL).unwrap();
}

fn is_running(pid: &str) -> bool {
    // A zombie has no command line.
    fs::read(format!("/proc/{}/cmdline", pid.trim())).is_ok_and(|line| !line.is_empty())
}

#[tokio::test]
async fn daemon_of_a_deployment_ends_with_a_killed_test() {
    if env::var_os(CHILD_VAR).is_some() {
        return start_a_daemon_and_die().await;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut child = Command::new(env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]).env(CHILD_VAR, "1").env("TMPDIR", dir.path());
    let output = child.output().unwrap();
    assert_eq!(output.status.signal(), Some(Signal::KILL.as_raw()), "{output:?}");

    let pid = fs::read_to_string(dir.path().join("pid")).unwrap();
    eventually("the daemon has ended", async || !is_running(&pid)).await;
}
