//! The responses to `GET /ready`.
//!
//! A client of Grapevine 0.7.0 cannot parse `conditions` if it has a name that it does not know, so later conditions are in
//! `more_conditions`.

use serde::{Deserialize, Serialize};
use shared::wire::condition::Severity;
use shared::wire::event::PartState;
use shared::wire::fleet::MachineCounts;
use shared::wire::rest::ConditionOut;
use utoipa::ToSchema;

use crate::wire::condition_code::ConditionCode;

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
    /// The active health problems that the event stream does not carry.
    #[serde(default)]
    pub more_conditions: Vec<UnstreamedCondition>,
    /// Repeats the condition of that name. Omitted unless it is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notifications_failing: Option<UnstreamedCondition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ReceiverCondition)]
pub struct UnstreamedCondition {
    #[serde(default)]
    pub name: String,
    pub detail: String,
    /// RFC 3339.
    pub since: String,
    pub severity: Severity,
    /// The path of its section in the troubleshooting page.
    pub docs: String,
}

/// The response of the operations listener, which has no authentication. It contains no names or addresses.
#[derive(Debug, Serialize, Deserialize)]
pub struct OpsReady {
    pub ready: bool,
    /// Why the process is not ready. `null` if it is.
    pub reason: Option<String>,
    pub conditions: Vec<OpsCondition>,
    /// The active conditions that the event stream does not carry.
    pub more_conditions: Vec<OpsCondition>,
}

/// An active health problem, without its description.
#[derive(Debug, Serialize, Deserialize)]
pub struct OpsCondition {
    pub name: String,
    pub severity: Severity,
    /// Path on this listener of the condition's section in the troubleshooting page.
    pub docs: String,
}

impl From<ConditionCode> for OpsCondition {
    fn from(condition: ConditionCode) -> Self {
        Self { name: condition.code().to_owned(), severity: condition.severity(), docs: condition.docs() }
    }
}
