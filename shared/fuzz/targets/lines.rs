//! Fuzzes the legacy JSON-lines decoder. Every decoded line must round-trip, and the result must not depend on the read
//! size, which the first input byte sets.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shared::wire::json_lines::{Decoder, Line, LineError, LineMessage, MAX_WRITTEN_BYTES, decode, encode};

fuzz_target!(|data: &[u8]| {
    let Some((cut, bytes)) = data.split_first() else { return };
    let (lines, failure) = read(bytes, usize::from(*cut) + 1);
    assert_eq!(read(bytes, bytes.len().max(1)), (lines.clone(), failure));
    for line in lines {
        check(line);
    }
});

/// Returns the decoded lines and the error, if any, that stopped decoding.
fn read(bytes: &[u8], cut: usize) -> (Vec<Line>, Option<String>) {
    let (mut decoder, mut lines) = (Decoder::default(), Vec::new());
    for piece in bytes.chunks(cut) {
        decoder.push(piece);
        loop {
            match decoder.next_line() {
                Ok(Some(line)) => lines.push(line),
                Ok(None) => break,
                Err(error) => return (lines, Some(error.to_string())),
            }
        }
    }
    match decoder.last_line() {
        Ok(last) => (lines.into_iter().chain(last).collect(), None),
        Err(error) => (lines, Some(error.to_string())),
    }
}

fn check(line: Line) {
    match encode(&line) {
        Ok(written) => {
            assert!(written.is_ascii() && written.len() <= MAX_WRITTEN_BYTES);
            let text = written.strip_suffix(b"\n").expect("encoded line has no trailing newline");
            assert_eq!(decode(text).expect("failed to decode an encoded line"), line);
        }
        // Unrecognised messages cannot be encoded.
        Err(LineError::Json(_)) if matches!(line.message, LineMessage::NotUnderstood { .. }) => {}
        // The decoder accepts longer lines than the encoder writes.
        Err(LineError::TooLong(_)) => {}
        Err(error) => panic!("{line:?}: {error}"),
    }
}
