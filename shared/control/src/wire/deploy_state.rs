//! The state file of a deployment, and the state of the services that share a turn.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shared::ids::{ContentHash, FileId, Version};
use shared::wire::deployment::{DeploymentState, Release};
use shared::wire::status::NameKey;

use crate::wire::deploy_status::LiveRelease;
use crate::wire::slot::{Made, Maintenance};
use crate::wire::trial::RolloutId;
use crate::wire::turn::{HoldMark, PolicyRecord};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the stored format")]
pub struct State {
    #[serde(default = "Format::oldest")]
    pub format: Format,
    #[serde(flatten)]
    pub releases: DeploymentState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejected: Option<Rejection>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial: Option<TrialRelease>,
    /// The release that the latest change has replaced before it had passed. Its workers may still be finishing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Release>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_trial: Option<FailedTrial>,
    /// The version that has failed in the machine's latest turn, which keeps other machines from changing to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_turn: Option<Version>,
    /// How often the peer has started with the pending release unfinished, and has come to its reload.
    #[serde(default)]
    pub restarts: u32,
    /// Whether `drain` may have run, in a file of [`Format::WithGroup`] that has no `service`.
    #[serde(default, skip_serializing)]
    pub must_undrain: bool,
    /// Whether the pending release has passed its health check, so that `undrain` may have run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undraining: bool,
    /// Whether the symlink has moved, a damaged file has been replaced or the service has stopped since its reload.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub must_reload: bool,
    /// Set while the name has a policy: how much longer to wait for a turn once no server responds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub turn_delay_ms: Option<u64>,
    #[serde(default)]
    pub hold: HoldMark,
    /// The latest beginning or end of an operator's drain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<HoldMark>,
    /// The declared service, and its restart counter at the latest reload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restarted: Option<(String, u64)>,
    /// The releases of other names with which the current one is accepted or left.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partners: Vec<(NameKey, Version)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<Box<PolicyRecord>>,
    /// The name that the policy and the turns belong to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// A fingerprint of the health check that has last passed, until that same check fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passed_check: Option<String>,
    /// A fingerprint of the last check that has ever passed, and whose failure can therefore show that the service is down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proven_check: Option<String>,
    /// Digests of the latest revisions in which this deployment's change has failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejected_revisions: Vec<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub made: Option<Made>,
    /// Whether the service may have been running before its first release.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_adopted: bool,
    /// A copy of its group's state, in a file of [`Format::WithGroup`].
    #[serde(default, skip_serializing)]
    pub service: Option<GroupState>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// Up to Grapevine 0.7.0, the state of a group was in the files of its deployments.
    WithGroup,
    #[default]
    Releases,
}

impl Format {
    fn oldest() -> Self {
        Self::WithGroup
    }
}

/// An item of a peer's `changes.json`: the state of one group, or of all idle ones, under the paths of their artifacts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    pub paths: BTreeSet<PathBuf>,
    /// The machine's latest hold at the time. A later one has ended the slot.
    pub hold: HoldMark,
    pub state: GroupState,
}

/// The progress of the services that share a turn through a change. The default is a group that is not changing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupState {
    pub phase: Phase,
    pub slot: Option<HeldSlot>,
    /// The names that have changed since it was last back.
    pub names: BTreeSet<NameKey>,
    /// How long it must stay healthy before the change is over. A candidate has its own soak.
    pub soak_ms: u64,
    /// Whether the other machines wait for that soak.
    pub is_first: bool,
    #[serde(default)]
    pub maintenance: Maintenance,
}

/// The way out of the load balancer and back. A service without `drain` takes the same steps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// `drain` may have run.
    Draining,
    /// `drain` has succeeded.
    Drained,
    /// `health` has passed, and `undrain` may have run.
    Undraining,
    /// `undrain` has succeeded, and `ready` has yet to pass.
    Undrained,
    #[default]
    Serving,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldSlot {
    pub number: u64,
    /// The soak that came with it.
    pub soak_ms: u64,
    /// Whether the service has failed with nothing left to revert, and has not been back since.
    pub has_failed: bool,
}

/// The candidate of a staged rollout. The live release remains the one to return to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialRelease {
    pub rollout: RolloutId,
    pub base: Version,
    pub release: Release,
    pub step: TrialStep,
    /// Set once the service has been reloaded with the candidate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub soak: Option<Soak>,
}

/// The terms of a soak, with which a restarted peer begins it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Soak {
    pub attempt: u32,
    pub duration_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialStep {
    /// Only release 0.3.0 saves this step.
    Unpacked,
    /// The symlink may lead to the candidate. A restart reverts it, unless its soak can begin again.
    Trying,
    /// The candidate has been healthy throughout its soak.
    Confirmed { attempt: u32 },
}

/// A version whose reload or health check failed. Stored so that a restart does not disturb the service with it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub file: FileId,
    pub version: Version,
    /// A fingerprint of the deployment's settings. With other settings, the version is tried again.
    pub configuration: String,
    pub message: String,
}

/// A candidate that failed after it was linked. If it is promoted nevertheless, that version is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedTrial {
    pub rollout: RolloutId,
    pub content: ContentHash,
    pub rejection: Rejection,
}

impl State {
    pub fn live_release(&self) -> Option<LiveRelease> {
        self.releases.live.as_ref().map(|live| LiveRelease { file: live.file.clone(), version: live.version })
    }
}
