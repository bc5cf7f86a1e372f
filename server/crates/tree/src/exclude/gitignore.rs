//! Reads the file of `push --exclude-from`.

use std::io;
use std::path::Path;

use glob::Pattern;
use grapevine_base::text;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use crate::error::TreeError;
use crate::exclude::typed_path;

/// Returns the rules in `file`, for paths relative to the canonical `root`.
pub(super) fn read(file: &Path, root: &Path) -> Result<Gitignore, TreeError> {
    let failed = TreeError::io::<io::Error>("read the exclusions in", file);
    let text = text::read(file).map_err(&failed)?;
    let location = std::path::absolute(file).map_err(&failed)?;
    let base = location.parent().unwrap_or(root);
    let mut builder = GitignoreBuilder::new(".");
    for (number, line) in (1_u64..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        for rule in readings(line, base, root) {
            let added = builder.add_line(None, &rule);
            added.map_err(|error| failed(io::Error::other(format!("line {number}: {error}"))))?;
        }
    }
    builder.build().map_err(|error| failed(io::Error::other(error)))
}

/// A rule applies from `root`. Git applies it from `base`, the file's directory, so a path from there counts too.
fn readings(line: &str, base: &Path, root: &Path) -> Vec<String> {
    if line.starts_with('#') {
        return Vec::new();
    }
    let (sign, path) = line.split_at(usize::from(line.starts_with('!')));
    let path = path.strip_prefix('.').filter(|rest| rest.starts_with('/')).unwrap_or(path);
    let relative = path.trim_start_matches('/');
    let from_base = match base.canonicalize().ok().as_deref().and_then(|base| base.strip_prefix(root).ok()?.to_str()) {
        Some("") => None,
        // A rule without an inner slash applies at any depth already.
        Some(inside) => {
            path.trim_end_matches('/').contains('/').then(|| format!("/{}/{relative}", Pattern::escape(inside)))
        }
        None => typed_path::from_root(relative, base, root),
    };
    from_base.as_deref().into_iter().chain([path]).map(|path| format!("{sign}{path}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anchored_rules_of_a_nested_file_also_apply_from_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::fs::create_dir(root.join("backend")).unwrap();
        std::fs::write(root.join("backend/.gitignore"), "/.env\n").unwrap();
        let rules = read(&root.join("backend/.gitignore"), &root).unwrap();
        let ignored = [".env", "backend/.env", "backend/docs/.env"].map(|path| rules.matched(path, false).is_ignore());
        assert_eq!(ignored, [true, true, false]);
    }
}
