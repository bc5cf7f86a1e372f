//! Loads the state that arrives outside the event stream: what a peer had on disk, and what a subscriber saw earlier.

use serde::{Deserialize, Serialize};

use crate::ids::{FileId, PeerId, Version};
use crate::wire::overview::Overview;
use crate::wire::replica_view::{CopyState, CopyView};

/// The files that a peer restored from disk at startup. Too large to send as an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredFiles {
    pub peer: PeerId,
    /// One `(file, version, deleted)` tuple per file.
    pub versions: Vec<(FileId, Version, bool)>,
    /// Whether the peer has the complete content of these versions rather than only their metadata.
    pub contents: bool,
}

impl Overview {
    /// Restores timestamps and traces from the overview held `before` a server restart, since the server does not
    /// resend them.
    pub fn recall(&mut self, before: Self) {
        for (file, previous) in &before.files {
            if let Some(view) = self.files.get_mut(file) {
                view.restore_history(previous, |peer| before.is_remote(peer));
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::event::{Event, PeerState};
    use crate::wire::overview::tests::{applied, feed, peer, started, stopped, stored};
    use crate::wire::queue::ChangeKind;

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
        let mut overview = Overview::new(10, true);
        let file: FileId = "f".parse().unwrap();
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
        let mut overview = Overview::new(10, true);
        let [old, new]: [FileId; 2] = ["old", "new"].map(|name| name.parse().unwrap());
        let versions = vec![(old.clone(), Version(2), true), (new.clone(), Version(1), false)];
        overview.load(RestoredFiles { peer: peer(1), versions, contents: false });
        assert_eq!((overview.files[&old].change, overview.files[&new].change), (Some(ChangeKind::Deleted), None));
        let file = new.clone();
        let version = Version(2);
        let owner = None;
        feed(
            &mut overview,
            [started(1), Event::UpdateApplied { peer: peer(1), file, version, deleted: true, files: 0, owner }],
        );
        assert_eq!(overview.files[&new].change, Some(ChangeKind::Deleted));
    }
}
