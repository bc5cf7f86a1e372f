//! How one name is doing in one service. A machine's record of the name has only the worst of all its services.

use serde::{Deserialize, Serialize};
use shared::ids::Version;
use utoipa::ToSchema;

pub const MAX_ERROR_BYTES: usize = 256;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub struct Vitals {
    pub check: Check,
    /// Whether the service has `health`, `ready` or a `unit` with a process. Without them, a pass means only that `reload` has succeeded.
    pub has_check: bool,
    /// Whether the running check is overdue, or the latest one has run into its timeout.
    pub is_silent: bool,
    /// The linked release, unless an earlier use of the path has left it. A candidate has the number that it would become.
    pub version: Option<Version>,
    pub is_candidate: bool,
    pub has_drifted: bool,
    /// Where the service is in a change, which may be that of another name.
    pub step: Option<Step>,
    /// This name's part in that change.
    pub work: Option<Work>,
    /// Why the latest check of a starting service has failed.
    pub error: Option<String>,
    /// How much of its `timeout` a starting service has left, once a check has failed or is overdue.
    pub seconds_left: Option<u64>,
    /// Why the restart that is due has failed before its reload, as in `drain`. The machine keeps trying.
    pub restart_error: Option<String>,
}

/// A health result without its reason. Worse results compare as greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Check {
    Passed,
    #[default]
    Unknown,
    Failed,
}

/// A step of a change. The position of a variant is its value on the wire, so a new one goes before `other`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = UpdateStep)]
pub enum Step {
    Unpacking,
    /// It runs `check`.
    Checking,
    Draining,
    Reloading,
    /// `health` has yet to pass.
    Starting,
    /// `undrain` or `ready` has yet to succeed.
    Returning,
    Soaking,
    /// Steps that a later release adds are read as this one.
    #[serde(other)]
    Other,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    #[default]
    Update,
    Revert,
    /// An operator has ordered a restart.
    Restart,
}

impl Vitals {
    /// Returns whether a change has taken the service out of use, and it is not back.
    pub fn is_starting(&self) -> bool {
        matches!(self.step, Some(Step::Draining | Step::Reloading | Step::Starting | Step::Returning))
    }
}
