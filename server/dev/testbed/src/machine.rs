//! Starts a named peer with its labels and deployments, and waits until the server lists it as online.

use std::path::{Path, PathBuf};
use std::process::Command;

use shared::wire::fleet::MachineState;

use crate::deployment::Deployment;
use crate::fleet::Fleet;
use crate::node::{Node, Variables};

/// A machine that has not started yet.
#[derive(Debug)]
#[must_use]
pub struct NewMachine<'a> {
    fleet: &'a Fleet,
    name: String,
    invite_flags: Vec<String>,
    flags: Vec<String>,
    variables: Variables,
    disk: Option<PathBuf>,
}

impl Fleet {
    pub fn new_machine(&self, name: &str) -> NewMachine<'_> {
        let name = name.to_owned();
        NewMachine { fleet: self, name, invite_flags: Vec::new(), flags: Vec::new(), variables: Vec::new(), disk: None }
    }
}

impl NewMachine<'_> {
    pub fn deploy(self, deployment: &Deployment) -> Self {
        self.flags(&[&deployment.flag()])
    }

    /// Makes the peer read a configuration file, which the test can change later.
    pub fn config(self, path: &Path) -> Self {
        self.flags(&["--config", path.to_str().unwrap()])
    }

    /// Puts the data directory on the disk of the directory `disk`.
    pub fn inside(self, disk: &Path) -> Self {
        Self { disk: Some(disk.to_owned()), ..self }
    }

    /// Adds flags of `grapevine peer`.
    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().copied().map(str::to_owned));
        self
    }

    /// Adds labels such as `role=db,env=prod`. Needs a cluster.
    pub fn labels(mut self, labels: &str) -> Self {
        self.invite_flags.extend(["--label", labels].map(str::to_owned));
        self
    }

    /// Needs a cluster.
    pub fn ephemeral(mut self) -> Self {
        self.invite_flags.push("--ephemeral".to_owned());
        self
    }

    /// Adds environment variables, such as [`crate::process::short_timers`].
    pub fn variables(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        self.variables.extend(variables);
        self
    }

    pub async fn start(self) -> Node {
        let Self { fleet, name, invite_flags, flags, variables, disk } = self;
        let invite_flags: Vec<&str> = invite_flags.iter().map(String::as_str).collect();
        let mut dir = if invite_flags.is_empty() { fleet.peer_dir() } else { fleet.enrol(&invite_flags) };
        if let Some(disk) = disk {
            let enrolled = std::mem::replace(&mut dir, tempfile::tempdir_in(disk).unwrap());
            assert!(Command::new("cp").arg("-aT").args([enrolled.path(), dir.path()]).status().unwrap().success());
        }
        let mut args = vec!["--machine-name", &name];
        args.extend(fleet.contact_flags());
        args.extend(flags.iter().map(String::as_str));
        let node = Node::join_with(dir, &[], &args, variables);
        fleet.wait_for_machine(&name, MachineState::Online).await;
        node
    }
}
