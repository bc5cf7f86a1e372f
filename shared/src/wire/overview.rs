//! The system state that results from applying the event stream.

mod files;
mod fleet;
mod ledger;
mod peers;
mod restore;
mod subsets;
mod traces;

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Deserializer, Serialize};

use crate::ids::{FileId, PeerId};
use crate::wire::condition::{ActiveCondition, Condition};
use crate::wire::event::{Entry, Event, PartState, PeerState};
use crate::wire::fault::Fault;
use crate::wire::file_view::FileView;
use crate::wire::peer_view::PeerView;
use crate::wire::queue::ChangeKind;
use crate::wire::replica_view::{CopyState, CopyView};

pub use crate::wire::overview::ledger::DeliveryCounters;
pub use crate::wire::overview::restore::RestoredFiles;
pub use crate::wire::overview::traces::PropagationTrace;

/// The current state of peers, files and server components, built by applying events in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// Sequence number of the last applied entry.
    pub seq: u64,
    pub peers: BTreeMap<PeerId, PeerView>,
    /// Number of running local replicas. Cached because every applied update needs it.
    pub up: u32,
    /// Tracked files. Above `file_limit`, the least recently touched are evicted.
    pub files: BTreeMap<FileId, FileView>,
    pub file_limit: u32,
    /// The broker's state. `None` on the read-only dashboard of a standalone peer.
    pub broker: Option<PartState>,
    /// The bridge's state, or `None` if this server runs no bridge.
    pub bridge: Option<PartState>,
    /// Number of bridges in other processes that consume the server's RabbitMQ queue. `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_bridges: Option<u32>,
    /// When the broker and the bridge, respectively, went down, in milliseconds since the Unix epoch. `None` unless
    /// down.
    pub away_since_ms: [Option<u64>; 2],
    /// Active health problems.
    pub conditions: BTreeMap<Condition, ActiveCondition>,
    /// Active injected faults, by number.
    #[serde(deserialize_with = "deserialize_faults")]
    pub faults: BTreeMap<u32, Fault>,
    pub ledger: DeliveryCounters,
    /// Propagation traces of the most recent file versions.
    pub trails: Vec<PropagationTrace>,
    /// The last [`LOG_LIMIT`] entries, oldest first.
    pub log: VecDeque<Entry>,
}

/// Number of log entries that an [`Overview`] retains, enough for a few screens.
pub const LOG_LIMIT: usize = 200;
/// Maximum number of files in a snapshot, enough for a few screens.
pub const SNAPSHOT_FILES: u32 = 500;

/// Parses the keys of the fault map from strings. Serde buffers internally tagged enums such as `StreamFrame`, which
/// bypasses the conversion that `serde_json` normally applies to integer keys.
fn deserialize_faults<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<u32, Fault>, D::Error> {
    BTreeMap::<String, Fault>::deserialize(deserializer)?
        .into_iter()
        .map(|(number, fault)| Ok((number.parse().map_err(serde::de::Error::custom)?, fault)))
        .collect()
}

impl Overview {
    /// Creates an empty overview that tracks up to `file_limit` files.
    pub fn new(file_limit: u32, bridge: bool) -> Self {
        Self {
            seq: 0,
            peers: BTreeMap::new(),
            up: 0,
            files: BTreeMap::new(),
            file_limit,
            broker: Some(PartState::Starting),
            bridge: bridge.then_some(PartState::Starting),
            external_bridges: None,
            away_since_ms: [None; 2],
            conditions: BTreeMap::new(),
            faults: BTreeMap::new(),
            ledger: DeliveryCounters::default(),
            trails: Vec::new(),
            log: VecDeque::new(),
        }
    }

    /// Applies an entry. Entries must arrive in sequence order; those already applied are ignored.
    pub fn apply(&mut self, entry: Entry) {
        if entry.seq <= self.seq {
            return;
        }
        self.seq = entry.seq;
        self.count(&entry.event);
        if !self.ignores(&entry.event) {
            self.apply_event(entry.at_ms, &entry.event);
        }
        self.record_outages(entry.at_ms);
        if entry.event.is_hidden() || entry.event.is_routine() {
            return;
        }
        if self.log.len() == LOG_LIMIT {
            self.log.pop_front();
        }
        self.log.push_back(entry);
    }

