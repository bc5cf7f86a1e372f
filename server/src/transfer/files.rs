//! Tracks which files refer to each blob. A blob is needed while it is the latest version of any file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shared::ids::{FileId, ManifestHash};
use shared::wire::update::FileUpdate;

/// The latest version of each file with content, indexed by file and by blob.
#[derive(Debug, Default)]
pub(super) struct Files {
    newest: BTreeMap<FileId, Arc<FileUpdate>>,
    /// The files that refer to each blob.
    users: BTreeMap<ManifestHash, BTreeSet<FileId>>,
}

/// The effect of a file update on blob references.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Turn {
    /// A blob that gained its first reference.
    pub(super) begun: Option<ManifestHash>,
    /// A blob that lost its last reference.
    pub(super) ended: Option<ManifestHash>,
}

impl Files {
    /// Applies a new version or the deletion of a file.
    pub(super) fn take(&mut self, update: Arc<FileUpdate>) -> Turn {
        let file = update.file.clone();
        let content = update.manifest.filter(|_| !update.deleted && update.content.is_some());
        let former = match content {
            Some(_) => self.newest.insert(file.clone(), update),
            None => self.newest.remove(&file),
        };
        let former = former.and_then(|former| former.manifest);
        if former == content {
            return Turn::default();
        }
        let mut turn = Turn::default();
        if let Some(name) = content {
            let users = self.users.entry(name).or_default();
            turn.begun = users.is_empty().then_some(name);
            users.insert(file.clone());
        }
        if let Some(name) = former
            && let Some(users) = self.users.get_mut(&name)
        {
            users.remove(&file);
            if users.is_empty() {
                self.users.remove(&name);
                turn.ended = Some(name);
            }
        }
        turn
    }

    /// Returns the files that refer to a blob.
    pub(super) fn with(&self, name: ManifestHash) -> impl Iterator<Item = &Arc<FileUpdate>> {
        self.users.get(&name).into_iter().flatten().filter_map(|file| self.newest.get(file))
    }
}

#[cfg(test)]
mod tests {
    use shared::ids::{ContentHash, PeerId, Version};
    use shared::stamp::Stamp;

    use super::*;

    fn name(byte: u8) -> ManifestHash {
        ManifestHash([byte; 32])
    }

    fn update(file: &str, version: u64, content: Option<u8>) -> Arc<FileUpdate> {
        let bare = FileUpdate::injected(file.parse().unwrap(), Version(version), Stamp(version), PeerId([1; 32]));
        let (manifest, hash) = (content.map(name), content.map(|byte| ContentHash([byte; 32])));
        Arc::new(FileUpdate { manifest, content: hash, ..bare })
    }

    #[test]
    fn blob_is_needed_while_a_file_refers_to_it() {
        let mut files = Files::default();
        let turn = |begun: Option<u8>, ended: Option<u8>| Turn { begun: begun.map(name), ended: ended.map(name) };
        assert_eq!(files.take(update("a", 1, Some(1))), turn(Some(1), None));
        assert_eq!(files.take(update("b", 1, Some(1))), turn(None, None), "already referenced");
        assert_eq!(files.take(update("a", 2, Some(2))), turn(Some(2), None), "b still refers to blob 1");
        assert_eq!(files.take(update("b", 2, Some(2))), turn(None, Some(1)));
        assert_eq!(files.take(update("b", 3, Some(2))), turn(None, None), "a new name");
        assert_eq!(files.with(name(2)).count(), 2);
        assert_eq!(files.take(update("a", 3, None)), turn(None, None));
        assert_eq!(files.take(update("b", 4, None)), turn(None, Some(2)));
        assert_eq!(files.with(name(2)).count(), 0);
    }
}
