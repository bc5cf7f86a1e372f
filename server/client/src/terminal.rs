//! Prints untrusted data as aligned columns or JSON, without characters that a terminal would interpret.

use std::io::{self, Write};

use serde::Serialize;
use shared::format::printable;

/// `history --json` has the whole message.
const MAX_SUBJECT_CHARS: usize = 100;

/// A longer cell shifts its own row instead of widening every row.
const MAX_COLUMN_CHARS: usize = 64;

/// Returns one line per row. Widths count characters, so double-width scripts do not line up.
pub(crate) fn align<const N: usize>(rows: impl IntoIterator<Item = [String; N]>) -> Vec<String> {
    let rows: Vec<_> = rows.into_iter().map(|row| row.map(|cell| printable(&cell))).collect();
    let mut widths = [0; N];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().clamp(*width, MAX_COLUMN_CHARS);
        }
    }
    let line = |row: &[String; N]| {
        let columns = row.iter().zip(widths).filter(|(_, width)| *width > 0);
        let cells: Vec<_> = columns.map(|(cell, width)| format!("{cell:width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Prints one line of JSON. Also escapes the C1 controls and bidirectional overrides that JSON allows in strings.
///
/// # Errors
/// Fails if `out` cannot be written.
pub fn print_json(value: &impl Serialize, out: &mut impl Write) -> io::Result<()> {
    let json = serde_json::to_string(value)?;
    let mut line = Vec::with_capacity(json.len() + 1);
    // `printable` replaces characters one for one, and only in the Basic Multilingual Plane.
    for (original, safe) in json.chars().zip(printable(&json).chars()) {
        if original == safe {
            write!(line, "{original}")?;
        } else {
            write!(line, "\\u{:04x}", u32::from(original))?;
        }
    }
    line.push(b'\n');
    out.write_all(&line)
}

pub(crate) fn shorten(mut line: String) -> String {
    if let Some((end, _)) = line.char_indices().nth(MAX_SUBJECT_CHARS) {
        line.replace_range(end.., "…");
    }
    line
}

pub(crate) fn whole_seconds(time: &str) -> String {
    time.split_once('.').map_or_else(|| time.to_owned(), |(seconds, _)| format!("{seconds}Z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_aligned_and_sanitised() {
        let rows = [["é", "a\nb", ""], ["\x1b[2J", "c", "d"]].map(|row| row.map(str::to_owned));
        assert_eq!(align(rows), ["é     a b", "\u{fffd}[2J  c    d"]);
    }

    #[test]
    fn json_escapes_controls_without_changing_the_value() {
        let (text, mut out) = ("\x1b\u{9b}\u{202e}é🍇", Vec::new());
        print_json(&text, &mut out).unwrap();
        assert_eq!(serde_json::from_slice::<String>(&out).unwrap(), text);
        assert_eq!(String::from_utf8(out).unwrap(), "\"\\u001b\\u009b\\u202eé🍇\"\n");
    }
}
