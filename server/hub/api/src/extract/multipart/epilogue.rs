//! Detects data after the closing multipart boundary.
//!
//! The parser ignores this epilogue (RFC 2046, section 5.1.1), so a second file placed there would be lost silently.

use memchr::memmem;

/// The line break before every multipart boundary except the first.
const LINE_BREAK: &[u8] = b"\r\n";

#[derive(Debug)]
pub(super) struct Epilogue {
    /// The closing boundary, including the preceding line break.
    end: Vec<u8>,
    /// The last `end.len() - 1` bytes seen, for matching a boundary that spans chunks.
    tail: Vec<u8>,
    found_end: bool,
    has_trailing_data: bool,
}

impl Epilogue {
    pub(super) fn new(boundary: &str) -> Self {
        let end = [LINE_BREAK, b"--", boundary.as_bytes(), b"--"].concat();
        // A body may start with the closing boundary.
        Self { end, tail: LINE_BREAK.to_owned(), found_end: false, has_trailing_data: false }
    }

    pub(super) fn feed(&mut self, piece: &[u8]) {
        let more = if self.found_end { Some(piece) } else { self.after_end(piece) };
        if let Some(more) = more {
            self.found_end = true;
            self.has_trailing_data |= !more.trim_ascii().is_empty();
        }
    }

    /// Returns whether anything but whitespace followed the closing boundary.
    pub(super) fn has_trailing_data(&self) -> bool {
        self.has_trailing_data
    }

    /// Returns the bytes after the closing boundary, if the boundary ends in this chunk.
    fn after_end<'a>(&mut self, piece: &'a [u8]) -> Option<&'a [u8]> {
        let kept = self.end.len() - 1;
        let (head, _) = piece.split_at(kept.min(piece.len()));
        let seam = [self.tail.as_slice(), head].concat();
        if let Some(at) = memmem::find(&seam, &self.end) {
            return piece.get(at + self.end.len() - self.tail.len()..);
        }
        if let Some(at) = memmem::find(piece, &self.end) {
            return piece.get(at + self.end.len()..);
        }
        let last = if piece.len() >= kept { piece } else { &seam };
        last.get(last.len().saturating_sub(kept)..).unwrap_or_default().clone_into(&mut self.tail);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_data_is_detected_at_any_chunk_size() {
        for (body, expected) in [
            ("--b\r\n\r\nx\r\n--b--", false),
            ("--b\r\n\r\nx\r\n--b--\r\n", false),
            ("--b\r\n\r\nx\r\n--b-- \t\r\n\r\n", false),
            ("--b\r\n\r\nx\r\n--b--\r\nmore", true),
            ("--b\r\n\r\nx\r\n--b--\r\n--b\r\n\r\ny\r\n--b--\r\n", true),
            ("--b\r\n\r\nx --b-- y\r\n--b--\r\n", false),
            ("--b--more", true),
        ] {
            for length in 1..=body.len() {
                let mut epilogue = Epilogue::new("b");
                for piece in body.as_bytes().chunks(length) {
                    epilogue.feed(piece);
                }
                assert_eq!(epilogue.has_trailing_data(), expected, "{body:?} in pieces of {length}");
            }
        }
    }
}
