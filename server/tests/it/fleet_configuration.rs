//! Deployments that change while the peer runs, on peers that are separate processes in a cluster.

use grapevine_control::wire::machine::MachineOut;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::hooks::{Hooks, RUNNING_PEER};
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;

mod check;
mod dry_run;
pub(crate) mod published;
mod reload;
mod replaced;

/// A user who publishes `alice/fleet` and the applications. All machines share a file system, so each has a `host`
/// label and its own tables.
struct Operator {
    workspace: Workspace,
    hooks: Hooks,
}

impl Operator {
    fn new(fleet: &Fleet) -> Self {
        let workspace = Workspace::new(fleet);
        let hooks = Hooks::install(&workspace);
        Self { workspace, hooks }
    }

    async fn machine(fleet: &Fleet, name: &str, flags: &[&str]) -> Node {
        let machine = fleet.new_machine(name).labels(&format!("host={name}"));
        machine.flags(&["--config-from", "alice/fleet"]).flags(flags).start().await
    }

    /// Returns a table that deploys `alice/APP` at `MACHINE/APP` in the workspace. `health` is a step of the hook.
    fn table(&self, machine: &str, app: &str, health: &str) -> String {
        Deployment::new(&format!("alice/{app}"), self.workspace.path(machine).join(app))
            .with("timeout", SHORT_TIMEOUT)
            .with("reload", self.hooks.command("reload", RUNNING_PEER))
            .with("health", self.hooks.command(health, RUNNING_PEER))
            .table()
    }

    /// Writes `APP.toml` of the fleet configuration.
    fn define(&self, app: &str, machines: &[&str], health: &str, keys: &str) {
        let table = |name: &&str| format!("{}labels = 'host={name}'\n{keys}\n", self.table(name, app, health));
        self.workspace.write(&format!("fleet/{app}.toml"), machines.iter().map(table).collect::<String>());
    }

    #[track_caller]
    fn push_configuration(&self, status: i32) -> String {
        self.workspace.expect(status, "push fleet --wait 1m").stdout
    }

    #[track_caller]
    fn push(&self, app: &str, page: &str, flags: &str, status: i32) -> Outcome {
        self.workspace.write(&format!("{app}/page"), page);
        self.workspace.expect(status, &format!("push {app}{flags}"))
    }

    async fn wait_for_page(&self, path: &str, page: &str) {
        eventually(&format!("{path} has {page}"), async || self.workspace.read(&format!("{path}/page")) == page).await;
    }

    fn take_reloads(&self) -> Vec<String> {
        self.hooks.take_runs().iter().map(|run| format!("{} {} {}", run.machine, run.name, run.page)).collect()
    }

    /// Returns the name and the source of each deployment that the server lists for a machine.
    fn deployments(&self, machine: &str) -> Vec<String> {
        let all: Vec<MachineOut> = self.workspace.json("machines");
        let listed = all.into_iter().filter(|it| it.name == machine).flat_map(|it| it.deployments);
        listed.map(|it| format!("{} ({})", it.name, it.defined_in)).collect()
    }

    async fn wait_for_output(&self, args: &str, text: &str) {
        let has_text = async || Outcome::from(self.workspace.command(args).output().unwrap()).stdout.contains(text);
        eventually(&format!("`{args}` prints {text:?}"), has_text).await;
    }
}
