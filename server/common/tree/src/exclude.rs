//! The patterns of `push --exclude`.

use std::str::FromStr;

use grapevine_base::name_filter::expand;
use grapevine_base::text::unquote;
use shared::format::printable;

use crate::exclude::glob::Glob;

pub(crate) mod filter;
pub(crate) mod gitignore;
mod glob;
mod typed_path;

/// A glob pattern. Without a slash it matches a name at any depth, and with one a path from the root. A trailing slash
/// restricts it to directories.
///
/// It is also read as a shell user means it: commas and braces list alternatives, and a path may lead into the
/// directory from outside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exclude {
    text: String,
    /// `None` if only the items are valid patterns, as in `**/a,**/b`.
    literal: Option<Glob>,
    /// The patterns that `text` lists, or just `text`.
    items: Vec<String>,
}

impl FromStr for Exclude {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        refuse_foreign_syntax(text)?;
        let items = items(text)?;
        let is_list = !items.is_empty() && items.iter().all(|item| item.parse::<Glob>().is_ok());
        let literal = match text.parse() {
            Ok(glob) => Some(glob),
            Err(_) if is_list => None,
            Err(reason) => return Err(reason),
        };
        Ok(Self { text: text.to_owned(), literal, items })
    }
}

/// Fails for a rule of another tool, which would match nothing here, and so publish what it was meant to exclude.
fn refuse_foreign_syntax(rule: &str) -> Result<(), String> {
    let words: Vec<_> = rule.split_whitespace().collect();
    let tool = match words[..] {
        [
            "-" | "+" | "-/" | "+/" | "-!" | "-s" | "exclude" | "include" | "hide" | "merge" | "dir-merge" | ":-",
            _,
            ..,
        ] => "rsync",
        ["#include", _] => "Syncthing",
        [first, ..] if ["(?i)", "(?d)"].iter().any(|flag| first.trim_start_matches('!').starts_with(flag)) => {
            "Syncthing"
        }
        ["syntax:", "regexp" | "re"] => "Mercurial",
        _ => return Ok(()),
    };
    Err(format!("\"{}\" has the syntax of {tool}; write the path alone, as in .gitignore", printable(rule.trim())))
}

fn items(text: &str) -> Result<Vec<String>, String> {
    // `*,v` names the files of RCS and CVS. As a list it would exclude everything.
    let is_list = text.contains(',') && !text.starts_with("*,") && !text.ends_with("*,v");
    let items = if is_list { expand(text).map_err(|error| error.to_string())? } else { vec![text.to_owned()] };
    Ok(items.iter().map(|item| unquote(item)).filter(|item| !item.is_empty()).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_and_braces_list_patterns() {
        for (text, expected) in [
            ("*.{key,pem}", &["*.key", "*.pem"][..]),
            ("'.git', '.env',", &[".git", ".env"]),
            ("**/a,**/b", &["**/a", "**/b"]),
            ("logs/*,venv", &["logs/*", "venv"]),
            ("{{name}}", &["{{name}}"]),
            ("a[,]b", &["a[,]b"]),
            ("*,v", &["*,v"]),
            ("rcs/*,v", &["rcs/*,v"]),
        ] {
            assert_eq!(text.parse::<Exclude>().unwrap().items, expected);
        }
        assert!(
            ["", "/", "!a", "a[", "a,b[", "- a", "(?i)a"].iter().all(|pattern| pattern.parse::<Exclude>().is_err())
        );
    }
}
