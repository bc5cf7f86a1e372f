//! Request and response bodies of the REST API.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::wire::condition::{Condition, Severity};
use crate::wire::event::PeerState;
use crate::wire::fault::Fault;
use crate::wire::fleet::{MachineState, RolloutCounts};

/// The request header that identifies the user.
pub const USER_HEADER: &str = "x-user-id";

/// Metadata of one file version. Times are in RFC 3339 format (UTC).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FileOut {
    /// File ID (`UUIDv7`).
    pub id: String,
    /// File name given at upload.
    pub filename: String,
    /// Media type given at upload.
    pub content_type: String,
    /// The owner's user ID.
    pub owner_id: String,
    /// Version number, starting at 1. Also used as the `ETag`.
    pub version: u64,
    /// File size in bytes.
    pub size_bytes: u64,
    /// BLAKE3 hash of the content, as 64 hexadecimal digits.
    pub content_hash: String,
    /// When the first version was uploaded.
    pub created_at: String,
    /// When this version was uploaded.
    pub updated_at: String,
    /// Number of online machines that have this version's metadata. `null` for an older version, or if the server knows
    /// no machines.
    pub peers_reached: Option<u32>,
    /// Number of online machines that have the complete, verified content. `null` in the same cases as
    /// `peers_reached`.
    pub peers_holding: Option<u32>,
    /// Numbers of machines by their progress. Present for the latest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutCounts>,
    /// `true` if the content of this older version was deleted to stay within `--keep-versions`. Otherwise omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pruned: bool,
}

/// The sort order of a file listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FileOrder {
    /// Most recently created first.
    #[default]
    Newest,
    /// Most recently created or replaced first.
    Updated,
    /// By name, ignoring case and accents.
    Name,
    /// Largest first.
    Largest,
}

/// Body of `POST /shares/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShareIn {
    /// The user to share the file with.
    pub target_user_id: String,
}

/// A grant of read access to a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShareOut {
    /// Share ID.
    pub id: String,
    /// The user the file is shared with.
    pub target_user_id: String,
}

/// Summary of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PeerOut {
    /// Peer ID, as 64 hexadecimal digits.
    pub id: String,
    /// The peer's listen address.
    #[schema(value_type = String)]
    pub addr: SocketAddr,
    /// The peer's run state.
    pub state: PeerState,
    /// Number of files in the peer's catalogue. `null` for a remote peer that has not reported yet.
    pub files: Option<u32>,
    /// IDs of the peer's neighbours, or `null` if unknown.
    pub neighbours: Option<Vec<String>>,
    /// The machine's name. `null` for a peer that is not in the roster, such as an origin peer.
    pub name: Option<String>,
    /// The machine's state, as in `GET /machines`. `null` for a peer that is not in the roster.
    pub machine_state: Option<MachineState>,
}

/// Response to `GET /peers/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PeerDetailOut {
    /// The peer's summary, as in peer listings.
    pub peer: PeerOut,
    /// Live diagnostics. `null` if the peer is remote, stopped or unresponsive (for example, paused).
    pub says: Option<PeerSaysOut>,
}

/// Live diagnostics reported by a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PeerSaysOut {
    /// Links to the peer's current neighbours (its active view).
    pub links: Vec<LinkOut>,
    /// Number of peer addresses known, including those of neighbours.
    pub known_addresses: usize,
    /// Event counters since the peer started, by name. Counters at zero are omitted.
    pub counters: BTreeMap<String, u64>,
}

/// A peer's link with a neighbour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinkOut {
    /// The neighbour's peer ID.
    pub peer_id: String,
    /// Smoothed round-trip time in microseconds. `null` if not yet measured; the request then triggers a measurement.
    pub round_trip_us: Option<u64>,
    /// Whether updates are pushed on this link immediately rather than only announced.
    pub is_eager: bool,
}

/// The peers that store a file's content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HoldersOut {
    /// The file's version.
    pub version: u64,
    /// File size in bytes.
    pub size_bytes: u64,
    /// The peers that have all or part of the content.
    pub holders: Vec<HolderOut>,
    /// Number of peers covered, by status report or probe. Excludes stopped machines.
    pub asked: usize,
    /// Number of those peers that are offline or did not respond in time.
    pub silent: usize,
}

/// A peer that has all or part of a file's content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HolderOut {
    /// Peer ID, as 64 hexadecimal digits.
    pub peer_id: String,
    /// The peer's listen address.
    #[schema(value_type = String)]
    pub addr: SocketAddr,
    /// Number of verified bytes that the peer has.
    pub held_bytes: u64,
    /// The machine's name. `null` for a peer that is not in the roster, such as an origin peer.
    pub name: Option<String>,
}

/// An action to perform on a local peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PeerAction {
    /// Stop the peer immediately, without notifying its neighbours.
    Kill,
    /// Restart the peer at the same address with its stored state.
    Rejoin,
}

/// Body of `POST /peers/{id}/actions`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PeerActionIn {
    /// The action to perform.
    pub action: PeerAction,
}

/// An active injected fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct FaultOut {
    /// The fault's number, used to remove it.
    pub number: u32,
    /// The fault's parameters.
    #[serde(flatten)]
    pub fault: Fault,
}

/// The overlay as this server's peers see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TopologyOut {
    /// All known peers, local and remote.
    pub peers: Vec<PeerOut>,
    /// Pairs of connected peer IDs, with the smaller ID first.
    // The schema of a tuple has `"items": false`, which client generators refuse.
    #[schema(value_type = Vec<Vec<String>>)]
    pub links: Vec<(String, String)>,
}

/// An error response in RFC 9457 problem details format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// Stable identifier of the error type.
    #[serde(rename = "type")]
    pub kind: String,
    /// Human-readable summary of the error type.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// Explanation of this occurrence of the error.
    pub detail: String,
}

/// Response to `GET /health`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HealthOut {
    /// Always `ok`.
    pub status: String,
    /// The server's time, RFC 3339.
    pub time: String,
}

/// An active health problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConditionOut {
    /// The condition's stable code.
    pub name: Condition,
    /// Human-readable description of the problem.
    pub detail: String,
    /// When the condition was raised (RFC 3339).
    pub since: String,
    #[serde(default)]
    pub severity: Severity,
    /// Path on this server of the condition's section in the troubleshooting page.
    #[serde(default)]
    pub docs: String,
}

/// Response to `POST /requeue`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RequeueOut {
    /// Number of dead letters requeued.
    pub messages: u64,
}

/// Response to `POST /recover`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecoverOut {
    /// Number of files restored or updated to a newer version.
    pub files: u64,
    /// Number of files on peers that came from other servers, keyed by server ID.
    pub elsewhere: BTreeMap<String, u64>,
}

/// Response to `POST /republish`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RepublishOut {
    /// Number of file versions republished.
    pub versions: u64,
}

#[cfg(test)]
mod tests {
    use utoipa::PartialSchema;

    use super::*;

    #[test]
    fn fault_schema_allows_the_number_field() {
        let schemas = serde_json::to_string(&[FaultOut::schema(), Fault::schema()]).unwrap();
        assert!(!schemas.contains("additionalProperties"), "{schemas}");
    }
}
