//! Deployments that change while the peer runs, on peers that are separate processes in a cluster.

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::write_script;
use grapevine_testbed::wait::eventually;
use shared::wire::deploy_status::MachineDetailsOut;
use shared::wire::fleet::MachineState;

mod check;
pub(crate) mod published;
mod reload;
mod replaced;

/// Finds the machine's name in the peer's arguments. `reload` logs it with the release's `page`, `health` fails for a
/// page that begins with `bad`, and any other step fails.
const COMMAND: &str = r#"#!/bin/sh
machine=$(tr '\0' '\n' </proc/$PPID/cmdline | grep -A 1 -x -e --machine-name | tail -n 1)
case $1 in
    reload) echo "$machine $GRAPEVINE_NAME $(cat page)" >>"$(dirname "$0")/reloads" ;;
    health) ! grep -q ^bad page ;;
    *) echo "unknown step $1" >&2; exit 1 ;;
esac
"#;

/// A user who publishes `alice/fleet` and the applications. All machines share a file system, so each has a `host`
/// label and its own tables.
struct Operator {
    workspace: Workspace,
}

impl Operator {
    fn new(fleet: &Fleet) -> Self {
        let workspace = Workspace::new(fleet);
        write_script(workspace.path("command"), COMMAND);
        Self { workspace }
    }

    async fn machine(fleet: &Fleet, name: &str, flags: &[&str]) -> Node {
        let flags = [&["--config-from", "alice/fleet"], flags].concat();
        let node = Node::peer(fleet.enrol(&["--label", &format!("host={name}")]), name, &flags);
        fleet.wait_for_machine(name, MachineState::Online).await;
        node
    }

    /// Returns a table that deploys `alice/APP` at `MACHINE/APP` in the workspace. `health` is a step of the command.
    fn table(&self, machine: &str, app: &str, health: &str) -> String {
        let root = self.workspace.path("").display().to_string();
        format!(
            "[[peer.deploy]]\nname = 'alice/{app}'\npath = '{root}{machine}/{app}'\ntimeout = '2s'\n\
             reload = ['{root}command', 'reload']\nhealth = ['{root}command', '{health}']\n"
        )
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
        let reloads = self.workspace.read("reloads").lines().map(str::to_owned).collect();
        self.workspace.write("reloads", "");
        reloads
    }

    /// Returns the name and the source of each deployment that the server lists for a machine.
    fn deployments(&self, machine: &str) -> Vec<String> {
        let all: Vec<MachineDetailsOut> = self.workspace.json("machines");
        let listed = all.into_iter().filter(|it| it.machine.name == machine).flat_map(|it| it.deployments);
        listed.map(|it| format!("{} ({})", it.name, it.defined_in)).collect()
    }

    async fn wait_for_output(&self, args: &str, text: &str) {
        let has_text = async || Outcome::from(self.workspace.command(args).output().unwrap()).stdout.contains(text);
        eventually(&format!("`{args}` prints {text:?}"), has_text).await;
    }
}
