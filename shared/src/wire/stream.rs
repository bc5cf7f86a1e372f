//! The WebSocket event stream used by the dashboard and `grapevine watch`.
//!
//! The server sends an [`Overview`] snapshot followed by numbered [`Entry`]s, and a new snapshot if the subscriber
//! falls behind. Server and client apply entries with the same code, so their states match.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::wire::event::Entry;
use crate::wire::overview::{Overview, RestoredFiles};

/// The default stream format.
pub const VERSION: u32 = 8;
/// The format that adds machines and rollouts. Clients opt in with `?format=9`, because clients of [`VERSION`] fail on
/// unknown event kinds and conditions.
pub const FLEET_VERSION: u32 = 9;
/// Interval between server heartbeats.
pub const HEARTBEAT: Duration = Duration::from_secs(2);
/// Time without a frame after which a subscriber considers the connection lost: three heartbeat intervals.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(6);

/// A position in the event stream, from which a subscriber can resume after reconnecting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamPosition {
    /// When the server started this stream, in milliseconds since the Unix epoch.
    pub began_ms: u64,
    /// Sequence number of the last entry received.
    pub seq: u64,
}

/// One WebSocket message from the server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum StreamFrame {
    /// The full state. Sent first, and again if the subscriber falls behind.
    Snapshot {
        /// The stream format: [`VERSION`] or [`FLEET_VERSION`].
        format: u32,
        /// When the server started this stream, in milliseconds since the Unix epoch. Needed to resume after
        /// reconnecting.
        began_ms: u64,
        /// Number of entries skipped because the subscriber fell behind. 0 in the first frame.
        missed: u64,
        /// The state after applying entry `overview.seq`.
        overview: Box<Overview>,
    },
    /// The entries since the previous frame, without gaps.
    Batch { entries: Vec<Entry> },
    /// The files that a starting peer restored from disk. Appears only in recordings; live subscribers get a snapshot
    /// instead.
    Kept(RestoredFiles),
    /// A keepalive, sent every [`HEARTBEAT`] and whenever the outbox counts change.
    Heartbeat {
        /// Current server time, in milliseconds since the Unix epoch.
        at_ms: u64,
        /// Sequence number of the last entry sent.
        seq: u64,
        /// The outbox counts, or `None` before the first measurement.
        outbox: Option<OutboxView>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OutboxView {
    /// Number of events not yet accepted by the broker or, with the embedded broker, by a peer.
    pub waiting: u64,
    /// Number of events dead-lettered on this server.
    pub set_aside: u64,
}

impl StreamFrame {
    /// Creates a snapshot frame for a stream that cannot be resumed.
    pub fn snapshot(overview: Overview) -> Self {
        Self::Snapshot { format: VERSION, began_ms: 0, missed: 0, overview: Box::new(overview) }
    }
}
