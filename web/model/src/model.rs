//! Dashboard state: a pure reducer over event stream frames, independent of Leptos and the browser.

pub mod connection;
pub mod headline;
pub mod lab;
pub mod lag;
mod presence;
mod releases;
pub mod rollout;
#[cfg(test)]
pub(crate) mod testing;
pub mod trace;
pub mod upload;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

pub(crate) use grapevine_control::trace::progress::has_roster;
use headline::Attention;
use lab::LabView;
use releases::ReleaseLog;
use shared::ids::{FileId, PeerId};
use shared::wire::condition::Condition;
use shared::wire::event::{Entry, Event, PeerState};
use shared::wire::fault::{Fault, FaultKind};
use shared::wire::fleet::MachineState;
use shared::wire::overview::Overview;
use shared::wire::peer_view::PeerView;
use shared::wire::queue::ChangeKind;
use shared::wire::stream::{FLEET_VERSION, OutboxView, StreamFrame, StreamPosition, VERSION};

use crate::format;
use crate::small_map::SmallMap;

/// Maximum number of hops queued for animation; the oldest are dropped. An estimate of how many a viewer can
/// distinguish.
const HOP_LIMIT: usize = 256;

const DEFAULT_PEER_PORT: u16 = 9001;

/// A message that travelled over a link, waiting to be drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hop {
    pub from: PeerId,
    pub to: PeerId,
    /// Number of links the update had crossed. `None` if it arrived through anti-entropy.
    pub hops: Option<u16>,
    /// Whether the update was new to the receiver.
    pub fresh: bool,
}

/// Error from applying a stream frame. None of the frame's entries were applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error(
        "the server uses event stream version {found}, but this dashboard requires version {VERSION} or {FLEET_VERSION}"
    )]
    Format {
        /// The event stream format version that the server uses.
        found: u32,
    },
    /// Entries are missing: a new snapshot is needed.
    #[error("gap in the event stream: expected entry {expected}, got {found}")]
    Gap { expected: u64, found: u64 },
    #[error("received an event stream frame before the first snapshot")]
    NoSnapshot,
}

/// Dashboard state derived from the event stream.
#[derive(Debug, Clone, Default)]
pub struct Model {
    overview: Option<Overview>,
    /// Start time of the server's event stream. `None` if the next connection needs a fresh snapshot.
    began_ms: Option<u64>,
    lab: LabView,
    releases: ReleaseLog,
    attention: Attention,
    hops: VecDeque<Hop>,
    by_address: Vec<PeerId>,
    peer_changes: u64,
    frames: u64,
    outbox: Option<OutboxView>,
    last_heartbeat_ms: u64,
    file_changes: u64,
    fleet_changes: u64,
    event_count: u64,
}

impl Model {
    /// Applies one frame. A hidden page discards hop animations, which would
    /// otherwise play later as if they were live.
    ///
    /// # Errors
    /// Fails if the frame is out of sequence or has another format version. Reconnect to get a new snapshot.
    pub fn apply(&mut self, frame: StreamFrame, is_visible: bool) -> Result<(), ApplyError> {
        let awaited = self.awaits_machines();
        let held_up = self.held_up_changes();
        let applied = self.apply_frame(frame);
        self.peer_changes += u64::from(awaited != self.awaits_machines());
        self.fleet_changes += u64::from(awaited != self.awaits_machines() || held_up != self.held_up_changes());
        self.frames += 1;
        if applied.is_err() {
            self.began_ms = None;
        }
        if !is_visible {
            self.hops.clear();
        }
        applied
    }

