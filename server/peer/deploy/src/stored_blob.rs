//! Opens a peer's blobs for exports and deployments, and quarantines those that are corrupt. All functions block.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_base::free_space::{Demand, reserve};
use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::error::BlobError;
use grapevine_blob::listing::{DAMAGED_DIR, set_aside};
use grapevine_blob::manifests;
use grapevine_blob::{Blob, digest, directory};
use shared::ids::{ContentHash, ManifestHash};

/// Returns the first directory that has the blob, and the parsed hash.
pub(crate) fn find<'a>(blob_dirs: &'a [Arc<Path>], content: &str) -> io::Result<(&'a Path, ContentHash)> {
    let hash = content.parse().map_err(io::Error::other)?;
    let found = blob_dirs.iter().find(|dir| directory::path(dir, hash).exists());
    found.map(|dir| (&**dir, hash)).ok_or_else(|| missing(hash))
}

fn missing(content: ContentHash) -> io::Error {
    io::Error::other(format!("blob {content} is not in the data directory"))
}

fn open(dir: &Path, content: ContentHash) -> io::Result<Blob> {
    match directory::open(dir, content) {
        Err(directory::OpenError::Missing) => Err(missing(content)),
        opened => Ok(opened?),
    }
}

/// Opens a blob without verifying it.
pub(crate) fn open_any(blob_dirs: &[Arc<Path>], content: &str) -> io::Result<Blob> {
    let hash = content.parse().map_err(io::Error::other)?;
    let mut opened = blob_dirs.iter().map(|dir| directory::open(dir, hash));
    let found = opened.find(|opened| !matches!(opened, Err(directory::OpenError::Missing)));
    Ok(found.ok_or_else(|| missing(hash))??)
}

/// Opens a blob whose chunks are verified when they are first read. Call [`check_reads`] afterwards.
pub(crate) fn open_verifying(dir: &Path, content: ContentHash, manifest: Option<ManifestHash>) -> io::Result<Blob> {
    let blob = open(dir, content)?;
    // Only the update's own manifest vouches for the content. Rebuilding one checks the content's hash instead.
    let named = manifest.and_then(|name| manifests::load_cached(dir, name, content, blob.size_bytes()));
    match named.map_or_else(|| manifests::rebuild(dir, content, blob.size_bytes()), Ok) {
        Ok(manifest) if manifest.size_bytes() == blob.size_bytes() => Ok(blob.verifying(Arc::new(manifest))),
        Ok(_) | Err(BlobError::Bad(BlobFault::Bytes { .. })) => Err(quarantine(dir, content)),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Fails if a read of `blob` has failed verification, and quarantines it unless another copy has replaced it.
pub(crate) fn check_reads(blob: &Blob, dir: &Path, content: ContentHash) -> io::Result<()> {
    if !blob.is_corrupt() {
        return Ok(());
    }
    if Inode::of(&open(dir, content)?.metadata()?) == Inode::of(&blob.metadata()?) {
        return Err(quarantine(dir, content));
    }
    Err(io::Error::other(format!("blob {content} was replaced while it was being read")))
}

/// Reads a whole blob to verify it.
pub(crate) fn verify<'a>(blob_dirs: &'a [Arc<Path>], content: &str) -> io::Result<(Blob, &'a Path, ContentHash)> {
    let (dir, hash) = find(blob_dirs, content)?;
    let blob = open(dir, hash)?;
    match digest::hash(&blob, &[]) {
        Ok(found) if found == Some(hash) => Ok((blob, dir, hash)),
        Err(error) if blob.changed_files().next().is_none() => Err(error),
        Ok(_) | Err(_) => Err(quarantine(dir, hash)),
    }
}

/// Verifies a blob and returns the path of one file that has all of it, for a hook or a hard link.
pub(crate) fn verified_file(blob_dirs: &[Arc<Path>], content: &str) -> io::Result<PathBuf> {
    let (blob, dir, hash) = verify(blob_dirs, content)?;
    if blob.as_plain().is_none() {
        let _space = reserve(dir, Demand { size_bytes: blob.size_bytes(), ..Demand::default() })?;
        directory::flatten_into(&blob, dir, hash)?;
    }
    Ok(directory::plain_path(dir, hash))
}

/// Sets a corrupt blob aside, which makes the peer download it again. Returns the error to report.
pub(crate) fn quarantine(dir: &Path, content: ContentHash) -> io::Error {
    let path = directory::path(dir, content);
    // Most of a blob with placed files is intact, and may be too large to download again.
    if let Ok(blob) = directory::open(dir, content)
        && !blob.placed().is_empty()
        && let Ok(manifest) = manifests::read(dir, None, content, blob.size_bytes())
        && directory::submit_for_repair(dir, content, manifest.name()).is_ok()
    {
        return io::Error::other("a large file was modified on the machine, and its data will be downloaded again");
    }
    set_aside(dir, content, DAMAGED_DIR);
    io::Error::other(format!("{} is corrupt and will be downloaded again", path.display()))
}
