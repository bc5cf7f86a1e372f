//! Changes in git's patch format, which `git apply` and GNU `patch` read.

use grapevine_control::wire::releases::ChangeOut;
use shared::wire::names::{EntryKind, EntryOut};

const NO_NEWLINE: &str = "\\ No newline at end of file\n";

/// Returns `None` for a change that the patch cannot reproduce. The format has no directories.
pub(super) fn format(change: &ChangeOut) -> Option<String> {
    let [old, new] = [&change.before, &change.after].map(|it| it.as_ref().filter(|it| it.kind != EntryKind::Directory));
    // The server puts this character in the place of bytes that are not UTF-8.
    let is_lossy = |text: &String| text.contains(char::REPLACEMENT_CHARACTER);
    if old.into_iter().chain(new).any(|entry| is_lossy(&entry.path) || entry.target.as_ref().is_some_and(is_lossy)) {
        return None;
    }
    if let Some((old, new)) = old.zip(new).filter(|(old, new)| old.target.is_none() && new.target.is_none()) {
        let modes = if old.mode == new.mode {
            String::new()
        } else {
            format!("old mode {}\nnew mode {}\n", mode(old), mode(new))
        };
        // Git knows only whether the owner may execute a file, and refuses a section that changes nothing for it.
        let is_executable = |entry: &EntryOut| u32::from_str_radix(&entry.mode, 8).is_ok_and(|mode| mode & 0o100 != 0);
        let hunks =
            change.patch.as_ref().filter(|hunks| !hunks.is_empty() || is_executable(old) != is_executable(new))?;
        return Some(section(&new.path, &modes, [true, true], hunks));
    }
    let mut text = String::new();
    if let Some(old) = old {
        let hunks = old.target.as_ref().map(|target| link_hunk(target, '-')).or_else(|| change.patch.clone())?;
        // Without the ID of git's empty blob, `patch` takes the deletion of an empty file for a reversed patch.
        let index = if hunks.is_empty() { "index e69de29..0000000\n" } else { "" };
        text += &section(&old.path, &format!("deleted file mode {}\n{index}", mode(old)), [true, false], &hunks);
    }
    if let Some(new) = new {
        let hunks = new.target.as_ref().map(|target| link_hunk(target, '+')).or_else(|| change.patch.clone())?;
        text += &section(&new.path, &format!("new file mode {}\n", mode(new)), [false, true], &hunks);
    }
    Some(text)
}

fn section(path: &str, headers: &str, [existed, exists]: [bool; 2], hunks: &str) -> String {
    let [a, b] = ["a", "b"].map(|side| quote(&format!("{side}/{path}")));
    let head = format!("diff --git {a} {b}\n{headers}");
    if hunks.is_empty() {
        return head;
    }
    let old = if existed { &a } else { "/dev/null" };
    let new = if exists { &b } else { "/dev/null" };
    format!("{head}--- {old}\n+++ {new}\n{hunks}")
}

fn mode(entry: &EntryOut) -> String {
    if entry.target.is_some() { "120000".to_owned() } else { format!("10{}", entry.mode) }
}

/// Adds or removes a link's target, which the format treats as its content.
fn link_hunk(target: &str, sign: char) -> String {
    let count = target.split_inclusive('\n').count();
    let ranges = if sign == '+' { format!("-0,0 +1,{count}") } else { format!("-1,{count} +0,0") };
    let lines: Vec<_> = target.split_terminator('\n').map(|line| format!("{sign}{line}\n")).collect();
    let end = if target.ends_with('\n') { "" } else { NO_NEWLINE };
    format!("@@ {ranges} @@\n{}{end}", lines.concat())
}

/// Quotes a path as in C, if it needs that.
fn quote(path: &str) -> String {
    let escape = |byte: u8| match byte {
        b'"' | b'\\' => format!("\\{}", char::from(byte)),
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    };
    let escaped: String = path.bytes().map(escape).collect();
    if escaped.contains([' ', '\\']) { format!("\"{escaped}\"") } else { escaped }
}
