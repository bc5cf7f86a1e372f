//! Reads the files of `push --exclude-from`.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use gix_ignore::Search;
use gix_ignore::glob::pattern::Case;
use gix_ignore::search::Ignore;
use glob::Pattern;
use grapevine_base::name_filter::{expand, next_token};
use grapevine_base::text;

use crate::error::TreeError;
use crate::exclude::{refuse_foreign_syntax, typed_path};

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
        for (number, line) in lines {
            let invalid = |reason| failed(io::Error::other(format!("line {number}: {reason}")));
            if !file.ends_with(GITIGNORE) {
                refuse_foreign_syntax(line).map_err(invalid)?;
            }

            if line.starts_with('#') {
                continue;
            }
            if follows_git {
                ineffective.extend((has_alternatives(line) || line.starts_with("./")).then(|| line.to_owned()));
                rules.push(line.to_owned());
            } else {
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

/// Expands the braces of a rule. Fails for a mistyped one, which git would let match nothing, and so publish everything.
fn alternatives(line: &str) -> Result<Vec<String>, String> {
    // `expand` knows no backslash and splits at every comma, so each literal that it would misread becomes a class.
    let mut rule = String::new();
    let mut depth = 0_u32;
    let mut rest = line;
    while let Some((token, after)) = next_token(rest) {
        rest = after;
        match token {
            "{" => depth += 1,
            "}" => depth = depth.checked_sub(1).ok_or("a brace is closed, but not opened")?,
            class if is_reversed(class) => return Err(format!("the range in {class} is reversed")),
            _ => {}
        }
        let escaped = rest.get(..1).filter(|next| token == "\\" && "{},[*\\".contains(next));
        rest = rest.get(escaped.map_or(0, str::len)..).unwrap_or_default();
        match (token, escaped) {
            (_, Some("\\")) => rule.push_str("\\\\"),
            (_, Some(literal)) | (literal @ "[", None) => rule.extend(["[", literal, "]"]),
            (",", None) if depth == 0 => rule.push_str("[,]"),
            _ => rule.push_str(token),
        }
    }

    if depth > 0 {
        return Err("a brace is not closed".to_owned());
    }
    expand(&rule).map_err(|error| error.to_string())
}

fn is_reversed(class: &str) -> bool {
    let members: Vec<char> = class.chars().skip(1).collect();
    members.windows(3).any(|range| matches!(range, [low, '-', high] if low > high && *high != ']'))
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

    fn read(rule: &str) -> Result<RuleFile, TreeError> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("rules"), rule).unwrap();
        RuleFile::read(&dir.path().join("rules"), &dir.path().canonicalize().unwrap())
    }

    #[test]
    fn other_files_expand_braces_and_nothing_else() {
        for (rule, excluded, kept) in [
            ("*.{key,pem}", "a.pem", "a.txt"),
            ("*.{pem}", "a.pem", "a.txt"),
            ("*.{c,h},v", "x.c,v", "x.c"),
            ("a,b", "a,b", "a"),
            (r"\{a\,b\}", "{a,b}", "a"),
            (r"a\\{b,c}", r"a\b", "ab"),
            (r"a\**", "a*b", "ab"),
            (r"\[a]", "[a]", "a"),
            ("[a", "[a", "a"),
            ("[z-]", "-", "a"),
            ("[[:digit:]]", "1", "a"),
            ("a/**/b", "a/x/y/b", "a/c"),
        ] {
            let rules = read(rule).unwrap();
            let verdicts = [excluded, kept].map(|name| rules.verdict(&rules.base.join(name), false));
            assert_eq!(verdicts, [Some(true), None], "{rule}");
        }
    }

    #[test]
    fn other_files_refuse_a_mistyped_rule() {
        for rule in ["*.{key,pem", "*.key,pem}", "[z-a]"] {
            assert!(read(rule).is_err(), "{rule}");
        }
    }

    #[test]
    fn only_a_gitignore_may_have_rules_in_the_syntax_of_other_tools() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        for rule in ["- /secrets.yml", "+ keep", " -\tdumps/", "exclude a", "(?i)a", "!(?i)a", "(?d)a", "#include more"]
        {
            let error = grapevine_base::error_chain::explain(&read(&format!("*.log\r\n{rule}\r\n")).unwrap_err());
            assert!(error.contains("line 2: ") && error.contains("has the syntax of"), "{error}");

            std::fs::write(root.join(GITIGNORE), rule).unwrap();
            RuleFile::read(&root.join(GITIGNORE), &root).unwrap();
        }
        read("-draft\n+x\nexclude\n# - a list\n#include these later\n").unwrap();
    }
}
