//! On-disk cache of manifests, keyed by blob hash. A manifest can be rebuilt from its blob, so the files are not
//! synced, and single-chunk blobs have none.

use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use shared::content::manifest::Manifest;
use shared::content::scanner::{Scanned, Scanner};
use shared::ids::{ContentHash, ManifestHash};
use shared::wire::manifest::{ManifestError, Root};
use tracing::warn;

use crate::damage::{BlobFault, Inode};
use crate::directory;
use crate::error::BlobError;

pub const MANIFESTS_DIR: &str = "manifests";
/// Read buffer size for chunking. Not tuned.
const READ_BYTES: usize = 256 * 1024;

/// Saves a blob's manifest, unless the blob is a single chunk. Performs blocking I/O.
pub fn save(blob_dir: &Path, content: ContentHash, size_bytes: u64, manifest: &Scanned) -> io::Result<()> {
    if Manifest::of_one_chunk(manifest.name, content, size_bytes).is_some() {
        return Ok(());
    }
    fs::create_dir_all(blob_dir.join(MANIFESTS_DIR))?;
    // Write and rename, so that readers never see a partial file.
    let new = tempfile::NamedTempFile::new_in(blob_dir.join(MANIFESTS_DIR))?;
    fs::write(new.path(), &manifest.bytes)?;
    new.persist(path(blob_dir, content))?;
    Ok(())
}

/// Returns a manifest for verifying a blob, preferring the one with hash `name`. If none is cached, reads the whole
/// blob to rebuild it. Performs blocking I/O.
///
/// # Errors
/// Fails if the blob is unreadable or damaged.
pub fn read(
    blob_dir: &Path,
    name: Option<ManifestHash>,
    content: ContentHash,
    size_bytes: u64,
) -> Result<Manifest, BlobError> {
    let any = || load_any(blob_dir, content);
    if let Some(cached) = name.and_then(|name| load_cached(blob_dir, name, content, size_bytes)).or_else(any) {
        return Ok(cached);
    }
    rebuild(blob_dir, content, size_bytes)
}

/// Rebuilds a blob's manifest and tries to cache it. Performs blocking I/O.
///
/// # Errors
/// Fails if the blob is unreadable or damaged.
pub fn rebuild(blob_dir: &Path, content: ContentHash, size_bytes: u64) -> Result<Manifest, BlobError> {
    let (manifest, scanned) = chunk_blob(blob_dir, content)?;
    // Not fatal: on a full disk, the manifest is rebuilt next time.
    if let Err(error) = save(blob_dir, content, size_bytes, &scanned) {
        warn!(%error, %content, "failed to save a blob's manifest");
    }
    Ok(manifest)
}

/// Returns the cached manifest if its hash is `name`. Deletes a damaged one, such as after power loss, so that it gets
/// rebuilt. Performs blocking I/O.
pub fn load_cached(blob_dir: &Path, name: ManifestHash, content: ContentHash, size_bytes: u64) -> Option<Manifest> {
    let read = || {
        let bytes = fs::read(path(blob_dir, content)).ok()?;
        let manifest = Manifest::from_bytes(name, &bytes);
        if manifest.is_none() && parse_valid(&bytes, content).is_none() {
            remove(blob_dir, content);
        }
        manifest
    };
    Manifest::of_one_chunk(name, content, size_bytes).or_else(read)
}

/// Returns the cached manifest, whatever its hash. Performs blocking I/O.
pub fn load_any(blob_dir: &Path, content: ContentHash) -> Option<Manifest> {
    parse_valid(&fs::read(path(blob_dir, content)).ok()?, content)
}

/// Parses `bytes` as any valid manifest for the blob `content`.
pub fn parse_valid(bytes: &[u8], content: ContentHash) -> Option<Manifest> {
    let name = Manifest::root_of(bytes).map(Root::name)?;
    Manifest::from_bytes(name, bytes).filter(|manifest| manifest.content() == content)
}

/// Returns whether a blob has a cached manifest or, being a single chunk, needs none. Performs blocking I/O.
pub fn is_cached(blob_dir: &Path, name: ManifestHash, content: ContentHash, size_bytes: u64) -> bool {
    Manifest::of_one_chunk(name, content, size_bytes).is_some() || path(blob_dir, content).exists()
}

/// Deletes a blob's cached manifest. Performs blocking I/O.
pub fn remove(blob_dir: &Path, content: ContentHash) {
    // Most blobs have no manifest file, and a leftover one is harmless.
    drop(fs::remove_file(path(blob_dir, content)));
}

/// Chunks a stored blob and saves its manifest. Performs blocking I/O.
pub fn create(blob_dir: &Path, content: ContentHash) -> Result<Manifest, BlobError> {
    let (manifest, scanned) = chunk_blob(blob_dir, content)?;
    save(blob_dir, content, manifest.size_bytes(), &scanned).map_err(BlobError::io("save a manifest"))?;
    Ok(manifest)
}

pub fn chunk_blob(blob_dir: &Path, content: ContentHash) -> Result<(Manifest, Scanned), BlobError> {
    let unreadable = BlobError::io("read a blob");
    let blob = directory::open(blob_dir, content)?;
    let found = blob.metadata().map_err(unreadable)?;
    let mut file = blob.reader();
    let mut scanner = Scanner::default();
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let count = file.read(&mut buffer).map_err(unreadable)?;
        let read = buffer.get(..count).unwrap_or_default();
        if read.is_empty() {
            break;
        }
        scanner.push(read)?;
        hasher.update(read);
    }
    if hasher.finalize().as_bytes() != &content.0 {
        return Err(BlobError::Bad(BlobFault::Bytes { read: Inode::of(&found) }));
    }
    let scan = scanner.finish(content)?;
    let manifest = Manifest::from_bytes(scan.name, &scan.bytes).ok_or(ManifestError::WrongName("a manifest"))?;
    Ok((manifest, scan))
}

fn path(blob_dir: &Path, content: ContentHash) -> PathBuf {
    blob_dir.join(MANIFESTS_DIR).join(content.to_string())
}
