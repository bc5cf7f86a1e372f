//! Relates a tree on disk to a blob, so that the next version needs to read only what has changed. Clients keep one
//! for each source, and peers one for each release. Losing it only costs time.
//!
//! The encoding is a format byte, the length-prefixed manifest, the entries in postcard, and a BLAKE3 hash of these.

use crate::content::manifest::Manifest;
use crate::wire::checksummed;
pub use crate::wire::listing::{Entries, Listed, Listing, Stamp, seek};
use crate::wire::manifest::Root;

const FORMAT: u8 = 1;

#[derive(Debug)]
pub struct TreeIndex {
    pub manifest: Manifest,
    pub listing: Listing,
}

impl TreeIndex {
    pub fn encode(manifest: &Manifest, listing: &Listing) -> Option<Vec<u8>> {
        let manifest = manifest.to_bytes()?;
        let len = u32::try_from(manifest.len()).ok()?.to_be_bytes();
        Some(checksummed::seal([&[FORMAT][..], &len, &manifest, &listing.bytes].concat()))
    }

    /// Returns `None` if `bytes` are damaged or have another format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (len, rest) = checksummed::open(bytes)?.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let (manifest, listing) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*len)).ok()?)?;
        let manifest = Manifest::from_bytes(Root::name(Manifest::root_of(manifest)?), manifest)?;
        Some(Self { manifest, listing: Listing { bytes: listing.to_vec(), last_path: Vec::new() } })
    }
}
