//! The system state that results from applying the event stream.

mod fleet;
mod peers;
mod traces;

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::net::SocketAddr;

use serde::{Deserialize, Deserializer, Serialize};

use crate::ids::{FileId, PeerId, Version};
use crate::wire::condition::{ActiveCondition, Condition};
use crate::wire::event::{Entry, Event, PartState, PeerState};
use crate::wire::fault::Fault;
use crate::wire::file_view::{FileView, Reach, Reached};
use crate::wire::peer_view::PeerView;
use crate::wire::queue::ChangeKind;
use crate::wire::replica_view::{CopyState, CopyView};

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

/// Delivery counters for file changes since the server started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeliveryCounters {
    /// Number of changes acknowledged to clients.
    pub acknowledged: u64,
    /// Number of acknowledged changes that a peer has stored durably.
    pub delivered: u64,
    /// Number of undelivered changes to files that were evicted from the overview.
    pub beyond: u64,
    /// Number of duplicate updates that peers received and ignored.
    pub repeated: u64,
}

/// The files that a peer restored from disk at startup. Too large to send as an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredFiles {
    pub peer: PeerId,
    /// One `(file, version, deleted)` tuple per file.
    pub versions: Vec<(FileId, Version, bool)>,
    /// Whether the peer has the complete content of these versions rather than only their metadata.
    pub contents: bool,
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

    /// Returns a copy with only the `limit` most recently touched files.
    #[must_use]
    pub fn recent(&self, limit: u32) -> Self {
        let mut recent = Self { file_limit: limit, files: BTreeMap::new(), ..self.clone_without_files() };
        let mut is_recent = most_recent(&self.files, limit);
        for (file, view) in &self.files {
            if is_recent(view) {
                recent.files.insert(file.clone(), view.clone());
            } else {
                recent.ledger.beyond += u64::from(view.undelivered());
            }
        }
        recent
    }

    /// Returns a redacted copy for a subscriber with access only to files for which `sees` returns true.
    #[must_use]
    pub fn seen(&self, sees: impl Fn(&FileId) -> bool) -> Self {
        let mut part = self.clone_without_files();
        let files = self.files.iter().filter(|(file, _)| sees(file));
        part.files = files.map(|(file, view)| (file.clone(), view.clone())).collect();
        part.trails.retain(|trace| sees(&trace.file));
        // The subscriber gets no events for hidden files, so count only pending changes to visible ones.
        let waiting = part.files.values().map(|view| u64::from(view.undelivered())).sum();
        part.ledger = DeliveryCounters { acknowledged: waiting, ..DeliveryCounters::default() };
        part.conditions.values_mut().for_each(|active| active.detail = String::new());
        let log = self.log.iter().map(|entry| Entry { event: entry.event.seen(&sees), ..*entry });
        part.log = log.filter(|entry| !entry.event.is_hidden()).collect();
        part
    }

    /// Restores timestamps and traces from the overview held `before` a server restart, since the server does not
    /// resend them.
    pub fn recall(&mut self, before: Self) {
        for (file, previous) in &before.files {
            if let Some(view) = self.files.get_mut(file) {
                view.restore_history(previous);
            }
        }
        if self.trails.is_empty() {
            self.trails = before.trails;
        }
    }

    pub fn load(&mut self, restored: RestoredFiles) {
        let RestoredFiles { peer, versions, contents } = restored;
        let files = versions.iter().map(|(file, version, _)| (file.clone(), *version));
        if contents {
            self.load_contents(peer, files);
        } else {
            self.load_catalogue(peer, files);
        }
        for (file, version, deleted) in &versions {
            self.record_deletion(file, *version, *deleted);
        }
    }

    /// Loads the catalogue of a starting peer. This emits no event, so subscribers need a new snapshot afterwards.
    pub fn load_catalogue(&mut self, peer: PeerId, files: impl IntoIterator<Item = (FileId, Version)>) {
        // Keep the timestamps and progress from before the peer stopped. The peer reports lost content separately.
        let mut before = |file: &FileId, version| {
            let view = self.files.get_mut(file)?;
            let held = view.holders.get(&peer).filter(|held| held.version == version)?;
            Some((held.since_ms, view.copies.remove(&peer)))
        };
        let files: Vec<_> = files.into_iter().map(|(file, version)| (before(&file, version), file, version)).collect();
        self.forget_holdings(peer);
        for (before, file, version) in files {
            let (since_ms, copy) = before.unwrap_or_default();
            self.record_version(peer, file.clone(), version, since_ms);
            if let Some(copy) = copy {
                self.record_progress(peer, &file, copy);
            }
        }
        self.evict_old_files();
    }

    /// Marks the file versions whose complete content `peer` had at startup.
    pub fn load_contents(&mut self, peer: PeerId, files: impl IntoIterator<Item = (FileId, Version)>) {
        for (file, version) in files {
            self.record_progress(peer, &file, CopyView { version, state: CopyState::Whole, at_ms: None });
        }
    }

    /// Lowers a file to the signed `version` that replaced a forged one. This emits no event, so subscribers need a new
    /// snapshot afterwards.
    pub fn roll_back(&mut self, file: &FileId, version: Version, deleted: bool) {
        let Some(view) = self.files.get_mut(file).filter(|view| view.is_foreign(version)) else { return };
        let forged = std::mem::replace(view, FileView { touched_seq: self.seq, ..FileView::new(version) });
        for (peer, held) in forged.holders.iter().filter(|(_, held)| held.version <= version) {
            view.record_version(*peer, held.version, held.since_ms);
        }
        // The versions stored meanwhile were not tracked, so their deliveries could no longer be matched.
        self.ledger.delivered += u64::from(forged.undelivered());
        self.trails.retain(|trace| trace.file != *file);
        self.record_deletion(file, version, deleted);
    }

    /// Counts the running local peers with the complete, verified content of `version`. Returns `None` if there are no
    /// local peers or the file is not tracked.
    pub fn holding(&self, file: &FileId, version: Version) -> Option<u32> {
        let view = self.files.get(file).filter(|_| self.has_local_peers())?;
        let whole = view.copies.iter().filter(|(_, copy)| copy.version == version && copy.state == CopyState::Whole);
        u32::try_from(whole.filter(|(peer, _)| self.is_running(peer)).count()).ok()
    }

    /// Counts the running local peers that have the metadata of `version`, or of a newer version from this server.
    /// Peers with a newer version from elsewhere do not count, because they will reject this one.
    ///
    /// Returns `None` if there are no local peers or the file is not tracked.
    pub fn reached(&self, file: &FileId, version: Version) -> Option<u32> {
        if !self.has_local_peers() {
            return None;
        }
        let view = self.files.get(file)?;
        let latest = if view.is_foreign(version) { version } else { view.version.max(version) };
        let reached = view.holders.iter().filter(|(_, held)| (version..=latest).contains(&held.version));
        let reached = reached.filter(|(peer, _)| self.is_running(peer));
        u32::try_from(reached.count()).ok()
    }

    /// Returns whether any peer other than the origin is known.
    pub fn has_peers(&self) -> bool {
        self.peers.values().any(|view| view.state != PeerState::Origin)
    }

    /// Returns whether there are local peers other than the origin, running or not.
    pub fn has_local_peers(&self) -> bool {
        self.peers.values().any(|view| view.state.is_ours() && view.state != PeerState::Origin)
    }

    /// Returns the number of running local replicas.
    pub fn running(&self) -> u32 {
        self.up
    }

    /// Counts peers by whether they have the latest version of `file`. Returns `None` if the file is not tracked.
    pub fn reach(&self, file: &FileId) -> Option<Reach> {
        Some(self.files.get(file)?.reach(&self.peers))
    }

    fn is_running(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|view| view.state.takes_part())
    }

    /// Returns the IDs and addresses of all running local peers and all remote peers.
    pub fn reachable(&self) -> impl Iterator<Item = (PeerId, SocketAddr)> {
        let is_reachable = |view: &PeerView| view.state.runs() || (!view.state.is_ours() && view.has_addr());
        self.peers.iter().filter(move |(_, view)| is_reachable(view)).map(|(peer, view)| (*peer, view.addr))
    }

    /// Returns each link that either end has reported, with the smaller peer ID first.
    pub fn links(&self) -> BTreeSet<(PeerId, PeerId)> {
        let ends = self.peers.iter().flat_map(|(peer, view)| view.neighbours.iter().map(move |other| (*peer, *other)));
        ends.map(|(a, b)| (a.min(b), a.max(b))).collect()
    }

    fn clone_without_files(&self) -> Self {
        Self {
            seq: self.seq,
            peers: self.peers.clone(),
            up: self.up,
            files: BTreeMap::new(),
            file_limit: self.file_limit,
            broker: self.broker.clone(),
            bridge: self.bridge.clone(),
            external_bridges: self.external_bridges,
            away_since_ms: self.away_since_ms,
            conditions: self.conditions.clone(),
            faults: self.faults.clone(),
            ledger: self.ledger,
            trails: self.trails.clone(),
            log: self.log.clone(),
        }
    }

    fn count(&mut self, event: &Event) {
        let is_change = matches!(event, Event::FileStored { change, .. } if *change != ChangeKind::Shared);
        self.ledger.acknowledged += u64::from(is_change);
        self.ledger.delivered += u64::from(self.record_delivery(event));
        self.ledger.repeated += u64::from(matches!(event, Event::UpdateReceived { fresh: false, .. }));
    }

    /// Returns whether the event is the first delivery of a change acknowledged since startup, and updates the pending
    /// counts.
    fn record_delivery(&mut self, event: &Event) -> bool {
        // Another host's change may be forwarded before this host reads it in the change log.
        if let Event::FileStored { file, version, change, .. } = event {
            let is_early =
                |view: &FileView| view.version == *version && view.stored_ms.is_none() && view.forwarded_ms.is_some();
            return *change != ChangeKind::Shared && self.files.get(file).is_some_and(is_early);
        }
        let Event::FileForwarded { file, version, .. } = event else { return false };
        let Some(view) = self.files.get_mut(file) else {
            let was_evicted = self.ledger.beyond > 0;
            self.ledger.beyond -= u64::from(was_evicted);
            return was_evicted;
        };
        view.record_delivery(*version)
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
            Event::RolloutChanged { file, version, counts } => self.rollout_changed(file, *version, *counts),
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

    fn forwarded(&mut self, file: &FileId, version: Version, entry: SocketAddr, at_ms: u64) {
        self.record_stage(file, version, |view| view.forwarded_ms = view.forwarded_ms.or(Some(at_ms)));
        if let Some(peer) = self.peers.iter().find(|(_, view)| view.addr == entry).map(|(peer, _)| *peer) {
            self.record_hop(file, version, peer, None);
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

    /// Records that a version was stored. Concurrent changes may be reported out of order.
    fn stored(&mut self, file: &FileId, version: Version, mark: impl FnOnce(&mut FileView)) {
        if let Some(view) = self.files.get_mut(file).filter(|view| view.version > version) {
            view.earlier = view.earlier.saturating_add(1);
        }
        self.record_stage(file, version, mark);
    }

    /// Records a delivery stage of a version, unless a newer version exists. Components report independently, so stages
    /// may arrive out of order.
    fn record_stage(&mut self, file: &FileId, version: Version, mark: impl FnOnce(&mut FileView)) {
        let seq = self.seq;
        let view = self.files.entry(file.clone()).or_insert_with(|| FileView::new(version));
        if version >= view.version {
            view.advance(version, seq);
            mark(view);
        }
        self.evict_old_files();
    }

    fn record_version(&mut self, peer: PeerId, file: FileId, version: Version, since_ms: Option<u64>) {
        let seq = self.seq;
        let view = self.files.entry(file).or_insert_with(|| FileView::new(version));
        view.advance(version, seq);
        view.record_version(peer, version, since_ms);
    }

    fn set_file_count(&mut self, peer: &PeerId, files: u32) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.files = Some(files);
        }
    }

    /// Marks a version as a deletion. This is the only change kind that can be derived from peer events.
    fn record_deletion(&mut self, file: &FileId, version: Version, deleted: bool) {
        if let Some(view) = self.files.get_mut(file).filter(|view| deleted && view.version == version) {
            view.change = Some(ChangeKind::Deleted);
        }
    }

    /// Records the download progress of `peer`. Untracked files are ignored.
    fn record_progress(&mut self, peer: PeerId, file: &FileId, copy: CopyView) {
        if let Some(view) = self.files.get_mut(file) {
            view.record_progress(peer, copy);
        }
    }

    /// Records when all running peers first have the latest version's content. Skipped if the peer already had its copy
    /// (`fetched` is false) and the version predates the server's start.
    fn record_fully_replicated(&mut self, file: &FileId, at_ms: u64, fetched: bool) {
        let Some(view) = self.files.get_mut(file).filter(|view| fetched || view.stored_ms.is_some()) else { return };
        if view.held.is_some() || self.up == 0 || view.copies.len() < usize::try_from(self.up).unwrap_or(usize::MAX) {
            return;
        }
        let spread = view.spread(&self.peers);
        if spread.behind == 0 {
            view.held = Some(Reached { peers: spread.have, members: spread.members(), at_ms });
        }
    }

    /// Records when all running peers first have the latest version's metadata. Scans the peers only once enough of
    /// them have it.
    fn record_fully_propagated(&mut self, file: &FileId, at_ms: u64) {
        let Some(view) = self.files.get_mut(file) else { return };
        if view.reached.is_some() || self.up == 0 || view.current < self.up {
            return;
        }
        let reach = view.reach(&self.peers);
        if reach.behind == 0 {
            view.reached = Some(Reached { peers: reach.have, members: reach.members(), at_ms });
        }
    }

    fn forget_holdings(&mut self, peer: PeerId) {
        for view in self.files.values_mut() {
            view.remove_peer(&peer);
        }
    }

    /// Evicts the least recently touched files once the limit is exceeded by 10%, which amortizes the scan.
    fn evict_old_files(&mut self) {
        let limit = usize::try_from(self.file_limit).unwrap_or(usize::MAX);
        if self.files.len() > limit.saturating_add(limit / 10) {
            let mut is_recent = most_recent(&self.files, self.file_limit);
            let ledger = &mut self.ledger;
            self.files.retain(|_, view| {
                let is_recent = is_recent(view);
                ledger.beyond += if is_recent { 0 } else { view.undelivered().into() };
                is_recent
            });
        }
    }
}

