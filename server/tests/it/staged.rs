//! Staged rollouts, on peers that are separate processes in a cluster.

use std::process::Child;
use std::time::Duration;

use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::hooks::{Hooks, Run};
use grapevine_testbed::node::{Node, Variables};
use grapevine_testbed::process::timers_divided_by;
use grapevine_testbed::wait::eventually;
use shared::wire::rest::FileOut;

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

/// Machines that deploy `alice/site` at `MACHINE/live` in the workspace. The first is a canary.
pub(crate) struct Web {
    machines: Vec<Node>,
    workspace: Workspace,
    hooks: Hooks,
    file: FileOut,
    shared: &'static [&'static str],
    /// Whether further machines have `drain` and `undrain`.
    drains: bool,
    /// Whether further machines have `policy = false`.
    is_unstaged: bool,
    /// The environment of further machines.
    variables: Variables,
}

/// Gives something that must not happen the time to happen.
async fn linger() {
    tokio::time::sleep(Duration::from_secs(2)).await;
}

/// Returns `MACHINE PAGE` for a reload, and `MACHINE STEP PAGE` for another step.
fn describe(Run { machine, step, page, .. }: &Run) -> String {
    if step == "reload" { format!("{machine} {page}") } else { format!("{machine} {step} {page}") }
}

impl Web {
    /// Publishes the page `good` to `count` machines, and then sets a policy with the flags `policy`. Without any, the
    /// artifact has no policy.
    pub(crate) async fn start(fleet: &Fleet, count: usize, timeout: &str, policy: &str) -> Self {
        Self::start_sharing(fleet, count, timeout, policy, &[]).await
    }

    /// Like [`Self::start`], with shared paths that do not exist yet.
    async fn start_sharing(fleet: &Fleet, count: usize, timeout: &str, policy: &str, shared: &'static [&str]) -> Self {
        Self { shared, ..Self::without_machines(fleet, "") }.populate(fleet, count, timeout, policy).await
    }

    /// Like [`Self::start`]. The machines check the health of a live release every second instead of every 10.
    async fn start_with_short_timers(fleet: &Fleet, count: usize, timeout: &str, policy: &str) -> Self {
        let variables = vec![timers_divided_by(10)];
        Self { variables, ..Self::without_machines(fleet, "") }.populate(fleet, count, timeout, policy).await
    }

    async fn populate(mut self, fleet: &Fleet, count: usize, timeout: &str, policy: &str) -> Self {
        self.is_unstaged = policy.is_empty();
        for _ in 0..count {
            self.add_machine(fleet, timeout).await;
        }
        if count > 0 {
            self.workspace.run("status site --wait 1m");
        }
        self.take_reloads();
        if !policy.is_empty() {
            self.workspace.run(&format!("policy site {policy}"));
        }
        self
    }

    fn without_machines(fleet: &Fleet, push_flags: &str) -> Self {
        let workspace = Workspace::new(fleet);
        let hooks = Hooks::install(&workspace);
        workspace.write("site/page", "good");
        let file = workspace.json(&format!("push site{push_flags}"));
        Self {
            machines: Vec::new(),
            workspace,
            hooks,
            file,
            shared: &[],
            drains: false,
            is_unstaged: false,
            variables: Vec::new(),
        }
    }

    async fn add_machine(&mut self, fleet: &Fleet, timeout: &str) {
        let name = format!("web-{}", self.machines.len() + 1);
        let machine = fleet.new_machine(&name).deploy(&self.deployment(&name, timeout));
        self.machines.push(machine.variables(self.variables.clone()).start().await);
    }

    fn deployment(&self, name: &str, timeout: &str) -> Deployment {
        let drain_steps: &[&str] = if self.drains { &["drain", "undrain"] } else { &[] };
        let deployment = Deployment::new("alice/site", self.workspace.path(name).join("live"))
            .hooks(&self.hooks, name, &["reload", "health"])
            .hooks(&self.hooks, name, drain_steps)
            .with("timeout", timeout)
            .with("canary", name == "web-1")
            .with("shared", self.shared);
        if self.is_unstaged { deployment.with("policy", false) } else { deployment }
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

    /// Returns a line for each run since the last [`Self::take_reloads`].
    fn reloads(&self) -> String {
        self.hooks.runs().iter().map(|run| describe(run) + "\n").collect()
    }

    fn take_reloads(&self) -> Vec<String> {
        self.hooks.take_runs().iter().map(describe).collect()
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
