//! Translates a path that leads into the published directory, as a shell completes it, to a pattern from its root.

use std::path::{Path, PathBuf};

use glob::Pattern;

/// Returns the pattern from `root` for `text`, a path from `base` that may end in wildcards. Returns `None` if it does
/// not lead into `root`, which must be canonical.
pub(super) fn from_root(text: &str, base: &Path, root: &Path) -> Option<String> {
    text.trim_end_matches('/').match_indices('/').find_map(|(at, _)| {
        let (directory, rest) = text.split_at(at + 1);
        let directory = resolve(directory, base)?;
        let inside = directory.strip_prefix(root).ok()?.to_str()?;
        Some(format!("/{}/{}", Pattern::escape(inside), rest.trim_start_matches('/')).replacen("//", "/", 1))
    })
}

/// Returns `pattern` with its wildcards escaped if it spells an entry of `root`, such as `app/[slug]`.
pub(super) fn verbatim(pattern: &str, root: &Path) -> Option<String> {
    root.join(pattern.trim_start_matches('/')).symlink_metadata().is_ok().then(|| Pattern::escape(pattern))
}

fn resolve(directory: &str, base: &Path) -> Option<PathBuf> {
    let path = match directory.strip_prefix("~/") {
        Some(rest) => std::env::home_dir()?.join(rest),
        None => base.join(directory),
    };
    path.canonicalize().ok()
}
