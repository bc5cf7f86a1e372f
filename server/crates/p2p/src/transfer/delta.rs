//! Finds data that need not be downloaded: zeros, chunks of previous versions, and delta bases for changed chunks.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

use grapevine_blob::{Blob, sharing};
use shared::content::bitset::BitSet;
use shared::content::manifest::Manifest;
use shared::content::sharing::{MIN_SHARED_BYTES, Matches, Packing, plan};
use shared::ids::ChunkHash;

use crate::transfer::blob_file::BlobFile;
use crate::transfer::file_io::is_data_loss;
use crate::transfer::local_blob::{DeltaBase, LocalBlob};

/// Longest run of changed chunks for which deltas are attempted. Longer runs are probably entirely new data.
const MAX_DELTA_RUN: usize = 16;

/// Turns the sparse file of a download, which has `chunks`, into a blob that shares the packs of the latest complete one
/// of the `previous` versions. With `borrows`, it also reads from that version's placed files.
pub(super) fn share_packs(
    file: File,
    chunks: &BitSet,
    manifest: &Manifest,
    previous: &[Arc<LocalBlob>],
    borrows: bool,
) -> io::Result<Blob> {
    let base = match base(manifest, previous) {
        Some(base) if chunks.count() < manifest.chunks() => base,
        Some(_) | None => return Blob::plain(file),
    };
    let matches = Matches::between(manifest, &base.manifest);
    let mut blob = sharing::layer(file, &base.file.blob(), &matches)?;
    if borrows {
        sharing::borrow(&mut blob, &base.file.blob(), &matches);
    }
    Ok(blob)
}

/// Wraps the blob of a download that has `chunks`, and those that it inherits.
pub(super) fn with_inherited(blob: Blob, mut chunks: BitSet, manifest: &Manifest) -> BlobFile {
    for chunk in 0..manifest.chunks() {
        if manifest.chunk(chunk).is_some_and(|it| blob.is_inherited(it.offset..it.offset + u64::from(it.len_bytes))) {
            chunks.insert(chunk);
        }
    }
    BlobFile::partial(blob, chunks)
}

fn base<'a>(manifest: &Manifest, previous: &'a [Arc<LocalBlob>]) -> Option<&'a Arc<LocalBlob>> {
    previous.iter().rfind(|base| base.file.is_complete() && manifest.size_bytes() >= MIN_SHARED_BYTES)
}

/// Returns the bytes that [`share_packs`] will leave in the files of a previous version.
pub(super) fn inherited_bytes(manifest: &Manifest, previous: &[Arc<LocalBlob>], borrows: bool) -> u64 {
    let Some(base) = base(manifest, previous) else { return 0 };
    let matches = Matches::between(manifest, &base.manifest);
    let base = base.file.blob();
    let layout = plan(manifest.size_bytes(), &matches, base.layout(), Packing::Sparse);
    let borrowed_bytes = if borrows { sharing::placed_matches(&base, &matches).map(|it| it.len).sum() } else { 0 };
    borrowed_bytes + layout.extents().iter().filter(|extent| extent.pack != 0).map(|extent| extent.len).sum::<u64>()
}

/// Returns the chunks that consist of zeros. The chunker cuts a run of zeros into chunks of its maximum size, which is a
/// power of two, so few hashes are computed.
pub(super) fn zero_chunks(manifest: &Manifest) -> impl Iterator<Item = u32> {
    let mut hashes = BTreeMap::new();
    let hash_of_zeros = |len_bytes: &u32| ChunkHash(*blake3::hash(&vec![0; *len_bytes as usize]).as_bytes());
    (0..manifest.chunks()).filter(move |chunk| {
        let location = manifest.chunk(*chunk).filter(|location| location.len_bytes.is_power_of_two());
        location.is_some_and(|location| {
            *hashes.entry(location.len_bytes).or_insert_with_key(hash_of_zeros) == location.hash
        })
    })
}

/// Adds the chunks that also occur in previous versions to `have`, and copies those that `file` does not inherit.
/// Returns delta bases for the remaining chunks.
pub(super) fn reuse_chunks(
    manifest: &Manifest,
    previous: &[Arc<LocalBlob>],
    file: &BlobFile,
    have: &mut BitSet,
) -> io::Result<BTreeMap<u32, DeltaBase>> {
    let mut known: BTreeMap<ChunkHash, ExistingChunk<'_>> = BTreeMap::new();
    for blob in previous {
        for chunk in (0..blob.manifest.chunks()).filter(|chunk| blob.has(*chunk)) {
            if let Some(location) = blob.manifest.chunk(chunk) {
                let is_unique = !known.contains_key(&location.hash);
                known.insert(location.hash, ExistingChunk { blob, offset: location.offset, is_unique });
            }
        }
    }
    let mut finder = BaseFinder::new(previous);
    for chunk in 0..manifest.chunks() {
        let Some(location) = manifest.chunk(chunk) else { continue };
        let Some(existing) = known.get(&location.hash) else {
            finder.changed.push((chunk, location.offset));
            continue;
        };
        match file.copy(chunk, &location, &existing.blob.file.blob(), existing.offset) {
            // A release may have truncated a placed file.
            Err(error) if is_data_loss(&error) => continue,
            copied => copied?,
        }
        have.insert(chunk);
        finder.finish_run();
        if existing.is_unique {
            finder.anchor = Some((&existing.blob.file, location.offset, existing.offset));
        }
    }
    finder.finish_run();
    Ok(finder.found)
}

/// The location of a chunk in a previous version.
struct ExistingChunk<'a> {
    blob: &'a LocalBlob,
    offset: u64,
    /// Whether the chunk occurs only once. Repeated chunks, such as zeros, cannot be used to align versions.
    is_unique: bool,
}

/// For each changed chunk, finds the region of a previous version to compute a delta against.
#[derive(Default)]
struct BaseFinder<'a> {
    /// A position where two versions line up: (old version's file, offset in the new version, offset in the old one).
    anchor: Option<(&'a Arc<BlobFile>, u64, u64)>,
    /// Index and offset of each changed chunk since the last chunk that both versions share.
    changed: Vec<(u32, u64)>,
    found: BTreeMap<u32, DeltaBase>,
}

impl<'a> BaseFinder<'a> {
    /// Creates a finder that lines up the start of the new version with the start of the latest previous one.
    fn new(previous: &'a [Arc<LocalBlob>]) -> Self {
        Self { anchor: previous.last().map(|blob| (&blob.file, 0, 0)), ..Self::default() }
    }

    fn finish_run(&mut self) {
        let changed = std::mem::take(&mut self.changed);
        let Some((file, new_offset, old_offset)) = self.anchor.filter(|_| changed.len() <= MAX_DELTA_RUN) else {
            return;
        };
        let previous = |(chunk, offset): (u32, u64)| {
            Some((chunk, DeltaBase { file: Arc::clone(file), offset: (offset + old_offset).checked_sub(new_offset)? }))
        };
        self.found.extend(changed.into_iter().filter_map(previous));
    }
}