    fn apply_frame(&mut self, frame: StreamFrame) -> Result<(), ApplyError> {
        match frame {
            StreamFrame::Snapshot { format, .. } if !is_supported_format(format) => {
                Err(ApplyError::Format { found: format })
            }
            StreamFrame::Snapshot { format: _, began_ms, missed: _, mut overview } => {
                // Sequence numbers start from 1 again after a server restart.
                let known = self.overview.as_ref().map_or(0, |known| known.seq);
                let has_restarted = self.began_ms.is_some_and(|before| before != began_ms);
                self.event_count += overview.seq.checked_sub(known).filter(|_| !has_restarted).unwrap_or(overview.seq);
                if let Some(before) = self.overview.take().filter(|_| has_restarted) {
                    overview.recall(before);
                }
                self.replace(*overview);
                self.began_ms = Some(began_ms);
                Ok(())
            }
            StreamFrame::Batch { entries } => self.extend(entries),
            StreamFrame::Kept(kept) => {
                self.overview.as_mut().ok_or(ApplyError::NoSnapshot)?.load(kept);
                self.reindex_peers();
                Ok(())
            }
            StreamFrame::Heartbeat { at_ms, seq, outbox } => {
                self.last_heartbeat_ms = at_ms;
                self.apply_heartbeat(seq, outbox)
            }
        }
    }

    /// Returns the system state, or `None` before the first snapshot.
    pub fn overview(&self) -> Option<&Overview> {
        self.overview.as_ref()
    }

    /// Returns the position from which to resume the stream, or `None` if a new snapshot is needed.
    pub fn place(&self) -> Option<StreamPosition> {
        Some(StreamPosition { began_ms: self.began_ms?, seq: self.overview.as_ref()?.seq })
    }

    /// Returns whether the server reports no peers. `false` before the first snapshot.
    pub fn is_without_peers(&self) -> bool {
        self.overview.as_ref().is_some_and(|overview| !overview.has_peers())
    }

    /// Returns whether this is a server without machines, local or remote.
    pub fn is_unlinked(&self) -> bool {
        let is_empty = |overview: &Overview| !overview.has_local_peers() && overview.machines().next().is_none();
        !self.is_a_peers() && self.overview().is_some_and(is_empty)
    }

    /// Returns the file most recently stored on this server, ignoring deleted files.
    pub fn latest_file(&self) -> Option<&FileId> {
        let files = self.overview.iter().flat_map(|overview| &overview.files);
        let changed = files.filter(|(_, view)| view.stored_ms.is_some() && view.change != Some(ChangeKind::Deleted));
        changed.max_by_key(|(_, view)| view.stored_ms).map(|(file, _)| file)
    }

    /// Returns whether the stream comes from a standalone peer, whose dashboard is read-only.
    pub fn is_a_peers(&self) -> bool {
        self.overview.as_ref().is_some_and(|overview| overview.broker.is_none())
    }

    pub fn lab(&self) -> &LabView {
        &self.lab
    }

    /// Returns a counter that increases whenever the file list may have changed.
    pub fn file_changes(&self) -> u64 {
        self.file_changes
    }

    /// Returns a counter that increases whenever the roster or a rollout may have changed.
    pub fn fleet_changes(&self) -> u64 {
        self.fleet_changes
    }

    /// Returns the outbox counts from the latest heartbeat, if any.
    pub(crate) fn outbox(&self) -> Option<OutboxView> {
        self.outbox
    }

    /// Returns how many seconds the broker (or else the bridge) had been unavailable at the latest heartbeat. `None`
    /// while both are up.
    fn away_s(&self) -> Option<u64> {
        let since_ms = self.overview()?.away_since_ms.into_iter().flatten().next()?;
        Some(self.last_heartbeat_ms.saturating_sub(since_ms) / 1000)
    }

    /// Returns the total number of events, summed over all server runs that this page has observed.
    pub fn told(&self) -> u64 {
        self.event_count
    }

    /// Drains the hops queued for animation, oldest first.
    pub fn take_hops(&mut self) -> VecDeque<Hop> {
        std::mem::take(&mut self.hops)
    }

    /// Returns the number of frames received, for use as a change counter for the whole model.
    pub fn frames(&self) -> u64 {
        self.frames
    }

    /// Returns the peers in display order: by address, except that remote machines come last, by name.
    pub fn peers_by_address(&self) -> &[PeerId] {
        &self.by_address
    }

