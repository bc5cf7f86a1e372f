//! What is live where: the state of a deployed name on each machine, as the REST API shows it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shared::format::{counted, listed};
use shared::ids::PeerId;
use shared::wire::accounts::Right;
use shared::wire::labels::Labels;
use shared::wire::zone::Zone;
use utoipa::ToSchema;

use crate::wire::facts::{FleetFacts, MachineFacts};
use crate::wire::lock::Lock;
use crate::wire::policy::Policy;
use crate::wire::releases::Note;
use crate::wire::rollout::{StagesOut, StagesState};
use crate::wire::service_status::ServiceGroup;
use crate::wire::verdict::{Verdict, VerdictState};

/// A name and the machines that deploy it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReleaseOut {
    /// File ID.
    pub id: String,
    pub owner_id: String,
    pub filename: String,
    /// The latest version.
    pub version: u64,
    /// What the caller may do with it. A token's scope restricts that further.
    #[serde(default)]
    pub right: Right,
    /// Whether the caller may download and compare its versions.
    #[serde(default)]
    pub may_download: bool,
    #[serde(default)]
    pub verdict: Verdict,
    #[serde(default)]
    pub facts: FleetFacts,
    /// When `stages` began, or else when the latest version was published (RFC 3339).
    pub changed_at: String,
    /// The note of the same change.
    pub note: Note,
    /// The policy for the next upload, with its limits as numbers.
    pub policy: Option<Policy>,
    /// The name's own policy as it was set, in which a limit may be a percentage.
    #[serde(default)]
    pub stored_policy: Option<Policy>,
    /// The declared services that the name belongs to. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// Whether the name is a fleet configuration. Omitted if it is not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub configuration: bool,
    /// The policy of its services, which applies unless the name has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_policy: Option<Policy>,
    /// For a confidential name, the labels that a machine needs.
    #[serde(default)]
    #[schema(value_type = Option<Vec<String>>)]
    pub readers: Option<Labels>,
    /// The open or aborted rollout on top of the latest version.
    pub stages: Option<StagesOut>,
    /// Numbers of machines by state, without the held ones. States without machines are omitted.
    pub counts: BTreeMap<ReleaseState, u32>,
    /// Number of machines whose live release has drifted.
    #[serde(default)]
    pub drifted: u32,
    /// Number of machines on which the name's service has not started, because it lacks another name.
    #[serde(default)]
    pub unstarted: u32,
    /// Why machines get no turn to change to the latest version, if they do not.
    #[serde(default)]
    pub halted: Option<String>,
    /// The machines that are held, each as `NAME (held by USER: MESSAGE)`.
    #[serde(default)]
    pub held: Vec<String>,
    /// The groups of those `services` whose machines deploy different names. Omitted in `GET /releases`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<ServiceGroup>,
    /// Sorted by state and name. `GET /releases` lists at most one: the machine that was asked for, or else the first
    /// that has failed or is offline.
    pub machines: Vec<ReleaseMachine>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseState {
    /// It failed the latest version or the candidate, or its live release is unhealthy.
    Failed,
    /// It has passed its trial of the candidate.
    Healthy,
    /// It is in its trial.
    Trying,
    /// It is activating the latest version, or returning to it.
    Deploying,
    /// It runs the latest version.
    Live,
    /// It has the version or the candidate, and waits for its turn.
    Ready,
    Downloading,
    /// It has not reported on the latest version, or is held.
    Pending,
    /// It has not reported since the server started, a few seconds ago.
    Reconnecting,
    Offline,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReleaseMachine {
    /// Peer ID, as 64 hexadecimal digits.
    #[schema(value_type = String)]
    pub id: PeerId,
    pub name: String,
    pub state: ReleaseState,
    /// Its part in the name's verdict.
    #[serde(default)]
    pub verdict: VerdictState,
    #[serde(default)]
    pub facts: MachineFacts,
    #[serde(default)]
    pub held: bool,
    /// The version that it runs. A candidate has the number that it would become.
    pub live_version: Option<u64>,
    /// Whether that is a candidate, and not the version with the same number.
    #[serde(default)]
    pub runs_candidate: bool,
    /// Why it failed, followed by the end of the command's output, if any.
    pub error: Option<String>,
    /// How its live release differs from the published content, if it does.
    #[serde(default)]
    pub drift: Option<String>,
    /// Its stage in the rollout, counted from 1. A forecast while it waits. `GET /releases` has it only with `machine`.
    #[serde(default)]
    pub stage: Option<usize>,
    /// During its soak, when that ends (RFC 3339).
    #[serde(default)]
    pub soak_ends_at: Option<String>,
    /// `null` unless the machine has been allowed to run the rollout's candidate, or has rejected it.
    #[serde(default)]
    #[schema(inline)]
    pub trial: Option<TrialOut>,
    /// Whether its service is out of the load balancer.
    #[serde(default)]
    pub drained: bool,
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub zone: Option<Zone>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrialOut {
    Granted,
    Failed,
    /// The candidate failed before the machine ran it.
    Rejected,
}

/// Returns the URL fragment of the dashboard's page for `OWNER/NAME`. It survives in a chat, which ends a URL at punctuation.
pub fn page_of(name: &str) -> String {
    let escape = |(index, byte): (usize, u8)| {
        let is_inner = index + 1 < name.len();
        if byte.is_ascii_alphanumeric() || (is_inner && b"/-._".contains(&byte)) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    format!("#releases/{}", name.bytes().enumerate().map(escape).collect::<String>())
}

impl ReleaseOut {
    /// Returns `OWNER/NAME`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.owner_id, self.filename)
    }

    pub fn count(&self, state: ReleaseState) -> u32 {
        self.counts.get(&state).copied().unwrap_or(0)
    }

    pub fn total(&self) -> u32 {
        self.counts.values().sum()
    }

    pub fn is_deployed(&self) -> bool {
        self.total() > 0 || !self.held.is_empty()
    }

    /// Describes the lock, the rollout, the drift and the holds, which the delivery of the latest version does not show.
    pub fn remark(&self) -> Option<String> {
        let rollout = self.stages.as_ref().map(|stages| {
            let state = match stages.state {
                StagesState::Aborted => "aborted",
                StagesState::Paused => "paused",
                StagesState::Running | StagesState::Promoted | StagesState::Superseded => "running",
            };
            let count = stages.policy.stages.len();
            format!("rollout of v{} {state} in stage {} of {count}", stages.version, stages.stage)
        });
        let drift = (self.drifted > 0).then(|| format!("drift on {}", counted(self.drifted.into(), "machine")));
        let unstarted = (self.verdict.state == VerdictState::Unstarted).then(|| {
            let Verdict { state, missing, .. } = &self.verdict;
            let total = counted(self.verdict.total().into(), "machine");
            let lack = if missing.is_empty() { "" } else { "; it lacks " };
            format!(
                "not started on {} of {total}{lack}{}",
                self.verdict.count(*state),
                listed(&Vec::from_iter(missing.clone()))
            )
        });
        let parts = self
            .facts
            .locks
            .iter()
            .map(Lock::describe)
            .chain(rollout)
            .chain(unstarted)
            .chain(drift)
            .chain(self.held_remark());
        parts.reduce(|earlier, part| format!("{earlier}; {part}"))
    }

    pub fn held_remark(&self) -> Option<String> {
        (!self.held.is_empty()).then(|| format!("not changing {}", self.held.join(", ")))
    }

    /// Returns the rollout if it is running or paused.
    pub fn open_stages(&self) -> Option<&StagesOut> {
        self.stages.as_ref().filter(|stages| stages.state != StagesState::Aborted)
    }
}
