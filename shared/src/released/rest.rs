//! Identity and readiness in the REST API of Grapevine 0.2.0.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::wire::accounts::UserRole;
use crate::wire::event::PartState;
use crate::wire::fleet::MachineCounts;
use crate::wire::rest::ConditionOut;

/// Response to `GET /me`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MeOut {
    /// The user that the request runs as. `null` on a server without accounts if the request names no user.
    pub user: Option<String>,
    /// The caller's role. A server without accounts treats every caller as an admin.
    pub role: UserRole,
    /// Whether the token is read-only, regardless of the role.
    pub reads_only: bool,
    /// Whether a token or a trusted proxy authenticated the caller.
    pub authenticated: bool,
    /// Whether the server runs with `--no-experiments`.
    #[serde(default)]
    pub no_experiments: bool,
}

/// Response to `GET /ready`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReadyOut {
    /// Whether uploads are accepted.
    pub ready: bool,
    /// Whether the catalogue and the blob store are writable.
    pub store: PartState,
    /// State of the broker connection. Uploads are accepted even while the broker is unavailable.
    pub broker: PartState,
    /// State of the bridge. Omitted with `--no-bridge`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bridge: Option<PartState>,
    /// Number of events waiting to be published to the broker. `null` if the catalogue is unavailable.
    pub outbox: Option<u64>,
    /// Number of messages in RabbitMQ waiting for a bridge. `null` if RabbitMQ is unavailable, or with the embedded
    /// broker, whose messages count towards `outbox`.
    pub queue: Option<u64>,
    /// Number of dead-lettered events, on this server and in its RabbitMQ dead-letter queue. `null` if the count
    /// is unavailable.
    pub dead_letters: Option<u64>,
    /// Number of running local peers, excluding those on standby because of a duplicate identity.
    pub peers: u32,
    /// Numbers of local and remote machines by state.
    #[serde(default)]
    pub machines: MachineCounts,
    /// Number of malformed, oversized or impersonating status reports since the server started.
    #[serde(default)]
    pub refused_reports: u64,
    /// Active health problems.
    pub conditions: Vec<ConditionOut>,
}
