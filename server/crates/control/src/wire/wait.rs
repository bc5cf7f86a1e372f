//! Why a machine gets no slot, in the REST API.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use shared::format::{listed, printable};
use utoipa::ToSchema;

/// Describes a machine that has asked for a slot.
pub const WAITING: &str = "waiting for its turn";

/// Why a machine gets no turn or trial.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Wait {
    pub reason: WaitReason,
    /// Names of the machines that cause it; at most 32.
    pub machines: Vec<String>,
}

/// The later reasons need an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WaitReason {
    /// Other machines are changing.
    Limit,
    /// Machines in another zone are changing.
    Zone,
    /// Another machine has to soak the change first.
    Soak,
    /// The machine has yet to receive a newer version.
    Outdated,
    /// The server has just started, and machines have yet to report.
    Reconnecting,
    /// The machine is applying a fleet configuration that has failed or been replaced.
    Configuration,
    /// Unhealthy machines have yet to try the change.
    Unhealthy,
    /// Machines that have made the change have no recent pass.
    Unconfirmed,
    /// An operator has drained machines, which keep their slots.
    Drained,
    /// Machines have a slot, and are offline.
    Offline,
    /// Machines have failed in their slot, and are not back.
    Failed,
    /// The change has failed on more than `max_failures` machines.
    Halted,
    /// Reasons that a later server adds are read as this one.
    #[serde(other)]
    Other,
}

/// The kind of change that is waiting. Each kind has its own remedies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waiter {
    Release,
    /// A restart or a drain, which `--now` does not cover.
    Order,
}

impl Wait {
    /// Returns whether it may last until an operator acts.
    pub fn is_blocked(&self) -> bool {
        self.reason >= WaitReason::Unhealthy
    }

    /// Explains the wait. `command` returns how the reader runs a subcommand such as `machines hold` for a machine.
    pub fn describe<D: Display>(&self, waiter: Waiter, command: impl Fn(&'static str, &str) -> D) -> String {
        let machines = listed(&self.machines);
        let first = self.machines.first().map_or("MACHINE", String::as_str);
        let hold = command("machines hold", first);
        let forget = command("machines forget", first);
        let bypass = if waiter == Waiter::Release { ", or push with --now" } else { "" };

        printable(&match self.reason {
            WaitReason::Limit => format!("a change is in progress on {machines}"),
            WaitReason::Zone => format!("a change is in progress in another zone, on {machines}"),
            WaitReason::Soak => format!("the change is first tried on {machines}"),
            WaitReason::Outdated => "a newer version is on its way".to_owned(),
            WaitReason::Reconnecting => format!("the server has started, and waits for a report from {machines}"),
            WaitReason::Configuration => "the fleet configuration has failed or been replaced".to_owned(),
            WaitReason::Unhealthy => format!("unhealthy machines go first: {machines}; to skip one, run {hold}"),
            WaitReason::Unconfirmed => {
                format!("no recent health check has passed on {machines}; if that lasts, run {hold}{bypass}")
            }
            WaitReason::Drained => format!(
                "blocked by {machines} (drained); run {}, or {hold} for a long repair",
                command("machines undrain", first)
            ),
            WaitReason::Offline => format!(
                "blocked by {machines} (offline, and possibly out of service); start the peer, run {hold} or {forget}{bypass}"
            ),
            WaitReason::Failed | WaitReason::Halted if waiter == Waiter::Order => {
                format!("blocked by a failed change on {machines}; repair the service there, or run {hold}")
            }
            WaitReason::Failed | WaitReason::Halted => {
                format!("blocked by a failed change on {machines}; push a fix, run {hold}{bypass}")
            }
            WaitReason::Other => format!("blocked by {machines}"),
        })
    }
}
