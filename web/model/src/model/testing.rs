//! A test fixture that feeds the events of remote machines to a model.

use std::collections::BTreeSet;

use shared::ids::{FileId, PeerId, Version};
use shared::wire::event::{Audience, Entry, Event};
use shared::wire::fleet::{MachineState, MachineView, RolloutCounts, RolloutState};
use shared::wire::overview::Overview;
use shared::wire::queue::ChangeKind;
use shared::wire::stream::{FLEET_VERSION, StreamFrame};

use crate::model::Model;

pub(crate) const V1: Version = Version(1);

/// A server without local peers. Peer 0 is its origin, and events are 1 ms apart.
pub(crate) struct Fleet {
    pub(crate) model: Model,
    /// The most recent upload.
    pub(crate) file: FileId,
}

impl Fleet {
    /// Creates a fleet of online machines, named `web-1` and up.
    pub(crate) fn of(machines: u8) -> Self {
        let mut fleet = Self::restarted(0);
        fleet.heartbeat(60_000);
        (1..=machines).for_each(|n| fleet.set_state(n, MachineState::Online));
        fleet
    }

    /// Creates a server that has just started, and to which no machine has reported yet.
    pub(crate) fn restarted(machines: u8) -> Self {
        let mut fleet = Self { model: Model::default(), file: "none".parse().unwrap() };
        let overview = Box::new(Overview::new(10, true));
        fleet
            .model
            .apply(StreamFrame::Snapshot { format: FLEET_VERSION, began_ms: 1, missed: 0, overview }, true)
            .unwrap();
        fleet.emit(Event::OriginStarted { peer: peer(0), addr: ([127, 0, 0, 1], 9000).into() });
        (1..=machines).for_each(|n| fleet.set_state(n, MachineState::Offline));
        fleet
    }

    pub(crate) fn heartbeat(&mut self, at_ms: u64) {
        let seq = self.overview().seq;
        self.model.apply(StreamFrame::Heartbeat { at_ms, seq, outbox: None }, true).unwrap();
    }

    pub(crate) fn overview(&self) -> &Overview {
        self.model.overview().unwrap()
    }

    pub(crate) fn emit(&mut self, event: Event) {
        let seq = self.overview().seq + 1;
        self.model.apply(StreamFrame::Batch { entries: vec![Entry { seq, at_ms: seq, event }] }, true).unwrap();
    }

    /// Reports machine `n` as healthy, except for what `change` sets.
    pub(crate) fn report(&mut self, n: u8, change: impl FnOnce(&mut MachineView)) {
        let mut machine = Box::new(MachineView {
            name: format!("web-{n}"),
            state: MachineState::Online,
            addr: Some(([127, 0, 0, 1], 9900 - u16::from(n)).into()),
            local: false,
            legacy: false,
            stores_content: true,
            files: 1,
            files_behind: Some(0),
            files_failed: 0,
            neighbours: BTreeSet::new(),
        });
        change(&mut machine);
        self.emit(Event::MachineChanged { peer: peer(n), machine, state_changed: true });
    }

    pub(crate) fn set_state(&mut self, n: u8, state: MachineState) {
        self.report(n, |machine| machine.state = state);
    }

    pub(crate) fn upload(&mut self, name: &str) {
        self.file = name.parse().unwrap();
        let (file, change, audience) = (self.file.clone(), ChangeKind::Uploaded, Audience::default());
        self.emit(Event::FileStored { file, version: V1, change, size_bytes: 1, audience });
    }

    pub(crate) fn set_rollout(&mut self, states: &[RolloutState]) {
        self.emit(Event::RolloutChanged { file: self.file.clone(), version: V1, counts: Some(counts(states)) });
    }

    /// Delivers the upload's announcement and content to machine `n` from peer `n - 1`.
    pub(crate) fn deliver(&mut self, n: u8) {
        let (peer, from, file, version) = (peer(n), peer(n - 1), self.file.clone(), V1);
        self.emit(Event::UpdateReceived {
            peer,
            from,
            file: file.clone(),
            version,
            hops: Some(n.into()),
            fresh: true,
            owner: None,
        });
        self.emit(Event::UpdateApplied { peer, file: file.clone(), version, deleted: false, files: 1, owner: None });
        self.emit(Event::ContentHeld { peer, file, version, took_ms: Some(1), owner: None });
    }
}

pub(crate) fn peer(n: u8) -> PeerId {
    PeerId([n; 32])
}

pub(crate) fn counts(states: &[RolloutState]) -> RolloutCounts {
    let mut counts = RolloutCounts::default();
    for state in states {
        counts.add(*state);
    }
    counts
}
