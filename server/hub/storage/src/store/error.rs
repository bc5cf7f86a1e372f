//! Store errors.

use std::path::PathBuf;

use grapevine_base::identity::KeyError;
use grapevine_blob::error::BlobError;
use grapevine_sqlite::DbError;
use shared::ids::{PeerId, Version};

use crate::installation::SetupError;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("database operation failed")]
    Db(#[from] DbError),
    #[error(transparent)]
    Contents(#[from] BlobError),
    #[error(
        "catalogue {} is missing, but the directory contains {beside}: restore the catalogue, or pass \
         --new-catalogue to create an empty one (existing content moves to contents/lost). If this directory \
         belongs to `grapevine peer`, give the server its own directory", path.display()
    )]
    NoCatalogue {
        path: PathBuf,
        /// Describes the leftover data that shows the directory once had a catalogue.
        beside: &'static str,
    },
    #[error(
        "catalogue {} is empty, but the directory contains {beside}: the write-ahead log that held its data \
         is missing. Restore the log or a backup of the catalogue, or pass --new-catalogue to start over \
         (existing content moves to contents/lost)",
        path.display()
    )]
    EmptyCatalogue {
        path: PathBuf,
        /// Describes the leftover data that shows the catalogue once had entries.
        beside: &'static str,
    },
    #[error(
        "catalogue {} is damaged ({why}); nothing was changed. Restore it from a backup; content uploaded \
         since the backup will be kept", path.display()
    )]
    DamagedCatalogue { path: PathBuf, why: String },
    #[error(
        "catalogue {} was written by a newer grapevine (schema version {found}; this build supports up to \
         {known}); nothing was changed. Run the newer release, or restore a backup from before the upgrade", path.display()
    )]
    NewerCatalogue {
        path: PathBuf,
        /// The catalogue's schema version.
        found: u32,
        /// The newest schema version that this build supports.
        known: u32,
    },
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A background task panicked or was cancelled.
    #[error("storage operation was interrupted")]
    Interrupted,
    /// The file does not exist, or the user has no access to it.
    #[error("file not found")]
    NotFound,
    /// The user can read the file but does not own it.
    #[error("only the file's owner may do this")]
    NotOwner,
    #[error("version conflict: the file is at version {current}")]
    VersionMismatch { current: Version },
    #[error("the file has reached the maximum version number")]
    NoMoreVersions,
    #[error("a republish is already running, or too many events are waiting for the broker; try again later")]
    Republishing,
    #[error("this idempotency key was already used for a different request")]
    KeyReused,
    #[error("the file that the request with this idempotency key published has been deleted")]
    KeySpent,
    #[error("cannot share a file with its owner")]
    SharedWithOwner,
    #[error(transparent)]
    Name(#[from] NameConflict),
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error("a request with this idempotency key is in progress on another host")]
    KeyInUse,
}

/// A change by name, or a rollback, that the catalogue's state rules out.
#[derive(Debug, thiserror::Error)]
pub enum NameConflict {
    #[error(
        "the peers have a file with this name from the server {0}; publish there or, if that server is lost, adopt \
         its files with POST /recover?origin={0}"
    )]
    Elsewhere(PeerId),
    #[error(
        "other files have this name, and the next oldest would take it over, dropping any policy or readers; first \
         delete them with DELETE /files/ID: {0}"
    )]
    Duplicates(String),
    #[error("the content of version {0} was pruned; the server retains only the newest versions (--keep-versions)")]
    Pruned(Version),
}

impl StoreError {
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Db(error) => error.is_disk_full(),
            Self::Contents(error) => error.is_disk_full(),
            _ => false,
        }
    }
}
