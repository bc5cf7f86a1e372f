//! The replicated map from each file to its latest version. Merging is commutative, associative and idempotent, so
//! reordered or repeated messages do not affect the result.

use std::sync::Arc;

use crate::gossip::fingerprint_tree::{Entry, FingerprintTree, key_of};
use crate::ids::FileId;
use crate::wire::peer::Key;
use crate::wire::update::FileUpdate;

/// The latest known version of every file, including tombstones. The higher [`FileUpdate::rank`] wins a merge.
pub type Catalogue = FingerprintTree<Arc<FileUpdate>>;

/// Initial size of the hash input buffer, enough for most updates.
const HASH_BUFFER_BYTES: usize = 288;

impl Entry for FileUpdate {
    fn key(&self) -> Key {
        key_of(self.file.as_str().as_bytes())
    }

    /// Hashes every field that [`FileUpdate::rank`] compares.
    fn hash(&self) -> u64 {
        // Hashing one buffer is much faster than feeding the hasher field by field.
        let mut bytes = Vec::with_capacity(HASH_BUFFER_BYTES);
        for number in [self.version.0, self.stamp.0, self.size_bytes] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        bytes.push(u8::from(self.deleted));
        bytes.extend_from_slice(&self.origin.0);
        let owner = self.owner.as_ref().map(|owner| owner.as_str().as_bytes()).unwrap_or_default();
        let content = self.content.as_ref().map(|content| content.0.as_slice()).unwrap_or_default();
        let manifest = self.manifest.as_ref().map(|manifest| manifest.0.as_slice()).unwrap_or_default();
        for field in [self.file.as_str().as_bytes(), self.name.as_bytes(), owner, content, manifest] {
            bytes.extend_from_slice(&u16::try_from(field.len()).unwrap_or(u16::MAX).to_be_bytes());
            bytes.extend_from_slice(field);
        }
        blake3::hash(&bytes).as_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }

    fn replaces(&self, other: &Self) -> bool {
        self.rank() > other.rank()
    }
}

impl FingerprintTree<Arc<FileUpdate>> {
    /// Returns the latest known update of `file`.
    pub fn of_file(&self, file: &FileId) -> Option<&Arc<FileUpdate>> {
        self.get(key_of(file.as_str().as_bytes()))
    }

    /// Counts the files that are not deleted. O(n).
    pub fn files(&self) -> u32 {
        let live = self.iter().filter(|update| !update.deleted);
        u32::try_from(live.count()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use crate::hybrid_clock::Stamp;
    use crate::ids::{ContentHash, ManifestHash, PeerId, Version};

    /// Generates updates from small value ranges, so that every kind of tie occurs.
    fn update() -> impl Strategy<Value = Arc<FileUpdate>> {
        let key = (0..3_u8, 1..4_u64, 0..3_u64, 0..3_u8);
        (key, any::<bool>(), proptest::option::of(0..3_u8)).prop_map(
            |((file, version, stamp, origin), deleted, content)| {
                let file = format!("f{file}").parse().unwrap();
                let bare = FileUpdate::injected(file, Version(version), Stamp(stamp), PeerId([origin; 32]));
                let manifest = content.filter(|byte| *byte > 0).map(|byte| ManifestHash([byte; 32]));
                Arc::new(FileUpdate { deleted, content: content.map(|byte| ContentHash([byte; 32])), manifest, ..bare })
            },
        )
    }

    fn updates() -> impl Strategy<Value = Vec<Arc<FileUpdate>>> {
        proptest::collection::vec(update(), 0..12)
    }

    fn merged(parts: &[&[Arc<FileUpdate>]]) -> Catalogue {
        parts.iter().copied().flatten().cloned().collect()
    }

    #[test]
    fn file_count_excludes_tombstones() {
        let of = |version, deleted| {
            let file = "f".parse().unwrap();
            let bare = FileUpdate::injected(file, Version(version), Stamp(version), PeerId([1; 32]));
            Arc::new(FileUpdate { deleted, ..bare })
        };
        let mut catalogue = Catalogue::default();
        catalogue.merge(of(1, false));
        assert_eq!(catalogue.files(), 1);
        catalogue.merge(of(2, true));
        assert_eq!((catalogue.files(), catalogue.iter().count()), (0, 1), "the tombstone is kept");
    }

    proptest! {
        #[test]
        fn convergence_merging_is_commutative(a in updates(), b in updates()) {
            prop_assert_eq!(merged(&[&a, &b]), merged(&[&b, &a]));
        }

        #[test]
        fn convergence_merging_is_associative(a in updates(), b in updates(), c in updates()) {
            let left: Vec<_> = merged(&[&a, &b]).iter().cloned().collect();
            let right: Vec<_> = merged(&[&b, &c]).iter().cloned().collect();
            prop_assert_eq!(merged(&[&left, &c]), merged(&[&a, &right]));
        }

        #[test]
        fn convergence_merging_is_idempotent(a in updates()) {
            prop_assert_eq!(merged(&[&a, &a]), merged(&[&a]));
        }

        #[test]
        fn convergence_a_version_never_goes_backwards(all in updates()) {
            let mut catalogue = Catalogue::default();
            for update in all {
                let before = catalogue.of_file(&update.file).cloned();
                catalogue.merge(update.clone());
                let after = catalogue.of_file(&update.file).unwrap();
                prop_assert!(before.is_none_or(|before| before.rank() <= after.rank()));
            }
        }
    }
}
