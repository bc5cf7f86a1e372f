//! A process that stays in its release after a reload, as gunicorn does after SIGHUP.

use std::fs;
use std::process::Command;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::eventually;

use crate::applications::{live_release, printed, push};

const WARNING: &str = "(sleep) still runs in v1";

/// Makes the page `one` live, with a `reload` that restarts nothing.
async fn start_machine(fleet: &Fleet, workspace: &Workspace) -> Node {
    let deployment = Deployment::new("alice/code", workspace.path("live"));
    let deployment = deployment.with("reload", ["true"]).with("health", ["true"]);
    let machine = fleet.new_machine("web-1").deploy(&deployment).start().await;
    push(workspace, "one", 0);
    machine
}

fn work_in_live_release(workspace: &Workspace) -> Process {
    let mut command = Command::new("sleep");
    command.current_dir(workspace.path("live"));
    Process::start_via(command, &["600"])
}

async fn assert_release_is_kept_until_exit(workspace: &Workspace, process: Process) {
    let first = live_release(workspace);
    push(workspace, "two", 0);
    let second = live_release(workspace);
    push(workspace, "three", 0);
    push(workspace, "four", 0);
    eventually("the unused release is pruned", async || !second.exists()).await;
    assert_eq!(fs::read(first.join("page")).unwrap(), b"one");

    process.kill();
    let report = push(workspace, "five", 0);
    assert!(!report.contains("still runs"), "{report}");
    eventually("the release of the ended process is pruned", async || !first.exists()).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn release_is_kept_while_it_is_a_working_directory() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _machine = start_machine(&fleet, &workspace).await;
        assert_release_is_kept_until_exit(&workspace, work_in_live_release(&workspace)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn release_is_kept_while_its_executable_runs() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        fs::create_dir_all(workspace.path("code/bin")).unwrap();
        fs::copy(program("sleep"), workspace.path("code/bin/sleep")).unwrap();
        let _machine = start_machine(&fleet, &workspace).await;
        let process = Process::start_via(Command::new(workspace.path("live/bin/sleep")), &["600"]);
        assert_release_is_kept_until_exit(&workspace, process).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn push_and_status_warn_about_a_process_that_outlasts_the_soak() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _machine = start_machine(&fleet, &workspace).await;
        workspace.run("policy code --stages 1 --soak 1s");
        let _process = work_in_live_release(&workspace);
        for report in [push(&workspace, "two", 0), printed(workspace.expect(0, "status code"))] {
            assert!(report.contains(WARNING), "{report}");
        }
    }
}