    /// Returns up to `limit` peers in display order, preferring those in `selected` and then unhealthy ones.
    pub fn foremost(&self, limit: usize, selected: &BTreeSet<PeerId>) -> Vec<PeerId> {
        let peers = &self.by_address;
        if peers.len() <= limit {
            return peers.clone();
        }
        let rank = |peer| match self.overview().and_then(|overview| overview.peers.get(peer)) {
            _ if selected.contains(peer) => 0,
            Some(view) if is_unhealthy(view) => 1,
            _ => 2,
        };
        let mut foremost = BTreeSet::new();
        for wanted in 0..3 {
            for peer in peers {
                if rank(peer) == wanted && foremost.len() < limit {
                    foremost.insert(*peer);
                }
            }
        }
        peers.iter().filter(|peer| foremost.contains(peer)).copied().collect()
    }

    /// Returns a counter that increases whenever peers or their labels, states or links may have changed.
    pub fn peer_changes(&self) -> u64 {
        self.peer_changes
    }

    fn reindex_peers(&mut self) {
        let mut found = SmallMap::<(Option<Vec<u8>>, SocketAddr, PeerId), ()>::new();
        for (peer, view) in self.overview.iter().flat_map(|overview| &overview.peers) {
            found.put((remote_name(view).map(format::natural), view.addr, *peer), ());
        }
        self.by_address = found.entries().iter().map(|((_, _, peer), ())| *peer).collect();
        self.peer_changes += 1;
    }

    /// Returns a peer's display name: a machine's name in the roster, `server` for the origin, `:PORT` for a loopback peer,
    /// otherwise its address without the default port. An unknown peer gets its short ID.
    pub fn peer_label(&self, peer: &PeerId) -> String {
        let view = self.overview().and_then(|overview| overview.peers.get(peer));
        if let Some(machine) = view.and_then(|view| view.machine.as_ref()) {
            return shared::format::printable(&machine.name);
        }
        match view {
            Some(view) if view.state == PeerState::Origin => "server".to_owned(),
            Some(view) if view.addr.ip().is_loopback() => format!(":{}", view.addr.port()),
            Some(view) if view.addr.port() == DEFAULT_PEER_PORT => view.addr.ip().to_string(),
            Some(view) => view.addr.to_string(),
            None => peer.short(),
        }
    }

    /// Returns the names of a peer's neighbours, in display order.
    pub fn neighbour_labels(&self, view: &PeerView) -> Vec<String> {
        let mut labels = SmallMap::<(Vec<u8>, String), ()>::new();
        for label in view.neighbours.iter().map(|peer| self.peer_label(peer)) {
            labels.put((format::natural(&label), label), ());
        }
        labels.entries().iter().map(|((_, label), ())| label.clone()).collect()
    }

    fn replace(&mut self, overview: Overview) {
        self.releases.accept(true);
        self.lab = LabView::default();
        for entry in &overview.log {
            self.lab.apply(entry);
        }
        self.hops.clear();
        self.outbox = None;
        self.file_changes += 1;
        self.fleet_changes += 1;
        self.overview = Some(overview);
        self.reindex_peers();
    }

    /// Applies a heartbeat, whose sequence number must match the last applied entry.
    fn apply_heartbeat(&mut self, seq: u64, outbox: Option<OutboxView>) -> Result<(), ApplyError> {
        let known = self.overview.as_ref().ok_or(ApplyError::NoSnapshot)?.seq;
        if seq != known {
            return Err(ApplyError::Gap { expected: known, found: seq });
        }
        self.outbox = outbox;
        Ok(())
    }

    fn extend(&mut self, entries: Vec<Entry>) -> Result<(), ApplyError> {
        let known = self.overview.as_ref().ok_or(ApplyError::NoSnapshot)?.seq;
        let new_entries = || entries.iter().skip_while(|entry| entry.seq <= known);
        if let Some((expected, entry)) =
            (known + 1..).zip(new_entries()).find(|(expected, entry)| entry.seq != *expected)
        {
            return Err(ApplyError::Gap { expected, found: entry.seq });
        }
        self.releases.accept(false);
        let concerns_peers = new_entries().any(|entry| changes_peers(&entry.event));
        for entry in entries.into_iter().filter(|entry| entry.seq > known) {
            self.event_count += 1;
            self.update_derived_state(&entry);
            if let Some(overview) = &mut self.overview {
                overview.apply(entry);
            }
        }
        if concerns_peers {
            self.reindex_peers();
        }
        Ok(())
    }

