//! Reads the files of `push --exclude-from`.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use gix_ignore::Search;
use gix_ignore::glob::pattern::Case;
use gix_ignore::search::Ignore;
use glob::Pattern;
use grapevine_base::name_filter::expand;
use grapevine_base::text;

use crate::error::TreeError;
use crate::exclude::typed_path;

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
    rules: Search,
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
        let mut rules = Vec::new();
        let lines = (1_u64..).zip(text.strip_suffix('\r').unwrap_or(&text).split(end));
        for (number, line) in lines.filter(|(_, line)| !line.starts_with('#')) {
            if follows_git {
                ineffective.extend((has_alternatives(line) || line.starts_with("./")).then(|| line.to_owned()));
                rules.push(line.to_owned());
            } else {
                let invalid = |reason| failed(io::Error::other(format!("line {number}: {reason}")));
                let alternatives = alternatives(line).map_err(invalid)?;
                rules.extend(alternatives.iter().flat_map(|rule| readings(rule, &dir, root)));
            }
        }

        let rules = Search::from_overrides(rules, Ignore::default());
        let is_nested = file.ends_with(GITIGNORE) && !follows_git && dir.starts_with(root);
        let nested_in = is_nested.then(|| dir.clone());
        let base = if follows_git { dir } else { root.to_owned() };
        Ok(Self { path: file.to_owned(), base, follows_git, nested_in, ineffective, rules })
    }

    /// Returns whether the last rule that matches the absolute `location` excludes it, or `None` if none matches.
    pub(crate) fn verdict(&self, location: &Path, is_directory: bool) -> Option<bool> {
        let path = location.strip_prefix(&self.base).ok()?.as_os_str().as_bytes();
        let found = self.rules.pattern_matching_relative_path(path.into(), Some(is_directory), Case::Sensitive)?;
        Some(!found.pattern.is_negative())
    }
}

fn has_alternatives(line: &str) -> bool {
    line.split_once('{').is_some_and(|(_, rest)| rest.contains(','))
}

/// Returns the rule and the expansions of its braces. Fails for a broken class, which git lets match nothing.
fn alternatives(line: &str) -> Result<Vec<String>, String> {
    let is_broken = |class: &str| {
        !class.ends_with(']')
            || class.as_bytes().windows(3).any(|it| matches!(it, [low, b'-', high] if low > high && *high != b']'))
    };
    let unescaped = line.replace("\\[", "");
    if unescaped.split_inclusive(']').filter_map(|part| part.split_once('[')).any(|(_, class)| is_broken(class)) {
        return Err("a character class is not closed, or its range is reversed".to_owned());
    }

    let mut rules = if has_alternatives(line) { expand(line).map_err(|error| error.to_string())? } else { Vec::new() };
    rules.push(line.to_owned());
    Ok(rules)
}

/// A rule applies from `root`. Git applies it from `base`, the file's directory, so a path from there counts too.
fn readings(line: &str, base: &Path, root: &Path) -> Vec<String> {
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

    #[test]
    fn other_files_expand_braces_and_refuse_broken_classes() {
        assert_eq!(alternatives("*.{key,pem}").unwrap(), ["*.key", "*.pem", "*.{key,pem}"]);
        assert!(
            ["a,b", "[a-z]", "[z-]", "[[:digit:]]", "\\[a"].iter().all(|rule| alternatives(rule).unwrap() == [*rule])
        );
        assert!(["[z-a]", "[a", "[a][b"].iter().all(|rule| alternatives(rule).is_err()));
    }
}
