//! A view of a blob that is still arriving.

use std::ops::Range;

use crate::blob::Blob;

pub trait Download: Send + Sync {
    fn blob(&self) -> &Blob;

    /// Whether all of `range` has arrived and matched the manifest.
    fn is_verified(&self, range: Range<u64>) -> bool;
}