/// Returns a stateful predicate that selects the `limit` most recently touched files. Call it once per file.
fn most_recent(files: &BTreeMap<FileId, FileView>, limit: u32) -> impl FnMut(&FileView) -> bool + use<> {
    // Heap sort keeps the standard library's larger sort out of the dashboard's WASM.
    let touched = files.values().map(|view| view.touched_seq).collect::<BinaryHeap<u64>>().into_sorted_vec();
    let kept = usize::try_from(limit.max(1)).unwrap_or(usize::MAX);
    let recent = touched.split_at(touched.len().saturating_sub(kept)).1;
    let oldest = recent.first().copied().unwrap_or(0);
    // Loading a catalogue gives all its files the same sequence number, so limit the ties.
    let mut ties = recent.iter().take_while(|touched| **touched == oldest).count();
    move |view| {
        let is_tie = view.touched_seq == oldest && ties > 0;
        ties -= usize::from(is_tie);
        is_tie || view.touched_seq > oldest
    }
}

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::{DeliveryCounters as Ledger, PropagationTrace as Trail, RestoredFiles as Kept};

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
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

    fn applied(n: u8, file: &str, version: u64) -> Event {
        let (file, version) = (file.parse().unwrap(), Version(version));
        Event::UpdateApplied { peer: peer(n), file, version, deleted: false, files: 1, owner: None }
    }

    fn stored(file: &str, version: u64) -> Event {
        changed(file, version, ChangeKind::Uploaded)
    }

    fn changed(file: &str, version: u64, change: ChangeKind) -> Event {
        let (file, version, audience) = (file.parse().unwrap(), Version(version), Audience::default());
        Event::FileStored { file, version, change, size_bytes: 1, audience }
    }

    fn stopped(n: u8, state: PeerState) -> Event {
        Event::PeerStopped { peer: peer(n), state }
    }

    pub(super) fn started(n: u8) -> Event {
        Event::PeerStarted { peer: peer(n), addr: addr(n.into()), files: 0 }
    }

    #[test]
    fn each_delivery_is_counted_once() {
        let file = |name: &str| -> FileId { name.parse().unwrap() };
        let entry = ([127, 0, 0, 1], 9001).into();
        let forwarded = |name: &str, version| Event::FileForwarded {
            file: file(name),
            version: Version(version),
            entry,
            owner: None,
        };
        let mut overview = Overview::new(1, true);
        feed(
            &mut overview,
            [
                forwarded("old", 1),
                stored("a", 1),
                stored("a", 2),
                forwarded("a", 1),
                forwarded("a", 1),
                forwarded("a", 2),
            ],
        );
        feed(&mut overview, [forwarded("a", 2), forwarded("old", 1)]);
        assert_eq!((overview.ledger.acknowledged, overview.ledger.delivered), (2, 2));
        // Concurrent changes, reported out of order.
        feed(&mut overview, [stored("a", 4), stored("a", 3), forwarded("a", 3), forwarded("a", 4)]);
        assert_eq!((overview.ledger.acknowledged, overview.ledger.delivered), (4, 4));
        // Evicted files are still counted.
        feed(&mut overview, ["b", "c", "d"].map(|name| stored(name, 1)));
        assert_eq!(overview.recent(1).ledger.beyond + 1, 3);
        // A redacted overview counts only visible files.
        let mut part = overview.seen(|seen| *seen == file("d"));
        feed(&mut part, [forwarded("d", 1)]);
        assert_eq!((part.ledger.acknowledged, part.ledger.delivered), (1, 1));
        let mut page = overview.recent(1);
        for view in [&mut overview, &mut page] {
            feed(view, ["b", "c", "d"].map(|name| forwarded(name, 1)));
            assert_eq!((view.ledger.delivered, view.ledger.beyond), (7, 0));
        }
    }

    #[test]
    fn hidden_events_update_peer_file_counts() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1), applied(1, "hidden", 1).seen(|_| false)]);
        assert_eq!((overview.peers[&peer(1)].files, overview.files.len(), overview.log.len()), (Some(1), 0, 1));
    }

    #[test]
    fn reached_counts_running_peers_per_version() {
        let mut overview = Overview::new(10, true);
        let file: FileId = "f".parse().unwrap();
        feed(&mut overview, [started(1), started(2), applied(1, "f", 1), applied(2, "f", 1)]);
        assert_eq!(overview.reached(&file, Version(1)), Some(2));
        feed(&mut overview, [changed("f", 2, ChangeKind::Updated)]);
        feed(&mut overview, [applied(1, "f", 2)]);
        assert_eq!(overview.reached(&file, Version(2)), Some(1));
        assert_eq!(overview.peers[&peer(1)].files, Some(1));
        let state = PeerState::Killed;
        feed(&mut overview, [Event::PeerStopped { peer: peer(1), state }]);
        assert_eq!(overview.reached(&file, Version(2)), Some(0));
    }

    #[test]
    fn newer_foreign_version_does_not_count_as_reached() {
        let mut overview = Overview::new(10, true);
        let file: FileId = "f".parse().unwrap();
        feed(&mut overview, [started(1), started(2), applied(1, "f", 7), stored("f", 3), applied(2, "f", 3)]);
        assert_eq!(overview.reached(&file, Version(3)), Some(1));
        // The server overtakes the foreign version.
        feed(&mut overview, [stored("f", 8), applied(1, "f", 8), applied(2, "f", 8)]);
        assert_eq!(overview.reached(&file, Version(8)), Some(2));
        assert_eq!(overview.reached(&file, Version(3)), Some(2), "newer versions from this server should count");
    }

    #[test]
    fn bounded_memory_when_loading_a_catalogue() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1)]);
        let names = (0..30).map(|n| format!("f{n}").parse().unwrap());
        overview.load_catalogue(peer(1), names.map(|file| (file, Version(1))));
        assert_eq!((overview.files.len(), overview.recent(4).files.len()), (10, 4));
        feed(&mut overview, [stored("new", 1)]);
        assert!(overview.recent(1).files.contains_key(&"new".parse().unwrap()));
    }

    #[test]
    fn reached_is_set_once_per_version() {
        let mut overview = Overview::new(10, true);
        let file: FileId = "f".parse().unwrap();
        feed(&mut overview, [started(1), started(2), stored("f", 1), applied(1, "f", 1)]);
        assert_eq!(overview.files[&file].reached, None, "only one of two peers has the version");
        feed(&mut overview, [applied(2, "f", 1)]);
        let reached = Some(Reached { peers: 2, members: 2, at_ms: 1005 });
        assert_eq!(overview.files[&file].reached, reached);
        feed(&mut overview, [stopped(2, PeerState::Killed)]);
        overview.load_catalogue(peer(2), [(file.clone(), Version(1))]);
        feed(&mut overview, [started(2), started(3), applied(3, "f", 1)]);
        assert_eq!(overview.files[&file].reached, reached, "late joiners should not change the result");
        assert_eq!(overview.reach(&file).unwrap().have, 3);
        feed(&mut overview, [applied(1, "f", 2)]);
        assert_eq!(overview.files[&file].reached, None, "a new version should reset the result");
    }

    #[test]
    fn killed_peers_count_as_members() {
        let mut overview = Overview::new(10, true);
        let file: FileId = "f".parse().unwrap();
        feed(&mut overview, (1..=5).map(started));
        feed(&mut overview, [stopped(4, PeerState::Killed), stopped(5, PeerState::Killed), stored("f", 1)]);
        feed(&mut overview, (1..=2).map(|n| applied(n, "f", 1)));
        let reach = overview.reach(&file).unwrap();
        assert_eq!(reach, Reach { have: 2, behind: 1, down: 2, elsewhere: 0 });
        feed(&mut overview, [applied(3, "f", 1)]);
        let reach = overview.reach(&file).unwrap();
        assert_eq!((reach.have, reach.members(), reach.is_whole()), (3, 5, false));
        assert_eq!(overview.files[&file].reached.map(|reached| (reached.peers, reached.members)), Some((3, 5)));
        feed(&mut overview, [started(4), stopped(3, PeerState::Left)]);
        assert_eq!(overview.reach(&file).unwrap(), Reach { have: 2, behind: 1, down: 1, elsewhere: 0 });
    }

    #[test]
    fn restored_version_is_counted_once() {
        let mut overview = Overview::new(10, true);
        let file: FileId = "f".parse().unwrap();
        overview.load_catalogue(peer(1), [(file.clone(), Version(1))]);
        feed(&mut overview, [started(1), started(2), applied(1, "f", 1)]);
        let view = &overview.files[&file];
        assert_eq!((view.current, view.reached), (1, None));
        overview.load_catalogue(peer(1), [(file.clone(), Version(1))]);
        assert_eq!(overview.files[&file].current, 1);
        assert_eq!(overview.files[&file].holders[&peer(1)].since_ms, Some(1003), "the first timestamp should be kept");
    }

    #[test]
    fn restarted_peer_keeps_download_timestamps() {
        let (mut overview, file): (_, FileId) = (Overview::new(10, true), "f".parse().unwrap());
        let held = |took_ms| Event::ContentHeld {
            peer: peer(1),
            file: "f".parse().unwrap(),
            version: Version(1),
            took_ms,
            owner: None,
        };
        feed(&mut overview, [started(1), stored("f", 1), applied(1, "f", 1), held(Some(5))]);
        feed(&mut overview, [stopped(1, PeerState::Killed)]);
        overview.load_catalogue(peer(1), [(file.clone(), Version(1))]);
        feed(&mut overview, [started(1), held(None)]);
        assert_eq!(overview.files[&file].copies[&peer(1)].at_ms, Some(1004));
        overview.load_catalogue(peer(1), []);
        assert!(overview.files[&file].copies.is_empty(), "an empty catalogue should clear the peer's copies");
    }

    #[test]
    fn deletions_are_learned_from_peers() {
        let (mut overview, [old, new]): (_, [FileId; 2]) =
            (Overview::new(10, true), ["old", "new"].map(|name| name.parse().unwrap()));
        let versions = vec![(old.clone(), Version(2), true), (new.clone(), Version(1), false)];
        overview.load(RestoredFiles { peer: peer(1), versions, contents: false });
        assert_eq!((overview.files[&old].change, overview.files[&new].change), (Some(ChangeKind::Deleted), None));
        let (file, version, owner) = (new.clone(), Version(2), None);
        feed(
            &mut overview,
            [started(1), Event::UpdateApplied { peer: peer(1), file, version, deleted: true, files: 0, owner }],
        );
        assert_eq!(overview.files[&new].change, Some(ChangeKind::Deleted));
    }

    #[test]
    fn least_recently_touched_files_are_evicted() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, (0..30).map(|n| applied(1, &format!("f{n:02}"), 1)));
        assert!(overview.files.len() <= 11);
        assert!(overview.files.contains_key(&"f29".parse().unwrap()));
        assert!(!overview.files.contains_key(&"f00".parse().unwrap()));
        assert_eq!(overview.recent(3).files.len(), 3);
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
