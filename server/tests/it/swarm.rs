//! Fleets whose machines want different names, are in different zones, or download during an upload.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::proxy::{Interruption, Proxy};
use shared::wire::fleet::MachineState;

use crate::content::random_bytes;

mod holders;
pub(crate) mod patches;
pub(crate) mod prefetch;
mod zones;

const SIZE: usize = 12 << 20;
/// Where a push is interrupted, and what machines must have by then.
const SENT: usize = SIZE / 4 * 3;
const PREFETCHED: u64 = SIZE as u64 / 2;

/// A directory `app` with the files `data` and `page`, which machines deploy at `MACHINE/live` in the workspace.
struct App<'a> {
    fleet: &'a Fleet,
    workspace: Workspace,
}

impl<'a> App<'a> {
    fn new(fleet: &'a Fleet) -> Self {
        Self { fleet, workspace: Workspace::new(fleet) }
    }

    /// The health check fails for the page `bad`.
    fn deployment(&self, machine: &str) -> Deployment {
        Deployment::new("alice/app", self.workspace.path(machine).join("live"))
            .shell("health", "! grep -q bad page")
            .shell("reload", &format!("echo {machine} >>{}", self.workspace.path("reloads").display()))
            .with("timeout", SHORT_TIMEOUT)
    }

    async fn deployer(&self, name: &str, flags: &[&str]) -> Node {
        self.machine(name, &[&[self.deployment(name).flag().as_str()], flags].concat()).await
    }

    async fn machine(&self, name: &str, flags: &[&str]) -> Node {
        let node = self.fleet.peer(name, flags);
        self.wait_for_details(name).await;
        node
    }

    /// A server announces uploads only to machines that have reported their disks.
    async fn wait_for_details(&self, name: &str) {
        let machine = self.fleet.wait_for_machine(name, MachineState::Online).await;
        let has_disks = |details: &serde_json::Value| details["disks"].get(0).is_some();
        self.fleet.wait_for(&format!("/machines/{}", machine.id), has_disks).await;
    }

    fn write(&self, seed: u64, page: &str) {
        self.workspace.write("app/data", random_bytes(seed, SIZE));
        self.workspace.write("app/page", page);
    }

    fn push_interrupted(&self, flags: &str, at: Interruption, meanwhile: impl FnOnce()) -> Outcome {
        let proxy = Proxy::start(self.fleet.port);
        let detach = if flags.contains("--wait") { "" } else { " --detach" };
        self.workspace.run_interrupted(&format!("push app{flags}{detach}"), proxy.interrupt("PUT", at), meanwhile)
    }

    fn page(&self, machine: &str) -> String {
        self.workspace.read(&format!("{machine}/live/page"))
    }

    #[track_caller]
    fn assert_deployed(&self, machine: &str) {
        for file in ["data", "page"] {
            let [source, live] = ["app".to_owned(), format!("{machine}/live")]
                .map(|directory| fs::read(self.workspace.path(&format!("{directory}/{file}"))).unwrap());
            assert!(source == live, "{machine} has another {file}");
        }
    }
}

/// Returns the disk space of a machine's unfinished downloads.
pub(crate) fn partial_bytes(machine: &Node) -> u64 {
    let entries = fs::read_dir(machine.dir().join("contents/partial")).into_iter().flatten().flatten();
    let with_placed =
        entries.flat_map(|entry| fs::read_dir(entry.path()).into_iter().flatten().flatten().chain([entry]));
    with_placed.filter_map(|entry| entry.metadata().ok()).map(|found| found.blocks() * 512).sum()
}
