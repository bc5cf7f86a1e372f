//! Identifies releases and revisions. The values are stored, and compared between machines.

use shared::ids::ContentHash;
use shared::wire::deployment::{Attributes, Release};

/// Returns a short fingerprint that is the same on every machine and in every run.
pub(super) fn fingerprint(bytes: &[u8]) -> u64 {
    blake3::hash(bytes).as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes)
}

/// Identifies a release's content and attributes, as one term of a revision's digest.
pub(super) fn identity(release: &Release) -> u64 {
    identify(release.content, release.attributes)
}

pub(super) fn identify(content: ContentHash, Attributes { uid, gid, mode }: Attributes) -> u64 {
    let attributes = [uid, gid, mode].map(|value| value.map_or(0, |value| u64::from(value) + 1).to_le_bytes());
    fingerprint(&[&content.0, attributes.as_flattened()].concat())
}
