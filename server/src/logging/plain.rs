//! Fast formatting of uncoloured log lines. A peer logs every update, so this bounds its throughput in a burst.

use std::borrow::Cow;
use std::cell::RefCell;
use std::fmt::{self, Write as _};
use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

thread_local! {
    /// The last Unix second that was logged, and its date and time.
    static LAST_SECOND: RefCell<(Option<u64>, String)> = RefCell::default();
}

/// Writes the same timestamps as the default timer, but computes the date only once per second.
pub(super) struct CachedTime;

impl FormatTime for CachedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write_time(writer, SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
    }
}

fn write_time(writer: &mut impl fmt::Write, since_epoch: Duration) -> fmt::Result {
    LAST_SECOND.with_borrow_mut(|(second, text)| {
        if second.replace(since_epoch.as_secs()) != Some(since_epoch.as_secs()) {
            let time = Timestamp::from_second(since_epoch.as_secs().cast_signed()).unwrap_or(Timestamp::MAX);
            *text = time.strftime("%Y-%m-%dT%H:%M:%S.").to_string();
        }
        writer.write_str(text)
    })?;
    write!(writer, "{:06}Z", since_epoch.subsec_micros())
}

/// Escapes terminal control characters in whole lines, instead of character by character as they are formatted.
pub(super) struct Escaping<W>(pub(super) W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.write_all(&escape(line)).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Escapes the same characters as `tracing-subscriber` does in coloured output.
fn escape(line: &[u8]) -> Cow<'_, [u8]> {
    // Counting is vectorised, unlike a search that can stop early.
    if line.iter().filter(|byte| !matches!(byte, b' '..=b'~' | b'\n')).count() == 0 {
        return line.into();
    }
    let mut escaped = String::new();
    for character in String::from_utf8_lossy(line).chars() {
        // Writing to a string cannot fail.
        let _written = match character {
            '\x07' | '\x08' | '\x0c' | '\x1b' | '\x7f' => write!(escaped, "\\x{:02x}", u32::from(character)),
            '\u{80}'..='\u{9f}' => write!(escaped, "{}", character.escape_unicode()),
            _ => escaped.write_char(character),
        };
    }
    escaped.into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_utc_with_microseconds() {
        let times = [(951_868_799, 999_999_999), (951_868_799, 1_000), (951_868_800, 0), (0, 0)];
        let formatted = times.map(|(seconds, nanoseconds)| {
            let mut text = String::new();
            write_time(&mut text, Duration::new(seconds, nanoseconds)).unwrap();
            text
        });
        let expected = [
            "2000-02-29T23:59:59.999999Z",
            "2000-02-29T23:59:59.000001Z",
            "2000-03-01T00:00:00.000000Z",
            "1970-01-01T00:00:00.000000Z",
        ];
        assert_eq!(formatted, expected);
    }

    #[test]
    fn terminal_control_characters_are_escaped() {
        let mut output = Escaping(Vec::new());
        output.write_all("plain\n".as_bytes()).unwrap();
        output.write_all("\x1b[2J\x07\x08\x0c\x7f\u{9b}\té🍇\n".as_bytes()).unwrap();
        assert_eq!(String::from_utf8(output.0).unwrap(), "plain\n\\x1b[2J\\x07\\x08\\x0c\\x7f\\u{9b}\té🍇\n");
    }
}
