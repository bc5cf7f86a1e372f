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
    /// Why the usual remedy for `reason` does not apply. Omitted if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complication: Option<Complication>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Complication {
    /// The machines do not deploy the name. They count because their service has the same `name`.
    SharedServiceName,
    /// The machines have the fix, but each needs a slot that another has kept in another service.
    MutualFailure,
    /// Complications that a later server adds are read as this one.
    #[serde(other)]
    Other,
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
    /// No machine can try the candidate. `machines` has those that deploy the name.
    NoMachine,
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
    /// A restart or a drain, which no push ends.
    Order,
}

impl Wait {
    /// Returns whether it may last until an operator acts.
    pub fn is_blocked(&self) -> bool {
        self.reason >= WaitReason::Unhealthy
    }

    /// Says who or what the change waits for.
    pub fn cause(&self) -> String {
        let machines = listed(&self.machines);
        printable(&match self.reason {
            _ if self.complication == Some(Complication::MutualFailure) => {
                format!("blocked by {machines}, because services have failed on different machines")
            }
            WaitReason::Failed if self.complication == Some(Complication::SharedServiceName) => {
                format!("blocked by a failed change of other artifacts on {machines}, whose service has the same name")
            }
            WaitReason::Limit => format!("a change is in progress on {machines}"),
            WaitReason::Zone => format!("a change is in progress in another zone, on {machines}"),
            WaitReason::Soak => format!("the change is first tried on {machines}"),
            WaitReason::Outdated => "a newer version is on its way".to_owned(),
            WaitReason::Reconnecting => format!("the server has started, and waits for a report from {machines}"),
            WaitReason::Configuration => "the fleet configuration has failed or been replaced".to_owned(),
            WaitReason::Unhealthy => format!("unhealthy machines go first: {machines}"),
            WaitReason::Unconfirmed => format!("no recent health check has passed on {machines}"),
            WaitReason::NoMachine if self.machines.is_empty() => "no machine deploys the artifact any more".to_owned(),
            WaitReason::NoMachine => format!(
                "no machine can try the candidate ({machines}: offline, held, not a reader, or not running it at its path)"
            ),
            WaitReason::Drained => format!("blocked by {machines} (drained)"),
            WaitReason::Offline => format!("blocked by {machines} (offline, and possibly out of service)"),
            WaitReason::Failed | WaitReason::Halted => format!("blocked by a failed change on {machines}"),
            WaitReason::Other => format!("blocked by {machines}"),
        })
    }

    /// Gives the cause and the remedy. `command` returns how the reader runs a subcommand such as `machines hold` for a machine.
    pub fn describe<D: Display>(&self, waiter: Waiter, command: impl Fn(&'static str, &str) -> D) -> String {
        let first = self.machines.first().map_or("MACHINE", String::as_str);
        let is_foreign =
            self.complication == Some(Complication::SharedServiceName) && self.reason != WaitReason::Failed;
        let rename = is_foreign.then(|| {
            format!("{first} deploys other artifacts, so if it is another environment, hold it and rename its service")
        });

        let remedy = self.remedy(waiter, |subcommand| command(subcommand, first));
        printable(&[Some(self.cause()), remedy, rename].into_iter().flatten().collect::<Vec<_>>().join("; "))
    }

    fn remedy<D: Display>(&self, waiter: Waiter, command: impl Fn(&'static str) -> D) -> Option<String> {
        let hold = command("machines hold");
        let bypass = if waiter == Waiter::Release { ", or push with --now" } else { "" };

        Some(match self.reason {
            _ if self.complication == Some(Complication::MutualFailure) => format!(
                "run {hold}, so that another machine tries the fix with one more instance out of service, and {} after the \
                 rollout",
                command("machines unhold")
            ),
            WaitReason::Failed if self.complication == Some(Complication::SharedServiceName) => {
                format!("repair that, or run {hold}, and rename the service there if it belongs to another environment")
            }
            WaitReason::Limit
            | WaitReason::Zone
            | WaitReason::Soak
            | WaitReason::Outdated
            | WaitReason::Reconnecting
            | WaitReason::Other => return None,
            WaitReason::Configuration => "if that lasts, push a correction or roll it back".to_owned(),
            WaitReason::Unhealthy => format!("to skip one, run {hold}"),
            WaitReason::Unconfirmed => format!("if that lasts, run {hold}{bypass}"),
            WaitReason::NoMachine if self.machines.is_empty() => "abort the rollout".to_owned(),
            WaitReason::NoMachine => "correct that, or abort the rollout".to_owned(),
            WaitReason::Drained => format!("run {}, or {hold} for a long repair", command("machines undrain")),
            WaitReason::Offline => format!("start the peer, run {hold} or {}{bypass}", command("machines forget")),
            WaitReason::Failed | WaitReason::Halted if waiter == Waiter::Order => {
                format!("repair the service there, or run {hold}")
            }
            WaitReason::Failed | WaitReason::Halted => format!("push a fix, run {hold}{bypass}"),
        })
    }
}
