//! Decodes text that people save or paste, which may have a byte order mark (BOM), UTF-16 encoding or quotes.

use std::borrow::Cow;
use std::path::Path;
use std::{fs, io};

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use serde::de::DeserializeOwned;

const QUOTES: [char; 10] = ['"', '\'', '`', '“', '”', '„', '‘', '’', '«', '»'];

/// Decodes UTF-8 or UTF-16 and removes the BOM.
///
/// # Errors
/// Fails for other encodings.
pub fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (encoding, bom_len) = Encoding::for_bom(bytes).unwrap_or(match bytes {
        // Every supported format begins with ASCII.
        [1..=255, 0, ..] => (UTF_16LE, 0),
        [0, 1..=255, ..] => (UTF_16BE, 0),
        _ => (UTF_8, 0),
    });
    encoding
        .decode_without_bom_handling_and_without_replacement(bytes.get(bom_len..).unwrap_or_default())
        .filter(|text| !text.contains('\0'))
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the text is not UTF-8 or UTF-16; save it as UTF-8"))
}

/// Reads and decodes a text file, and converts CRLF line endings to LF. Blocking.
///
/// # Errors
/// Fails if the file is unreadable or [`decode`] fails.
pub fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&fs::read(path)?)?.replace("\r\n", "\n"))
}

/// Decodes and parses a JSON document.
///
/// # Errors
/// Fails if the encoding or the JSON is invalid.
pub fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    serde_json::from_str(&decode(bytes).map_err(serde::de::Error::custom)?)
}

/// Removes surrounding whitespace, invisible characters and pairs of quotes.
pub fn unquote(text: &str) -> &str {
    let mut text = text.trim_matches(is_blank);
    while let Some(inner) = text.strip_prefix(QUOTES).and_then(|rest| rest.strip_suffix(QUOTES)) {
        text = inner.trim_matches(is_blank);
    }
    text
}

/// Returns whether `character` is whitespace, a BOM, a soft hyphen or a zero-width mark.
fn is_blank(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{feff}' | '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}')
}

/// Returns whether quoting or wrapping can add `character` to Base64 text.
pub(crate) fn is_separator(character: char) -> bool {
    is_blank(character) || QUOTES.contains(&character) || matches!(character, '\\' | '>')
}

/// Restores line breaks that were written as escape sequences.
pub(crate) fn unescape_line_breaks(text: &str) -> String {
    text.replace("\\r", "\n").replace("\\n", "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unicode_encodings_are_detected() {
        for text in ["[\"Ä\"]\r\n", "\u{feff}[\"Ä\"]"] {
            let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<_>>();
            for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(parse_json::<Vec<String>>(&bytes).unwrap(), ["Ä"]);
            }
        }
        assert!(parse_json::<String>(b"\"\xc4\"").unwrap_err().to_string().contains("save it as UTF-8"));
    }

    #[test]
    fn only_paired_quotes_are_removed() {
        assert_eq!(["\u{feff}\"a b\"\r\n", "“'a'”", "a'", "'"].map(unquote), ["a b", "a", "a'", "'"]);
    }
}
