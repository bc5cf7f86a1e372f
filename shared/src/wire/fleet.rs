//! Machines and rollouts in the REST API and the event stream. Names, versions, errors and details come from other
//! machines and are untrusted text.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::format::counted;
use crate::ids::PeerId;

/// Whether a machine is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MachineState {
    /// Not reporting, and did not shut down gracefully.
    Offline,
    /// Shut down gracefully.
    Stopped,
    /// Running and connected.
    Online,
}

/// A machine's progress with one file version. Ordered with the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    /// The download, export or hook failed.
    Failed,
    /// The machine is offline or stopped, and had not finished.
    Offline,
    /// The machine runs a release before Grapevine 0.7.0, so the server refuses its reports.
    Legacy,
    /// The machine has not received the announcement.
    Pending,
    /// The machine is downloading, exporting or running its hook.
    Fetching,
    /// Every step that the machine is configured for succeeded.
    Done,
    /// The machine's filter excludes the file, so it is not expected.
    Skipped,
}

/// A health problem on a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MachineCondition {
    /// The condition's code, as in `/ready`. A newer machine may use codes unknown to the server.
    pub name: String,
    pub detail: String,
}

/// A machine in the event stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineView {
    pub name: String,
    pub state: MachineState,
    pub addr: Option<SocketAddr>,
    pub local: bool,
    pub legacy: bool,
    pub stores_content: bool,
    /// Number of files whose latest version the machine knows, excluding deleted files.
    pub files: u32,
    pub files_behind: Option<u32>,
    pub files_failed: u32,
    pub neighbours: BTreeSet<PeerId>,
}

/// Numbers of machines by state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct MachineCounts {
    pub online: u32,
    pub stopped: u32,
    pub offline: u32,
}

impl MachineCounts {
    pub fn total(&self) -> u32 {
        self.online.saturating_add(self.stopped).saturating_add(self.offline)
    }
}

impl FromIterator<MachineState> for MachineCounts {
    fn from_iter<I: IntoIterator<Item = MachineState>>(states: I) -> Self {
        let mut counts = Self::default();
        for state in states {
            match state {
                MachineState::Online => counts.online += 1,
                MachineState::Stopped => counts.stopped += 1,
                MachineState::Offline => counts.offline += 1,
            }
        }
        counts
    }
}

/// Numbers of machines by their progress with one file version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct RolloutCounts {
    /// Machines that should receive the file: all but the skipped ones.
    pub expected: u32,
    pub done: u32,
    pub pending: u32,
    pub fetching: u32,
    pub failed: u32,
    /// Offline or stopped machines that had not finished.
    pub offline: u32,
    pub legacy: u32,
    pub skipped: u32,
    /// Online machines that have the version's metadata.
    pub reached: u32,
    /// Online machines that have the complete, verified content.
    pub holding: u32,
}

impl RolloutCounts {
    /// Counts one more machine.
    pub fn add(&mut self, state: RolloutState) {
        self.expected += u32::from(state != RolloutState::Skipped);
        match state {
            RolloutState::Failed => self.failed += 1,
            RolloutState::Offline => self.offline += 1,
            RolloutState::Legacy => self.legacy += 1,
            RolloutState::Pending => self.pending += 1,
            RolloutState::Fetching => self.fetching += 1,
            RolloutState::Done => self.done += 1,
            RolloutState::Skipped => self.skipped += 1,
        }
    }

    /// Returns whether machines are expected and all of them are done.
    pub fn is_complete(&self) -> bool {
        self.expected > 0 && self.done == self.expected
    }

    /// Returns whether an expected machine has failed, is offline or is too old.
    pub fn is_alarm(&self) -> bool {
        self.failed > 0 || self.offline > 0 || self.legacy > 0
    }

    /// Stops expecting the `legacy` machines.
    #[must_use]
    pub fn without_legacy(self) -> Self {
        let expected = self.expected.saturating_sub(self.legacy);
        Self { expected, legacy: 0, skipped: self.skipped.saturating_add(self.legacy), ..self }
    }
}

impl fmt::Display for MachineState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Offline => "offline",
            Self::Stopped => "stopped",
            Self::Online => "online",
        })
    }
}

impl fmt::Display for RolloutState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Failed => "failed",
            Self::Offline => "offline",
            Self::Legacy => "legacy",
            Self::Pending => "pending",
            Self::Fetching => "fetching",
            Self::Done => "done",
            Self::Skipped => "skipped",
        })
    }
}

impl fmt::Display for RolloutCounts {
    /// Writes a summary such as `1 of 9 machines done, 8 offline`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.expected {
            0 => f.write_str("no machines expected")?,
            expected => write!(f, "{} of {} done", self.done, counted(expected.into(), "machine"))?,
        }
        let others = [
            (self.failed, RolloutState::Failed),
            (self.offline, RolloutState::Offline),
            (self.legacy, RolloutState::Legacy),
            (self.pending, RolloutState::Pending),
            (self.fetching, RolloutState::Fetching),
            (self.skipped, RolloutState::Skipped),
        ];
        others.iter().filter(|(count, _)| *count > 0).try_for_each(|(count, state)| write!(f, ", {count} {state}"))
    }
}
