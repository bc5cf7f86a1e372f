//! Checks all copies of one blob in small steps. Hard links count as one copy. All operations block.

use std::path::PathBuf;

use grapevine_base::error_chain::explain;
use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::error::BlobError;
use grapevine_blob::manifests;
use grapevine_blob::{Blob, directory};
use shared::content::manifest::Manifest;
use shared::ids::ContentHash;
use tracing::warn;

use crate::transfer::file_io::{is_data_loss, read_uncached};

/// A step checks the chunks that end within this many bytes.
pub(super) const STEP_BYTES: u32 = 1 << 20;
/// Minimum charge per read, which limits the seeks for small blobs.
const MIN_COST_BYTES: u64 = 64 << 10;

pub(super) struct Copies {
    pub(super) content: ContentHash,
    /// The directories with data left to check, each with its manifest once that is loaded.
    dirs: Vec<(PathBuf, Option<Manifest>)>,
}

#[derive(Default)]
pub(super) struct Step {
    pub(super) corrupt: Vec<Inode>,
    /// The charge against the rate limit.
    pub(super) cost_bytes: u64,
    pub(super) is_last: bool,
}

impl Copies {
    pub(super) fn new(dirs: Vec<PathBuf>, content: ContentHash) -> Self {
        Self { content, dirs: dirs.into_iter().map(|dir| (dir, None)).collect() }
    }

    /// Checks the step at `offset`. Files are closed between steps, so that deleting one frees its space.
    pub(super) fn check(&mut self, offset: u64) -> Step {
        let (mut step, mut seen, content) = (Step::default(), Vec::new(), self.content);
        self.dirs.retain_mut(|copy| {
            let has_more = directory::open(&copy.0, content).map_err(BlobError::from).and_then(|blob| {
                let inode = Inode::of(&blob.metadata().map_err(BlobError::io("read a blob"))?);
                let left = blob.size_bytes().saturating_sub(offset);
                if seen.contains(&inode) {
                    return Ok(false);
                }
                seen.push(inode);
                step.cost_bytes += left.clamp(MIN_COST_BYTES, STEP_BYTES.into());
                let is_intact = match is_intact(copy, &blob, content, offset) {
                    Err(BlobError::Bad(BlobFault::Bytes { .. })) => false,
                    Err(BlobError::Io { source, .. }) if is_data_loss(&source) => false,
                    checked => checked?,
                };
                step.corrupt.extend((!is_intact).then_some(inode));
                Ok(is_intact && left > STEP_BYTES.into())
            });
            has_more.unwrap_or_else(|error| {
                // Faster scans find the blobs that are missing.
                if !matches!(error, BlobError::Bad(_)) {
                    warn!(error = explain(&error), "failed to scrub {}", directory::path(&copy.0, content).display());
                }
                false
            })
        });
        Step { is_last: self.dirs.is_empty(), ..step }
    }
}

fn is_intact(
    (dir, cached): &mut (PathBuf, Option<Manifest>),
    blob: &Blob,
    content: ContentHash,
    offset: u64,
) -> Result<bool, BlobError> {
    let size_bytes = blob.size_bytes();
    let hash = |offset: u64, len_bytes: u32| {
        let mut hasher = blake3::Hasher::new();
        for slice in blob.slices(offset..offset + u64::from(len_bytes)) {
            let (pack, range) = slice.map_err(BlobError::io("read a blob"))?;
            let len_bytes = u32::try_from(range.end - range.start).unwrap_or(u32::MAX);
            hasher.update(&read_uncached(&pack, range.start, len_bytes).map_err(BlobError::io("read a blob"))?);
        }
        Ok::<_, BlobError>(hasher.finalize())
    };
    if let Ok(len_bytes @ ..=STEP_BYTES) = u32::try_from(size_bytes) {
        return Ok(hash(0, len_bytes)? == content.0);
    }
    let manifest = match cached {
        Some(manifest) => manifest,
        None => cached.insert(manifests::read(dir, None, content, size_bytes)?),
    };
    for chunk in manifest.chunk_at(offset)..manifest.chunk_at(offset.saturating_add(STEP_BYTES.into())) {
        let Some(location) = manifest.chunk(chunk) else { continue };
        let found = hash(location.offset, location.len_bytes);
        // The edit of a release is drift, and not corruption.
        let is_edited = blob.has_changed(location.offset..location.offset + u64::from(location.len_bytes));
        if !is_edited && found? != location.hash.0 {
            // The damage may be in the manifest. Rebuilding it fails if the blob does not match its own hash.
            *manifest = manifests::rebuild(dir, content, size_bytes)?;
            break;
        }
    }
    Ok(true)
}
