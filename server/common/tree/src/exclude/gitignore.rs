//! Reads the files of `push --exclude-from`.

use std::io;
use std::path::{Path, PathBuf};

use glob::Pattern;
use grapevine_base::text;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use crate::error::TreeError;
use crate::exclude::{git_pattern, typed_path};

pub(crate) const GITIGNORE: &str = ".gitignore";

#[derive(Debug, Clone)]
pub(crate) struct RuleFile {
    pub(super) path: PathBuf,
    /// The canonical directory that the rules apply from.
    pub(crate) base: PathBuf,
    /// Whether this is a `.gitignore` at or above the pushed directory, whose rules mean what they do in git.
    pub(super) follows_git: bool,
    /// The directory of a `.gitignore` below the pushed one, to which git would confine its rules.
    pub(super) nested_in: Option<PathBuf>,
    /// The rules with braces or a leading `./`, which work in other files, but not in git.
    pub(super) ineffective: Vec<String>,
    rules: Gitignore,
}

impl RuleFile {
    /// `root` is the pushed directory, and must be canonical.
    pub(crate) fn read(file: &Path, root: &Path) -> Result<Self, TreeError> {
        let failed = TreeError::io::<io::Error>("read the exclusions in", file);
        let text = text::read(file).map_err(&failed)?;
        let location = std::path::absolute(file).map_err(&failed)?;
        let dir = location.parent().unwrap_or(root).canonicalize().map_err(&failed)?;
        let follows_git = file.ends_with(GITIGNORE) && root.starts_with(&dir);
        // Beside line feeds, a carriage return belongs to a name, as in the macOS rule for `Icon`.
        let end = if text.contains('\n') { '\n' } else { '\r' };
        let mut ineffective = Vec::new();
        let mut builder = GitignoreBuilder::new(".");
        for (number, line) in (1_u64..).zip(text.strip_suffix('\r').unwrap_or(&text).split(end)) {
            let has_alternatives = line.split_once('{').is_some_and(|(_, rest)| rest.contains(','));
            if follows_git && !line.starts_with('#') && (has_alternatives || line.starts_with("./")) {
                ineffective.push(line.to_owned());
            }
            let rules =
                if follows_git { Vec::from_iter(git_pattern::translate(line)) } else { readings(line, &dir, root) };
            for rule in rules {
                let added = builder.add_line(None, &rule);
                added.map_err(|error| failed(io::Error::other(format!("line {number}: {error}"))))?;
            }
        }
        let rules = builder.build().map_err(|error| failed(io::Error::other(error)))?;
        let is_nested = file.ends_with(GITIGNORE) && !follows_git && dir.starts_with(root);
        let nested_in = is_nested.then(|| dir.clone());
        let base = if follows_git { dir } else { root.to_owned() };
        Ok(Self { path: file.to_owned(), base, follows_git, nested_in, ineffective, rules })
    }

    /// Returns whether the last rule that matches the absolute `location` excludes it, or `None` if none matches.
    pub(crate) fn verdict(&self, location: &Path, is_directory: bool) -> Option<bool> {
        let found = self.rules.matched(location.strip_prefix(&self.base).ok()?, is_directory);
        (!found.is_none()).then(|| found.is_ignore())
    }
}

/// A rule applies from `root`. Git applies it from `base`, the file's directory, so a path from there counts too.
fn readings(line: &str, base: &Path, root: &Path) -> Vec<String> {
    if line.starts_with('#') {
        return Vec::new();
    }
    let (sign, path) = line.split_at(usize::from(line.starts_with('!')));
    let path = path.strip_prefix('.').filter(|rest| rest.starts_with('/')).unwrap_or(path);
    let relative = path.trim_start_matches('/');
    let from_base = match base.strip_prefix(root).ok().and_then(Path::to_str) {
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
        let rules = RuleFile::read(&root.join("backend/.gitignore"), &root).unwrap();
        let ignored = [".env", "backend/.env", "backend/docs/.env"].map(|path| rules.verdict(&root.join(path), false));
        assert_eq!(ignored, [Some(true), Some(true), None]);
    }
}
