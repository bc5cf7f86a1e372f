//! Maps node events to the public event stream, for both the server and the simulator. Log-only events are dropped.
//!
//! Local peers run in this process, and each learns of remote peers through its own census. A remote record is reported
//! once, when the first local peer receives it. Its removal is reported when the last local peer drops it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::gossip::catalogue::Catalogue;
use crate::gossip::census::short_id;
use crate::gossip::io::NodeEvent;
use crate::ids::PeerId;
use crate::wire::broadcast::Source;
use crate::wire::census::Record;
use crate::wire::event::{Event, PeerState};
use crate::wire::overview::RestoredFiles;

/// Maximum duplicate identities remembered to suppress repeated events. Far more than expected in practice.
const MAX_DUPLICATES: usize = 1024;

/// Summarises the file versions in the catalogue that a peer restored at startup.
pub fn restored_state(peer: PeerId, catalogue: &Catalogue) -> RestoredFiles {
    let versions = catalogue.iter().map(|update| (update.file.clone(), update.version, update.deleted)).collect();
    RestoredFiles { peer, versions, contents: false }
}

/// Converts the node events of all local peers into deduplicated stream events.
#[derive(Debug, Default)]
pub struct EventMapper {
    local_peers: BTreeMap<PeerId, PeerState>,
    remote_peers: BTreeMap<PeerId, RemotePeer>,
    /// Maps the short IDs used in census records to full peer IDs.
    short_ids: BTreeMap<u64, PeerId>,
    /// Duplicate identities already reported, at most [`MAX_DUPLICATES`].
    duplicates: BTreeSet<(PeerId, SocketAddr)>,
}

/// A peer that runs in another process.
#[derive(Debug, Default)]
struct RemotePeer {
    /// Ordering key of the peer's newest census record: see [`record_order`].
    record_order: Option<(u64, Source, u64)>,
    /// The local peers that hold a census record of this peer.
    known_by: BTreeSet<PeerId>,
}

/// Returns the key by which the census orders a peer's records. Larger is newer.
fn record_order(record: &Record) -> (u64, Source, u64) {
    (record.started, record.source, record.serial)
}

impl EventMapper {
    /// Registers a local peer and returns its start event.
    pub fn started(&mut self, peer: PeerId, addr: SocketAddr, files: u32) -> Event {
        self.local_peers.insert(peer, PeerState::Up);
        self.remote_peers.remove(&peer);
        self.short_ids.insert(short_id(peer), peer);
        Event::PeerStarted { peer, addr, files }
    }

    /// Registers the origin peer, which serves the server's uploads, and returns its start event.
    pub fn origin_started(&mut self, peer: PeerId, addr: SocketAddr) -> Event {
        self.local_peers.insert(peer, PeerState::Origin);
        self.remote_peers.remove(&peer);
        self.short_ids.insert(short_id(peer), peer);
        Event::OriginStarted { peer, addr }
    }

    /// Returns the stop event of a local peer, then a removal event for each remote peer that only it knew. When the
    /// last local peer stops, the removals are implied and omitted.
    pub fn stopped(&mut self, peer: PeerId, state: PeerState) -> Vec<Event> {
        self.local_peers.insert(peer, state);
        if self.local_peers.values().any(|state| state.runs()) {
            let others: Vec<PeerId> = self.remote_peers.keys().copied().collect();
            let forgotten = others.into_iter().filter_map(|other| self.on_forgotten(peer, other));
            return std::iter::once(Event::PeerStopped { peer, state }).chain(forgotten).collect();
        }
        self.remote_peers.clear();
        self.short_ids.retain(|_, known| self.local_peers.contains_key(known));
        vec![Event::PeerStopped { peer, state }]
    }

