//! The worst state of a name or a service, for exit statuses, metrics and scripts. People see [`super::facts`] instead.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shared::ids::PeerId;
use utoipa::ToSchema;

use crate::wire::wait::Wait;

/// The state of a name or a service, on one machine or on all. Where several apply, the first counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum VerdictState {
    /// The name's rollout was aborted, and its candidate has not been discarded. A service can work regardless.
    Aborted,
    /// The latest version or the candidate has failed.
    Failed,
    /// A release that has worked fails its check. The cause is usually the machine.
    Unhealthy,
    /// A change waits, possibly until an operator acts.
    Blocked,
    Paused,
    /// The service lacks a name for its first start.
    Unstarted,
    Offline,
    /// The peer has shut down cleanly.
    Stopped,
    /// An operator has drained the machine.
    Drained,
    RollingOut,
    /// A version, a revert or a restart is under way.
    Changing,
    /// The machine has not reported since the server started, a few seconds ago.
    Reconnecting,
    /// It is live, but its files have been modified.
    Drifted,
    /// Started, current, healthy and online.
    Live,
    Held,
    /// No machine deploys it.
    Undeployed,
    /// States that a later server adds are read as this one.
    #[default]
    #[serde(other)]
    Unknown,
}

/// How much a state matters. The first two need an operator's attention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum VerdictLevel {
    Error,
    Warning,
    Progress,
    Good,
    #[default]
    Idle,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Verdict {
    pub state: VerdictState,
    pub level: VerdictLevel,
    /// Numbers of machines by their own state. A held machine counts as `held` unless it is unhealthy.
    pub counts: BTreeMap<VerdictState, u32>,
    /// Number of the unhealthy machines that are held.
    pub unhealthy_held: u32,
    /// The first machine in the worst state, unless all are live or held.
    pub machine: Option<Concerned>,
    /// The names that the service lacks on some machine, each as `OWNER/NAME`.
    pub missing: BTreeSet<String>,
    /// For a name, the versions that its machines run, without candidates and held machines.
    pub versions: BTreeSet<u64>,
    /// Who blocks a change.
    pub wait: Option<Wait>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Concerned {
    /// Peer ID, as 64 hexadecimal digits.
    #[schema(value_type = String)]
    pub id: PeerId,
    pub name: String,
    /// One line that explains its state.
    pub detail: Option<String>,
}

impl VerdictState {
    pub(crate) fn level(self) -> VerdictLevel {
        match self {
            Self::Aborted | Self::Failed | Self::Unhealthy => VerdictLevel::Error,
            Self::Blocked
            | Self::Paused
            | Self::Unstarted
            | Self::Offline
            | Self::Stopped
            | Self::Drained
            | Self::Drifted
            | Self::Held => VerdictLevel::Warning,
            Self::RollingOut | Self::Changing => VerdictLevel::Progress,
            Self::Live => VerdictLevel::Good,
            Self::Reconnecting | Self::Undeployed | Self::Unknown => VerdictLevel::Idle,
        }
    }
}

impl Verdict {
    /// Judges by the state of each machine, with whether it is held, and by that of a `rollout`.
    pub fn new(machines: impl Iterator<Item = (VerdictState, bool)>, rollout: Option<VerdictState>) -> Self {
        let mut verdict = Self::default();
        for (state, is_held) in machines.filter(|(state, _)| *state != VerdictState::Undeployed) {
            *verdict.counts.entry(state).or_default() += 1;
            verdict.unhealthy_held += u32::from(is_held && state == VerdictState::Unhealthy);
        }
        let state = verdict.counts.keys().copied().chain(rollout).min().unwrap_or(VerdictState::Undeployed);
        Self { state, level: state.level(), ..verdict }
    }

    pub fn count(&self, state: VerdictState) -> u32 {
        self.counts.get(&state).copied().unwrap_or(0)
    }

    /// Counts the machines that are expected to be live.
    pub fn total(&self) -> u32 {
        self.counts.values().sum::<u32>() - self.count(VerdictState::Held)
    }

    pub fn live(&self) -> u32 {
        self.count(VerdictState::Live) + self.count(VerdictState::Drifted)
    }
}
