//! The JSON-lines control protocol between the benchmark and its child processes.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::bench::file_names::FilePattern;

/// A request from the parent to a child process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ChildRequest {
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
    /// Requests the socket write counters.
    Traffic,
}

/// A stream of updates for one node to publish.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Publication {
    pub(super) node: usize,
    /// Index of the first update.
    pub(super) first: usize,
    pub(super) stream: Stream,
    /// The nodes that must receive an update before it leaves the in-flight window.
    pub(super) alive: Vec<usize>,
}

/// The length and pacing of a sequence of updates.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Stream {
    pub(super) count: usize,
    /// Interval between updates, in microseconds.
    pub(super) gap_us: u64,
    /// Maximum updates in flight; 0 means unlimited.
    pub(super) window: u64,
    pub(super) files: FilePattern,
}

/// A child process's response to the parent.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ChildResponse {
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
pub(super) struct Status {
    /// Lowest neighbour count of any node.
    pub(super) neighbours: usize,
    /// Lowest number of preloaded files that any node has received from its peers.
    pub(super) files: usize,
    /// Arrival time of the latest preloaded file, in nanoseconds.
    pub(super) files_at_ns: u64,
    /// How often a neighbour was suspected.
    pub(super) suspected: u64,
    /// Time of the latest suspicion, in nanoseconds.
    pub(super) suspected_at_ns: u64,
    /// How many neighbours were lost, by reason.
    pub(super) lost: BTreeMap<String, u64>,
}

/// Socket write counters.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct WriteCounters {
    /// Number of write calls.
    pub(super) writes: u64,
    pub(super) bytes: u64,
    /// Number of messages that carry no update.
    pub(super) control: u64,
}

impl Stream {
    /// A stream of `count` updates at a fixed rate.
    pub(super) fn paced(count: usize, per_second: usize) -> Self {
        let gap_us = 1_000_000 / u64::try_from(per_second.max(1)).unwrap_or(u64::MAX);
        Self { count, gap_us, window: 0, files: FilePattern::Own }
    }

    /// An unpaced stream with at most `window` updates in flight; 0 means unlimited.
    pub(super) fn unpaced(count: usize, window: usize) -> Self {
        Self { count, gap_us: 0, window: u64::try_from(window).unwrap_or(u64::MAX), files: FilePattern::Own }
    }

    pub(super) fn with_files(self, files: FilePattern) -> Self {
        Self { files, ..self }
    }
}

impl Status {
    /// The status of an empty set of nodes, used as the starting value for merging.
    pub(super) fn empty() -> Self {
        let (neighbours, files) = (usize::MAX, usize::MAX);
        Self { neighbours, files, files_at_ns: 0, suspected: 0, suspected_at_ns: 0, lost: BTreeMap::new() }
    }

    /// Merges the statuses of two sets of nodes.
    pub(super) fn merge(mut self, other: Self) -> Self {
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
