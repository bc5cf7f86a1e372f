//! Decides which blobs and openings the other end of a transfer connection may know of.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;

use grapevine_net::pki::clearance::Clearance;
use parking_lot::Mutex;
use shared::ids::ManifestHash;
use shared::wire::labels::Labels;
use shared::wire::seal::{Opening, Seal};
use tracing::warn;

/// Who may know of a blob.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Readers {
    #[default]
    Everyone,
    /// The machines that match one of these selectors. Nobody, if there is none.
    AnyOf(Arc<[Labels]>),
}

#[derive(Debug, Default)]
pub(crate) struct Access {
    /// The selectors of the blobs that are not for [`Readers::Everyone`].
    restricted: Mutex<BTreeMap<ManifestHash, Arc<[Labels]>>>,
    /// The opened control records, by their digests.
    openings: Mutex<BTreeMap<ManifestHash, (Labels, Opening)>>,
}

impl Access {
    pub(super) fn permits(&self, clearance: &Clearance, blob: ManifestHash) -> bool {
        self.restricted.lock().get(&blob).is_none_or(|selectors| selectors.iter().any(|it| clearance.may_read(it)))
    }

    pub(super) fn set_readers(&self, blob: ManifestHash, readers: Readers) {
        let mut restricted = self.restricted.lock();
        match readers {
            Readers::AnyOf(selectors) => restricted.insert(blob, selectors),
            Readers::Everyone => restricted.remove(&blob),
        };
    }

    pub(super) fn opening(&self, clearance: &Clearance, digest: ManifestHash) -> Option<Opening> {
        let openings = self.openings.lock();
        openings.get(&digest).filter(|(readers, _)| clearance.may_read(readers)).map(|(_, opening)| *opening)
    }

    pub(crate) fn set_opening(&self, seal: &Seal, opening: Option<Opening>) {
        let mut openings = self.openings.lock();
        match opening {
            Some(opening) => openings.insert(seal.digest, (seal.readers.clone(), opening)),
            None => openings.remove(&seal.digest),
        };
    }
}

/// A data directory that the operator created may be open to every user. Blocks briefly.
pub(crate) fn close_to_others(blob_dir: &Path) {
    let close = || fs::set_permissions(blob_dir, Permissions::from_mode(fs::metadata(blob_dir)?.mode() & 0o7770));
    if let Err(error) = fs::create_dir_all(blob_dir).and_then(|()| close()) {
        warn!(%error, "failed to close {} to other users, who may read confidential names", blob_dir.display());
    }
}
