//! Machines and deliveries in the REST API of Grapevine 0.2.0.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::PeerId;
use crate::wire::fleet::{MachineCondition, MachineState, RolloutCounts, RolloutState};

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
    /// Whether the peer is too old to report.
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
}

/// The status of one file version on every machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RolloutOut {
    /// File ID.
    pub id: String,
    pub filename: String,
    pub owner_id: String,
    pub version: u64,
    pub size_bytes: u64,
    /// Number of machines that should receive the file, including offline and stopped ones.
    pub expected: u32,
    /// Number of machines on which every configured step succeeded.
    pub done: u32,
    /// Whether at least one machine is expected and all expected machines are done.
    pub complete: bool,
    /// Whether a newer version exists. Machines may then never receive this one.
    pub superseded: bool,
    pub counts: RolloutCounts,
    /// Sorted by state, failures first, and then by name. Empty in `GET /rollouts`.
    pub machines: Vec<RolloutMachine>,
}

/// One machine in a rollout. Times are milliseconds since the server stored the version, and are kept only for recent
/// versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RolloutMachine {
    /// Peer ID, as 64 hexadecimal digits.
    #[schema(value_type = String)]
    pub id: PeerId,
    pub name: String,
    pub state: RolloutState,
    /// Why the machine failed, followed by the end of the command's output, if any.
    pub error: Option<String>,
    /// One line that explains the state.
    pub detail: String,
    pub machine_state: MachineState,
    /// When the server last received a report or probe response (RFC 3339).
    pub last_seen: Option<String>,
    /// The version of this file that is live on the machine or, if it does not deploy it, the newest that it finished.
    pub current_version: Option<u64>,
    /// Verified bytes of this version on the machine. `null` if unknown.
    pub held_bytes: Option<u64>,
    /// Current download rate.
    pub bytes_per_second: Option<u64>,
    /// When the announcement arrived.
    pub announced_ms: Option<u64>,
    /// When the content was complete and verified.
    pub stored_ms: Option<u64>,
    /// When the last step succeeded.
    pub done_ms: Option<u64>,
    /// Peer ID of the neighbour that delivered the announcement.
    #[schema(value_type = Option<String>)]
    pub from: Option<PeerId>,
    /// Number of links that the announcement crossed.
    pub hops: Option<u16>,
}
