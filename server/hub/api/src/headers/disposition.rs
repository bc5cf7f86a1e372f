//! `Content-Disposition` for downloads and multipart fields, and safe media types for downloads.

use std::borrow::Cow;

use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use encoding_rs::{Encoding, WINDOWS_1252};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};

/// The characters that `filename*` escapes. RFC 8187 allows escapes for more than it requires.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Media types that could run scripts on this origin if a browser rendered them.
const SCRIPTABLE_TYPES: [&str; 8] = [
    "text/html",
    "text/javascript",
    "application/javascript",
    "application/ecmascript",
    "text/xml",
    "application/xml",
    "text/xsl",
    "application/x-shockwave-flash",
];

/// Returns the media type for a download, replacing scriptable types with `application/octet-stream`.
pub(crate) fn safe_type(content_type: &str) -> &str {
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let scriptable = SCRIPTABLE_TYPES.contains(&essence.as_str()) || essence.ends_with("+xml");
    if scriptable { "application/octet-stream" } else { content_type }
}

/// Formats `Content-Disposition` for a download (RFC 6266), with the exact name in `filename*` and an ASCII fallback.
pub(crate) fn attachment(name: &str) -> String {
    let plain: String =
        name.chars().map(|c| if c.is_ascii_graphic() && !"\"\\/%".contains(c) || c == ' ' { c } else { '_' }).collect();
    let exact = utf8_percent_encode(name, ESCAPED);
    format!("attachment; filename=\"{plain}\"; filename*=UTF-8''{exact}")
}

/// The field name and file name of a `multipart/form-data` part (RFC 7578, section 4.2).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FormField {
    pub name: Option<String>,
    pub filename: Option<String>,
}

impl FormField {
    /// Parses a part's headers. Names are decoded as UTF-8, or else as Windows-1252. Some clients send
    /// `filename*` (RFC 8187) although forms should not; it overrides `filename`.
    pub(crate) fn read(headers: &HeaderMap) -> Self {
        let mut field = Self::default();
        let mut exact = None;
        let mut rest = headers.get(header::CONTENT_DISPOSITION).map_or_default(HeaderValue::as_bytes);
        skip_past(&mut rest, b';');
        while let Some((key, value)) = parameter(&mut rest) {
            match key.to_ascii_lowercase().as_slice() {
                b"name" => field.name = Some(text(&value)),
                b"filename" => field.filename = Some(encoded_words(&text(&value)).unwrap_or_else(|| text(&value))),
                b"filename*" => exact = extended(&value),
                _ => {}
            }
        }
        field.filename = exact.or(field.filename);
        field
    }
}

/// Consumes the next `key=value` or `key="value"` parameter and its semicolon.
fn parameter<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], Cow<'a, [u8]>)> {
    let key = skip_past(rest, b'=')?.trim_ascii();
    *rest = rest.trim_ascii_start();
    let value = match rest.strip_prefix(b"\"") {
        Some(quoted) => {
            *rest = quoted;
            let value = unquoted(rest);
            skip_past(rest, b';');
            Cow::Owned(value)
        }
        None => Cow::Borrowed(skip_past(rest, b';').unwrap_or_default().trim_ascii()),
    };
    Some((key, value))
}

/// Consumes input through the delimiter `end`, or all of it, and returns the bytes before the delimiter. Returns `None`
/// on empty input.
fn skip_past<'a>(rest: &mut &'a [u8], end: u8) -> Option<&'a [u8]> {
    let mut parts = rest.splitn(2, |byte| *byte == end);
    let before = parts.next().filter(|_| !rest.is_empty());
    *rest = parts.next().unwrap_or_default();
    before
}

/// Consumes a quoted string, starting after its opening quote.
///
/// Browsers and curl encode a quote as `%22` (WHATWG HTML, 4.10.21.8), other clients as `\"`. They escape neither
/// backslashes nor percent signs, so any others are literal.
fn unquoted(rest: &mut &[u8]) -> Vec<u8> {
    let mut value = Vec::new();
    loop {
        match rest {
            // A quote at the end of the header closes the string, even after a backslash.
            [b'\\', b'"', more @ ..] | [b'%', b'2', b'2', more @ ..] if !more.is_empty() => {
                value.push(b'"');
                *rest = more;
            }
            [b'"', more @ ..] => {
                *rest = more;
                return value;
            }
            [byte, more @ ..] => {
                value.push(*byte);
                *rest = more;
            }
            [] => return value,
        }
    }
}

fn text(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes)
        .map_or_else(|_other| WINDOWS_1252.decode_without_bom_handling(bytes).0.into_owned(), str::to_owned)
}

/// Decodes `charset'language'percent-encoded` (RFC 8187, section 3.2).
fn extended(value: &[u8]) -> Option<String> {
    let mut parts = value.splitn(3, |byte| *byte == b'\'');
    let (charset, _language, encoded) = (parts.next()?, parts.next()?, parts.next()?);
    decode(charset, &Cow::from(percent_decode(encoded)))
}