    /// Converts an event of the local `peer` into a stream event, if it has one.
    pub fn heard(&mut self, peer: PeerId, event: &NodeEvent) -> Option<Event> {
        Some(match event {
            NodeEvent::Applied { update, files } => Event::UpdateApplied {
                peer,
                file: update.file.clone(),
                version: update.version,
                deleted: update.deleted,
                files: *files,
                owner: update.owner.clone(),
            },
            NodeEvent::Received { from, update, hops, fresh } => Event::UpdateReceived {
                peer,
                from: *from,
                file: update.file.clone(),
                version: update.version,
                hops: *hops,
                fresh: *fresh,
                owner: update.owner.clone(),
            },
            NodeEvent::Learned { addr } => Event::PeerLearned { peer, addr: *addr },
            NodeEvent::NeighbourUp { peer: neighbour, addr, content: _ } => {
                Event::LinkUp { peer, neighbour: *neighbour, addr: *addr }
            }
            NodeEvent::NeighbourDown { peer: neighbour, addr: _, reason } => {
                Event::LinkDown { peer, neighbour: *neighbour, reason: reason.to_string() }
            }
            NodeEvent::Recorded { record } => return self.on_record(peer, record),
            NodeEvent::Unrecorded { peer: other } => return self.on_forgotten(peer, *other),
            NodeEvent::Twin { addr, stays_out: true } => return self.on_standby(peer, *addr),
            NodeEvent::Twin { addr, stays_out: false } => return self.on_duplicate(peer, *addr),
            NodeEvent::Twins { peer, addrs: [_, other] } => return self.on_duplicate(*peer, *other),
            NodeEvent::NoTwin => return self.on_duplicate_cleared(peer),
            NodeEvent::Suspected { .. }
            | NodeEvent::Slow { .. }
            | NodeEvent::KeepsUp { .. }
            | NodeEvent::Unverified { .. }
            | NodeEvent::Rejected { .. }
            | NodeEvent::ClockWrong { .. }
            | NodeEvent::ClocksAgree
            | NodeEvent::Unreached { .. }
            | NodeEvent::Alone { .. }
            | NodeEvent::SeenAt { .. }
            | NodeEvent::NotUnderstood { .. }
            | NodeEvent::Misbehaved { .. } => return None,
        })
    }

    /// Handles a census record received by the local peer `by`. Records of local peers are ignored, since their own
    /// events are more current.
    fn on_record(&mut self, by: PeerId, record: &Record) -> Option<Event> {
        let peer = record.peer;
        if self.local_peers.contains_key(&peer) {
            return None;
        }
        if record.left {
            return self.on_departure(peer, record_order(record));
        }
        self.short_ids.insert(short_id(peer), peer);
        let other = self.remote_peers.entry(peer).or_default();
        other.known_by.insert(by);
        if Some(record_order(record)) <= other.record_order {
            return None;
        }
        other.record_order = Some(record_order(record));
        let neighbours = record.active.iter().filter_map(|id| self.short_ids.get(id).copied()).collect();
        Some(Event::PeerTold { peer, addr: record.addr, files: record.files, neighbours })
    }

    /// Removes a remote peer that announced its departure, even if some local peers still hold an older record.
    fn on_departure(&mut self, peer: PeerId, at: (u64, Source, u64)) -> Option<Event> {
        let other = self.remote_peers.get(&peer)?;
        if Some(at) < other.record_order {
            return None;
        }
        self.remove(peer)
    }

    /// Records that the local peer `by` dropped `peer` from its census. Reports the removal once no local peer knows
    /// it.
    fn on_forgotten(&mut self, by: PeerId, peer: PeerId) -> Option<Event> {
        let other = self.remote_peers.get_mut(&peer)?;
        other.known_by.remove(&by);
        if other.known_by.is_empty() { self.remove(peer) } else { None }
    }

    fn remove(&mut self, peer: PeerId) -> Option<Event> {
        self.remote_peers.remove(&peer)?;
        self.short_ids.remove(&short_id(peer));
        Some(Event::PeerForgotten { peer })
    }

    /// Reports that a local peer went on standby. Its periodic rechecks produce no further events.
    fn on_standby(&mut self, peer: PeerId, addr: SocketAddr) -> Option<Event> {
        let state = self.local_peers.get_mut(&peer).filter(|state| **state == PeerState::Up)?;
        *state = PeerState::StandsBy;
        Some(Event::SameIdentity { peer, addr, stands_by: true })
    }

    /// Reports a duplicate identity, once per peer ID and address.
    fn on_duplicate(&mut self, peer: PeerId, addr: SocketAddr) -> Option<Event> {
        if self.duplicates.len() >= MAX_DUPLICATES {
            self.duplicates.clear();
        }
        self.duplicates.insert((peer, addr)).then_some(Event::SameIdentity { peer, addr, stands_by: false })
    }

