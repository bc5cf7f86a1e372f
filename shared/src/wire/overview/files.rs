//! Tracks how far the latest version of each file has propagated.

use std::net::SocketAddr;

use crate::ids::{FileId, PeerId, Version};
use crate::wire::file_view::{FileView, Reach, Reached};
use crate::wire::fleet::RolloutCounts;
use crate::wire::overview::Overview;
use crate::wire::queue::ChangeKind;
use crate::wire::replica_view::{CopyState, CopyView};

impl Overview {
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

    /// Counts peers by whether they have the latest version of `file`. Returns `None` if the file is not tracked.
    pub fn reach(&self, file: &FileId) -> Option<Reach> {
        Some(self.files.get(file)?.reach(&self.peers))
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

    pub(super) fn forwarded(&mut self, file: &FileId, version: Version, entry: SocketAddr, at_ms: u64) {
        self.record_stage(file, version, |view| view.forwarded_ms = view.forwarded_ms.or(Some(at_ms)));
        if let Some(peer) = self.peers.iter().find(|(_, view)| view.addr == entry).map(|(peer, _)| *peer) {
            self.record_hop(file, version, peer, None);
        }
    }

    /// Records that a version was stored. Concurrent changes may be reported out of order.
    pub(super) fn stored(&mut self, file: &FileId, version: Version, mark: impl FnOnce(&mut FileView)) {
        if let Some(view) = self.files.get_mut(file).filter(|view| view.version > version) {
            view.earlier = view.earlier.saturating_add(1);
        }
        self.record_stage(file, version, mark);
    }

    /// Records a delivery stage of a version, unless a newer version exists. Components report independently, so stages
    /// may arrive out of order.
    pub(super) fn record_stage(&mut self, file: &FileId, version: Version, mark: impl FnOnce(&mut FileView)) {
        let seq = self.seq;
        let view = self.files.entry(file.clone()).or_insert_with(|| FileView::new(version));
        if version >= view.version {
            view.advance(version, seq);
            mark(view);
        }
        self.evict_old_files();
    }

    pub(super) fn record_version(&mut self, peer: PeerId, file: FileId, version: Version, since_ms: Option<u64>) {
        let seq = self.seq;
        let view = self.files.entry(file).or_insert_with(|| FileView::new(version));
        view.advance(version, seq);
        view.record_version(peer, version, since_ms);
    }

    /// Marks a version as a deletion. This is the only change kind that can be derived from peer events.
    pub(super) fn record_deletion(&mut self, file: &FileId, version: Version, deleted: bool) {
        if let Some(view) = self.files.get_mut(file).filter(|view| deleted && view.version == version) {
            view.change = Some(ChangeKind::Deleted);
        }
    }

    /// Records the download progress of `peer`. Untracked files are ignored.
    pub(super) fn record_progress(&mut self, peer: PeerId, file: &FileId, copy: CopyView) {
        if let Some(view) = self.files.get_mut(file) {
            view.record_progress(peer, copy);
        }
    }

    /// Records when all running peers first have the latest version's content. Skipped if the peer already had its copy
    /// (`fetched` is false) and the version predates the server's start.
    pub(super) fn record_fully_replicated(&mut self, file: &FileId, at_ms: u64, fetched: bool) {
        let Some(view) = self.files.get_mut(file).filter(|view| fetched || view.stored_ms.is_some()) else { return };
        if view.held.is_some() || self.up == 0 || view.copies.len() < usize::try_from(self.up).unwrap_or(usize::MAX) {
            return;
        }
        let spread = view.spread(&self.peers);
        let has_remote = || self.peers.values().any(|peer| peer.machine.as_ref().is_some_and(|machine| !machine.local));
        if spread.behind == 0 && !has_remote() {
            view.held = Some(Reached { peers: spread.have, members: spread.members(), at_ms });
        }
    }

    /// Records the roster's counts, and when they first have every machine as done with the latest version.
    pub(super) fn record_counts(&mut self, file: &FileId, version: Version, counts: Option<RolloutCounts>, at_ms: u64) {
        self.rollout_changed(file, version, counts);
        if let Some(view) = self.files.get_mut(file)
            && let Some(counts) = view.rollout.filter(|counts| counts.is_complete() && view.stored_ms.is_some())
        {
            view.held.get_or_insert(Reached { peers: counts.done, members: counts.expected, at_ms });
        }
    }

    /// Records when all running peers first have the latest version's metadata. Scans the peers only once enough of
    /// them have it.
    pub(super) fn record_fully_propagated(&mut self, file: &FileId, at_ms: u64) {
        let Some(view) = self.files.get_mut(file) else { return };
        if view.reached.is_some() || self.up == 0 || view.current < self.up {
            return;
        }
        let reach = view.reach(&self.peers);
        if reach.behind == 0 {
            view.reached = Some(Reached { peers: reach.have, members: reach.members(), at_ms });
        }
    }

    pub(super) fn forget_holdings(&mut self, peer: PeerId) {
        for view in self.files.values_mut() {
            view.remove_peer(&peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::event::{Event, PeerState};
    use crate::wire::overview::tests::{applied, changed, feed, peer, started, stopped, stored};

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
}
