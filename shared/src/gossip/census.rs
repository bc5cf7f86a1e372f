//! The census: a replicated directory with one record per peer, from which any peer can describe the whole overlay.
//! Records are broadcast and reconciled like file updates.
//!
//! A peer publishes its record a random P/2 to P after its active view changes, which spreads out simultaneous changes.
//! With n known peers, the interval P is `shortest + n * min(n * per_peer, per_peer_max)` (see [`CensusRate`]). Small
//! overlays therefore update quickly, and a peer receives only a few records per second at any size. If only its count
//! of applied updates changed, a peer publishes at most once per 100 P. An idle peer publishes nothing.
//!
//! A record's age therefore says nothing about its peer. Instead, a periodic sweep expires the records of peers that
//! stay unreachable through the neighbour lists.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::gossip::config::CensusRate;
use crate::gossip::fingerprint_tree::{Entry, FingerprintTree, key_of};
use crate::ids::PeerId;
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::census::Record;
use crate::wire::peer::Key;

/// Multiplier of the publish interval when only a record's counters have changed.
const COUNTERS_INTERVAL_FACTOR: u32 = 100;
/// Minimum interval between sweeps. Large overlays sweep once per publish interval.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of tombstones, about 200 bytes each. The oldest is dropped first.
const MAX_TOMBSTONES: usize = 1024;

impl Entry for Record {
    fn key(&self) -> Key {
        key_of(&self.peer.0)
    }

    fn hash(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.peer.0);
        for number in [self.started, self.source.0, self.serial] {
            hasher.update(&number.to_be_bytes());
        }
        hasher.finalize().as_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }

    fn replaces(&self, other: &Self) -> bool {
        (self.started, self.source, self.serial) > (other.started, other.source, other.serial)
    }
}