fn decode(charset: &[u8], bytes: &[u8]) -> Option<String> {
    Encoding::for_label(charset)?.decode_without_bom_handling_and_without_replacement(bytes).map(Cow::into_owned)
}

/// Decodes a sequence of `=?charset?encoding?text?=` (RFC 2047), which .NET and PowerShell send.
fn encoded_words(value: &str) -> Option<String> {
    let decode_word = |word: &str| {
        let (charset, rest) = word.strip_prefix("=?")?.strip_suffix("?=")?.split_once('?')?;
        let bytes = match rest.split_once('?')? {
            ("B" | "b", encoded) => BASE64_STANDARD.decode(encoded).ok()?,
            // This is percent-encoding with another escape character.
            ("Q" | "q", encoded) => {
                percent_decode(encoded.replace('%', "%25").replace('=', "%").replace('_', " ").as_bytes()).collect()
            }
            _ => return None,
        };
        decode(charset.as_bytes(), &bytes)
    };
    value.split_whitespace().map(decode_word).collect::<Option<String>>().filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(disposition: &[u8]) -> (Option<String>, Option<String>) {
        let value = HeaderValue::from_bytes(disposition).unwrap();
        let field = FormField::read(&HeaderMap::from_iter([(header::CONTENT_DISPOSITION, value)]));
        (field.name, field.filename)
    }

    #[test]
    fn parses_field_and_file_names() {
        let both = |name: &str, file: &str| (Some(name.to_owned()), Some(file.to_owned()));
        let file = |file: &str| both("file", file);
        for (disposition, expected) in [
            (&b"form-data; name=\"file\"; filename=\"a b.txt\""[..], file("a b.txt")),
            (b"form-data; name=file; filename=a.txt", file("a.txt")),
            (b"form-data;NAME=\"file\" ; FileName=\"a;b=c.txt\"", file("a;b=c.txt")),
            (b"form-data; filename=\"a\"; name=\"file\"", file("a")),
            (b"form-data; name=\"file\"; filename=\"a\\\"b\"", file("a\"b")),
            (b"form-data; name=\"file\"; filename=\"a%22b\"", file("a\"b")),
            (b"form-data; name=\"file\"; filename=\"%22100%25%20%22\"", file("\"100%25%20\"")),
            (b"form-data; name=\"file\"; filename*=UTF-8''a%2522b", file("a%22b")),
            (b"form-data; name=\"file\"; filename=\"a\\\"", file("a\\")),
            (b"form-data; name=\"file\"; filename=\"C:\\dir\\a.txt\"", file("C:\\dir\\a.txt")),
            ("form-data; name=\"file\"; filename=\"ä.txt\"".as_bytes(), file("ä.txt")),
            (b"form-data; name=\"file\"; filename=\"\xe4.txt\"", file("ä.txt")),
            (b"form-data; name=\"file\"; filename*=UTF-8''%c3%a4%20b.txt", file("ä b.txt")),
            (b"form-data; name=\"file\"; filename*=utf-8'de'a.txt; filename=\"b\"", file("a.txt")),
            (b"form-data; name=\"file\"; filename*=ISO-8859-1''%E4", file("ä")),
            (b"form-data; name=\"file\"; filename=\"b\"; filename*=UTF-8''%ff", file("b")),
            (b"form-data; name=\"file\"; filename=\"\"", file("")),
            (b"form-data; name=\"a;filename=x\"; filename=\"y", both("a;filename=x", "y")),
            (b"form-data; name=file; filename=\"=?utf-8?B?csOpc3Vtw6kucGRm?=\"", file("résumé.pdf")),
            (b"form-data; name=file; filename=\"=?ISO-8859-1?q?=E4_b?= =?UTF-8?b?LnR4dA==?=\"", file("ä b.txt")),
            (b"form-data; name=file; filename=\"=?a?=\"", file("=?a?=")),
            (b"form-data; name=file", (Some("file".to_owned()), None)),
            (b"form-data", (None, None)),
            (b"", (None, None)),
        ] {
            assert_eq!(read(disposition), expected, "{}", disposition.escape_ascii());
        }
    }

    #[test]
    fn attachment_names_are_escaped() {
        assert_eq!(attachment("a b.txt"), "attachment; filename=\"a b.txt\"; filename*=UTF-8''a%20b.txt");
        assert_eq!(
            attachment("é\"\r\n../x"),
            "attachment; filename=\"____.._x\"; filename*=UTF-8''%C3%A9%22%0D%0A..%2Fx"
        );
    }

    #[test]
    fn scriptable_types_become_octet_stream() {
        for scriptable in ["text/html; charset=utf-8", "image/svg+xml", "TEXT/HTML", "application/xhtml+xml"] {
            assert_eq!(safe_type(scriptable), "application/octet-stream");
        }
        assert_eq!(safe_type("text/plain; charset=utf-8"), "text/plain; charset=utf-8");
    }
}