    /// Updates the state kept outside the overview: the lab, the change counters and the hop queue.
    fn update_derived_state(&mut self, entry: &Entry) {
        self.lab.apply(entry);
        self.fleet_changes += u64::from(changes_fleet(&entry.event));
        match &entry.event {
            Event::FileStored { .. } | Event::ConditionCleared { condition: Condition::CatalogueBehind } => {
                self.file_changes += 1;
            }
            Event::UpdateApplied { .. } if self.is_a_peers() => self.file_changes += 1,
            Event::UpdateReceived { peer, from, hops, fresh, .. } => {
                if self.hops.len() == HOP_LIMIT {
                    self.hops.pop_front();
                }
                self.hops.push_back(Hop { from: *from, to: *peer, hops: *hops, fresh: *fresh });
            }
            _ => {}
        }
    }
}

/// Returns whether the dashboard can read streams and recordings in `format`.
pub fn is_supported_format(format: u32) -> bool {
    matches!(format, VERSION | FLEET_VERSION)
}

fn remote_name(view: &PeerView) -> Option<&str> {
    view.machine.as_ref().filter(|_| !view.state.is_ours()).map(|machine| machine.name.as_str())
}

fn is_unhealthy(view: &PeerView) -> bool {
    matches!(view.state, PeerState::Killed | PeerState::Frozen | PeerState::StandsBy)
        || view
            .machine
            .as_ref()
            .is_some_and(|machine| machine.state != MachineState::Online || machine.files_failed > 0)
}

fn changes_fleet(event: &Event) -> bool {
    event.topic() == "content"
        || matches!(
            event,
            Event::MachineChanged { .. }
                | Event::MachineForgotten { .. }
                | Event::ConditionRaised { .. }
                | Event::RolloutChanged { .. }
                | Event::FileStored { .. }
                | Event::UpdateApplied { .. }
        )
}

/// Returns whether `event` may change the set of peers, their states or their links.
fn changes_peers(event: &Event) -> bool {
    match event {
        Event::PeerLearned { .. } => false,
        Event::FaultMade { .. } | Event::FaultHealed { .. } => true,
        other => matches!(other.topic(), "peer" | "link"),
    }
}

/// Returns whether an injected fault partitions `peer` from all peers outside that fault.
pub(crate) fn is_isolated(overview: &Overview, peer: &PeerId) -> bool {
    let isolates = |fault: &Fault| fault.kind == FaultKind::Cut && fault.others.is_none();
    overview.faults.values().any(|fault| isolates(fault) && fault.peers.contains(peer))
}

#[cfg(test)]
mod tests {
    use shared::ids::{FileId, Version};
    use shared::wire::event::Audience;
    use shared::wire::overview::RestoredFiles;

    use super::*;

    fn entry(seq: u64, event: Event) -> Entry {
        Entry { seq, at_ms: 1000 + seq, event }
    }

    fn stored(seq: u64) -> Entry {
        let (version, change, audience) = (Version(1), ChangeKind::Uploaded, Audience::default());
        entry(seq, Event::FileStored { file: "f".parse().unwrap(), version, change, size_bytes: 1, audience })
    }

    fn received(seq: u64) -> Entry {
        let (peer, from) = (PeerId([2; 32]), PeerId([1; 32]));
        let (file, version) = ("f".parse().unwrap(), Version(1));
        entry(seq, Event::UpdateReceived { peer, from, file, version, hops: Some(1), fresh: true, owner: None })
    }

    fn snapshot(seq: u64) -> StreamFrame {
        let overview = Overview { seq, ..Overview::new(10, true) };
        StreamFrame::snapshot(overview)
    }

    fn batch(entries: impl IntoIterator<Item = Entry>) -> StreamFrame {
        StreamFrame::Batch { entries: entries.into_iter().collect() }
    }

