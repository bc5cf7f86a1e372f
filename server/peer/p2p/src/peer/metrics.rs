//! Counts a peer's events by kind and reason, and logs the totals at shutdown. The node counts file updates itself.

use std::collections::BTreeMap;
use std::path::Path;

use parking_lot::Mutex;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::stats::Stats;
use shared::wire::event::PeerState;
use tracing::info;

use crate::peer::PeerError;
use crate::peer::observer::{Observer, PeerEndpoint};

#[derive(Debug, Default)]
pub struct EventCounters {
    events: Mutex<BTreeMap<(&'static str, Option<&'static str>), u64>>,
}

impl EventCounters {
    /// Formats non-zero counters as `name[.reason] count`: event counters, a semicolon, then the node's statistics.
    fn summary(&self, stats: &Stats) -> String {
        let events = self.events.lock();
        let events = events.iter().map(|((name, reason), count)| match reason {
            Some(reason) => format!("{name}.{reason} {count}"),
            None => format!("{name} {count}"),
        });
        let stats = stats.numbers().into_iter().map(|(name, count)| format!("{name} {count}"));
        format!("{}; {}", events.collect::<Vec<_>>().join(", "), stats.collect::<Vec<_>>().join(", "))
    }
}

impl Observer for EventCounters {
    fn started(&self, _at: PeerEndpoint, _catalogue: &Catalogue) {}

    fn observe(&self, _at: PeerEndpoint, event: &NodeEvent) {
        if matches!(event, NodeEvent::Applied { .. } | NodeEvent::Received { .. }) {
            return;
        }
        let mut events = self.events.lock();
        *events.entry(event.name()).or_default() += 1;
    }

    fn stopped(&self, at: PeerEndpoint, _state: PeerState, stats: &Stats) {
        let summary = self.summary(stats);
        if summary != "; " {
            info!(peer.addr = %at.addr, "[P2P] counters: {summary}");
        }
    }

    fn state_was_damaged(&self, _quarantined: &Path, _cause: &PeerError) {}
}

#[cfg(test)]
mod tests {
    use shared::gossip::close_reason::{Reason, Refusal};
    use shared::ids::PeerId;

    use super::*;

    #[test]
    fn summary_lists_event_counts_and_node_stats() {
        let (counters, addr, peer) = (EventCounters::default(), ([127, 0, 0, 1], 9001).into(), PeerId([1; 32]));
        let down = |reason| NodeEvent::NeighbourDown { peer, addr, reason };
        let rejected = NodeEvent::Rejected { file: "f".parse().unwrap(), reason: Refusal::LongName };
        let learned = NodeEvent::Learned { addr };
        let events = [down(Reason::Leaving), down(Reason::Lost("a".into())), down(Reason::Lost("b".into())), rejected];
        for event in events.iter().chain([&learned, &learned]) {
            counters.observe(PeerEndpoint { peer, addr, bound: addr }, event);
        }
        let mut stats = Stats { duplicates: 3, ..Stats::default() };
        stats.closed.insert("full", 2);
        assert_eq!(
            counters.summary(&stats),
            "learned 2, neighbour_down.leaving 1, neighbour_down.lost 2, rejected.long_name 1; duplicates 3, closed.full 2"
        );
    }
}
