//! A declared service across the fleet, in the REST API. Names and details come from machines, and are untrusted.

use serde::{Deserialize, Serialize};
use shared::ids::PeerId;
use shared::wire::fleet::MachineState;
use shared::wire::zone::Zone;
use utoipa::ToSchema;

use crate::wire::facts::{FleetFacts, MachineFacts};
use crate::wire::machine::RunningOut;
use crate::wire::operation::OperationId;
use crate::wire::verdict::{Verdict, VerdictState};
use crate::wire::wait::Wait;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceStatus {
    pub name: String,
    /// Covers all its names, including those that the caller may not see.
    pub verdict: Verdict,
    #[serde(default)]
    pub facts: FleetFacts,
    /// The names that the caller may see, sorted.
    pub names: Vec<ServiceName>,
    /// Whether the service also has names that the caller may not see. Omitted if it has none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_hidden_names: bool,
    /// Whether the caller may restart it, which takes a right on one of its artifacts on every machine.
    #[serde(default)]
    pub may_restart: bool,
    /// When an operator last ordered a restart (RFC 3339).
    pub restarted_at: Option<String>,
    /// The ID of that restart.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub operation: Option<OperationId>,
    /// Omitted if all its machines deploy the same names, and in `GET /services`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<ServiceGroup>,
    /// Always empty. Without it, a client of Grapevine 0.7.0 warns that the server ignores `now`.
    pub unhurried: Vec<String>,
    /// Sorted by state and name. Empty in `GET /services`.
    pub machines: Vec<ServiceMachine>,
}

/// The machines that deploy the same names in a service. All groups of a service share its limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceGroup {
    pub service: String,
    /// Those of the names that the caller may see, sorted.
    pub names: Vec<String>,
    /// Sorted.
    pub machines: Vec<String>,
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
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub zone: Option<Zone>,
    #[serde(default)]
    pub facts: MachineFacts,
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
    /// Its part in the latest restart: `waiting`, `restarting`, `failed` or `done`. `null` if there has been none, or the
    /// machine is held or has nothing to reload.
    pub restart: Option<String>,
}
