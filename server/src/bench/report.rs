//! The combined results of a gossip benchmark. Each phase defines its own result type.

use serde::Serialize;

use crate::bench::busy::Busy;
use crate::bench::flow::{Flow, Idle};
use crate::bench::kill::Kill;
use crate::bench::rejoin::Rejoin;
use crate::bench::split::Split;
use crate::bench::stop::Stop;
use crate::bench::versions::Versions;

/// Results for Grapevine or the baseline. Phases that did not run are `None`.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Figures {
    /// Time until every node had a neighbour.
    pub joined_ms: f64,
    /// Private memory per node before the first phase, in KiB.
    pub private_kib: u64,
    pub idle: Option<Idle>,
    /// Single updates published by node 0.
    pub one_sender: Option<Flow>,
    /// Single updates published by random nodes.
    pub random_senders: Option<Flow>,
    /// A stream of 1,000 updates per second.
    pub paced: Option<Flow>,
    /// An unthrottled stream of updates.
    pub burst: Option<Flow>,
    /// A stream with a bounded number of updates in flight.
    pub window: Option<Flow>,
    /// Private memory per node after the streams, in KiB.
    pub private_kib_after: Option<u64>,
    pub stop: Option<Stop>,
    pub kill: Option<Kill>,
    pub split: Option<Split>,
    /// Catch-up of a peer with an empty catalogue.
    pub newcomer: Option<Rejoin>,
    /// Catch-up of a peer that is missing one file.
    pub difference: Option<Rejoin>,
    pub versions: Option<Versions>,
    pub busy: Option<Busy>,
    /// Missing deliveries, summed over all phases.
    pub lost: usize,
}
