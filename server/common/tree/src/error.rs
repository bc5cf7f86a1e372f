//! Errors of packing and unpacking.

use std::io;
use std::path::{Path, PathBuf};

use shared::format::printable;
use shared::wire::directory::DirectoryError;

#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("failed to {action} {}", display(path))]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{} changed while it was being read; nothing was published", display(.0))]
    Changed(PathBuf),
    #[error(
        "--exclude {} matches some entries as written, and others as a list or a shell path; give each as a pattern from \
         the root, such as /build",
        printable(.0)
    )]
    Ambiguous(String),
    #[error("failed to write the archive")]
    Output(#[source] io::Error),
}

impl TreeError {
    /// Returns a function that adds the failed action and its object to an I/O error.
    pub fn io<E: Into<io::Error>>(action: &'static str, path: &Path) -> impl Fn(E) -> Self {
        move |source| Self::Io { action, path: path.to_owned(), source: source.into() }
    }
}

fn display(path: &Path) -> String {
    printable(&path.to_string_lossy())
}
