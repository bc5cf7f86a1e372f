//! Deployments on peers that are separate processes in a cluster.

use std::fs;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::hooks::{Hooks, Run};
use grapevine_testbed::node::Node;

mod bad_input;
mod crashes;
mod deletion;
mod groups;
mod lifecycle;
pub(crate) mod live_versions;
mod once;
mod python_service;
mod service_data;
mod shared_data;
mod small_disks;
mod written_files;

/// The key for a test of how a machine deploys a version. With a policy, a push would be a candidate first.
pub(crate) const UNSTAGED: &str = "policy = false\n";

/// A server, and the peer `web`, which deploys `alice/site` at `srv/live` in the workspace.
struct Site {
    web: Node,
    fleet: Fleet,
    workspace: Workspace,
    hooks: Hooks,
}

/// Returns `STEP RELEASE LIVE`, with the text of `page` in the release and at the live path.
fn describe(run: &Run) -> String {
    format!("{} {} {}", run.step, run.page, run.live_page)
}

impl Site {
    /// `keys` are added to the deployment's table.
    async fn start(keys: &str, flags: &[&str]) -> Self {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let hooks = Hooks::install(&workspace);
        let deployment = Deployment::new("alice/site", workspace.path("srv/live"));
        workspace.write("web.toml", deployment.hooks(&hooks, "srv", &["check", "reload"]).table() + keys);
        let web = fleet.new_machine("web").config(&workspace.path("web.toml")).flags(flags).start().await;
        Self { web, fleet, workspace, hooks }
    }

    /// Pushes `site` with a new `page`, asserts the exit status of the wait, and returns the report.
    #[track_caller]
    fn push(&self, page: &str, status: i32) -> String {
        self.workspace.write("site/page", page);
        self.workspace.expect(status, "push site --wait 1m").stdout
    }

    fn live_page(&self) -> String {
        self.workspace.read("srv/live/page")
    }

    /// Returns a line for each run since the last [`Self::take_hook_runs`].
    fn hook_log(&self) -> String {
        self.hooks.runs().iter().map(|run| describe(run) + "\n").collect()
    }

    /// Returns the hook runs since the previous call.
    fn take_hook_runs(&self) -> Vec<String> {
        self.hooks.take_runs().iter().map(describe).collect()
    }

    /// Returns the versions that have a release directory, such as `v1`.
    fn releases(&self) -> Vec<String> {
        let entries = fs::read_dir(self.workspace.path("srv/.live.releases")).unwrap();
        let entries = entries.filter(|entry| entry.as_ref().is_ok_and(|entry| entry.path().extension().is_none()));
        let names = entries.filter_map(|entry| Some(entry.ok()?.file_name().to_str()?.split_once('-')?.0.to_owned()));
        let mut versions: Vec<_> = names.collect();
        versions.sort();
        versions
    }
}
