//! Converts simulated activity into the server's event format, so the dashboard can display either.

use std::ops::Range;

use crate::gossip::catalogue::Catalogue;
use crate::gossip::event_mapping;
use crate::gossip::io::NodeEvent;
use crate::ids::Version;
use crate::sim::host::{addr, peer_id};
use crate::wire::event::{Audience, Entry, Event, PeerState};
use crate::wire::fault::{Fault, FaultKind};
use crate::wire::overview::RestoredFiles;
use crate::wire::queue::ChangeKind;
use crate::wire::update::FileUpdate;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SimEvent {
    /// The catalogue a peer loads from disk as it starts.
    Kept(RestoredFiles),
    /// An event in the format of the server's event stream.
    Happened(Entry),
}

/// Buffers the events of the observed hosts.
#[derive(Debug)]
pub(super) struct EventLog {
    observed: Range<usize>,
    mapper: event_mapping::EventMapper,
    seq: u64,
    events: Vec<SimEvent>,
}

impl EventLog {
    pub(super) fn new(observed: Range<usize>) -> Self {
        Self { observed, mapper: event_mapping::EventMapper::default(), seq: 0, events: Vec::new() }
    }

    /// Records a host starting from its disk state. `at_ms` is Unix time in milliseconds.
    pub(super) fn started(&mut self, host: usize, disk: &Catalogue, at_ms: u64) {
        if self.observed.contains(&host) {
            self.events.push(SimEvent::Kept(event_mapping::restored_state(peer_id(host), disk)));
            let event = self.mapper.started(peer_id(host), addr(host), disk.files());
            self.push(event, at_ms);
        }
    }

    pub(super) fn stopped(&mut self, host: usize, state: PeerState, at_ms: u64) {
        if self.observed.contains(&host) {
            for event in self.mapper.stopped(peer_id(host), state) {
                self.push(event, at_ms);
            }
        }
    }

    /// Records a pause as an injected fault, and a resume as its removal.
    pub(super) fn paused(&mut self, host: usize, paused: bool, at_ms: u64) {
        if self.observed.contains(&host) {
            let number = u32::try_from(host).unwrap_or(u32::MAX);
            let (kind, peers) = (FaultKind::Freeze, [peer_id(host)].into());
            let fault = Fault { kind, peers, others: None, latency_ms: 0, lost_percent: 0 };
            self.push(if paused { Event::FaultMade { number, fault } } else { Event::FaultHealed { number } }, at_ms);
        }
    }

    /// Records a published update as an upload.
    pub(super) fn published(&mut self, host: usize, update: &FileUpdate, at_ms: u64) {
        if self.observed.contains(&host) {
            let change = if update.version == Version::FIRST { ChangeKind::Uploaded } else { ChangeKind::Updated };
            let (file, size_bytes, audience) = (update.file.clone(), update.size_bytes, Audience::default());
            self.push(Event::FileStored { file, version: update.version, change, size_bytes, audience }, at_ms);
        }
    }

    pub(super) fn on_node_event(&mut self, host: usize, event: &NodeEvent, at_ms: u64) {
        if self.observed.contains(&host)
            && let Some(event) = self.mapper.heard(peer_id(host), event)
        {
            self.push(event, at_ms);
        }
    }

    pub(super) fn take(&mut self) -> Vec<SimEvent> {
        std::mem::take(&mut self.events)
    }

    fn push(&mut self, event: Event, at_ms: u64) {
        self.seq += 1;
        self.events.push(SimEvent::Happened(Entry { seq: self.seq, at_ms, event }));
    }
}
