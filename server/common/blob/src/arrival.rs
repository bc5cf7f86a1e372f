//! The progress of a blob that is being written, so that it can be read meanwhile.

use std::sync::Arc;

use shared::content::bitset::BitSet;
use shared::content::manifest::Manifest;

use crate::blob::Blob;
use crate::error::BlobError;

/// The state of a blob that is arriving from the shared bucket or from a client.
#[derive(Debug, Clone, Default)]
pub struct Arrival {
    /// The incomplete blob and its manifest, once it has begun to arrive.
    pub opened: Option<(Blob, Arc<Manifest>)>,
    /// Length of the part of the blob that is complete, apart from the `skipped` chunks.
    pub bytes: u64,
    pub skipped: Arc<BitSet>,
    /// Number of leading chunks that are known to match the manifest. The other data is unverified.
    pub verified: u32,
    /// Set once it has stopped growing.
    pub result: Option<Result<(), Arc<BlobError>>>,
}
