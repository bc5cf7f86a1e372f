//! The JSON-lines control protocol between the benchmark and its child processes.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::update_ids::FilePattern;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ChildRequest {
    /// Joins `node` to the overlay through `contact`.
    Join {
        node: usize,
        contact: Option<SocketAddr>,
    },
    Status,
    Publish(Publication),
    /// Requests the delivery times of a range of updates.
    Times {
        first: usize,
        count: usize,
    },
    /// Requests the number of stale files after `updates` updates to [`FilePattern::Untimed`].
    Behind {
        updates: usize,
    },
    Traffic,
}

/// A stream of updates for one node to publish.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Publication {
    pub(crate) node: usize,
    /// Index of the first update.
    pub(crate) first: usize,
    pub(crate) stream: Stream,
    /// The nodes that must receive an update before it leaves the in-flight window.
    pub(crate) alive: Vec<usize>,
}

/// The length and pacing of a sequence of updates.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Stream {
    pub(crate) count: usize,
    /// Interval between updates, in microseconds.
    pub(crate) gap_us: u64,
    /// Maximum updates in flight; 0 means unlimited.
    pub(crate) window: u64,
    pub(crate) files: FilePattern,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ChildResponse {
    /// Listen addresses, in node order.
    Listening(Vec<SocketAddr>),
    Joined,
    Status(Status),
    /// Number of updates published.
    Published(usize),
    Times(Vec<Vec<u64>>),
    Behind(usize),
    Traffic(WriteCounters),
    Failed(String),
}

/// Membership and catch-up status, aggregated over a set of nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Status {
    /// Lowest neighbour count of any node.
    pub(crate) neighbours: usize,
    /// Lowest number of preloaded files that any node has received from its peers.
    pub(crate) files: usize,
    /// Arrival time of the latest preloaded file, in nanoseconds.
    pub(crate) files_at_ns: u64,
    /// How often a neighbour was suspected.
    pub(crate) suspected: u64,
    /// Time of the latest suspicion, in nanoseconds.
    pub(crate) suspected_at_ns: u64,
    /// How many neighbours were lost, by reason.
    pub(crate) lost: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct WriteCounters {
    /// Number of write calls.
    pub(crate) writes: u64,
    pub(crate) bytes: u64,
    /// Number of messages that carry no update.
    pub(crate) control: u64,
}

impl Stream {
    pub(crate) fn paced(count: usize, per_second: usize) -> Self {
        let gap_us = 1_000_000 / u64::try_from(per_second.max(1)).unwrap_or(u64::MAX);
        Self { count, gap_us, window: 0, files: FilePattern::Own }
    }

    /// An unpaced stream with at most `window` updates in flight; 0 means unlimited.
    pub(crate) fn unpaced(count: usize, window: usize) -> Self {
        Self { count, gap_us: 0, window: u64::try_from(window).unwrap_or(u64::MAX), files: FilePattern::Own }
    }

    pub(crate) fn with_files(self, files: FilePattern) -> Self {
        Self { files, ..self }
    }
}

impl Status {
    /// The status of an empty set of nodes, used as the starting value for merging.
    pub(crate) fn empty() -> Self {
        let (neighbours, files) = (usize::MAX, usize::MAX);
        Self { neighbours, files, files_at_ns: 0, suspected: 0, suspected_at_ns: 0, lost: BTreeMap::new() }
    }

    pub(crate) fn merge(mut self, other: Self) -> Self {
        for (reason, count) in other.lost {
            *self.lost.entry(reason).or_default() += count;
        }
        Self {
            neighbours: self.neighbours.min(other.neighbours),
            files: self.files.min(other.files),
            files_at_ns: self.files_at_ns.max(other.files_at_ns),
            suspected: self.suspected + other.suspected,
            suspected_at_ns: self.suspected_at_ns.max(other.suspected_at_ns),
            lost: self.lost,
        }
    }
}
