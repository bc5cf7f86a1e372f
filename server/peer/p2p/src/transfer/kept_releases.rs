//! Takes the data of a download from the releases that its deployment has on disk. All functions block.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use grapevine_blob::Blob;
use grapevine_blob::placed::{self, Placed};
use grapevine_deploy::deploy::destination::Destination;
use grapevine_tree::unpack::kept::Kept;
use shared::content::bitset::BitSet;
use shared::content::manifest::Manifest;
use shared::content::sharing::Matches;
use shared::content::tree_index::Listed;
use shared::wire::layout::Extent;

use crate::transfer::blob_file::BlobFile;
use crate::transfer::placer::entry_digest;

/// A large file of a release, and the parts of the download that it has.
struct Loan {
    file: Placed,
    extents: Vec<Extent>,
}

impl Loan {
    fn bytes(&self) -> u64 {
        self.extents.iter().map(|extent| extent.len).sum()
    }
}

/// Finds the large files of which a download has most.
fn loans(manifest: &Manifest, kept: &Kept) -> Vec<Loan> {
    let mut large = kept.large_files(placed::MIN_BYTES).peekable();
    if large.peek().is_none() {
        return Vec::new();
    }
    // From the release's point of view, so that the matches are in the order of its files.
    let matches = Matches::between(&kept.index.manifest, manifest);
    let loan = |(listed, path, inode): (Listed, PathBuf, u64)| {
        let size_bytes = listed.entry.size_bytes();
        let entry = if listed.offset == 0 { 0 } else { entry_digest(&listed.entry) };
        let is_found = |it: &Placed| (it.record().size_bytes, it.record().inode) == (size_bytes, inode);
        let file = Placed::in_release(&path, entry).filter(is_found)?;
        let within = matches.within(listed.offset..listed.offset + size_bytes);
        let extents = within.map(|it| Extent { start: it.from, len: it.len, pack: 0, offset: it.to - listed.offset });
        Some(Loan { file, extents: extents.collect() }).filter(|loan| loan.bytes() > size_bytes / 2)
    };
    large.filter_map(loan).collect()
}

/// Returns the bytes that [`borrow`] can take from one release.
pub(super) fn borrowable_bytes(manifest: &Manifest, destination: &Destination) -> u64 {
    let bytes = |kept| loans(manifest, &kept).iter().map(Loan::bytes).sum();
    destination.linkable().map(bytes).max().unwrap_or_default()
}

/// Makes `blob` read from the large files of the releases where it inherits nothing else, until it links or copies them.
/// Returns whether it does. Their data is unverified.
pub(super) fn borrow(blob: &mut Blob, manifest: &Manifest, destination: &Destination) -> bool {
    let mut has_borrowed = false;
    for kept in destination.linkable() {
        // The service will run that very release, so the blob must share its files rather than those of another.
        let is_same = kept.index.manifest.content() == manifest.content();
        for loan in loans(manifest, &kept) {
            let inherited = loan.extents.iter().flat_map(|extent| blob.inherited(extent.start..extent.end()));
            let inherited_bytes: u64 = inherited.map(|extent| extent.len).sum();
            if is_same || inherited_bytes <= loan.bytes() / 2 {
                let pack = blob.add_placed(Arc::new(loan.file));
                for extent in loan.extents {
                    blob.remap(Extent { pack, ..extent });
                }
                has_borrowed = true;
            }
        }
    }
    has_borrowed
}

/// Adds the chunks to `have` that `file` has borrowed, or of which a release has an intact copy.
pub(super) fn refill(
    manifest: &Manifest,
    destination: &Destination,
    file: &BlobFile,
    have: &mut BitSet,
) -> io::Result<()> {
    let mut releases = destination.kept();
    let mut buffer = Vec::new();
    while have.count() < manifest.chunks()
        && let Some(kept) = releases.next()
    {
        let matches = Matches::between(manifest, &kept.index.manifest);
        let source = |chunk: u32| {
            let offset = manifest.chunk(chunk)?.offset;
            matches.at(offset).map(|found| (found.from + (offset - found.to), chunk))
        };
        let mut wanted: Vec<_> = (0..manifest.chunks()).filter(|it| !have.contains(*it)).filter_map(source).collect();
        wanted.sort_unstable();
        let mut reader = kept.reader();
        let mut buffered = None;
        for (from, chunk) in wanted {
            let Some(location) = manifest.chunk(chunk) else { continue };
            if !file.inherits(&location) {
                if buffered.replace(from) != Some(from) {
                    buffer.resize(location.len_bytes as usize, 0);
                    reader.read_at(&mut buffer, from);
                }
                if blake3::hash(&buffer) != location.hash.0 {
                    continue;
                }
                file.write(chunk, &location, &buffer)?;
            }
            have.insert(chunk);
        }
    }
    Ok(())
}
