//! The replication status of a file, derived from the event stream.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{PeerId, Version};
use crate::wire::event::PeerState;
use crate::wire::fleet::RolloutCounts;
use crate::wire::peer_view::PeerView;
use crate::wire::queue::ChangeKind;
use crate::wire::replica_view::{CopyState, CopyView};

/// A file's latest version and its replication progress.
///
/// Times are in milliseconds since the Unix epoch. A time is `None` if the step has not happened yet or happened before
/// the server started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileView {
    pub version: Version,
    /// Sequence number of the last event that touched the file. Orders files by recency.
    pub touched_seq: u64,
    /// The change that created this version. `None` if unknown, as for injected files and files from other servers.
    pub change: Option<ChangeKind>,
    pub size_bytes: u64,
    /// When the server acknowledged the change.
    pub stored_ms: Option<u64>,
    /// When the broker confirmed the change.
    pub published_ms: Option<u64>,
    /// When an entry peer accepted the change.
    pub forwarded_ms: Option<u64>,
    /// Number of older versions that were acknowledged but not yet delivered by the bridge.
    pub earlier: u32,
    /// When all running peers first had this version's metadata. Set only once.
    pub reached: Option<Reached>,
    /// The version in each local peer's catalogue.
    pub holders: BTreeMap<PeerId, Holding>,
    /// Number of `holders` that have `version` or a newer one.
    pub current: u32,
    /// Download progress of each local peer that has reported any.
    pub copies: BTreeMap<PeerId, CopyView>,
    /// When all running peers first had the complete content. Set only once.
    pub held: Option<Reached>,
    /// The roster's counts for this version. Present only for recently changed files; `holders` and `copies` then
    /// include remote machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutCounts>,
    /// The machines on which this version has failed. Tracked only while `rollout` is present.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failures: BTreeSet<PeerId>,
}

/// The version of a file in one peer's catalogue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    pub version: Version,
    /// When the peer applied the version, in milliseconds since the Unix epoch. `None` if the peer had it at startup.
    pub since_ms: Option<u64>,
}

/// The point at which a file version had reached all running peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reached {
    /// Number of peers that were running when the version had reached all of them.
    pub peers: u32,
    /// Total number of peers, including offline ones, when the version had reached all running peers.
    pub members: u32,
    /// Completion time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// Counts of peers by whether they have a file version. Excludes peers that left gracefully.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reach {
    /// Running peers that have the version.
    pub have: u32,
    /// Running peers that do not have the version yet.
    pub behind: u32,
    /// Killed peers, whether or not they have the version.
    pub down: u32,
    /// Remote peers, whose replication status is unknown.
    pub elsewhere: u32,
}

impl Reach {
    /// Returns the number of local peers that should receive the version.
    pub fn members(&self) -> u32 {
        self.have.saturating_add(self.behind).saturating_add(self.down)
    }

    /// Returns whether there are local peers and all of them have the version.
    pub fn is_whole(&self) -> bool {
        self.have > 0 && self.have == self.members()
    }
}

impl FileView {
    pub fn new(version: Version) -> Self {
        Self {
            version,
            touched_seq: 0,
            change: None,
            size_bytes: 0,
            stored_ms: None,
            published_ms: None,
            forwarded_ms: None,
            earlier: 0,
            reached: None,
            holders: BTreeMap::new(),
            current: 0,
            copies: BTreeMap::new(),
            held: None,
            rollout: None,
            failures: BTreeSet::new(),
        }
    }

    /// Returns whether the tracked version is newer than `version` and was not stored through this server.
    pub fn is_foreign(&self, version: Version) -> bool {
        self.version > version && self.stored_ms.is_none()
    }

    /// Returns the number of versions that were acknowledged but not yet delivered by the bridge.
    pub fn undelivered(&self) -> u32 {
        self.earlier.saturating_add(self.is_undelivered().into())
    }

    fn is_undelivered(&self) -> bool {
        self.stored_ms.is_some() && self.forwarded_ms.is_none()
    }

    /// Records that an entry peer accepted `version`. Returns whether that delivery was still pending.
    pub(super) fn record_delivery(&mut self, version: Version) -> bool {
        if version >= self.version {
            return self.is_undelivered();
        }
        let was_pending = self.earlier > 0;
        self.earlier -= u32::from(was_pending);
        was_pending
    }

    /// Counts `peers` by whether they have this version's metadata.
    pub fn reach(&self, peers: &BTreeMap<PeerId, PeerView>) -> Reach {
        reach(peers, |peer| self.is_current_at(peer))
    }

