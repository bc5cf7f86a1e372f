//! Rewrites a rule of git for the `ignore` crate, whose globs have braces and other character classes.

use std::collections::BTreeSet;
use std::str::Chars;

/// Returns `None` for a comment, and for a malformed rule, which matches nothing in git.
pub(super) fn translate(line: &str) -> Option<String> {
    if line.starts_with('#') {
        return None;
    }
    let (sign, rule) = line.split_at(usize::from(line.starts_with('!')));
    let mut glob = String::new();
    let mut rest = rule.chars();
    while let Some(character) = rest.next() {
        match character {
            '\\' => glob.extend(['\\', rest.next()?]),
            '{' | '}' => glob.extend(['\\', character]),
            '[' => glob.push_str(&class(&mut rest)?),
            '*' if rest.as_str().starts_with("**") => {}
            _ => glob.push(character),
        }
    }
    // A slash anchors a rule, even in a class, where `class` may have added or removed one.
    let has_slash = |text: &str| text.trim_end_matches(' ').trim_end_matches('/').contains('/');
    let prefix = match (has_slash(rule), has_slash(&glob)) {
        (false, true) => "**/",
        (true, false) => "/",
        _ => "",
    };
    Some(format!("{sign}{prefix}{glob}"))
}

/// Consumes a class after its `[`, and spells out its members. No class matches a slash.
fn class(rest: &mut Chars<'_>) -> Option<String> {
    let is_negated = rest.as_str().starts_with(['!', '^']);
    if is_negated {
        rest.next();
    }
    let ascii = || '\u{1}'..='\u{7f}';
    let unescape = |first, rest: &mut Chars<'_>| if first == '\\' { rest.next() } else { Some(first) };
    let mut members = BTreeSet::new();
    loop {
        let named = rest.as_str().strip_prefix("[:").and_then(|inside| inside.split_once(']'));
        if let Some((name, after)) = named.and_then(|(name, after)| Some((name.strip_suffix(':')?, after))) {
            members.extend(ascii().filter(posix_class(name)?));
            *rest = after.chars();
            continue;
        }
        let first = rest.next()?;
        if first == ']' && !members.is_empty() {
            break;
        }
        let low = unescape(first, rest)?;
        members.insert(low);
        if rest.as_str().starts_with('-') && !rest.as_str().starts_with("-]") {
            let high = unescape(rest.nth(1)?, rest)?;
            members.extend(ascii().filter(|member| (low..=high).contains(member)));
        }
    }
    members.remove(&'/');
    let bracket = if members.remove(&']') { "]" } else { "" };
    let dash = if members.remove(&'-') { "-" } else { "" };
    let (negation, slash) = if is_negated { ("!", "/") } else { ("", "") };
    // No name has a NUL, which keeps `!` and `^` from coming first.
    Some(format!("[{negation}{bracket}\0{slash}{}{dash}]", String::from_iter(members)))
}

fn posix_class(name: &str) -> Option<fn(&char) -> bool> {
    Some(match name {
        "alnum" => char::is_ascii_alphanumeric,
        "alpha" => char::is_ascii_alphabetic,
        "blank" => |member| matches!(member, ' ' | '\t'),
        "cntrl" => char::is_ascii_control,
        "digit" => char::is_ascii_digit,
        "graph" => char::is_ascii_graphic,
        "lower" => char::is_ascii_lowercase,
        "print" => |member| !member.is_ascii_control(),
        "punct" => char::is_ascii_punctuation,
        "space" => char::is_ascii_whitespace,
        "upper" => char::is_ascii_uppercase,
        "xdigit" => char::is_ascii_hexdigit,
        _ => return None,
    })
}
