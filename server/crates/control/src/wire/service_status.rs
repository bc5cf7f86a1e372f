//! A declared service across the fleet, in the REST API. Names and details come from machines, and are untrusted.

use serde::{Deserialize, Serialize};
use shared::ids::PeerId;
use shared::wire::fleet::MachineState;
use utoipa::ToSchema;

use crate::wire::machine::RunningOut;
use crate::wire::verdict::{Verdict, VerdictState};
use crate::wire::wait::Wait;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceStatus {
    pub name: String,
    /// Covers all its names, including those that the caller may not see.
    pub verdict: Verdict,
    /// The names that the caller may see, sorted.
    pub names: Vec<ServiceName>,
    /// When an operator last ordered a restart (RFC 3339).
    pub restarted_at: Option<String>,
    /// Sorted by state and name. Empty in `GET /services`.
    pub machines: Vec<ServiceMachine>,
}

/// One name of a service. All fields but the first are `null` until it is published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceName {
    /// `OWNER/NAME`.
    pub name: String,
    /// File ID.
    pub id: Option<String>,
    /// The latest version.
    pub version: Option<u64>,
    pub state: Option<VerdictState>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceMachine {
    /// Peer ID, as 64 hexadecimal digits.
    #[schema(value_type = String)]
    pub id: PeerId,
    pub name: String,
    pub state: VerdictState,
    pub machine_state: MachineState,
    pub held: bool,
    /// Whether the service passes its checks. `null` if that is unknown.
    pub healthy: Option<bool>,
    /// The linked release of each name.
    #[schema(inline)]
    pub runs: Vec<RunningOut>,
    /// One line that explains `state`.
    pub detail: Option<String>,
    /// Why it gets no turn, while it waits for one.
    pub wait: Option<Wait>,
    /// Its part in the latest restart. `null` if there has been none, or the machine is held or has nothing to reload.
    pub restart: Option<RestartState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestartState {
    Waiting,
    Restarting,
    /// It has restarted and is unhealthy, or its `drain` fails.
    Failed,
    Done,
}
