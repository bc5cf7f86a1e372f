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
        "released Rust items have changed:\n\n{}\n\nRestore them and extend beside them, as \"Compatibility\" in \
         CONTRIBUTING.md describes. Do not edit the snapshot.",
        .0.join("\n")
    )]
    Incompatible(Vec<String>),
}
