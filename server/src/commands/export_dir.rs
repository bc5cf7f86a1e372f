//! Validates the `--export` directory at startup.

use std::path::{Path, PathBuf};

use crate::commands::BadInput;

pub(super) fn check(export: &Path, data_dir: &Path) -> Result<(), BadInput> {
    let resolved = resolve(export);
    let cause = if let Some(file) = resolved.ancestors().find(|path| path.exists() && !path.is_dir()) {
        format!("{} is not a directory", file.display())
    } else if resolved == resolve(data_dir) {
        "it is the data directory".to_owned()
    } else if resolved.starts_with(resolve(&data_dir.join("contents"))) {
        "the data directory's contents/ is reserved for blobs".to_owned()
    } else {
        return Ok(());
    };
    Err(BadInput::Export(export.to_owned(), cause))
}

/// Canonicalises the part of `path` that exists, and appends the rest.
fn resolve(path: &Path) -> PathBuf {
    let path = Path::new(".").join(path);
    let resolved = path.ancestors().find_map(|base| {
        let mut real = base.canonicalize().ok()?;
        real.extend(path.strip_prefix(base).ok()?);
        Some(real)
    });
    resolved.unwrap_or(path)
}
