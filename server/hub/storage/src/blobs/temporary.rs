//! The temporary entry of a blob that is complete but has no name yet.

use std::fs::File;
use std::io;
use std::path::Path;

use grapevine_blob::directory::{self, LAYERED_SUFFIX};
use grapevine_blob::error::BlobError;
use grapevine_blob::{Blob, sharing};
use tempfile::{Builder, NamedTempFile, TempDir, TempPath};

/// Dropping it deletes the entry.
#[derive(Debug)]
pub(super) enum Temporary {
    Plain(TempPath),
    Layered(TempDir),
}

/// Performs blocking I/O.
pub(super) fn create(temp_dir: &Path) -> Result<NamedTempFile, BlobError> {
    NamedTempFile::new_in(temp_dir).map_err(BlobError::io("create a temporary file"))
}

impl Temporary {
    /// Links a new `blob`, whose own file is at `own`, to its other packs. Where that fails, as it does without hard links
    /// or after the deletion of a pack, the blob becomes plain. Performs blocking I/O.
    pub(super) fn complete(blob: &Blob, own: TempPath, sync: impl Fn(&File) -> io::Result<()>) -> io::Result<Self> {
        sync(blob.own_file())?;
        if blob.as_plain().is_some() {
            return Ok(Self::Plain(own));
        }
        Self::link(blob, own.parent().unwrap_or(&own)).or_else(|_unlinkable| {
            sharing::flatten(blob)?;
            sync(blob.own_file()).map(|()| Self::Plain(own))
        })
    }

    /// Gives a blob whose packs are durable another name in `temp_dir`. Performs blocking I/O.
    pub(super) fn link(blob: &Blob, temp_dir: &Path) -> io::Result<Self> {
        if let Some(file) = blob.as_plain() {
            return Ok(Self::Plain(
                Builder::new().make_in(temp_dir, |path| directory::link(file, path))?.into_temp_path(),
            ));
        }
        let dir = Builder::new().suffix(LAYERED_SUFFIX).tempdir_in(temp_dir)?;
        directory::link_layers(blob, dir.path()).map(|()| Self::Layered(dir))
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Plain(path) => path,
            Self::Layered(dir) => dir.path(),
        }
    }
}
