//! The file name filter of `--content`, which peers and the server's roster evaluate identically.
//!
//! Lists and braces expand to plain `glob` patterns. `globset` supports braces, but its `?` and `[äö]` match bytes
//! instead of characters.

use std::collections::BTreeMap;

use glob::Pattern;
use shared::wire::status::{MAX_ITEMS, MAX_TEXT_BYTES};
use unicode_normalization::{UnicodeNormalization as _, is_nfc};

/// Maximum number of patterns that one value expands to.
const MAX_EXPANSIONS: usize = 1024;

/// Selects the names that match any of its patterns, in composed or decomposed Unicode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameFilter {
    /// Maps each pattern to its text before the first wildcard, which rules out most names far sooner than the pattern does.
    patterns: BTreeMap<Pattern, String>,
}

#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    #[error("expected a file name pattern such as *.conf")]
    Empty,
    #[error("invalid pattern: {0}")]
    Syntax(&'static str),
    #[error("the pattern has more than {MAX_EXPANSIONS} alternatives; use wildcards")]
    TooManyAlternatives,
}

impl NameFilter {
    /// Parses comma-separated patterns, which may contain `{a,b}`. The whole text also counts as one plain pattern,
    /// because names can contain commas and braces.
    ///
    /// # Errors
    /// Fails if `text` has no pattern, an invalid one, or too many.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        let expanded = expand(text)?;
        let mut parts = expanded.iter().map(|part| part.trim()).filter(|part| !part.is_empty()).peekable();
        parts.peek().ok_or(FilterError::Empty)?;
        let parts = parts.map(|part| Pattern::new(part).map_err(|error| FilterError::Syntax(error.msg)));
        parts.chain(Pattern::new(text).ok().map(Ok)).collect()
    }

    /// Restores a filter from a status report. Returns `None` if a pattern is invalid.
    pub fn from_report(patterns: &[String]) -> Option<Self> {
        patterns.iter().map(|pattern| Pattern::new(pattern).ok()).collect()
    }

    /// Returns the patterns for a status report, or `None` if they do not fit.
    pub(crate) fn to_report(&self) -> Option<Vec<String>> {
        // The limit applies to the total, because the report must also fit into one frame.
        let bytes: usize = self.patterns().map(|pattern| pattern.as_str().len()).sum();
        let fits = self.patterns.len() <= MAX_ITEMS && bytes <= MAX_TEXT_BYTES;
        fits.then(|| self.patterns().map(ToString::to_string).collect())
    }

    pub fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.patterns.keys()
    }

    pub fn matches(&self, name: &str) -> bool {
        let matches =
            |name: &str| self.patterns.iter().any(|(pattern, start)| name.starts_with(start) && pattern.matches(name));
        matches(name) || composed(name).is_some_and(|name| matches(&name))
    }

    /// Returns whether a pattern without wildcards matches `name`.
    pub fn spells_out(&self, name: &str) -> bool {
        let literal = Pattern::escape(&name.nfc().collect::<String>());
        self.patterns().any(|pattern| pattern.as_str() == literal)
    }
}

impl FromIterator<Pattern> for NameFilter {
    fn from_iter<I: IntoIterator<Item = Pattern>>(given: I) -> Self {
        let mut patterns = BTreeMap::new();
        for given in given {
            let composed = composed(given.as_str()).and_then(|text| Pattern::new(&text).ok());
            for pattern in composed.into_iter().chain([given]) {
                let start = pattern.as_str().split(['*', '?', '[']).next().unwrap_or_default().to_owned();
                patterns.insert(pattern, start);
            }
        }
        Self { patterns }
    }
}

/// Says why a valid pattern probably does not match what its author expects.
pub fn mistake(pattern: &str) -> Option<&'static str> {
    Some(if pattern.starts_with('!') {
        "matches only names that start with `!`; patterns cannot exclude files"
    } else if pattern.trim_start_matches('[').starts_with(['"', '\'']) {
        "has quotes, which are matched literally"
    } else if pattern.matches('{').count() != pattern.matches('}').count() {
        "has an unpaired brace, which is matched literally"
    } else if [" *.", "* ", ";*", "*;", "|*", "*|"].iter().any(|it| pattern.contains(it)) && !pattern.contains(',') {
        "is a single pattern; separate patterns with commas"
    } else if !pattern.contains(',') && pattern.split('/').any(|segment| ["", ".", ".."].contains(&segment)) {
        "matches no pushed name, which has no slash at either end; write it like web/*"
    } else {
        return None;
    })
}

