//! Finds data that need not be downloaded: zeros, chunks of previous versions, and the version to patch.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

use grapevine_blob::{Blob, sharing};
use shared::content::bitset::BitSet;
use shared::content::manifest::Manifest;
use shared::content::sharing::{ChunkIndex, MIN_SHARED_BYTES, Match, Matches, Packing, plan};
use shared::ids::ChunkHash;

use crate::transfer::blob_file::BlobFile;
use crate::transfer::file_io::is_data_loss;
use crate::transfer::local_blob::{LocalBlob, OldVersion};

/// Turns the sparse file of a download, which has `chunks`, into a blob that shares the packs of the latest complete one
/// of the `previous` versions. With `borrows`, it also reads from that version's placed files.
pub(super) fn share_packs(
    file: File,
    chunks: &BitSet,
    manifest: &Manifest,
    previous: &[Arc<LocalBlob>],
    borrows: bool,
) -> io::Result<Blob> {
    if chunks.count() >= manifest.chunks() {
        return Blob::plain(file);
    }
    let Some((base_manifest, base)) = base(manifest, previous) else { return Blob::plain(file) };
    let matches = Matches::between(manifest, base_manifest);
    let mut blob = sharing::layer(file, &base, &matches)?;
    if borrows {
        sharing::borrow(&mut blob, &base, &matches);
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

fn base<'a>(manifest: &Manifest, previous: &'a [Arc<LocalBlob>]) -> Option<(&'a Manifest, Blob)> {
    let base = previous.iter().rfind(|base| base.is_stored() && manifest.size_bytes() >= MIN_SHARED_BYTES)?;
    Some((&base.manifest, base.on_disk()?))
}

/// Returns the bytes that [`share_packs`] will leave in the files of a previous version.
pub(super) fn inherited_bytes(manifest: &Manifest, previous: &[Arc<LocalBlob>], borrows: bool) -> u64 {
    let Some((base_manifest, base)) = base(manifest, previous) else { return 0 };
    let matches = Matches::between(manifest, base_manifest);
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
/// Returns the version against which the remaining chunks can be patched.
pub(super) fn reuse_chunks(
    manifest: &Manifest,
    previous: &[Arc<LocalBlob>],
    file: &BlobFile,
    have: &mut BitSet,
) -> io::Result<Option<OldVersion>> {
    let indexed: Vec<_> = previous.iter().rev().map(|blob| (blob, ChunkIndex::new(&blob.manifest))).collect();
    let old = previous.iter().rfind(|old| old.is_stored());
    let mut anchors = Matches::default();
    for chunk in 0..manifest.chunks() {
        let Some(location) = manifest.chunk(chunk) else { continue };
        let existing = indexed.iter().find_map(|(blob, index)| {
            let mut found = index.find(&blob.manifest, location.hash);
            let first = found.next()?;
            let is_unique = found.next().is_none();
            Some((*blob, blob.manifest.chunk(first).filter(|_| blob.has(first))?.offset, is_unique))
        });
        let Some((blob, from, is_unique)) = existing else { continue };
        let Some(source) = blob.on_disk() else { continue };
        match file.copy(chunk, &location, &source, from) {
            // A release may have truncated a placed file.
            Err(error) if is_data_loss(&error) => continue,
            copied => copied?,
        }
        have.insert(chunk);
        // Repeated chunks, such as zeros, cannot align versions.
        if is_unique && old.is_some_and(|old| Arc::ptr_eq(old, blob)) {
            anchors.push(Match { to: location.offset, from, len: location.len_bytes.into() });
        }
    }
    Ok(old.map(|old| OldVersion { blob: Arc::clone(old), anchors }))
}
