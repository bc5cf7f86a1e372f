//! A process that stays in its release after a reload, as gunicorn does after SIGHUP.

use std::fs;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::process::{Child, Command};

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::eventually;

use crate::applications::{live_release, printed, push};
use crate::support::disk::small_disk;

const WARNING: &str = "(sleep) still runs in v1";

/// Makes the page `one` live, with a `reload` that restarts nothing.
async fn start_machine(fleet: &Fleet, workspace: &Workspace) -> Node {
    let deployment = Deployment::new("alice/code", workspace.path("live"));
    let deployment = deployment.with("reload", ["true"]);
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

/// A process that has a listening socket, and works in the release that was live at its start.
struct Listener(Child);

impl Listener {
    fn start(workspace: &Workspace) -> Self {
        let socket = OwnedFd::from(TcpListener::bind("127.0.0.1:0").unwrap());
        Self(Command::new("sleep").arg("600").current_dir(workspace.path("live")).stdin(socket).spawn().unwrap())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trial_fails_while_only_the_old_process_listens_but_a_rollback_does_not() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let deployment = Deployment::new("alice/code", workspace.path("live")).with("reload", ["true"]);
    let _machine = fleet.new_machine("web-1").deploy(&deployment.with("timeout", SHORT_TIMEOUT)).start().await;
    push(&workspace, "one", 0);
    push(&workspace, "two", 0);

    let _process = Listener::start(&workspace);
    let report = push(&workspace, "three", 1);
    assert!(report.contains("(sleep) still listens in v2") && report.contains("reloads-in-place"), "{report}");

    workspace.run("rollback code --to 1 --wait 1m");
    assert_eq!(workspace.read("live/page"), "one");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn program_that_reloads_in_place_may_listen_in_an_old_release() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let deployment = Deployment::new("alice/code", workspace.path("live")).with("reload", ["true"]);
        let _machine = fleet.new_machine("web-1").deploy(&deployment.with("reloads-in-place", true)).start().await;
        push(&workspace, "one", 0);

        let _process = Listener::start(&workspace);
        assert!(!push(&workspace, "two", 0).contains("(sleep)"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn release_is_kept_while_a_container_has_mounted_it() {
        let Some(app) = small_disk(1) else { return };
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let _machine = start_machine(&fleet, &workspace).await;

        let started = workspace.path("started");
        let script = r#"mount --bind "$0" "$1" && touch "$2" && exec sleep 600"#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).args([&workspace.path("live"), &app, &started]);
        let container = Process::start_via(command, &[]);
        eventually("the container has started", async || started.exists()).await;
        assert_release_is_kept_until_exit(&workspace, container).await;
    }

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
