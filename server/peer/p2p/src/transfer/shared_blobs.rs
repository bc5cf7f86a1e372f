//! Shares blob files between the peers and the store of one process through hard links.
//!
//! Each peer has its own directory. A peer whose neighbours are all in this process still receives every chunk over the
//! network, so that a local overlay behaves like a real one. The file system frees a blob when its last link is removed.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use grapevine_base::free_space::device;
use grapevine_blob::{Blob, directory};
use parking_lot::Mutex;
use shared::ids::{ContentHash, ManifestHash};

use crate::host::HostStore;
use crate::transfer::blob_file::BlobFile;
use crate::transfer::damage_reports::DamageReports;
use crate::transfer::patches::Patches;
use crate::transfer::uplink::Uplink;
use crate::transfer::verifier::Verifier;
use crate::transfer::zoning::Zoning;

/// Registry of the blob directories and active downloads in this process. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct SharedBlobs {
    inner: Arc<Mutex<Inner>>,
    pub(super) damage: Arc<DamageReports>,
    pub(super) verifier: Arc<Verifier>,
    pub(super) uplink: Arc<Uplink>,
    pub(super) patches: Arc<Patches>,
    zoning: Arc<Zoning>,
    /// For an origin peer whose directory is only a cache, the store that fills it.
    pub(super) cache: Option<Arc<dyn HostStore>>,
    /// For an origin peer, the store whose blobs it serves.
    pub(crate) store: Option<Arc<dyn HostStore>>,
}

#[derive(Debug, Default)]
struct Inner {
    dirs: Vec<PathBuf>,
    /// Files of downloads in progress.
    downloading: BTreeMap<ManifestHash, Weak<BlobFile>>,
}

impl SharedBlobs {
    /// Returns a registry that shares no files with this one, but is covered by the same scrub.
    #[must_use]
    pub fn unlinked(&self) -> Self {
        Self { inner: Arc::default(), ..self.clone() }
    }

    /// Returns the registry for the origin peer of `store`.
    #[must_use]
    pub fn for_origin(&self, store: Arc<dyn HostStore>) -> Self {
        Self { cache: store.is_cache().then(|| Arc::clone(&store)), store: Some(store), ..self.clone() }
    }

    pub fn zoning(&self) -> &Arc<Zoning> {
        &self.zoning
    }

    /// Registers a directory whose blobs other peers may hard-link.
    pub fn add(&self, dir: &Path) {
        self.damage.register(dir);
        let mut inner = self.inner.lock();
        if !inner.dirs.iter().any(|other| other == dir) {
            inner.dirs.push(dir.to_owned());
        }
    }

    pub(super) fn dirs(&self) -> Vec<PathBuf> {
        self.inner.lock().dirs.clone()
    }

    /// Finds a complete blob with this hash and size in another directory on the file system of `target`. Placed files have
    /// only one owner, so such a blob is not shared. Blocking.
    pub(super) fn find(&self, target: &Path, content: ContentHash, size_bytes: u64) -> Option<Blob> {
        let others = self.dirs().into_iter().filter(|dir| dir != target);
        let mut blobs = others.filter_map(|dir| directory::open(&dir, content).ok());
        blobs.find(|blob| {
            blob.placed().is_empty()
                && blob.size_bytes() == size_bytes
                && blob.metadata().is_ok_and(|found| Some(found.dev()) == device(target))
        })
    }

    /// Returns the blob's file if a peer in this process is downloading it.
    pub(super) fn downloading(&self, name: ManifestHash) -> Option<Arc<BlobFile>> {
        self.inner.lock().downloading.get(&name).and_then(Weak::upgrade).filter(|file| file.check_usable().is_ok())
    }

    /// Returns the file of a download in progress, or creates it with `make`. Blocking.
    pub(super) fn get_or_create(
        &self,
        name: ManifestHash,
        make: impl FnOnce() -> io::Result<BlobFile>,
    ) -> io::Result<Arc<BlobFile>> {
        let mut inner = self.inner.lock();
        inner.downloading.retain(|_, file| file.strong_count() > 0);
        let is_usable = |file: &Arc<BlobFile>| file.check_usable().is_ok();
        if let Some(file) = inner.downloading.get(&name).and_then(Weak::upgrade).filter(is_usable) {
            return Ok(file);
        }
        // Acceptable under the lock: this only opens or creates a file.
        let file = Arc::new(make()?);
        inner.downloading.insert(name, Arc::downgrade(&file));
        Ok(file)
    }
}
