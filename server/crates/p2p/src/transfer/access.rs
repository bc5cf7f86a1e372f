//! Decides which blobs and openings the other end of a transfer connection may know of.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use grapevine_net::pki::clearance::Clearance;
use parking_lot::Mutex;
use shared::ids::ManifestHash;
use shared::wire::labels::Labels;
use shared::wire::seal::{Opening, Seal};
use tracing::warn;

#[derive(Debug, Default)]
pub(crate) struct Access {
    /// The blobs that only confidential files refer to, with those files' selectors. Any one of them suffices.
    restricted: Mutex<BTreeMap<ManifestHash, Vec<Labels>>>,
    /// The opened control records, by their digests.
    openings: Mutex<BTreeMap<ManifestHash, (Labels, Opening)>>,
}

impl Access {
    pub(super) fn permits(&self, clearance: &Clearance, blob: ManifestHash) -> bool {
        self.restricted.lock().get(&blob).is_none_or(|selectors| selectors.iter().any(|it| clearance.may_read(it)))
    }

    /// Without selectors, the blob is public.
    pub(super) fn restrict(&self, blob: ManifestHash, selectors: Option<Vec<Labels>>) {
        let mut restricted = self.restricted.lock();
        match selectors {
            Some(selectors) => restricted.insert(blob, selectors),
            None => restricted.remove(&blob),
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
