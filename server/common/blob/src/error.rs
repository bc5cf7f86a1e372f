//! Blob storage errors.

use std::io;
use std::path::{Path, PathBuf};

use shared::wire::manifest::ManifestError;

use crate::damage::BlobFault;
use crate::directory::OpenError;

#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    #[error("failed to {doing}")]
    Io {
        /// The failed operation, as a verb phrase such as "read a blob".
        doing: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("failed to access directory {}", path.display())]
    Folder {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the content is missing or damaged: {0}")]
    Bad(BlobFault),
    /// The write would use space set aside for the disk reserve.
    #[error("not enough disk space")]
    NoRoom,
    #[error("the content is larger than {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    /// No valid manifest can be built, for example because the blob has too many chunks.
    #[error("failed to split the content into chunks")]
    Uncut(#[from] ManifestError),
    /// A background task panicked or was cancelled.
    #[error("reading or writing the content was interrupted")]
    Interrupted,
    /// A request to the shared bucket or to its index in the database failed.
    #[error("{0}")]
    Unavailable(String),
}

impl From<OpenError> for BlobError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Missing => Self::Bad(BlobFault::Missing),
            OpenError::NotABlob => Self::Bad(BlobFault::NotAFile),
            OpenError::Incomplete { found, expected } => Self::Bad(BlobFault::Length { found, expected }),
            OpenError::Io(source) => Self::Io { doing: "open a blob", source },
        }
    }
}

impl BlobError {
    /// Returns a `map_err` adapter that adds the failed operation to an I/O error.
    pub fn io(doing: &'static str) -> impl FnOnce(io::Error) -> Self + Copy {
        move |source| Self::Io { doing, source }
    }

    /// Returns a `map_err` adapter that adds the directory path to an I/O error.
    pub fn dir(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Folder { path, source }
    }

    /// Returns whether the cause is a full disk or an exceeded quota.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Io { source, .. } | Self::Folder { source, .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            Self::NoRoom => true,
            Self::Bad(_) | Self::TooLarge { .. } | Self::Uncut(_) | Self::Interrupted | Self::Unavailable(_) => false,
        }
    }
}
