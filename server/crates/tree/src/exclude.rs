//! The patterns of `push --exclude`.

use std::str::FromStr;

use glob::{MatchOptions, Pattern};

/// A glob pattern. Without a slash it matches a name at any depth, and with one a path from the root. A trailing slash
/// restricts it to directories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exclude {
    pattern: Pattern,
    is_anchored: bool,
    is_for_directories: bool,
}

impl Exclude {
    pub(crate) fn matches(&self, path: &[u8], is_directory: bool) -> bool {
        let path = String::from_utf8_lossy(path);
        let subject = if self.is_anchored { &path } else { path.rsplit('/').next().unwrap_or_default() };
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        (is_directory || !self.is_for_directories) && self.pattern.matches_with(subject, options)
    }
}

impl FromStr for Exclude {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let path = text.trim_end_matches('/');
        let relative = path.strip_prefix("./").unwrap_or(path).trim_start_matches('/');
        if relative.is_empty() || relative.starts_with('!') {
            return Err("expected a pattern such as .git, *.log or /build/; negation is not supported".to_owned());
        }
        let pattern = Pattern::new(relative).map_err(|error| format!("invalid pattern: {}", error.msg))?;
        Ok(Self { pattern, is_anchored: path.contains('/'), is_for_directories: text.ends_with('/') })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slashes_anchor_a_pattern_or_restrict_it_to_directories() {
        for (pattern, excluded, kept) in [
            (".git", "a/.git/", "a/.github/"),
            ("*.log", "a/.b.log", "a.log/b"),
            ("/build", "build", "a/build"),
            ("./build/", "build/", "build"),
            ("a/*.o", "a/b.o", "a/b/c.o"),
            ("**/cache/*", "a/b/cache/c", "a/cache"),
        ] {
            let exclude: Exclude = pattern.parse().unwrap();
            let matches = |path: &str| exclude.matches(path.trim_end_matches('/').as_bytes(), path.ends_with('/'));
            assert!(matches(excluded) && !matches(kept), "{pattern}");
        }
        assert!(["", "/", "!a", "a["].iter().all(|pattern| pattern.parse::<Exclude>().is_err()));
    }
}