    fn apply_event(&mut self, at_ms: u64, event: &Event) {
        match event {
            Event::FileStored { file, version, change, size_bytes, audience: _ } if *change != ChangeKind::Shared => {
                self.stored(file, *version, |view| {
                    (view.change, view.size_bytes, view.stored_ms) = (Some(*change), *size_bytes, Some(at_ms));
                });
            }
            Event::FilePublished { file, version, owner: _ } => {
                self.record_stage(file, *version, |view| view.published_ms = view.published_ms.or(Some(at_ms)));
            }
            Event::FileForwarded { file, version, entry, owner: _ } => self.forwarded(file, *version, *entry, at_ms),
            Event::UpdateReceived { peer, from, file, version, hops, fresh: true, .. } => {
                self.record_hop(file, *version, *peer, Some(*from));
                self.record_hop_count(file, *version, *peer, *hops);
            }
            Event::UpdateApplied { peer, file, version, deleted, files, owner: _ } => {
                self.record_version(*peer, file.clone(), *version, Some(at_ms));
                self.record_deletion(file, *version, *deleted);
                self.set_file_count(peer, *files);
                self.record_fully_propagated(file, at_ms);
                self.evict_old_files();
            }
            Event::ContentCame { peer, file, version, held_bytes, bytes_per_second, from, owner: _ } => {
                let (held_bytes, bytes_per_second, from) = (*held_bytes, *bytes_per_second, from.clone());
                let state = CopyState::Coming { held_bytes, bytes_per_second, from };
                self.record_progress(*peer, file, CopyView { version: *version, state, at_ms: Some(at_ms) });
            }
            Event::ContentHeld { peer, file, version, took_ms, owner: _ } => {
                let state = CopyState::Whole;
                self.record_progress(*peer, file, CopyView { version: *version, state, at_ms: Some(at_ms) });
                self.record_fully_replicated(file, at_ms, took_ms.is_some());
            }
            Event::ContentWaits { peer, file, version, reason, owner: _ } => {
                let state = CopyState::Waits { reason: reason.clone() };
                self.record_progress(*peer, file, CopyView { version: *version, state, at_ms: Some(at_ms) });
            }
            Event::OriginStarted { peer, addr } => self.origin_started(*peer, *addr),
            Event::PeerStarted { peer, addr, files } => self.started(*peer, *addr, *files),
            Event::PeerStopped { peer, state } => self.stopped(*peer, *state),
            Event::PeerForgotten { peer } => self.forgotten(*peer),
            Event::PeerTold { peer, addr, files, neighbours } => self.reported(*peer, *addr, Some(*files), neighbours),
            Event::SameIdentity { peer, addr: _, stands_by: true } => self.stopped(*peer, PeerState::StandsBy),
            Event::PeerBack { peer } => self.resumed(*peer),
            Event::LinkUp { peer, neighbour, addr } => self.linked(*peer, *neighbour, *addr),
            Event::LinkDown { peer, neighbour, reason: _ } => self.unlinked(*peer, *neighbour),
            Event::MachineChanged { peer, machine, state_changed: _ } => self.machine_changed(*peer, machine),
            Event::MachineForgotten { peer, name: _ } => self.machine_forgotten(*peer),
            Event::RolloutChanged { file, version, counts } => self.record_counts(file, *version, *counts, at_ms),
            Event::MachineFinished { peer, file, version, error } => {
                self.record_outcome(*peer, file, *version, error.as_ref());
            }
            Event::ExternalBridges { count } => self.external_bridges = *count,
            Event::Broker { state } => self.broker = Some(state.clone()),
            Event::Bridge { state } => self.bridge = Some(state.clone()),
            Event::ConditionRaised { condition, detail } => self.raised(*condition, detail.clone(), at_ms),
            Event::ConditionCleared { condition } => drop(self.conditions.remove(condition)),
            Event::FaultMade { number, fault } => self.set_fault(*number, Some(fault)),
            Event::FaultHealed { number } => self.set_fault(*number, None),
            // A sharing change does not create a new version.
            Event::FileStored { file, .. } => drop(self.files.get_mut(file).map(|view| view.touched_seq = self.seq)),
            Event::Hidden { peer: Some(peer), files: Some(files) } => self.set_file_count(peer, *files),
            Event::Hidden { .. }
            | Event::DeadLettered { .. }
            | Event::UpdateReceived { fresh: false, .. }
            | Event::PeerLearned { .. }
            | Event::SameIdentity { stands_by: false, .. }
            | Event::Lab { .. }
            | Event::LabRace { .. }
            | Event::LabFinished { .. } => {}
        }
    }

