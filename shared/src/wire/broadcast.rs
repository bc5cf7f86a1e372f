//! Broadcast message IDs, each made of a source and a sequence number.

use serde::{Deserialize, Serialize};

/// A random number that identifies one run of a peer as the originator of broadcasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Source(pub u64);

/// The globally unique ID of a broadcast.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MessageId {
    pub source: Source,
    /// Sequence number within the source, starting at 1.
    pub seq: u64,
}

/// A range of consecutive broadcast IDs from one source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IdRange {
    pub source: Source,
    pub first: u64,
    /// The last sequence number, inclusive.
    pub last: u64,
}

impl IdRange {
    pub fn has(&self, seq: u64) -> bool {
        (self.first..=self.last).contains(&seq)
    }
}

/// An announcement of broadcasts that the receiver may have missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announced {
    pub range: IdRange,
    /// Hop count at which the sender received the last broadcast in the range.
    pub hops: u16,
}
