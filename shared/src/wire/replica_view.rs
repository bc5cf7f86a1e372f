//! Per-peer download progress, as reported by the event stream.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{PeerId, Version};

/// The state of one peer's copy of a file version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyView {
    pub version: Version,
    pub state: CopyState,
    /// When the state was reported, in milliseconds since the Unix epoch. `None` if the peer had the content at
    /// startup.
    pub at_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum CopyState {
    /// The content is complete and verified.
    Whole,
    /// The download is in progress.
    Coming {
        /// Number of bytes that the peer has so far.
        held_bytes: u64,
        /// Download rate at the time of the report.
        bytes_per_second: u64,
        /// The peers supplying the data.
        from: BTreeSet<PeerId>,
    },
    /// The download is stalled.
    Waits { reason: String },
}
