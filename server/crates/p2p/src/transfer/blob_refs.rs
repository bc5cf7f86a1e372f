//! Tracks which files refer to each blob. A blob is needed while it is the latest version of any file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shared::ids::{FileId, ManifestHash};
use shared::wire::update::FileUpdate;

/// The latest version of each file with content, indexed by file and by blob.
#[derive(Debug, Default)]
pub(super) struct BlobRefs {
    newest: BTreeMap<FileId, Arc<FileUpdate>>,
    refs: BTreeMap<ManifestHash, BTreeSet<FileId>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RefChange {
    /// A blob that gained its first reference.
    pub(super) added: Option<ManifestHash>,
    /// A blob that lost its last reference.
    pub(super) released: Option<ManifestHash>,
}

impl BlobRefs {
    /// Applies a new version or the deletion of a file.
    pub(super) fn apply(&mut self, update: Arc<FileUpdate>) -> RefChange {
        let file = update.file.clone();
        let content = update.manifest.filter(|_| !update.deleted && update.content.is_some());
        let previous = match content {
            Some(_) => self.newest.insert(file.clone(), update),
            None => self.newest.remove(&file),
        };
        let previous = previous.and_then(|previous| previous.manifest);
        if previous == content {
            return RefChange::default();
        }
        let mut change = RefChange::default();
        if let Some(name) = content {
            let refs = self.refs.entry(name).or_default();
            change.added = refs.is_empty().then_some(name);
            refs.insert(file.clone());
        }
        if let Some(name) = previous
            && let Some(refs) = self.refs.get_mut(&name)
        {
            refs.remove(&file);
            if refs.is_empty() {
                self.refs.remove(&name);
                change.released = Some(name);
            }
        }
        change
    }

    pub(super) fn blob_of(&self, file: &FileId) -> Option<ManifestHash> {
        self.newest.get(file)?.manifest
    }

    pub(super) fn referring_to(&self, name: ManifestHash) -> impl Iterator<Item = &Arc<FileUpdate>> {
        self.refs.get(&name).into_iter().flatten().filter_map(|file| self.newest.get(file))
    }
}

#[cfg(test)]
mod tests {
    use shared::hybrid_clock::Stamp;
    use shared::ids::{ContentHash, PeerId, Version};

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
        let mut files = BlobRefs::default();
        let change = |added: Option<u8>, released: Option<u8>| RefChange {
            added: added.map(name),
            released: released.map(name),
        };
        assert_eq!(files.apply(update("a", 1, Some(1))), change(Some(1), None));
        assert_eq!(files.apply(update("b", 1, Some(1))), change(None, None), "already referenced");
        assert_eq!(files.apply(update("a", 2, Some(2))), change(Some(2), None), "b still refers to blob 1");
        assert_eq!(files.apply(update("b", 2, Some(2))), change(None, Some(1)));
        assert_eq!(files.apply(update("b", 3, Some(2))), change(None, None), "a new name");
        assert_eq!(files.referring_to(name(2)).count(), 2);
        assert_eq!(files.apply(update("a", 3, None)), change(None, None));
        assert_eq!(files.apply(update("b", 4, None)), change(None, Some(2)));
        assert_eq!(files.referring_to(name(2)).count(), 0);
    }
}
