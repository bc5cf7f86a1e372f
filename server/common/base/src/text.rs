//! Decodes text that people save or paste, which may have a byte order mark (BOM), UTF-16 encoding or quotes.

use std::borrow::Cow;
use std::path::Path;
use std::{fs, io};

use encoding_rs::UTF_8;
use serde::de::DeserializeOwned;

const QUOTES: [char; 10] = ['"', '\'', '`', '“', '”', '„', '‘', '’', '«', '»'];

/// Decodes UTF-8, or UTF-16 with a BOM, and removes the BOM.
pub fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, _encoding, is_malformed) = UTF_8.decode(bytes);
    // Without its BOM, UTF-16 passes for UTF-8 with a NUL beside each letter.
    if is_malformed || text.contains('\0') {
        let reason = "the text is neither UTF-8 nor UTF-16 with a byte order mark; save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(text)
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
    fn utf16_needs_a_byte_order_mark() {
        let utf16 = |text: &str| {
            [u16::to_le_bytes, u16::to_be_bytes].map(|order| text.encode_utf16().flat_map(order).collect::<Vec<_>>())
        };
        let marked = "\u{feff}[\"Ä\"]\r\n";
        for bytes in utf16(marked).into_iter().chain([marked.into(), "[\"Ä\"]".into()]) {
            assert_eq!(parse_json::<Vec<String>>(&bytes).unwrap(), ["Ä"]);
        }
        for bytes in utf16("[\"a\"]").into_iter().chain([b"[\"\xc4\"]".to_vec()]) {
            let error = parse_json::<Vec<String>>(&bytes).unwrap_err().to_string();
            assert!(error.contains("UTF-16 with a byte order mark; save it as UTF-8"), "{error}");
        }
    }

    #[test]
    fn only_paired_quotes_are_removed() {
        assert_eq!(["\u{feff}\"a b\"\r\n", "“'a'”", "a'", "'"].map(unquote), ["a b", "a", "a'", "'"]);
    }
}
