//! A staged rollout as it is stored, in JSON, and as the REST API shows it. [`crate::rollout`] has its rules.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use shared::ids::{PeerId, Version};
pub use shared::wire::release_event::StagesState;
use shared::wire::zone::Zone;
use utoipa::ToSchema;

use crate::wire::facts::Changing;
use crate::wire::halt::Halt;
use crate::wire::policy::Policy;
use crate::wire::set::Tie;
use crate::wire::trial::Candidate;
use crate::wire::wait::Wait;

/// Times are Unix milliseconds on the database's clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub candidate: Candidate,
    /// All members of its set, or none. Each has a rollout with this ID, and [`crate::rollout::set`] keeps them equal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set: Vec<Tie>,
    pub policy: Policy,
    pub state: State,
    /// Index of the current stage.
    pub stage: usize,
    /// The machines that have been online during the rollout and can take part.
    pub trials: BTreeMap<PeerId, Trial>,
    /// When a step last changed the rollout.
    pub stepped_ms: u64,
    /// When a trial or a stage last began or ended.
    pub progressed_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Running,
    Paused(Pause),
    /// Every stage has passed. The store publishes the candidate in the same transaction.
    Passed,
    Promoted(Version),
    Aborted(String),
    /// The name has a new version, or was deleted.
    Superseded,
    /// The base was published again, so machines revert as after an abort.
    Withdrawn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pause {
    Stage,
    Operator,
    Outage,
}

/// Shows that a server is stepping the rollouts. One record serves all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulse {
    pub at_ms: u64,
    /// The latest period in which no server did, in milliseconds.
    pub gap: Range<u64>,
}

/// One machine in a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the stored format")]
pub struct Trial {
    pub name: String,
    pub is_canary: bool,
    #[serde(default)]
    pub zone: Option<Zone>,
    pub state: TrialState,
    /// Number of grants so far.
    pub attempt: u32,
    /// Whether it is online. A host that misses it clears this, and one that hears it sets it again.
    #[serde(default)]
    pub is_heard: bool,
    /// Whether it was stopped cleanly, held or forgotten. It then counts neither for nor against the candidate.
    #[serde(default)]
    pub is_away: bool,
    /// When it was last known to be online.
    pub heard_ms: u64,
    /// The longest time that its commands may take.
    pub budget_ms: u64,
    /// Whether the servers were down during the latest attempt, so that its expiry is not a failure.
    pub is_excused: bool,
    /// Whether the latest attempt came without a slot, because the service was out of use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_slotless: bool,
    /// Index of the stage in which it stopped waiting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<usize>,
    /// When a server first saw it healthy on the candidate in the latest attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub soaking_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialState {
    Preparing,
    Ready,
    Trying(Lease),
    Confirmed,
    /// Its stage lasts until the machine has reverted or its `lease` has ended.
    Failed {
        reason: String,
        is_reverted: bool,
        lease: Option<Lease>,
    },
    /// It ran the candidate until the rollout was aborted.
    Reverted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// When the machine must begin to revert.
    pub deadline_ms: u64,
    /// When it has certainly finished reverting, if it is running.
    pub end_ms: u64,
}

/// A file's latest staged rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StagesOut {
    /// When it began (RFC 3339).
    pub started_at: String,
    pub state: StagesState,
    /// Why it is paused or was aborted.
    pub reason: Option<String>,
    /// The current stage, counted from 1.
    pub stage: usize,
    pub policy: Policy,
    /// The latest version, which the candidate would replace.
    pub base_version: u64,
    /// The version that the candidate becomes if it is promoted.
    pub version: u64,
    pub content_hash: String,
    /// Number of machines that deploy the name.
    pub machines: usize,
    /// Number of machines that have passed their trial.
    pub healthy: usize,
    pub failed: usize,
    /// Names of the machines that are in their trial.
    pub trying: Vec<String>,
    /// The first 32 machines that are updating, soaking or reverting. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changing: Vec<Changing>,
    /// Names of the online machines that are still downloading or unpacking the candidate.
    pub preparing: Vec<String>,
    /// A name in `after` for which one of those machines waits.
    #[serde(default)]
    pub awaited: Option<String>,
    /// One of those machines that reports `deployment_config_invalid`.
    #[serde(default)]
    pub misconfigured: Option<String>,
    /// The name and message of one of those machines that reports `source_unreachable`.
    #[serde(default)]
    pub stalled: Option<String>,
    /// After an abort, names of the machines that have not reported leaving the candidate.
    pub reverting: Vec<String>,
    /// The versions that those machines return to, oldest first. One that has rejected the base returns to an earlier one.
    #[serde(default)]
    pub reverting_to: Vec<u64>,
    /// Why those machines get no turn to revert, if they do not.
    #[serde(default)]
    pub halted: Option<String>,
    /// The facts behind `halted`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halt: Option<Halt>,
    /// Why the next machine gets no trial, or no turn to revert, if that may last until an operator acts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<Wait>,
    /// Always `true`. Without it, a client of Grapevine 0.7.0 warns that the server does not keep to `max-parallel`.
    #[serde(default)]
    pub keeps_slots: bool,
    /// The machines that are held, each as `NAME (held by USER: MESSAGE)`.
    #[serde(default)]
    pub held: Vec<String>,
    /// Whether the rollout has ended, and no online machine is still reverting or about to.
    pub settled: bool,
    /// Names of the online machines that take the file but not part in stages. They switch at promotion.
    pub unstaged: Vec<String>,
}

impl StagesOut {
    /// Returns whether the rollout is running or paused.
    pub fn is_open(&self) -> bool {
        matches!(self.state, StagesState::Running | StagesState::Paused)
    }

    /// Names the versions that the machines in `reverting` return to, such as `v1 or v2`.
    pub fn revert_targets(&self) -> String {
        let versions = if self.reverting_to.is_empty() { &[self.base_version] } else { self.reverting_to.as_slice() };
        versions.iter().map(|version| format!("v{version}")).collect::<Vec<_>>().join(" or ")
    }

    /// Returns whether this is an open or aborted rollout on top of the version `latest`.
    pub fn would_replace(&self, latest: u64) -> bool {
        self.base_version == latest && (self.is_open() || self.state == StagesState::Aborted)
    }
}
