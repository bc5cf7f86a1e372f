//! Software that was not written for Grapevine. `make test-package` runs real applications under a real systemd.

use std::path::PathBuf;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::wait::Polling;

mod drain_rules;
mod file_times;
mod old_processes;
mod port_drain;
pub(crate) mod shop;
mod units;
mod url_checks;

/// Returns standard output followed by standard error.
fn printed(outcome: Outcome) -> String {
    outcome.stdout + outcome.stderr.as_str()
}

/// Publishes the directory `code` with a new page, waits for the result and returns what the client printed.
#[track_caller]
fn push(workspace: &Workspace, page: &str, status: i32) -> String {
    workspace.write("code/page", page);
    printed(workspace.expect(status, "push code --wait 1m"))
}

/// Runs a client command, whatever its exit status, and returns what it printed.
fn output(workspace: &Workspace, args: &str) -> String {
    printed(workspace.command(args).output().unwrap().into())
}

/// Repeats a client command until it prints `text`, and returns that output.
pub(crate) async fn wait_for_output(workspace: &Workspace, args: &str, text: &str) -> String {
    let polling = Polling::start();
    loop {
        let found = output(workspace, args);
        if found.contains(text) {
            return found;
        }
        assert!(polling.has_time(), "`{args}` did not print {text:?}:\n{found}");
        polling.pause().await;
    }
}

fn live_release(workspace: &Workspace) -> PathBuf {
    workspace.path("live").canonicalize().unwrap()
}
