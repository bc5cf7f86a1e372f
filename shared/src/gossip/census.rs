//! The census: a replicated directory with one record per peer, from which any peer can describe the whole overlay.
//! Records are broadcast and reconciled like file updates.
//!
//! A peer publishes its record a random P/2 to P after its active view changes, which spreads out simultaneous changes.
//! With n known peers, the interval P is `shortest + n * min(n * per_peer, per_peer_max)` (see [`CensusRate`]). Small
//! overlays therefore update quickly, and a peer receives only a few records per second at any size. If only its count
//! of applied updates changed, a peer publishes at most once per 100 P. An idle peer publishes nothing.

use std::collections::{BTreeMap, BTreeSet};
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
    received_at: Instant,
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
    last_published: Option<Instant>,
    /// The first active view change since the last published record.
    changed: Option<PendingChange>,
    serial: u64,
    last_published_applied: Option<u64>,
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
            last_published: None,
            changed: None,
            serial: 0,
            last_published_applied: None,
        }
    }

    /// Whether the census is enabled.
    pub fn is_on(&self) -> bool {
        self.config.peers > 0
    }

    pub fn records(&self) -> &FingerprintTree<CensusEntry> {
        &self.records
    }

    /// Merges a record and returns whether it was new. A full census ignores unknown peers.
    pub fn merge(&mut self, record: Arc<Record>, now: Instant) -> bool {
        let has_capacity = self.records.len() < self.config.peers || self.records.get(record.key()).is_some();
        has_capacity && self.records.merge(CensusEntry { record, received_at: now })
    }

    /// Returns the record of `peer`.
    pub fn of(&self, peer: PeerId) -> Option<&Arc<Record>> {
        self.records.get(key_of(&peer.0)).map(|entry| &entry.record)
    }

    /// Schedules publication of this peer's record after an active view change.
    pub fn neighbours_changed(&mut self, now: Instant, rng: &mut Rng) {
        if self.is_on() && self.changed.is_none() {
            let delay_permille = u32::try_from(rng.below(500)).unwrap_or(0) + 500;
            self.changed = Some(PendingChange { at: now, delay_permille });
        }
    }

    /// Returns when to publish this peer's next record, given its current count of `applied` updates. The deadline
    /// moves later as more peers join.
    pub fn next_due(&self, applied: u64) -> Option<Instant> {
        let counters_changed = self.last_published_applied != Some(applied);
        let interval = self.publish_interval();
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
    pub fn next_serial(&mut self, applied: u64, now: Instant) -> u64 {
        (self.last_published, self.changed, self.last_published_applied) = (Some(now), None, Some(applied));
        self.serial += 1;
        self.serial
    }

    /// Returns the peers reachable from `from` through the neighbour lists in the records.
    pub fn overlay_of(&self, from: PeerId) -> BTreeSet<PeerId> {
        let present = self.records.iter().map(|entry| &entry.record).filter(|record| !record.left);
        let by_short_id: BTreeMap<u64, &Arc<Record>> = present.map(|record| (short_id(record.peer), record)).collect();
        let mut reached: BTreeSet<u64> = [short_id(from)].into();
        let mut todo = vec![short_id(from)];
        while let Some(id) = todo.pop() {
            let neighbours = by_short_id.get(&id).map(|record| &*record.active).unwrap_or_default();
            todo.extend(neighbours.iter().filter(|other| reached.insert(**other)));
        }
        reached.iter().filter_map(|id| by_short_id.get(id).map(|record| record.peer)).collect()
    }

    /// Removes the stale records of peers that are unreachable from `me`, and returns those peers. Records are kept for
    /// at least two publish intervals, because neighbour lists can lag by one.
    pub fn expire(&mut self, me: PeerId, now: Instant) -> Vec<PeerId> {
        let keep = self.config.keep.max(self.publish_interval() * 2);
        let mut old: Vec<PeerId> =
            self.records.iter().filter(|entry| now - entry.received_at > keep).map(|entry| entry.record.peer).collect();
        if !old.is_empty() {
            let reached = self.overlay_of(me);
            old.retain(|peer| !reached.contains(peer));
        }
        for peer in &old {
            self.records.remove(key_of(&peer.0));
        }
        old
    }
}

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::{CensusEntry as Known, short_id as short_name};
