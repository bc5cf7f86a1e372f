//! Tracks which committed changes have reached this host's origin peer. Any host's bridge may have forwarded them, or a
//! failed host may have taken them from the queue without passing them on. Does no I/O.

use std::collections::{BTreeSet, HashMap};

use shared::ids::{FileId, Version};
use shared::wire::update::FileUpdate;

/// Maximum changes awaited at once. Matches the length of the change log.
pub(crate) const MAX_AWAITED: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    /// The origin peer's version of each file.
    heard: HashMap<FileId, Version>,
    awaited: BTreeSet<(FileId, Version)>,
    /// Awaited changes that have arrived since the last [`Self::take_arrived`].
    arrived: Vec<(FileId, Version)>,
}

impl Deliveries {
    pub(crate) fn expect(&mut self, file: FileId, version: Version) {
        if self.heard.get(&file).is_some_and(|heard| *heard >= version) {
            self.record_arrival(file, version);
        } else if self.awaited.len() < MAX_AWAITED {
            self.awaited.insert((file, version));
        }
    }

    pub(crate) fn heard(&mut self, FileUpdate { file, version, .. }: &FileUpdate) {
        self.heard.insert(file.clone(), *version);
        let arrived: Vec<_> =
            self.awaited.range((file.clone(), Version(0))..=(file.clone(), *version)).cloned().collect();
        for change in arrived {
            self.awaited.remove(&change);
            self.record_arrival(change.0, change.1);
        }
    }

    fn record_arrival(&mut self, file: FileId, version: Version) {
        if self.arrived.len() < MAX_AWAITED {
            self.arrived.push((file, version));
        }
    }

    pub(crate) fn take_arrived(&mut self) -> Vec<(FileId, Version)> {
        std::mem::take(&mut self.arrived)
    }

    /// Returns the files with an awaited version that is not in `queued`.
    pub(crate) fn awaited_files(&self, queued: &BTreeSet<(FileId, Version)>) -> Vec<FileId> {
        let mut files: Vec<_> = self.awaited.difference(queued).map(|(file, _)| file.clone()).collect();
        files.dedup();
        files
    }
}

#[cfg(test)]
mod tests {
    use shared::hybrid_clock::Stamp;
    use shared::ids::PeerId;

    use super::*;

    #[test]
    fn each_change_arrives_once_in_either_order() {
        let file: FileId = "f".parse().unwrap();
        let mut deliveries = Deliveries::default();
        for version in [1, 2, 4] {
            deliveries.expect(file.clone(), Version(version));
        }
        deliveries.heard(&FileUpdate::injected(file.clone(), Version(3), Stamp(0), PeerId([1; 32])));
        deliveries.expect(file.clone(), Version(3));
        assert_eq!(deliveries.take_arrived(), [1, 2, 3].map(|version| (file.clone(), Version(version))));
        let awaited = |queued| deliveries.awaited_files(&[(file.clone(), Version(queued))].into());
        assert_eq!([awaited(3), awaited(4)], [vec![file.clone()], Vec::new()]);
    }
}
