//! A machine in the REST API. Its texts come from the machine, and are untrusted.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use shared::ids::PeerId;
use shared::wire::fleet::{MachineCondition, MachineState};
use shared::wire::labels::Labels;
use shared::wire::zone::Zone;
use utoipa::ToSchema;

use crate::wire::condition_code::ConditionCode;
use crate::wire::deploy_report::Definition;
use crate::wire::deploy_status::Disk;
use crate::wire::operation_id::OperationId;
use crate::wire::order::DrainOut;
use crate::wire::service::ServiceOut;
use crate::wire::turn::HoldOut;

/// A machine in the roster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties of a JSON object")]
pub struct MachineOut {
    /// Peer ID, as 64 hexadecimal digits.
    #[schema(value_type = String)]
    pub id: PeerId,
    /// The machine's name, with its port or short ID if other machines share it.
    pub name: String,
    pub state: MachineState,
    /// When the server last received a report or probe response (RFC 3339). `null` if it never has.
    pub last_seen: Option<String>,
    /// Peer address. `null` for a member that has never started.
    #[schema(value_type = Option<String>)]
    pub addr: Option<SocketAddr>,
    /// Software version.
    pub version: Option<String>,
    /// Whether the peer runs in the server's process.
    pub local: bool,
    /// Whether the server refuses its reports, because it runs a release before Grapevine 0.7.0.
    pub legacy: bool,
    /// Whether the machine is forgotten automatically after it disappears.
    pub ephemeral: bool,
    /// Whether the machine downloads content. `false` without a data directory.
    pub stores_content: bool,
    /// Free space on the fullest disk that the machine uses for data, exports or deployments.
    pub free_bytes: Option<u64>,
    /// Number of selected files whose latest version is not done. `null` for a legacy machine.
    pub files_behind: Option<u32>,
    /// Number of files whose latest version failed.
    pub files_failed: u32,
    /// Peer IDs of the machine's neighbours.
    #[schema(value_type = Vec<String>)]
    pub neighbours: Vec<PeerId>,
    /// Health problems that the machine reported.
    pub conditions: Vec<MachineCondition>,
    /// Number of updates without a valid signature that the peer has rejected since it started.
    #[serde(default)]
    pub rejected_updates: u64,
    /// The sender of the latest rejected update, and the reason.
    pub last_rejection: Option<String>,
    /// Empty if the machine has not reported them since the server started.
    #[serde(default)]
    pub disks: Vec<Disk>,
    /// The `key=value` labels of its certificate. Empty until it has reported.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub labels: Labels,
    /// `null` if the machine has no zone, or has not reported since the server started.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub zone: Option<Zone>,
    #[serde(default)]
    pub hold: Option<HoldOut>,
    /// Omitted unless an operator has drained the machine, and it is not back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainOut>,
    /// Only admins and viewers see the deployments of other users' names.
    #[serde(default)]
    #[schema(inline)]
    pub deployments: Vec<Definition>,
    /// The declared services among `deployments`. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(inline)]
    pub services: Vec<ServiceOut>,
    /// The releases that `deployments` have linked, by name. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(inline)]
    pub runs: Vec<RunningOut>,
}

/// The release of one name on a machine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct RunningOut {
    /// `OWNER/NAME`.
    pub name: String,
    /// A candidate has the number that it would become.
    pub version: u64,
    /// Whether this is a candidate, and not the version with the same number.
    pub candidate: bool,
}

impl MachineOut {
    pub fn has_condition(&self, wanted: ConditionCode) -> bool {
        self.conditions.iter().any(|condition| condition.name == wanted.code())
    }
}

/// Response to a drain, a hold, or the end of either.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OrderedMachine {
    #[serde(flatten)]
    pub machine: MachineOut,
    /// The ID of the operation. `null` after the end of a hold that did not exist.
    #[schema(value_type = Option<String>)]
    pub operation: Option<OperationId>,
}
