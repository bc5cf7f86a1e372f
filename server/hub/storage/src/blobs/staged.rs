//! A blob that has been received, and waits for its commit.

use std::io::{self, Write as _};
use std::path::PathBuf;

use grapevine_blob::{Blob, directory};
use shared::content::scanner::Scanned;
use shared::ids::ContentHash;

use crate::blobs::temporary::Temporary;
use crate::blobs::upload::Upload;

/// A complete blob, in memory or synced to a temporary file. Dropping it deletes the file.
#[derive(Debug)]
pub struct StagedBlob {
    pub(super) data: Data,
    /// BLAKE3 hash of the blob.
    pub hash: ContentHash,
    pub sha256: [u8; 32],
    pub size_bytes: u64,
    pub manifest: Scanned,
    /// The unfinished copy in the shared bucket.
    pub(crate) upload: Option<Upload>,
    /// The blob with which this one shares data.
    pub(crate) base: Option<ContentHash>,
    /// Whether this is the stored blob under another name, which nothing has verified.
    pub(crate) is_unread: bool,
}

#[derive(Debug)]
pub(super) enum Data {
    Memory { bytes: Vec<u8>, temp_dir: PathBuf },
    Synced(Temporary),
}

impl StagedBlob {
    /// Whether it shares data with an earlier version.
    pub fn is_layered(&self) -> bool {
        matches!(self.data, Data::Synced(Temporary::Layered(_)))
    }

    /// Opens the blob for reading. Performs blocking I/O.
    pub fn open(&self) -> io::Result<Blob> {
        match &self.data {
            Data::Memory { bytes, temp_dir } => {
                let mut file = tempfile::tempfile_in(temp_dir)?;
                file.write_all(bytes).and_then(|()| Blob::plain(file))
            }
            Data::Synced(temporary) => Ok(directory::open_path(temporary.path())?),
        }
    }

    /// Returns the content, unless it is in a file.
    pub fn in_memory(&self) -> Option<&[u8]> {
        match &self.data {
            Data::Memory { bytes, .. } => Some(bytes),
            Data::Synced(_) => None,
        }
    }
}
