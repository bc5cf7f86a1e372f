//! Keeps a name with the server whose file a machine runs, when the overlay has a second server's file with that name.
//!
//! Two fleets without a cluster can end up in one overlay through a wrong `--peer`, or through peers of an earlier release. If the
//! oldest file won then, production would switch to staging's build without a push.

use std::collections::BTreeMap;

use shared::hybrid_clock::Stamp;
use shared::ids::{FileId, PeerId};
use shared::wire::update::FileUpdate;

/// The file that a machine runs under one name.
#[derive(Debug, Default)]
pub(super) struct Incumbent {
    /// That of each deployment. The first decides, so that two which differ do not take turns.
    pub(super) files: BTreeMap<usize, FileId>,
    /// The server of each file that has had the name, and when it has deleted that file. A deployment may read its state only after
    /// the peer has listed them.
    origins: BTreeMap<FileId, (PeerId, Option<Stamp>)>,
}

impl Incumbent {
    pub(super) fn note(&mut self, update: &FileUpdate) {
        self.origins.insert(update.file.clone(), (update.origin, update.deleted.then_some(update.stamp)));
    }

    /// Records that a file has lost the name by `update`, which deletes or renames it.
    pub(super) fn note_removal(&mut self, update: &FileUpdate) {
        self.origins.insert(update.file.clone(), (update.origin, Some(update.stamp)));
    }

    /// Whether `update` is another server's, and has not been pushed since the incumbent was deleted.
    pub(super) fn excludes(&self, update: &FileUpdate) -> bool {
        let Some((origin, deleted)) = self.files.values().find_map(|file| self.origins.get(file)) else { return false };
        update.origin != *origin && deleted.is_none_or(|deleted| deleted >= update.stamp)
    }
}