    #[test]
    fn snapshot_and_batches_reproduce_server_overview() {
        let (mut model, mut server) = (Model::default(), Overview::new(10, true));
        model.apply(snapshot(0), true).unwrap();
        for entries in [vec![stored(1), received(2)], vec![received(3)]] {
            for entry in &entries {
                server.apply(entry.clone());
            }
            model.apply(batch(entries), true).unwrap();
        }
        assert_eq!(model.overview(), Some(&server));
    }

    #[test]
    fn no_peers_is_reported_only_after_snapshot() {
        let mut model = Model::default();
        assert!(!model.is_without_peers());
        model.apply(snapshot(0), true).unwrap();
        assert!(model.is_without_peers());
    }

    #[test]
    fn gap_rejects_batch_and_requires_snapshot() {
        let mut model = Model::default();
        assert_eq!(model.place(), None);
        model.apply(snapshot(4), true).unwrap();
        assert_eq!(model.place(), Some(StreamPosition { began_ms: 0, seq: 4 }));
        let error = model.apply(batch([stored(5), stored(7)]), true);
        assert_eq!(error, Err(ApplyError::Gap { expected: 6, found: 7 }));
        assert_eq!(model.overview().unwrap().seq, 4);
        assert_eq!((model.file_changes(), model.place()), (1, None));
    }

    #[test]
    fn entries_covered_by_snapshot_are_skipped() {
        let mut model = Model::default();
        model.apply(snapshot(4), true).unwrap();
        model.apply(batch([received(3), received(4), received(5)]), true).unwrap();
        assert_eq!(model.take_hops().len(), 1);
        assert_eq!(model.overview().unwrap().seq, 5);
    }

    #[test]
    fn propagation_results_survive_server_restart() {
        let mut model = Model::default();
        let (a, at) = (PeerId([1; 32]), |seq| entry(seq, stored(seq).event));
        let (file, version) = ("f".parse::<FileId>().unwrap(), Version(1));
        let started = Event::PeerStarted { peer: a, addr: ([127, 0, 0, 1], 9001).into(), files: 0 };
        let applied =
            Event::UpdateApplied { peer: a, file: file.clone(), version, deleted: false, files: 1, owner: None };
        model.apply(snapshot(0), true).unwrap();
        model.apply(batch([entry(1, started.clone()), at(2), entry(3, applied)]), true).unwrap();
        let reached = |model: &Model| model.overview().unwrap().files.get(&file).and_then(|view| view.reached);
        let before = reached(&model);
        assert!(before.is_some());
        let mut overview = Overview::new(10, true);
        overview.apply(entry(1, started));
        overview.load(RestoredFiles { peer: a, versions: vec![(file.clone(), version, false)], contents: false });
        let restarted =
            StreamFrame::Snapshot { format: VERSION, began_ms: 77, missed: 0, overview: Box::new(overview) };
        model.apply(restarted, true).unwrap();
        assert_eq!((reached(&model), model.latest_file()), (before, Some(&file)));
    }

    #[test]
    fn server_restart_resets_sequence() {
        let mut model = Model::default();
        let restarted = |began_ms, seq| {
            let overview = Box::new(Overview { seq, ..Overview::new(10, true) });
            StreamFrame::Snapshot { format: VERSION, began_ms, missed: 0, overview }
        };
        model.apply(restarted(1, 900), true).unwrap();
        model.apply(restarted(2, 2), true).unwrap();
        model.apply(batch([stored(3)]), true).unwrap();
        assert_eq!(model.overview().unwrap().seq, 3);
        assert_eq!((model.file_changes(), model.told()), (3, 903));
        model.apply(restarted(3, 1000), true).unwrap();
        model.apply(restarted(3, 1001), true).unwrap();
        assert_eq!(model.told(), 1904, "known entries are counted once");
    }

    #[test]
    fn rejects_wrong_format_and_batch_before_snapshot() {
        let mut model = Model::default();
        assert_eq!(model.apply(batch([stored(1)]), true), Err(ApplyError::NoSnapshot));
        let overview = Box::new(Overview::new(1, false));
        let other = StreamFrame::Snapshot { format: FLEET_VERSION + 1, began_ms: 0, missed: 0, overview };
        assert_eq!(model.apply(other, true), Err(ApplyError::Format { found: FLEET_VERSION + 1 }));
    }

