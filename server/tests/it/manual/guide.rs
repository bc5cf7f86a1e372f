//! Reads a guide as steps, each with its commands and the output that the page prints for them.

use std::fs;

use super::{replace_ports, root};

#[derive(Debug)]
pub(super) struct Step {
    /// An `sh` or `toml` block.
    pub(super) script: String,
    /// The `text` block that follows it, if any.
    pub(super) output: String,
}

/// Returns the steps of `page`, with loopback addresses and each `(documented, actual)` port replaced.
pub(super) fn steps<const N: usize>(page: &str, ports: &[(u16, u16)]) -> [Step; N] {
    let text = fs::read_to_string(root().join(page)).unwrap();
    let text = replace_ports(&text.replace("10.0.0.1", "127.0.0.1").replace("0.0.0.0", "127.0.0.1"), ports);
    let pieces: Vec<_> = text.split("```").collect();

    let mut steps: Vec<Step> = Vec::new();
    for [prose, fenced] in pieces.as_chunks().0 {
        let (language, block) = fenced.split_once('\n').unwrap();
        match (language, steps.last_mut()) {
            ("sh" | "toml", _) => steps.push(Step { script: block.to_owned(), output: String::new() }),
            ("text", Some(step)) if prose.trim().is_empty() => block.clone_into(&mut step.output),
            _ => {}
        }
    }
    assert_eq!(steps.len(), N, "every example in {page} needs a test");
    steps.try_into().unwrap()
}

impl Step {
    /// Asserts that each line of the page's output is a whole line of `printed`.
    #[track_caller]
    pub(super) fn assert_printed(&self, printed: &str) {
        for line in self.output.lines() {
            let is_found = printed.lines().any(|found| matches(line, found));
            assert!(is_found, "{}did not print {line:?}, but:\n{printed}", self.script);
        }
    }
}

/// `…` matches anything. The widths of columns and the order of machines vary.
fn matches(pattern: &str, line: &str) -> bool {
    let plain = |text: &str| {
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        (1..10).fold(words, |text, number| text.replace(&format!("web-{number}"), "web-N"))
    };
    let pattern = plain(pattern);
    let line = plain(line);

    let mut pieces = pattern.split('…');
    let rest = pieces.next().and_then(|first| line.strip_prefix(first));
    match pieces.next_back() {
        None => rest == Some(""),
        Some(last) => {
            let middle = rest.and_then(|rest| rest.strip_suffix(last));
            middle.and_then(|middle| pieces.try_fold(middle, |rest, piece| Some(rest.split_once(piece)?.1))).is_some()
        }
    }
}

#[test]
fn only_an_ellipsis_stands_for_other_text() {
    for (pattern, line, expected) in [
        ("web-1  is v2", "web-3 is v2", true),
        ("is v2", "is v3", false),
        ("is v2", "is v2 too", false),
        ("a…c…", "abcd", true),
        ("a…c…b", "abc", false),
    ] {
        assert_eq!(matches(pattern, line), expected, "{pattern}");
    }
}
