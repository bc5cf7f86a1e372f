//! One machine with the service `shop`, and a script in place of systemd.

use std::fs;
use std::path::Path;
use std::process::Command;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::{timers_divided_by, write_script};
use grapevine_testbed::wait::{TIMEOUT, eventually};
use rustix::process::Signal;
use serde_json::json;

use crate::applications::push;

/// The cause of a crash. As with gunicorn, it is not the journal's last line.
pub(super) const CAUSE: &str = "ModuleNotFoundError: No module named 'payments'";

/// The service deploys `alice/code` at `live`, without a soak.
///
/// The peer's `PATH` has only the stand-ins, so it cannot reach the real systemd. Every unit exists, and crashes at its
/// start if the live page is `crash UNIT`. Files in the workspace's directory `systemd` cause further faults:
///
/// | File | Effect |
/// |---|---|
/// | `missing-UNIT` | The unit is not installed |
/// | `denied-UNIT` | The peer may only look at the unit |
/// | `disabled-UNIT` | The unit would not start at boot |
/// | `hung-UNIT` | A restart waits for the old process until the file is gone |
/// | `unready-UNIT` | With the page `unready`, a start never finishes |
/// | `part-UNIT` | The unit wants the one that the file names, which is `PartOf` it |
/// | `properties-UNIT` | The unit has these properties instead |
/// | `not-booted` | systemd is not running |
pub(super) struct Shop {
    pub(super) machine: Node,
    pub(super) workspace: Workspace,
}

impl Shop {
    /// Starts a machine whose service has `keys`, and makes the page `one` live.
    pub(super) async fn start(fleet: &Fleet, keys: &str) -> Self {
        let shop = Self::join(fleet, keys).await;
        push(&shop.workspace, "one", 0);
        shop.take_changes();
        shop
    }

    /// Like [`Self::start`], but publishes nothing.
    pub(super) async fn join(fleet: &Fleet, keys: &str) -> Self {
        let workspace = Workspace::new(fleet);
        install_stand_ins(&workspace.path(""));
        write_service(&workspace, keys);

        let path = ("PATH".to_owned(), workspace.path("bin").display().to_string());
        let machine = fleet.new_machine("web-1").variables([path, timers_divided_by(3)]);
        let machine = machine.config(&workspace.path("peer.toml")).start().await;
        workspace.run("policy code --stages 1 --soak 0");
        Self { machine, workspace }
    }

    /// Replaces the keys of the service.
    pub(super) fn define(&self, keys: &str) {
        let peer = self.machine.process();
        let count = peer.count("the deployments again");
        write_service(&self.workspace, keys);
        peer.signal(Signal::HUP);
        peer.wait_for_log_count("the deployments again", count + 1, TIMEOUT);
    }

    /// Changes a unit without the peer. The verb `crash-and-restart` is a crash under `Restart=always`, and
    /// `exit-and-restart` a successful exit.
    pub(super) fn systemctl(&self, verb: &str, unit: &str) {
        let mut command = Command::new(self.workspace.path("bin/systemctl"));
        assert!(command.arg(verb).arg(format!("{unit}.service")).status().unwrap().success());
    }

    pub(super) fn is_active(&self, unit: &str) -> bool {
        self.workspace.read(&format!("systemd/{unit}.service")).starts_with("active")
    }

    pub(super) async fn wait_until_active(&self, unit: &str) {
        eventually(&format!("{unit} is active"), async || self.is_active(unit)).await;
    }

    pub(super) async fn wait_until_stopped(&self, unit: &str) {
        eventually(&format!("{unit} has stopped"), async || !self.is_active(unit)).await;
    }

    /// Returns `VERB UNIT` for each start or stop since the last call. Commands that had no effect are left out.
    pub(super) fn take_changes(&self) -> Vec<String> {
        let changes = self.workspace.read("systemd/changes");
        self.workspace.write("systemd/changes", "");
        changes.lines().map(str::to_owned).collect()
    }
}

/// Creates the directories `bin`, for a peer's `PATH`, and `systemd`, which has the state of the units.
pub(crate) fn install_stand_ins(dir: &Path) {
    for name in ["bin", "systemd"] {
        fs::create_dir(dir.join(name)).unwrap();
    }
    let requests = "Handled a request\n".repeat(300);
    let traceback = format!("{requests}Traceback (most recent call last):\n{CAUSE}\nShutting down\n");
    fs::write(dir.join("systemd/traceback"), traceback).unwrap();
    for name in ["bin/systemctl", "bin/journalctl"] {
        write_script(dir.join(name), include_str!("systemd.sh"));
    }
    write_script(dir.join("bin/nft"), "#!/bin/sh\n");
}

fn write_service(workspace: &Workspace, keys: &str) {
    let deployment = json!(format!("alice/code={}", workspace.path("live").display()));
    workspace.write("peer.toml", format!("[[peer.service]]\nname = 'shop'\ndeploy = {deployment}\n{keys}\n"));
}
