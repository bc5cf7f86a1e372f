//! Lets a backup in another process postpone the deletion of blobs. Backups share a lock on the blob directory, and the
//! server takes it exclusively, without waiting, for each batch of deletions.

use std::fs::{File, TryLockError};
use std::io;

use crate::blobs::BlobStore;

/// A lock on the blob directory, released on drop or process exit.
#[derive(Debug)]
pub struct DeletionLock {
    _dir: Option<File>,
}

impl BlobStore {
    /// Stops the server from deleting blobs until the lock is dropped. Performs blocking I/O.
    pub fn postpone_deletions(&self) -> io::Result<DeletionLock> {
        let dir = File::open(self.dir())?;
        dir.lock_shared()?;
        Ok(DeletionLock { _dir: Some(dir) })
    }

    /// Returns permission to delete blobs, or `None` during a backup. Performs blocking I/O.
    pub(crate) fn begin_deleting(&self) -> Option<DeletionLock> {
        let dir = File::open(self.dir()).ok();
        // Where the lock is unsupported, no backup can hold it.
        let is_held = dir.as_ref().is_some_and(|dir| matches!(dir.try_lock(), Err(TryLockError::WouldBlock)));
        (!is_held).then_some(DeletionLock { _dir: dir })
    }
}
