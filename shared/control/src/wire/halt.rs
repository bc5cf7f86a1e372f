//! Why no further machine changes to a version, in the REST API.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use shared::format::printable;
use utoipa::ToSchema;

use crate::wire::operation_id::OperationId;

/// A version has failed in one machine's turn, so the others get none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Halt {
    pub version: u64,
    /// The operation that has published the version, if that is open or has failed.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub operation: Option<OperationId>,
    /// Name of the machine on which it failed.
    pub machine: String,
    pub remedy: HaltRemedy,
    /// The same in one line, which is also the `detail` of each machine that waits.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HaltRemedy {
    PushOrRollBack,
    ReconfigureOrHold,
    RollBackOrHold,
    /// Remedies that a later server adds are read as this one.
    #[serde(other)]
    PushOrHold,
}

impl Halt {
    /// Returns the value of `rollback --from` that leaves the version.
    pub fn change(&self) -> String {
        self.operation.map_or_else(|| self.version.to_string(), String::from)
    }

    /// Explains the halt, given the commands with which the reader can roll the name back and hold the machine.
    pub fn describe(&self, rollback: impl Display, hold: impl Display) -> String {
        let Self { version, machine, remedy, .. } = self;
        let remedy = match remedy {
            HaltRemedy::PushOrRollBack => format!("push a correction, or run {rollback}"),
            HaltRemedy::ReconfigureOrHold => format!("correct its deployment, or run {hold}"),
            HaltRemedy::RollBackOrHold => format!("run {rollback}, or if only that machine is at fault, {hold}"),
            HaltRemedy::PushOrHold => format!("push a fix, or if only that machine is at fault, run {hold}"),
        };
        printable(&format!("v{version} does not work on {machine}, so no further machine changes to it; {remedy}"))
    }
}