    /// Counts `peers` by whether they have this version's complete content.
    pub fn spread(&self, peers: &BTreeMap<PeerId, PeerView>) -> Reach {
        reach(peers, |peer| self.is_whole_at(peer))
    }

    /// Records event `seq` as the file's latest activity. A newer `version` resets the replication progress.
    pub(super) fn advance(&mut self, version: Version, seq: u64) {
        self.touched_seq = seq;
        if version > self.version {
            let (holders, earlier) = (std::mem::take(&mut self.holders), self.undelivered());
            *self = Self { touched_seq: seq, holders, earlier, ..Self::new(version) };
        }
    }

    /// Restores the timestamps recorded for the same version before the server restarted, and what the remote machines had
    /// received. They do not report that again.
    pub(super) fn restore_history(&mut self, previous: &Self, is_remote: impl Fn(&PeerId) -> bool) {
        if previous.version != self.version || self.stored_ms.is_some() {
            return;
        }
        for (peer, held) in previous.holders.iter().filter(|(peer, _)| is_remote(peer)) {
            self.record_version(*peer, held.version, held.since_ms);
        }
        for (peer, copy) in previous.copies.iter().filter(|(peer, _)| is_remote(peer) && previous.is_whole_at(peer)) {
            self.record_progress(*peer, copy.clone());
        }

        for (peer, held) in &mut self.holders {
            held.since_ms = held.since_ms.or(previous.holders.get(peer).and_then(|before| before.since_ms));
        }
        for (peer, copy) in &mut self.copies {
            copy.at_ms = copy.at_ms.or(previous.copies.get(peer).and_then(|before| before.at_ms));
        }
        let (holders, copies) = (std::mem::take(&mut self.holders), std::mem::take(&mut self.copies));
        let (rollout, failures) = (self.rollout, std::mem::take(&mut self.failures));
        *self = Self {
            holders,
            copies,
            rollout,
            failures,
            current: self.current,
            touched_seq: self.touched_seq,
            ..*previous
        };
    }

    /// Records that `peer` has `version` in its catalogue.
    pub(super) fn record_version(&mut self, peer: PeerId, version: Version, since_ms: Option<u64>) {
        let was_current = self.is_current_at(&peer);
        self.holders.insert(peer, Holding { version, since_ms });
        if !was_current && self.is_current_at(&peer) {
            self.current = self.current.saturating_add(1);
        }
    }

    pub(super) fn remove_peer(&mut self, peer: &PeerId) {
        if self.is_current_at(peer) {
            self.current = self.current.saturating_sub(1);
        }
        self.holders.remove(peer);
        self.copies.remove(peer);
        self.failures.remove(peer);
    }

    /// Records the download progress of `peer`. A repeated completion report keeps the first timestamp.
    pub(super) fn record_progress(&mut self, peer: PeerId, copy: CopyView) {
        let is_known = self
            .copies
            .get(&peer)
            .is_some_and(|known| (known.version, &known.state) == (copy.version, &CopyState::Whole));
        if copy.version >= self.version && !(is_known && copy.state == CopyState::Whole) {
            self.copies.insert(peer, copy);
        }
    }

    /// Returns whether `peer` has this version's complete content.
    pub fn is_whole_at(&self, peer: &PeerId) -> bool {
        self.copies.get(peer).is_some_and(|copy| copy.state == CopyState::Whole)
    }

    /// Returns whether the catalogue of `peer` has this version or a newer one.
    pub fn is_current_at(&self, peer: &PeerId) -> bool {
        self.holders.get(peer).is_some_and(|held| held.version >= self.version)
    }
}

/// Counts `peers` by run state and, for running peers, by the `is_at` predicate.
fn reach(peers: &BTreeMap<PeerId, PeerView>, is_at: impl Fn(&PeerId) -> bool) -> Reach {
    let mut reach = Reach::default();
    for (peer, view) in peers {
        let counter = match view.state {
            PeerState::Up | PeerState::Frozen if is_at(peer) => &mut reach.have,
            PeerState::Up | PeerState::Frozen => &mut reach.behind,
            PeerState::Killed => &mut reach.down,
            PeerState::Remote | PeerState::Unknown => &mut reach.elsewhere,
            // A standby peer duplicates a peer that is already counted, and the origin is not a replica.
            PeerState::Left | PeerState::StandsBy | PeerState::Origin => continue,
        };
        *counter = counter.saturating_add(1);
    }
    reach
}
