//! Adds up the gossip and transfer events of all peers in a process, for metrics. Totals survive a peer's restart.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::stats::{Stats, count};
use shared::ids::PeerId;
use shared::wire::event::PeerState;

use crate::peer::PeerError;
use crate::peer::observer::{Observer, PeerEndpoint};
use crate::transfer::events::ContentEvent;

#[derive(Debug, Default)]
pub struct PeerTotals {
    // These three change with every update, so they avoid the lock.
    applied: AtomicU64,
    received_new: AtomicU64,
    received_duplicates: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Each local peer with each of its neighbours.
    links: BTreeSet<(PeerId, PeerId)>,
    totals: Totals,
}

/// The counts of [`PeerTotals`] at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub neighbours: u64,
    pub applied: u64,
    pub received_new: u64,
    pub received_duplicates: u64,
    /// Rejected updates, by reason.
    pub rejected: BTreeMap<&'static str, u64>,
    /// Links to neighbours that were closed, by reason.
    pub closed: BTreeMap<&'static str, u64>,
    pub downloads_completed: u64,
    pub downloads_stalled: u64,
    pub downloads_failed: u64,
    pub sources_dropped: u64,
}

impl PeerTotals {
    pub fn read(&self) -> Totals {
        let state = self.state.lock();
        Totals {
            neighbours: state.links.len() as u64,
            applied: self.applied.load(Ordering::Relaxed),
            received_new: self.received_new.load(Ordering::Relaxed),
            received_duplicates: self.received_duplicates.load(Ordering::Relaxed),
            ..state.totals.clone()
        }
    }
}

impl Observer for PeerTotals {
    fn started(&self, _at: PeerEndpoint, _catalogue: &Catalogue) {}

    fn observe(&self, at: PeerEndpoint, event: &NodeEvent) {
        let increment = |counter: &AtomicU64| {
            counter.fetch_add(1, Ordering::Relaxed);
        };
        match event {
            NodeEvent::Applied { .. } => increment(&self.applied),
            NodeEvent::Received { fresh: true, .. } => increment(&self.received_new),
            NodeEvent::Received { fresh: false, .. } => increment(&self.received_duplicates),
            NodeEvent::NeighbourUp { peer, .. } => drop(self.state.lock().links.insert((at.peer, *peer))),
            NodeEvent::NeighbourDown { peer, reason, .. } => {
                let mut state = self.state.lock();
                state.links.remove(&(at.peer, *peer));
                count(&mut state.totals.closed, reason.name());
            }
            NodeEvent::Rejected { reason, .. } | NodeEvent::Unverified { reason, .. } => {
                count(&mut self.state.lock().totals.rejected, reason.name());
            }
            _ => {}
        }
    }

    fn stopped(&self, at: PeerEndpoint, _state: PeerState, _stats: &Stats) {
        self.state.lock().links.retain(|(local, _)| *local != at.peer);
    }

    fn state_was_damaged(&self, _quarantined: &Path, _cause: &PeerError) {}

    fn content(&self, _at: PeerEndpoint, event: &ContentEvent) {
        match event {
            ContentEvent::Held { .. } => self.state.lock().totals.downloads_completed += 1,
            ContentEvent::Waits { .. } => self.state.lock().totals.downloads_stalled += 1,
            ContentEvent::Failed { .. } => self.state.lock().totals.downloads_failed += 1,
            ContentEvent::Left { .. } => self.state.lock().totals.sources_dropped += 1,
            _ => {}
        }
    }
}
