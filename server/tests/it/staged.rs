//! Staged rollouts, on peers that are separate processes in a cluster.

use std::process::Child;
use std::time::Duration;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::write_script;
use grapevine_testbed::wait::eventually;
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;
use shared::wire::rollout::{StagesOut, StagesState};

mod agreement;
mod control;
pub(crate) mod faults;
mod guards;
mod health;
mod load_balancer;
pub(crate) mod notifications;
mod retry;
pub(crate) mod schedule;
pub(crate) mod targets;
pub(crate) mod turns;
mod views;

/// Takes a step and a machine. A reload logs the machine and the release's `page`. The health check fails for a page
/// that begins with `bad`, and times out for one that begins with `hang`. Files in the workspace cause other faults:
///
/// - `sick-MACHINE`: every health check fails. The reload of the page `migration` creates this file.
/// - `hold`: the health check of a page that contains `new` creates `held`, and waits.
/// - `crash-MACHINE`: such a page passes only the first health check after a reload.
/// - `migrated`: only a page that begins with `schema` is healthy.
/// - `broken-MACHINE`: only the page `good` is healthy.
/// - `refuse-drain` and `slow-drain`: `drain`, which is logged like `undrain`, fails or hangs.
/// - `refuse-reload`: every reload fails.
/// - `restart`: a reload stops the peer that runs it.
const COMMAND: &str = r#"#!/bin/sh
root=$(dirname "$0")
if [ "$1" = reload ]; then
    echo "$2 $(cat page)" >>"$root/reloads"
    rm -rf "$root/passed-$2"
    if [ -e "$root/refuse-reload" ]; then exit 1; fi
    if grep -q ^migration page; then touch "$root/sick-$2"; fi
    if [ -e "$root/restart" ] && grep -qx grapevine /proc/$PPID/comm; then kill $PPID; fi
    exit
fi
if [ "$1" != health ]; then
    echo "$2 $1 $(cat page)" >>"$root/reloads"
    if [ "$1" = drain ] && [ -e "$root/refuse-drain" ]; then echo refused >&2; exit 1; fi
    if [ "$1" = drain ] && [ -e "$root/slow-drain" ]; then exec sleep 30; fi
    exit
fi
if [ -e "$root/migrated" ]; then grep -q ^schema page || exit; fi
if [ -e "$root/broken-$2" ]; then grep -qx good page || exit; fi
while [ -e "$root/hold" ] && grep -q new page; do touch "$root/held"; sleep 0.05; done
if grep -q ^hang page; then exec sleep 30; fi
if grep -q ^bad page || [ -e "$root/sick-$2" ]; then echo "connection refused" >&2; exit 1; fi
if [ -e "$root/crash-$2" ] && grep -q new page; then mkdir "$root/passed-$2"; fi
"#;

/// Machines that deploy `alice/site` at `MACHINE/live` in the workspace. The first is a canary.
pub(crate) struct Web {
    machines: Vec<Node>,
    workspace: Workspace,
    file: FileOut,
    shared: &'static [&'static str],
    /// Whether further machines have `drain` and `undrain`.
    drains: bool,
}

/// Gives something that must not happen the time to happen.
async fn linger() {
    tokio::time::sleep(Duration::from_secs(2)).await;
}

impl Web {
    /// Publishes the page `good` to `count` machines, and then sets a policy with the flags `policy`, if any.
    pub(crate) async fn start(fleet: &Fleet, count: usize, timeout: &str, policy: &str) -> Self {
        Self::start_sharing(fleet, count, timeout, policy, &[]).await
    }

    /// Like [`Self::start`], with shared paths that do not exist yet.
    async fn start_sharing(fleet: &Fleet, count: usize, timeout: &str, policy: &str, shared: &'static [&str]) -> Self {
        let mut web = Self { shared, ..Self::without_machines(fleet, "") };
        for _ in 0..count {
            web.add_machine(fleet, timeout).await;
        }
        if count > 0 {
            web.workspace.run("status site --wait 1m");
        }
        web.take_reloads();
        if !policy.is_empty() {
            web.workspace.run(&format!("policy site {policy}"));
        }
        web
    }

    fn without_machines(fleet: &Fleet, push_flags: &str) -> Self {
        let workspace = Workspace::new(fleet);
        write_script(workspace.path("command"), COMMAND);
        workspace.write("site/page", "good");
        let file = workspace.json(&format!("push site{push_flags}"));
        Self { machines: Vec::new(), workspace, file, shared: &[], drains: false }
    }

    async fn add_machine(&mut self, fleet: &Fleet, timeout: &str) {
        let name = format!("web-{}", self.machines.len() + 1);
        self.machines.push(fleet.peer(&name, &["--deploy", &self.table(&name, timeout)]));
        fleet.wait_for_machine(&name, MachineState::Online).await;
    }

    fn table(&self, name: &str, timeout: &str) -> String {
        let root = self.workspace.path("").display().to_string();
        let steps = ["reload", "health", "drain", "undrain"].into_iter().take(if self.drains { 4 } else { 2 });
        let commands = steps.map(|step| format!("{step} = ['{root}command', '{step}', '{name}']"));
        let commands = commands.collect::<Vec<_>>().join(", ");
        let canary = name == "web-1";
        let shared = self.shared;
        format!(
            "{{ name = 'alice/site', path = '{root}{name}/live', {commands}, timeout = '{timeout}', \
             canary = {canary}, shared = {shared:?} }}"
        )
    }

    #[track_caller]
    fn push(&self, page: &str, flags: &str, status: i32) -> Outcome {
        self.workspace.write("site/page", page);
        self.workspace.expect(status, &format!("push site{flags}"))
    }

    fn start_push(&self, page: &str) -> Child {
        self.workspace.write("site/page", page);
        self.workspace.command("push site --wait 1m").spawn().unwrap()
    }

    fn pages(&self) -> Vec<String> {
        (1..=self.machines.len()).map(|number| self.workspace.read(&format!("web-{number}/live/page"))).collect()
    }

    pub(crate) async fn wait_for_pages(&self, pages: &[&str]) {
        eventually(&format!("the machines run {pages:?}"), async || self.pages() == pages).await;
    }

    fn take_reloads(&self) -> Vec<String> {
        let reloads = self.workspace.read("reloads").lines().map(str::to_owned).collect();
        self.workspace.write("reloads", "");
        reloads
    }

    /// Returns the path of one of the file's routes.
    fn route(&self, route: &str) -> String {
        format!("/files/{}/{route}", self.file.id)
    }

    async fn wait_for_state(&self, fleet: &Fleet, state: StagesState) -> StagesOut {
        let path = self.route("stages");
        eventually("a rollout exists", async || fleet.get_response(&path).await.status().is_success()).await;
        fleet.wait_for(&path, |stages: &StagesOut| stages.state == state).await
    }
}
