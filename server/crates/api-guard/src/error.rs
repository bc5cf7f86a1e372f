//! The guard's error type.

use std::error::Error;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    #[error("cannot load {}: {cause}", path.display())]
    Source { path: PathBuf, cause: Box<dyn Error + Send + Sync> },
    #[error("cannot parse line {0} of the snapshot; restore the file from version control")]
    Snapshot(usize),
    #[error(
        "released Rust items have changed:\n\n{}\n\nKeep them as they were in the crate's `released` module, as \
         \"Compatibility\" in CONTRIBUTING.md describes. Do not edit the snapshot.",
        .0.join("\n")
    )]
    Incompatible(Vec<String>),
    #[error(
        "new Rust items are visible to other crates:\n\n{}\n\nMake each one private or `pub(crate)`. If another crate \
         needs it, mark it or its module `#[doc(hidden)] // internal`. Do not edit the snapshot.",
        .0.join("\n")
    )]
    Visible(Vec<String>),
}