    /// Clears a local peer's duplicate identity, and reports its return if it was on standby.
    fn on_duplicate_cleared(&mut self, peer: PeerId) -> Option<Event> {
        self.duplicates.retain(|(id, _)| *id != peer);
        let state = self.local_peers.get_mut(&peer).filter(|state| **state == PeerState::StandsBy)?;
        *state = PeerState::Up;
        Some(Event::PeerBack { peer })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn peer(n: u8) -> PeerId {
        PeerId([n; 32])
    }

    fn addr(n: u8) -> SocketAddr {
        ([10, 0, 0, n], 9001).into()
    }

    fn record(n: u8, serial: u64, left: bool) -> NodeEvent {
        let active = [short_id(peer(1)), short_id(peer(77))].into();
        NodeEvent::Recorded {
            record: Arc::new(Record {
                peer: peer(n),
                source: Source(1),
                started: 1,
                serial,
                addr: addr(n),
                left,
                active,
                passive: 0,
                files: 3,
                applied: 0,
                duplicates: 0,
                load: 0,
                version: "".into(),
            }),
        }
    }

    fn two_peers() -> EventMapper {
        let mut mapper = EventMapper::default();
        for n in [1, 2] {
            mapper.started(peer(n), addr(n), 0);
        }
        mapper
    }

    fn forgotten(n: u8) -> Event {
        Event::PeerForgotten { peer: peer(n) }
    }

    #[test]
    fn remote_record_is_reported_once() {
        let mut mapper = two_peers();
        let neighbours = [peer(1)].into();
        let expected = Event::PeerTold { peer: peer(9), addr: addr(9), files: 3, neighbours };
        assert_eq!(
            mapper.heard(peer(1), &record(9, 1, false)),
            Some(expected.clone()),
            "unknown neighbours are omitted"
        );
        assert_eq!(mapper.heard(peer(2), &record(9, 1, false)), None);
        assert_eq!(mapper.heard(peer(2), &record(9, 2, false)), Some(expected));
        assert_eq!(mapper.heard(peer(1), &record(9, 2, false)), None);
        assert_eq!(mapper.heard(peer(1), &record(2, 1, false)), None, "records of local peers are ignored");
    }

    #[test]
    fn remote_peer_is_removed_when_it_leaves_or_becomes_unknown() {
        let mut mapper = two_peers();
        let expired = NodeEvent::Unrecorded { peer: peer(9) };
        mapper.heard(peer(1), &record(9, 1, false));
        mapper.heard(peer(2), &record(9, 1, false));
        assert_eq!([mapper.heard(peer(1), &expired), mapper.heard(peer(2), &expired)], [None, Some(forgotten(9))]);
        mapper.heard(peer(1), &record(9, 1, false));
        assert_eq!(mapper.heard(peer(2), &record(9, 2, true)), Some(forgotten(9)));
        assert_eq!(mapper.heard(peer(1), &record(9, 2, true)), None);
        mapper.heard(peer(1), &record(8, 1, false));
        let stopped = |n| Event::PeerStopped { peer: peer(n), state: PeerState::Left };
        assert_eq!(mapper.stopped(peer(1), PeerState::Left), [stopped(1), forgotten(8)]);
        mapper.heard(peer(2), &record(8, 1, false));
        assert_eq!(mapper.stopped(peer(2), PeerState::Left), [stopped(2)]);
    }

    #[test]
    fn standby_start_and_end_are_reported_once() {
        let mut mapper = two_peers();
        let duplicate = |stays_out| NodeEvent::Twin { addr: addr(7), stays_out };
        let same = |stands_by| Event::SameIdentity { peer: peer(1), addr: addr(7), stands_by };
        for _ in 0..2 {
            assert_eq!(mapper.heard(peer(1), &duplicate(true)), Some(same(true)));
            assert_eq!(mapper.heard(peer(1), &duplicate(true)), None);
            assert_eq!(mapper.heard(peer(1), &NodeEvent::NoTwin), Some(Event::PeerBack { peer: peer(1) }));
            assert_eq!(mapper.heard(peer(1), &NodeEvent::NoTwin), None);
            assert_eq!(mapper.heard(peer(1), &duplicate(false)), Some(same(false)), "the older peer stays active");
            assert_eq!(mapper.heard(peer(1), &duplicate(false)), None);
            assert_eq!(mapper.heard(peer(1), &NodeEvent::NoTwin), None);
        }
    }
}
