//! Released items that the product does not use. Each converts into or calls the current one.

use std::path::Path;

use crate::error::TreeError;
use crate::exclude::Exclude;
use crate::pack::{ScanOptions, Source};

impl Source {
    /// # Errors
    /// Fails like [`Self::open`].
    pub fn scan(path: &Path, excludes: Vec<Exclude>) -> Result<Self, TreeError> {
        Self::open(path, ScanOptions { excludes, ..ScanOptions::default() })
    }
}
