//! One glob pattern for the entries of a directory.

use std::str::FromStr;

use glob::{MatchOptions, Pattern};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Glob {
    pattern: Pattern,
    is_anchored: bool,
    is_for_directories: bool,
}

impl Glob {
    /// `path` is relative to the root.
    pub(super) fn matches(&self, path: &str, is_directory: bool) -> bool {
        let subject = if self.is_anchored { path } else { path.rsplit('/').next().unwrap_or_default() };
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        (is_directory || !self.is_for_directories) && self.pattern.matches_with(subject, options)
    }
}

impl FromStr for Glob {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let path = text.trim_end_matches('/');
        let relative = path.strip_prefix("./").unwrap_or(path).trim_start_matches('/');
        if relative.is_empty() || relative.starts_with('!') {
            return Err(
                "expected a pattern such as .git, *.log or /build/; for negation, use --exclude-from".to_owned()
            );
        }
        let pattern = Pattern::new(&negate_carets(relative));
        let pattern = pattern.map_err(|error| format!("invalid pattern: {}", error.msg))?;
        Ok(Self { pattern, is_anchored: path.contains('/'), is_for_directories: text.ends_with('/') })
    }
}

/// Rewrites `[^a]` as `[!a]`, the only negation that `glob` knows. `[^]` stays a caret.
fn negate_carets(mut rest: &str) -> String {
    let mut rewritten = String::new();
    while let Some((before, class)) = rest.split_once('[') {
        let negated = class.strip_prefix('!').or_else(|| class.strip_prefix('^').filter(|set| !set.starts_with(']')));
        let members = negated.unwrap_or(class);
        // The first member may be `]`.
        let end = members.char_indices().skip(1).find(|(_, member)| *member == ']');
        let (members, after) = members.split_at(end.map_or(members.len(), |(at, _)| at));
        rewritten.extend([before, if negated.is_some() { "[!" } else { "[" }, members]);
        rest = after;
    }
    rewritten + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slashes_anchor_a_pattern_and_carets_negate_a_class() {
        for (pattern, excluded, kept) in [
            (".git", "a/.git/", "a/.github/"),
            ("*.log", "a/.b.log", "a.log/b"),
            ("/build", "build", "a/build"),
            ("./build/", "build/", "build"),
            ("a/*.o", "a/b.o", "a/b/c.o"),
            ("**/cache/*", "a/b/cache/c", "a/cache"),
            ("[^a]*[!b]", "ba", "aa"),
            ("[^]", "^", "a"),
            ("[a[^b]", "^", "!"),
        ] {
            let glob: Glob = pattern.parse().unwrap();
            let matches = |path: &str| glob.matches(path.trim_end_matches('/'), path.ends_with('/'));
            assert!(matches(excluded) && !matches(kept), "{pattern}");
        }
    }
}
