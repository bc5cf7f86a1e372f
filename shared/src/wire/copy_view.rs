//! Per-peer download progress, as reported by the event stream.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Error;

use crate::ids::{PeerId, Version};
use crate::wire::members::{Members, by_name, unknown};

/// The state of one peer's copy of a file version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CopyView {
    pub version: Version,
    pub state: CopyState,
    /// When the state was reported, in milliseconds since the Unix epoch. `None` if the peer had the content at
    /// startup.
    pub at_ms: Option<u64>,
}

/// The progress of a peer's download.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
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

by_name!(CopyView { version, state, at_ms });

impl<'de> Deserialize<'de> for CopyState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Members::read(deserializer, state)
    }
}

fn state(members: &mut Members) -> Result<CopyState, Error> {
    Ok(match members.tag("is")?.as_str() {
        "whole" => CopyState::Whole,
        "coming" => CopyState::Coming {
            held_bytes: members.take("held_bytes")?,
            bytes_per_second: members.take("bytes_per_second")?,
            from: members.take("from")?,
        },
        "waits" => CopyState::Waits { reason: members.take("reason")? },
        other => return unknown(other),
    })
}