    fn raised(&mut self, condition: Condition, detail: String, at_ms: u64) {
        let since_ms = self.conditions.get(&condition).map_or(at_ms, |active| active.since_ms);
        self.conditions.insert(condition, ActiveCondition { since_ms, detail });
    }

    fn record_outages(&mut self, at_ms: u64) {
        for (part, since_ms) in [&self.broker, &self.bridge].into_iter().zip(&mut self.away_since_ms) {
            let is_down = matches!(part, Some(PartState::Down { .. }));
            *since_ms = is_down.then(|| since_ms.unwrap_or(at_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::ids::Version;
    use crate::wire::event::Audience;
    use crate::wire::fault::FaultKind;
    use crate::wire::stream::{OutboxView, StreamFrame};

    pub(super) fn feed(overview: &mut Overview, events: impl IntoIterator<Item = Event>) {
        for event in events {
            let seq = overview.seq + 1;
            overview.apply(Entry { seq, at_ms: 1000 + seq, event });
        }
    }

    pub(super) fn peer(n: u8) -> PeerId {
        PeerId([n; 32])
    }

    pub(super) fn addr(n: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], n))
    }

    pub(super) fn applied(n: u8, file: &str, version: u64) -> Event {
        let (file, version) = (file.parse().unwrap(), Version(version));
        Event::UpdateApplied { peer: peer(n), file, version, deleted: false, files: 1, owner: None }
    }

    pub(super) fn stored(file: &str, version: u64) -> Event {
        changed(file, version, ChangeKind::Uploaded)
    }

    pub(super) fn changed(file: &str, version: u64, change: ChangeKind) -> Event {
        let (file, version, audience) = (file.parse().unwrap(), Version(version), Audience::default());
        Event::FileStored { file, version, change, size_bytes: 1, audience }
    }

    pub(super) fn stopped(n: u8, state: PeerState) -> Event {
        Event::PeerStopped { peer: peer(n), state }
    }

    pub(super) fn started(n: u8) -> Event {
        Event::PeerStarted { peer: peer(n), addr: addr(n.into()), files: 0 }
    }

    #[test]
    fn hidden_events_update_peer_file_counts() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1), applied(1, "hidden", 1).seen(|_| false)]);
        assert_eq!((overview.peers[&peer(1)].files, overview.files.len(), overview.log.len()), (Some(1), 0, 1));
    }

    #[test]
    fn stream_frames_round_trip() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1), stored("f", 1), applied(1, "f", 1)]);
        let neighbours = [peer(1)].into();
        feed(&mut overview, [Event::PeerTold { peer: peer(9), addr: addr(9), files: 3, neighbours }]);
        let (from, file, version) = (peer(9), "f".parse().unwrap(), Version(1));
        let received =
            Event::UpdateReceived { peer: peer(1), from, file, version, hops: Some(1), fresh: true, owner: None };
        feed(&mut overview, [received]);
        assert_eq!(overview.trails.len(), 1);
        let (condition, detail) = (Condition::DiskFull, "full".to_owned());
        feed(&mut overview, [Event::ConditionRaised { condition, detail }]);
        let fault =
            Fault { kind: FaultKind::Cut, peers: [peer(1)].into(), others: None, latency_ms: 0, lost_percent: 0 };
        feed(&mut overview, [Event::FaultMade { number: 7, fault }]);
        let file: FileId = "f".parse().unwrap();
        let downloading = CopyState::Coming { held_bytes: 1, bytes_per_second: 2, from: [peer(9)].into() };
        for (n, state) in (1..).zip([CopyState::Whole, downloading, CopyState::Waits { reason: "full".to_owned() }]) {
            overview.record_progress(peer(n), &file, CopyView { version, state, at_ms: None });
        }
        let frames = vec![
            StreamFrame::snapshot(overview),
            StreamFrame::Kept(RestoredFiles { peer: peer(1), versions: vec![(file, version, false)], contents: true }),
            StreamFrame::Heartbeat { at_ms: 1, seq: 2, outbox: Some(OutboxView::default()) },
        ];
        let json = serde_json::to_value(&frames).unwrap();
        assert_eq!(serde_json::from_str::<Vec<StreamFrame>>(&json.to_string()).unwrap(), frames);
        assert_eq!(serde_json::from_value::<Vec<StreamFrame>>(json).unwrap(), frames);
    }

    #[test]
    fn duplicate_entry_is_ignored() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1), applied(1, "f", 1)]);
        let before = overview.clone();
        let again = before.log.back().unwrap().clone();
        overview.apply(again);
        assert_eq!(overview, before);
    }
}
