//! Shares blob files between the peers and the store of one process through hard links.
//!
//! Each peer has its own directory, and still announces and serves a chunk only after receiving it over the network.
//! The file system frees a blob when its last link is removed.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use shared::ids::{ContentHash, ManifestHash};

use crate::transfer::body::Body;

/// Registry of the blob directories and active downloads in this process. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct Depot {
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    folders: Vec<PathBuf>,
    /// Files of downloads in progress.
    coming: BTreeMap<ManifestHash, Weak<Body>>,
}

impl Depot {
    /// Registers a directory whose blobs other peers may hard-link.
    pub fn add(&self, folder: &Path) {
        let mut known = self.lock();
        if !known.folders.iter().any(|other| other == folder) {
            known.folders.push(folder.to_owned());
        }
    }

    /// Finds a complete blob with this hash and size in any registered directory. Blocking.
    pub(super) fn find(&self, content: ContentHash, size_bytes: u64) -> Option<PathBuf> {
        let folders = self.lock().folders.clone();
        let mut places = folders.into_iter().map(|folder| folder.join(content.to_string()));
        places.find(|place| place.symlink_metadata().is_ok_and(|found| found.is_file() && found.len() == size_bytes))
    }

    /// Returns the blob's file if a peer in this process is downloading it.
    pub(super) fn coming(&self, name: ManifestHash) -> Option<Arc<Body>> {
        self.lock().coming.get(&name).and_then(Weak::upgrade).filter(|body| body.is_sound().is_ok())
    }

    /// Returns the file of a download in progress, or creates it with `make`. Blocking.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub(super) fn share(&self, name: ManifestHash, make: impl FnOnce() -> io::Result<Body>) -> io::Result<Arc<Body>> {
        let mut known = self.lock();
        known.coming.retain(|_, body| body.strong_count() > 0);
        let sound = |body: &Arc<Body>| body.is_sound().is_ok();
        if let Some(body) = known.coming.get(&name).and_then(Weak::upgrade).filter(sound) {
            return Ok(body);
        }
        // Acceptable under the lock: this only opens or creates a file.
        let body = Arc::new(make()?);
        known.coming.insert(name, Arc::downgrade(&body));
        Ok(body)
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