    #[test]
    fn peer_limit_prefers_selected_and_unhealthy_peers() {
        let mut model = Model::default();
        model.apply(snapshot(0), true).unwrap();
        let [a, b, c, d] = [1, 2, 3, 4].map(|n| PeerId([n; 32]));
        let started = |peer: PeerId| {
            let addr = ([127, 0, 0, 1], 9000 + u16::from(peer.0[0])).into();
            Event::PeerStarted { peer, addr, files: 0 }
        };
        let killed = Event::PeerStopped { peer: c, state: PeerState::Killed };
        let events = [a, b, c, d].map(started).into_iter().chain([killed]);
        model.apply(batch((1..).zip(events).map(|(seq, event)| entry(seq, event))), true).unwrap();
        assert_eq!((model.peers_by_address(), model.peer_changes()), ([a, b, c, d].as_slice(), 2));
        assert_eq!(model.foremost(4, &[d].into()), [a, b, c, d]);
        assert_eq!(model.foremost(2, &[d].into()), [c, d]);
        assert_eq!(model.foremost(3, &[d].into()), [a, c, d]);
        model.apply(batch([stored(6), received(7)]), true).unwrap();
        assert_eq!(model.peer_changes(), 2, "file events do not change peers");
    }

    #[test]
    fn hop_queue_is_bounded() {
        let mut model = Model::default();
        model.apply(snapshot(0), true).unwrap();
        model.apply(batch((1..=1000).map(received)), true).unwrap();
        assert_eq!(model.take_hops().len(), HOP_LIMIT);
    }

    #[test]
    fn hops_are_discarded_while_hidden() {
        let mut model = Model::default();
        model.apply(snapshot(0), true).unwrap();
        model.apply(batch((1..=30).map(received)), false).unwrap();
        model.apply(batch([received(31)]), true).unwrap();
        assert_eq!(model.take_hops().len(), 1, "only the hop received while visible is queued");
        assert_eq!(model.overview().unwrap().seq, 31, "all entries are applied");
    }

    #[test]
    fn heartbeat_updates_outbox_and_detects_gaps() {
        let mut model = Model::default();
        let outbox = Some(OutboxView { waiting: 13, set_aside: 0 });
        let beat = |seq| StreamFrame::Heartbeat { at_ms: 0, seq, outbox };
        assert_eq!(model.apply(beat(0), true), Err(ApplyError::NoSnapshot));
        model.apply(snapshot(4), true).unwrap();
        model.apply(beat(4), true).unwrap();
        assert_eq!(model.outbox(), outbox);
        assert_eq!(model.apply(beat(5), true), Err(ApplyError::Gap { expected: 4, found: 5 }));
        model.apply(snapshot(9), true).unwrap();
        assert_eq!(model.outbox(), None, "a snapshot clears stale outbox counts");
    }

    #[test]
    fn remote_machines_are_listed_by_name_and_offline_ones_are_preferred() {
        let mut fleet = testing::Fleet::of(3);
        let labels: Vec<_> = fleet.model.peers_by_address().iter().map(|peer| fleet.model.peer_label(peer)).collect();
        assert_eq!(labels, ["server", "web-1", "web-2", "web-3"]);
        fleet.set_state(3, MachineState::Offline);
        assert_eq!(fleet.model.foremost(1, &BTreeSet::new()), [testing::peer(3)]);
    }

    #[test]
    fn fleet_counter_ignores_unrelated_events() {
        let mut fleet = testing::Fleet::of(1);
        let before = fleet.model.fleet_changes();
        fleet.emit(Event::FaultHealed { number: 1 });
        assert_eq!(fleet.model.fleet_changes(), before);
        fleet.set_state(1, MachineState::Stopped);
        fleet.set_rollout(&[]);
        assert_eq!(fleet.model.fleet_changes(), before + 2);
    }
}
