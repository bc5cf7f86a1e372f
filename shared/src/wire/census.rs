//! Records of the census, the peer directory that is replicated to every peer.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::wire::broadcast::Source;

/// A peer's self-reported status. Of two records for a peer, the one with the greater `(started, source, serial)` wins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub peer: PeerId,
    /// Identifies the peer's current run.
    pub source: Source,
    /// The peer's start time by its own clock, in milliseconds since the Unix epoch.
    pub started: u64,
    /// Sequence number of this record within the current run, starting at 1.
    pub serial: u64,
    /// The peer's listen address.
    pub addr: SocketAddr,
    /// Whether the peer has left the overlay, making this its final record.
    pub left: bool,
    /// The peer's neighbours, each identified by the first 8 bytes of its ID.
    pub active: Box<[u64]>,
    /// Size of the peer's passive view.
    pub passive: u16,
    /// Number of files in the peer's catalogue.
    pub files: u32,
    /// Number of updates applied since the peer started.
    pub applied: u64,
    /// Number of duplicate broadcasts received since the peer started.
    pub duplicates: u64,
    /// Fraction of time for which the peer's timers ran late, in thousandths.
    pub load: u16,
    /// The peer's software version.
    pub version: Box<str>,
}
