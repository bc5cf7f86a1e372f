//! Derives file names from an existing path.

use std::path::{Path, PathBuf};

/// Returns the first unused path of the form `PATH.damaged-N`. Performs blocking I/O.
pub fn quarantine_path(path: &Path) -> PathBuf {
    let mut names = (1..).map(|number: u32| with_suffix(path, &format!(".damaged-{number}")));
    names.find(|name| name.symlink_metadata().is_err()).unwrap_or_else(|| with_suffix(path, ".damaged"))
}

/// Appends `suffix` to the file name.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns `path` if it is unused, otherwise the first unused `PATH.N`.
pub fn free_name(path: &Path) -> PathBuf {
    let numbered = (1..).map(|number: u64| with_suffix(path, &format!(".{number}")));
    let mut names = std::iter::once(path.to_owned()).chain(numbered);
    names.find(|name| is_free(name)).unwrap_or_else(|| path.to_owned())
}

/// Returns whether nothing, not even a dangling symlink, is at `path`. Blocking.
pub fn is_free(path: &Path) -> bool {
    path.symlink_metadata().is_err()
}
