//! Deployments on peers that are separate processes in a cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use shared::wire::fleet::MachineState;

mod bad_input;
mod crashes;
mod lifecycle;
pub(crate) mod live_versions;
mod once;
mod python_service;
mod service_data;
mod shared_data;

/// Logs `STEP RELEASE LIVE`, with the text of `page` in the release and at the live path. Then fails if the release has
/// a file `fail-STEP`, or waits while the workspace has a file `hold-STEP`. A reload also fails while the workspace has a
/// file `outage` or `reject-PAGE`.
const HOOK: &str = r#"#!/bin/sh
root=$(dirname "$0")
echo "$1 $(cat page) $(cat "$root/srv/live/page" 2>/dev/null || echo -)" >>"$root/hooks.log"
if [ -e "fail-$1" ]; then echo "$1 does not like $GRAPEVINE_NAME v$GRAPEVINE_VERSION" >&2; exit 1; fi
if [ "$1" = reload ] && [ -e "$root/outage" ]; then echo "the database is down" >&2; exit 1; fi
if [ "$1" = reload ] && [ -e "$root/reject-$(cat page)" ]; then exit 1; fi
while [ -e "$root/hold-$1" ]; do sleep 0.05; done
"#;

/// A server, and the peer `web`, which deploys `alice/site` at `srv/live` in the workspace.
struct Site {
    web: Node,
    fleet: Fleet,
    workspace: Workspace,
}

impl Site {
    /// `keys` are added to the deployment's table.
    async fn start(keys: &str, flags: &[&str]) -> Self {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        workspace.write("hook", HOOK);
        let [hook, live, config] =
            ["hook", "srv/live", "web.toml"].map(|name| workspace.path(name).display().to_string());
        fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
        let hooks = format!("check = ['{hook}', 'check']\nreload = ['{hook}', 'reload']");
        workspace.write("web.toml", format!("[[peer.deploy]]\nname = 'alice/site'\npath = '{live}'\n{hooks}\n{keys}"));
        let web = fleet.peer("web", &[&["--config", &config], flags].concat());
        fleet.wait_for_machine("web", MachineState::Online).await;
        Self { web, fleet, workspace }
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

    /// Returns the hook runs since the previous call.
    fn take_hook_runs(&self) -> Vec<String> {
        let runs = self.workspace.read("hooks.log").lines().map(str::to_owned).collect();
        self.workspace.write("hooks.log", "");
        runs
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