/// Returns the NFC form of `text` if it differs.
fn composed(text: &str) -> Option<String> {
    (!text.is_ascii() && !is_nfc(text)).then(|| text.nfc().collect())
}

/// Expands commas and braces outside character classes. An unclosed brace leaves the text unexpanded.
///
/// # Errors
/// Fails if there are too many alternatives.
pub fn expand(text: &str) -> Result<Vec<String>, FilterError> {
    // `done` holds the finished alternatives of the innermost group, and `current` the expansions of the one being read.
    let (mut done, mut current) = (Vec::new(), vec![String::new()]);
    let mut outer_groups = Vec::new();
    let mut rest = text;
    while let Some((token, after)) = next_token(rest) {
        rest = after;
        if token == "{" {
            outer_groups.push((done, current));
            (done, current) = (Vec::new(), vec![String::new()]);
        } else if token == "," {
            done.append(&mut current);
            current.push(String::new());
            rest = rest.trim_start();
        } else if let Some((outer_done, prefixes)) = outer_groups.pop_if(|_| token == "}") {
            done.append(&mut current);
            let pairs = prefixes.iter().flat_map(|prefix| done.iter().map(move |suffix| join(prefix, suffix)));
            current = pairs.take(MAX_EXPANSIONS + 1).collect();
            done = outer_done;
        } else {
            current = current.iter().map(|prefix| join(prefix, token)).collect();
        }
        if done.len() + current.len() > MAX_EXPANSIONS {
            return Err(FilterError::TooManyAlternatives);
        }
    }
    Ok(if outer_groups.is_empty() { [done, current].concat() } else { vec![text.to_owned()] })
}

/// Splits off a character class, `**` or one character.
pub fn next_token(text: &str) -> Option<(&str, &str)> {
    // The first member of a class may be `]`.
    let members = text.strip_prefix("[!").or_else(|| text.strip_prefix('['));
    let class = members.and_then(|members| members.strip_prefix(|_| true)?.split_once(']'));
    let rest =
        class.map(|(_, rest)| rest).or_else(|| text.strip_prefix("**")).or_else(|| text.strip_prefix(|_| true))?;
    text.split_at_checked(text.len() - rest.len())
}

/// Concatenates without forming `**`, which `glob` accepts only between slashes.
fn join(prefix: &str, suffix: &str) -> String {
    [prefix, if prefix.ends_with('*') { suffix.trim_start_matches('*') } else { suffix }].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_and_roster_select_the_same_names() {
        for (text, selected, skipped) in [
            ("*.conf , *.tar,", &["a.conf", "b.tar"][..], "a.CONF"),
            ("*.{conf, y{a,}ml},x", &["a.conf", "a.yml", "a.yaml", "x"], "a.x"),
            ("a*{,b}*c", &["ac", "abc"], "ab"),
            ("a[,]b,[]{]", &["a,b", "]", "{"], "a"),
            ("caf\u{e9}*", &["caf\u{e9}s", "cafe\u{301}s"], "cafes"),
            ("cafe\u{301}*", &["caf\u{e9}s", "cafe\u{301}s"], "cafes"),
            ("{?,[äö]x}.txt", &["ä.txt", "a\u{308}.txt", "öx.txt"], "üx.txt"),
        ] {
            let filter = NameFilter::parse(text).unwrap();
            assert!(selected.iter().all(|name| filter.matches(name)) && !filter.matches(skipped), "{text}");
            assert_eq!(NameFilter::from_report(&filter.to_report().unwrap()), Some(filter));
        }
    }

    #[test]
    fn every_short_plain_glob_keeps_its_matches() {
        let words = |length| {
            let longer = |word: &String| "ä*?[]!{},/".chars().map(|next| format!("{word}{next}")).collect::<Vec<_>>();
            (0..length).fold(vec!["a".to_owned()], |words, _| words.iter().flat_map(longer).collect())
        };
        let names = words(1);
        for text in words(4) {
            let Ok(plain) = Pattern::new(&text) else { continue };
            let filter = NameFilter::parse(&text).unwrap();
            for name in names.iter().chain([&text]).filter(|name| plain.matches(name)) {
                assert!(filter.matches(name), "{text} {name}");
            }
        }
    }

    #[test]
    fn invalid_and_explosive_patterns_are_rejected() {
        for text in ["", " , ", "a[", "*.conf,b[", &"{a,b}".repeat(64)] {
            assert!(NameFilter::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn large_filters_are_not_reported() {
        for text in ["{a,b}".repeat(6), "a".repeat(MAX_TEXT_BYTES + 1)] {
            assert_eq!(NameFilter::parse(&text).unwrap().to_report(), None);
        }
    }
}