/// Returns the first 8 bytes of a peer ID, as used in the neighbour lists of census records.
pub fn short_id(peer: PeerId) -> u64 {
    peer.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CensusEntry {
    pub record: Arc<Record>,
}

impl Entry for CensusEntry {
    fn key(&self) -> Key {
        self.record.key()
    }

    fn hash(&self) -> u64 {
        self.record.hash()
    }

    fn replaces(&self, other: &Self) -> bool {
        self.record.replaces(&other.record)
    }
}

/// The replicated peer directory, and the schedule for publishing this peer's record.
#[derive(Debug)]
pub struct Census {
    config: CensusRate,
    records: FingerprintTree<CensusEntry>,
    /// When a sweep first found each peer unreachable.
    unreachable_since: BTreeMap<PeerId, Instant>,
    /// Expired records, oldest first. Peers expire a record at different times, so reconciliation would otherwise
    /// bring it back.
    tombstones: VecDeque<Arc<Record>>,
    /// Time of the last sweep or, before that, of the first record.
    last_sweep: Option<Instant>,
    last_published: Option<Instant>,
    /// The first active view change since the last published record.
    changed: Option<PendingChange>,
    /// Whether the first record is published after the shortest interval.
    is_prompt: bool,
    serial: u64,
    last_published_applied: Option<u64>,
}

/// The changes made by one sweep.
#[derive(Debug)]
pub(super) struct Sweep {
    pub(super) expired: Vec<PeerId>,
    /// Expired records whose peers are reachable again, as after a long partition.
    pub(super) restored: Vec<Arc<Record>>,
}

/// An active view change that has not been published yet.
#[derive(Debug, Clone, Copy)]
struct PendingChange {
    at: Instant,
    /// Random delay before publishing, in thousandths of the publish interval.
    delay_permille: u32,
}

impl Census {
    pub fn new(config: CensusRate) -> Self {
        Self {
            config,
            records: FingerprintTree::default(),
            unreachable_since: BTreeMap::new(),
            tombstones: VecDeque::new(),
            last_sweep: None,
            last_published: None,
            changed: None,
            is_prompt: false,
            serial: 0,
            last_published_applied: None,
        }
    }

    pub(super) fn make_prompt(&mut self) {
        self.is_prompt = true;
    }

    pub(crate) fn is_on(&self) -> bool {
        self.config.peers > 0
    }

    pub fn records(&self) -> &FingerprintTree<CensusEntry> {
        &self.records
    }

    /// Merges a record and returns whether it was new. A full census ignores unknown peers.
    pub(crate) fn merge(&mut self, record: Arc<Record>, now: Instant) -> bool {
        let has_capacity = self.records.len() < self.config.peers || self.records.get(record.key()).is_some();
        let peer = record.peer;
        let has_expired = |old: &Arc<Record>| old.source == record.source && old.peer == peer && !record.replaces(old);
        let is_new =
            has_capacity && !self.tombstones.iter().any(has_expired) && self.records.merge(CensusEntry { record });
        if is_new {
            self.tombstones.retain(|old| old.peer != peer);
            self.unreachable_since.remove(&peer);
            self.last_sweep.get_or_insert(now);
        }
        is_new
    }

    /// Returns addresses for an isolated node to rejoin through. After a long isolation, only tombstones remain.
    pub(super) fn join_candidates(&self) -> Vec<SocketAddr> {
        let tombstones = self.tombstones.iter().filter(|_| self.records.len() <= 1);
        let records = self.records.iter().map(|entry| &entry.record).chain(tombstones);
        records.filter(|record| !record.left).map(|record| record.addr).collect()
    }

    pub fn of(&self, peer: PeerId) -> Option<&Arc<Record>> {
        self.records.get(key_of(&peer.0)).map(|entry| &entry.record)
    }

    /// Schedules publication of this peer's record after an active view change.
    pub(crate) fn neighbours_changed(&mut self, now: Instant, rng: &mut Rng) {
        if self.is_on() && self.changed.is_none() {
            let delay_permille = u32::try_from(rng.below(500)).unwrap_or(0) + 500;
            self.changed = Some(PendingChange { at: now, delay_permille });
        }
    }

    /// Returns when to publish this peer's next record, given its current count of `applied` updates. The deadline
    /// moves later as more peers join.
    pub(crate) fn next_due(&self, applied: u64) -> Option<Instant> {
        let counters_changed = self.last_published_applied != Some(applied);
        let is_early = self.is_prompt && self.last_published.is_none();
        let interval = if is_early { self.config.shortest } else { self.publish_interval() };
        let neighbours = self
            .changed
            .map(|PendingChange { at, delay_permille }| at + interval.saturating_mul(delay_permille) / 1000);
        let counters = self
            .last_published
            .filter(|_| counters_changed)
            .map(|sent| sent + interval.saturating_mul(COUNTERS_INTERVAL_FACTOR));
        [neighbours, counters].into_iter().flatten().min()
    }

    /// Returns the publish interval, which grows with the number of known peers.
    fn publish_interval(&self) -> Duration {
        let CensusRate { shortest, per_peer, per_peer_max, .. } = self.config;
        let peers = u32::try_from(self.records.len()).unwrap_or(u32::MAX);
        shortest + per_peer.saturating_mul(peers).min(per_peer_max).saturating_mul(peers)
    }

    /// Marks this peer's record as published and returns the serial number to put in it.
    pub(crate) fn next_serial(&mut self, applied: u64, now: Instant) -> u64 {
        (self.last_published, self.changed, self.last_published_applied) = (Some(now), None, Some(applied));
        self.serial += 1;
        self.serial
    }

    /// Returns the peers reachable from `from` through the neighbour lists in the records.
    pub(crate) fn overlay_of(&self, from: PeerId) -> BTreeSet<PeerId> {
        reachable(self.records.iter().map(|entry| &entry.record), [from])
    }

    /// Whether `peer` has been unreachable for longer than neighbour lists can lag. Its record is then withheld from
    /// other peers, where it would start a new retention period.
    pub(super) fn is_missing(&self, peer: PeerId) -> bool {
        let observed = self.unreachable_since.get(&peer).zip(self.last_sweep);
        observed.is_some_and(|(since, until)| until - *since > self.publish_interval() * 2)
    }

    pub(super) fn next_sweep(&self) -> Option<Instant> {
        self.last_sweep.map(|last| last + SWEEP_INTERVAL.max(self.publish_interval()))
    }

    /// Expires the records of peers that have stayed unreachable from `neighbours`, and restores those that are
    /// reachable again. Ignores the record of `me`, which is outdated while this node has no neighbour to send it to.
    pub(super) fn sweep(&mut self, me: PeerId, neighbours: impl Iterator<Item = PeerId>, now: Instant) -> Sweep {
        let known = self.records.iter().map(|entry| &entry.record).chain(&self.tombstones);
        let mut reached = reachable(known.filter(|record| record.peer != me), neighbours);
        reached.insert(me);
        let mut restored: Vec<_> = self.tombstones.iter().filter(|old| reached.contains(&old.peer)).cloned().collect();
        self.tombstones.retain(|old| !reached.contains(&old.peer));
        restored.retain(|record| self.merge(Arc::clone(record), now));
        Sweep { expired: self.expire(&reached, now), restored }
    }

    /// Removes the records of peers that successive calls have found outside `reached` for the retention period, and
    /// returns those peers.
    fn expire(&mut self, reached: &BTreeSet<PeerId>, now: Instant) -> Vec<PeerId> {
        // Neighbour lists can lag by one publish interval.
        let keep = self.config.keep.max(self.publish_interval() * 2);
        let unreachable = self.records.iter().map(|entry| entry.record.peer).filter(|peer| !reached.contains(peer));
        let (expired, kept): (BTreeMap<_, _>, _) = unreachable
            .map(|peer| (peer, self.unreachable_since.get(&peer).copied().unwrap_or(now)))
            .partition(|(_, since)| now - *since >= keep);
        (self.unreachable_since, self.last_sweep) = (kept, Some(now));
        for peer in expired.keys() {
            if self.tombstones.len() >= MAX_TOMBSTONES {
                self.tombstones.pop_front();
            }
            self.tombstones.extend(self.of(*peer).cloned());
            self.records.remove(key_of(&peer.0));
        }
        expired.into_keys().collect()
    }
}

/// Returns the peers in `records` that are reachable from `roots` through the neighbour lists.
fn reachable<'a>(
    records: impl Iterator<Item = &'a Arc<Record>>,
    roots: impl IntoIterator<Item = PeerId>,
) -> BTreeSet<PeerId> {
    let present = records.filter(|record| !record.left);
    let by_short_id: BTreeMap<u64, &Arc<Record>> = present.map(|record| (short_id(record.peer), record)).collect();
    let mut todo: Vec<u64> = roots.into_iter().map(short_id).collect();
    let mut reached: BTreeSet<u64> = todo.iter().copied().collect();
    while let Some(id) = todo.pop() {
        let neighbours = by_short_id.get(&id).map(|record| &*record.active).unwrap_or_default();
        todo.extend(neighbours.iter().filter(|other| reached.insert(**other)));
    }
    reached.iter().filter_map(|id| by_short_id.get(id).map(|record| record.peer)).collect()
}
