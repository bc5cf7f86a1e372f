//! Parts of the stored form of a machine in a server's roster.

use serde::{Deserialize, Serialize};

use crate::wire::status::Arrival;

/// Where the server's information about a machine comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MachineSource {
    /// A peer in the server's process.
    Local,
    /// A peer in another process that has reported.
    Remote,
    /// The census or the refused greeting of a peer that is too old.
    Legacy,
    /// The census or the member registry, for a machine that has not reported yet.
    Unreported,
}

/// An [`Arrival`] anchored to the server's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// When the machine received the announcement, in milliseconds since the Unix epoch.
    pub announced_ms: u64,
    /// When the server committed the version, if known. The event stream counts from here, which is a little later than
    /// the catalogue's timestamp.
    pub committed_ms: Option<u64>,
    pub arrival: Arrival,
}
