//! The combined results of a gossip benchmark. Each phase defines its own result type.

use serde::Serialize;

use crate::cpu_load::BusyReport;
use crate::kill::KillReport;
use crate::partition::SplitReport;
use crate::pause::StopReport;
use crate::rejoin::RejoinReport;
use crate::steady_state::{FlowReport, IdleReport};
use crate::versions::VersionsReport;

/// Results for Grapevine or the baseline. Phases that did not run are `None`.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct GossipReport {
    /// Time until every node had a neighbour.
    pub joined_ms: f64,
    /// Private memory per node before the first phase, in KiB.
    pub private_kib: u64,
    pub idle: Option<IdleReport>,
    /// Single updates published by node 0.
    pub one_sender: Option<FlowReport>,
    /// Single updates published by random nodes.
    pub random_senders: Option<FlowReport>,
    /// A stream of 1,000 updates per second.
    pub paced: Option<FlowReport>,
    /// An unthrottled stream of updates.
    pub burst: Option<FlowReport>,
    /// A stream with a bounded number of updates in flight.
    pub window: Option<FlowReport>,
    /// Private memory per node after the streams, in KiB.
    pub private_kib_after: Option<u64>,
    pub stop: Option<StopReport>,
    pub kill: Option<KillReport>,
    pub split: Option<SplitReport>,
    /// Catch-up of a peer with an empty catalogue.
    pub newcomer: Option<RejoinReport>,
    /// Catch-up of a peer that is missing one file.
    pub difference: Option<RejoinReport>,
    pub versions: Option<VersionsReport>,
    pub busy: Option<BusyReport>,
    /// Missing deliveries, summed over all phases.
    pub lost: usize,
}
