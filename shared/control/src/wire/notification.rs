//! The messages of `serve --notify`, and what they have said so far. [`crate::notify`] has the rules.

use std::collections::{BTreeSet, VecDeque};

use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use shared::ids::{PeerId, Version};

use crate::wire::operation::{OperationId, OperationKind, OperationOutcome};

/// The body of one request to a receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    pub event: NotifyEvent,
    /// When the server noticed it (RFC 3339).
    pub time: String,
    /// `OWNER/NAME`.
    pub name: String,
    /// The first of all names, if the event is about several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// The declared services that the name belongs to. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// A candidate has the number that it would become.
    pub version: u64,
    pub publisher: Option<String>,
    /// The names of the first machines that the event is about.
    pub machines: Vec<String>,
    /// The number of all such machines.
    pub machine_count: usize,
    pub reason: Option<String>,
    /// Omitted unless the event is `operation`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<NotifiedOperation>,
    /// The name's page in the dashboard.
    pub url: String,
    /// One line for a chat.
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifiedOperation {
    pub id: Option<OperationId>,
    pub kind: OperationKind,
    /// `open` if only absent machines remain.
    pub outcome: OperationOutcome,
    pub now: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotifyEvent {
    Promoted,
    Aborted,
    Paused,
    Failed,
    Unhealthy,
    Recovered,
    /// No machine of a name is online.
    Offline,
    /// One is online again.
    Online,
    Test,
    /// Some machines are offline, and each of their names has another that is not.
    MachinesOffline,
    /// Machines that were announced as offline are back.
    MachinesOnline,
    /// The result of a rollback, a discard, a restart, or a push with `--now`.
    Operation,
}

/// The messages that have yet to be delivered, as they are stored. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlogs {
    /// In the order of `--notify`.
    pub receivers: Vec<Backlog>,
    #[serde(flatten)]
    pub absent: Absent,
}

/// The names and machines that were announced as offline, and not yet as online.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absent {
    #[serde(rename = "offline")]
    pub names: BTreeSet<String>,
    #[serde(rename = "offline_machines", default)]
    pub machines: BTreeSet<PeerId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    #[serde(flatten, serialize_with = "store_messages", deserialize_with = "load_messages")]
    pub messages: VecDeque<Notification>,
    /// Since when the receiver has answered every attempt with a problem that may pass.
    pub deferred_since_ms: Option<u64>,
    /// Number of messages that were dropped since the latest delivery.
    pub dropped: u64,
    /// Until then, a host is making an attempt or pausing after one.
    pub due_ms: u64,
}

/// What has been announced about one name's deployments, as it is stored. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announced {
    /// The latest version whose failure was announced.
    pub failed: Option<Version>,
    /// The machines that were announced as unhealthy, and not yet as recovered.
    pub unhealthy: BTreeSet<PeerId>,
    /// When the latest of them was announced.
    pub alarmed_ms: u64,
    /// Since when all of them have been healthy again.
    pub passing_since_ms: Option<u64>,
    /// Number of outages that closely followed a recovery.
    pub relapses: u32,
}

#[derive(Deserialize)]
struct StoredMessages {
    messages: VecDeque<Notification>,
    /// Grapevine 0.6.0 and 0.7.0 store some events here, each with its position among all messages.
    #[serde(default)]
    more_messages: Vec<(usize, Notification)>,
    /// The same for the event `operation`. Among the others, it would keep a host of 0.7.0 from reading any.
    #[serde(default)]
    operations: Vec<(usize, Notification)>,
}

fn store_messages<S: Serializer>(messages: &VecDeque<Notification>, serializer: S) -> Result<S::Ok, S::Error> {
    let (operations, others): (Vec<_>, Vec<_>) =
        messages.iter().enumerate().partition(|(_, it)| it.event == NotifyEvent::Operation);
    let others: Vec<_> = others.into_iter().map(|(_, message)| message).collect();

    let mut lists = serializer.serialize_map(None)?;
    lists.serialize_entry("messages", &others)?;
    lists.serialize_entry("operations", &operations)?;
    lists.end()
}

fn load_messages<'de, D: Deserializer<'de>>(deserializer: D) -> Result<VecDeque<Notification>, D::Error> {
    let StoredMessages { mut messages, more_messages, operations } = StoredMessages::deserialize(deserializer)?;
    for (position, message) in more_messages.into_iter().chain(operations) {
        messages.insert(position.min(messages.len()), message);
    }
    Ok(messages)
}
