//! Released items that the product does not use. Each converts into or calls the current one.

use std::path::Path;

use crate::error::TreeError;
use crate::exclude::Exclude;
use crate::pack::{ScanOptions, Source};
use crate::unpack::Plan;

impl Source {
    /// # Errors
    /// Fails like [`Self::open`].
    pub fn scan(path: &Path, excludes: Vec<Exclude>) -> Result<Self, TreeError> {
        Self::open(path, ScanOptions { excludes, ..ScanOptions::default() })
    }
}

impl Plan<'_> {
    /// Whether the earlier tree has every entry, and every file unchanged. It may have other entries too.
    pub fn is_in_base(&self) -> bool {
        self.is_in_base
    }

    /// Estimates the disk space that [`Self::unpack`] uses.
    pub fn needed_bytes(&self) -> u64 {
        self.cost().written_bytes
    }
}
