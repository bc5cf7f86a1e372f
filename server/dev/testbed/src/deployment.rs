//! The keys of a deployment, as a peer's flag or as a table in a configuration file.

use std::path::Path;

use serde::Serialize;

use crate::hooks::Hooks;

/// The `timeout` for a test that waits until a check has failed. It also limits the commands that must succeed, and a busy
/// machine can take over a second to run a shell.
pub const SHORT_TIMEOUT: &str = "4s";

/// A `[[peer.deploy]]` table.
#[derive(Debug, Clone)]
#[must_use]
pub struct Deployment {
    /// Each has the form `KEY = VALUE`.
    keys: Vec<String>,
}

impl Deployment {
    /// Keeps `name`, which is `OWNER/NAME`, live at `path`.
    pub fn new(name: &str, path: impl AsRef<Path>) -> Self {
        Self { keys: Vec::new() }.with("name", name).with("path", path.as_ref())
    }

    /// Adds a key whose value is a string, number, Boolean or array of these, for which JSON is also valid TOML.
    pub fn with(mut self, key: &str, value: impl Serialize) -> Self {
        self.keys.push(format!("{key} = {}", serde_json::to_string(&value).unwrap()));
        self
    }

    /// Runs `script` with `sh -c` for a step such as `check`.
    pub fn shell(self, step: &str, script: &str) -> Self {
        self.with(step, ["sh", "-c", script])
    }

    /// Runs [`Hooks::command`] for each of `steps`.
    pub fn hooks(self, hooks: &Hooks, machine: &str, steps: &[&str]) -> Self {
        steps.iter().fold(self, |deployment, step| deployment.with(step, hooks.command(step, machine)))
    }

    /// Returns the single argument `--deploy={ … }`.
    pub fn flag(&self) -> String {
        format!("--deploy={{ {} }}", self.keys.join(", "))
    }

    /// Returns the header and a line for each key, in the order in which they were added. More lines may be appended.
    pub fn table(&self) -> String {
        format!("[[peer.deploy]]\n{}\n", self.keys.join("\n"))
    }
}
