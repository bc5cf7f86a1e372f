//! Codec for the legacy protocol: one JSON object per line, formatted as in Python. Used by legacy peers, the legacy
//! bridge and `nc`. The protocol logic is in [`crate::gossip::legacy_peers`].
//!
//! ```text
//! {"type": "hello", "from": "127.0.0.1:29021", "ts": 1}
//! {"type": "state", "from": "127.0.0.1:29021", "files": {"a": 3, "f1": 2}, "peers": ["127.0.0.1:29022"], "ts": 3}
//! {"type": "event", "file_id": "f1", "version": 2, "ts": 0}
//! ```

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use serde_json::{Map, Value};

use crate::ids::{FileId, Version};

/// The first byte of a JSON-lines connection. It cannot start a binary frame, where it would imply a length of 2 GB.
pub const OPENING: u8 = b'{';
/// Maximum length of an incoming line, excluding the newline. Legacy peers do not split lines: a state with 20,000
/// files takes 900 KB.
const MAX_LINE_BYTES: usize = 1 << 20;
/// Maximum length of an outgoing line, including the newline. This is the limit of asyncio's `StreamReader`, which
/// legacy peers use.
pub const MAX_WRITTEN_BYTES: usize = 64 * 1024;
/// Maximum line length when a state message is split: half of what legacy peers accept.
const STATE_LINE_BYTES: usize = 32 * 1024;
/// Maximum length of an unknown message type quoted in an error.
const MAX_TYPE_BYTES: usize = 64;
/// Upper bound on the size of a state message with no files or peers.
const EMPTY_STATE_BYTES: usize = 160;
/// Upper bound on the size of a file entry, excluding its ID: punctuation plus the longest version number.
const FILE_BYTES: usize = 6 + 20;
/// Upper bound on the size of a peer entry: a scoped IPv6 address with port, plus punctuation.
const ADDR_BYTES: usize = 64 + 4;

/// An error encoding or decoding a line. The stream is unusable after a decoding error.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error("line exceeds the limit of {0} bytes")]
    TooLong(usize),
    #[error("not a JSON object")]
    Json(#[from] serde_json::Error),
}

/// A legacy protocol message with its timestamp.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Line {
    #[serde(flatten)]
    pub message: LineMessage,
    /// The sender's Lamport clock, or 0 if omitted.
    pub ts: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum LineMessage {
    /// Announces the sender to the receiver.
    Hello {
        /// The sender's listen address. If the sender gave a host name, the IP is unspecified and the connection's
        /// source IP applies.
        from: SocketAddr,
    },
    /// All or part of the sender's catalogue and peer list.
    State {
        /// The sender's listen address, as in `Hello`.
        #[serde(skip_serializing_if = "Option::is_none")]
        from: Option<SocketAddr>,
        files: BTreeMap<FileId, Version>,
        /// Addresses of the peers that the sender knows, both legacy and native.
        peers: Vec<SocketAddr>,
    },
    /// A file has changed.
    Event {
        #[serde(rename = "file_id")]
        file: FileId,
        version: Version,
    },
    /// A JSON object that is not a valid message. It is counted like any other line, and the reason is logged.
    #[serde(skip)]
    NotUnderstood { why: String },
}

/// Encodes a line as Python's `json.dumps` does, followed by a newline.
///
/// # Errors
/// Fails if the line exceeds [`MAX_WRITTEN_BYTES`].
pub fn encode(line: &Line) -> Result<Vec<u8>, LineError> {
    let mut bytes = Vec::new();
    line.serialize(&mut Serializer::with_formatter(&mut bytes, PythonFormatter))?;
    bytes.push(b'\n');
    if bytes.len() > MAX_WRITTEN_BYTES { Err(LineError::TooLong(MAX_WRITTEN_BYTES)) } else { Ok(bytes) }
}

/// Formats JSON like Python: a space after each comma and colon, and non-ASCII characters escaped.
struct PythonFormatter;

impl Formatter for PythonFormatter {
    fn begin_array_value<W: Write + ?Sized>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        if first { Ok(()) } else { writer.write_all(b", ") }
    }

    fn begin_object_key<W: Write + ?Sized>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        if first { Ok(()) } else { writer.write_all(b", ") }
    }

    fn begin_object_value<W: Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b": ")
    }

    fn write_string_fragment<W: Write + ?Sized>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        fragment.chars().try_for_each(|c| {
            if c.is_ascii() {
                return write!(writer, "{c}");
            }
            c.encode_utf16(&mut [0; 2]).iter().try_for_each(|unit| write!(writer, "\\u{unit:04x}"))
        })
    }
}

/// Decodes a line without its newline, as leniently as legacy peers do.
///
/// # Errors
/// Fails if the line is not a JSON object.
pub fn decode(line: &[u8]) -> Result<Line, LineError> {
    let fields: Map<String, Value> = serde_json::from_slice(line)?;
    Ok(match parse_message(&fields) {
        Ok(message) => Line { message, ts: fields.get("ts").and_then(parse_integer).unwrap_or(0) },
        Err(why) => Line { message: LineMessage::NotUnderstood { why }, ts: 0 },
    })
}

fn parse_message(fields: &Map<String, Value>) -> Result<LineMessage, String> {
    match text(fields, "type")? {
        "hello" => Ok(LineMessage::Hello { from: sender(fields)?.ok_or_else(|| invalid_field("from"))? }),
        "state" => Ok(LineMessage::State { from: sender(fields)?, files: files(fields)?, peers: peers(fields)? }),
        "event" => Ok(LineMessage::Event {
            file: text(fields, "file_id")?.parse().map_err(|_not_an_id| invalid_field("file_id"))?,
            version: fields.get("version").and_then(version).ok_or_else(|| invalid_field("version"))?,
        }),
        other => Err(format!(
            "unknown message type {:?}",
            other.get(..other.floor_char_boundary(MAX_TYPE_BYTES)).unwrap_or("")
        )),
    }
}

fn invalid_field(name: &'static str) -> String {
    format!("missing or invalid field {name:?}")
}

fn text<'a>(fields: &'a Map<String, Value>, name: &'static str) -> Result<&'a str, String> {
    fields.get(name).and_then(Value::as_str).ok_or_else(|| invalid_field(name))
}

/// Parses the optional `from` address. Legacy peers send their `--host` verbatim, so it may be a host name.
fn sender(fields: &Map<String, Value>) -> Result<Option<SocketAddr>, String> {
    if !fields.contains_key("from") {
        return Ok(None);
    }
    let from = text(fields, "from")?;
    let named = || {
        let (_, port) = from.rsplit_once(':')?;
        Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port.parse().ok()?))
    };
    from.parse().ok().or_else(named).map(Some).ok_or_else(|| invalid_field("from"))
}

/// Parses the `files` map, skipping entries with an invalid ID or version.
fn files(fields: &Map<String, Value>) -> Result<BTreeMap<FileId, Version>, String> {
    let Some(files) = fields.get("files") else { return Ok(BTreeMap::new()) };
    let files = files.as_object().ok_or_else(|| invalid_field("files"))?;
    Ok(files.iter().filter_map(|(file, number)| Some((file.parse().ok()?, version(number)?))).collect())
}

/// Parses the `peers` list. Host names are skipped because they need a lookup and may resolve differently here.
fn peers(fields: &Map<String, Value>) -> Result<Vec<SocketAddr>, String> {
    let Some(peers) = fields.get("peers") else { return Ok(Vec::new()) };
    let peers = peers.as_array().ok_or_else(|| invalid_field("peers"))?;
    Ok(peers.iter().filter_map(|addr| addr.as_str()?.parse().ok()).collect())
}

fn version(number: &Value) -> Option<Version> {
    parse_integer(number)?.try_into().ok()
}

/// Parses an integer as leniently as Python: `4`, `4.0` or `"4"`.
fn parse_integer(number: &Value) -> Option<u64> {
    match number {
        Value::Number(number) => {
            number.as_u64().or_else(|| number.to_string().strip_suffix(".0").and_then(|whole| whole.parse().ok()))
        }
        Value::String(text) => text.trim().parse().ok(),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Splits a catalogue and peer list into one or more state messages of at most [`STATE_LINE_BYTES`] each.
pub fn state(
    from: Option<SocketAddr>,
    files: impl IntoIterator<Item = (FileId, Version)>,
    peers: &[SocketAddr],
) -> Vec<LineMessage> {
    let mut split =
        StateSplitter { from, done: Vec::new(), files: BTreeMap::new(), peers: Vec::new(), bytes: EMPTY_STATE_BYTES };
    for (file, version) in files {
        split.reserve(escaped_len(file.as_str()) + FILE_BYTES);
        split.files.insert(file, version);
    }
    for addr in peers {
        split.reserve(ADDR_BYTES);
        split.peers.push(*addr);
    }
    split.end_line();
    split.done
}

struct StateSplitter {
    from: Option<SocketAddr>,
    done: Vec<LineMessage>,
    files: BTreeMap<FileId, Version>,
    peers: Vec<SocketAddr>,
    /// Upper bound on the encoded size of the current line.
    bytes: usize,
}

impl StateSplitter {
    fn reserve(&mut self, bytes: usize) {
        if self.bytes + bytes > STATE_LINE_BYTES {
            self.end_line();
            self.bytes = EMPTY_STATE_BYTES;
        }
        self.bytes += bytes;
    }

    fn end_line(&mut self) {
        let (files, peers) = (std::mem::take(&mut self.files), std::mem::take(&mut self.peers));
        self.done.push(LineMessage::State { from: self.from, files, peers });
    }
}

/// Returns the length of `text` after JSON escaping, excluding quotes.
fn escaped_len(text: &str) -> usize {
    let bytes = |c: char| match c {
        '"' | '\\' => 2,
        ' '..='~' => 1,
        _ => 6 * c.len_utf16(),
    };
    text.chars().map(bytes).sum()
}

/// Splits a byte stream into lines. Buffers at most one line plus the most recently pushed bytes.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: Vec<u8>,
    consumed: usize,
    /// Offset at which to resume searching for a newline, so that no byte is scanned twice.
    searched: usize,
}

impl Decoder {
    /// Appends bytes read from the socket.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.consumed);
        self.searched -= self.consumed;
        self.consumed = 0;
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next line, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Fails if the line is too long or not a JSON object. The stream is then unusable.
    pub fn next_line(&mut self) -> Result<Option<Line>, LineError> {
        while let Some(end) = self.find_end()? {
            let line = self.buffer.get(self.consumed..end).unwrap_or_default();
            self.consumed = end + 1;
            self.searched = self.consumed;
            if !is_blank(line) {
                return decode(line).map(Some);
            }
        }
        Ok(None)
    }

    /// Decodes any unterminated final line at the end of the stream.
    ///
    /// # Errors
    /// Fails if the line is not a JSON object.
    pub fn last_line(&mut self) -> Result<Option<Line>, LineError> {
        let line = self.buffer.get(self.consumed..).unwrap_or_default();
        let line = if is_blank(line) { Ok(None) } else { decode(line).map(Some) };
        (self.consumed, self.searched) = (self.buffer.len(), self.buffer.len());
        line
    }

    /// Returns the offset of the next newline.
    fn find_end(&mut self) -> Result<Option<usize>, LineError> {
        let unsearched = self.buffer.get(self.searched..).unwrap_or_default();
        let end = unsearched.iter().position(|byte| *byte == b'\n').map(|offset| self.searched + offset);
        self.searched = end.unwrap_or(self.buffer.len());
        if self.searched - self.consumed > MAX_LINE_BYTES { Err(LineError::TooLong(MAX_LINE_BYTES)) } else { Ok(end) }
    }
}

fn is_blank(line: &[u8]) -> bool {
    line.iter().all(u8::is_ascii_whitespace)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file() -> impl Strategy<Value = FileId> {
        "[a-z\"\\\\é\u{1f347}]{1,20}|[\u{e9}]{64}|[a-f0-9-]{36}".prop_map(|text| text.parse().unwrap())
    }

    fn addr() -> impl Strategy<Value = SocketAddr> {
        (any::<IpAddr>(), any::<u16>()).prop_map(SocketAddr::from)
    }

    fn known() -> impl Strategy<Value = (BTreeMap<FileId, Version>, Vec<SocketAddr>)> {
        let files = proptest::collection::btree_map(file(), (1..=Version::MAX.0).prop_map(Version), 0..400);
        (files, proptest::collection::vec(addr(), 0..64))
    }

    fn message() -> impl Strategy<Value = LineMessage> {
        let state = |(from, (files, peers))| LineMessage::State { from, files, peers };
        prop_oneof![
            addr().prop_map(|from| LineMessage::Hello { from }),
            (file(), 1..=Version::MAX.0)
                .prop_map(|(file, number)| LineMessage::Event { file, version: Version(number) }),
            (proptest::option::of(addr()), known()).prop_map(state).prop_filter("must fit in one line", |state| {
                encode(&Line { message: state.clone(), ts: u64::MAX }).is_ok()
            }),
        ]
    }

    fn decoded(bytes: &[u8], cut: usize) -> Result<Vec<Line>, LineError> {
        let (mut decoder, mut lines) = (Decoder::default(), Vec::new());
        for chunk in bytes.chunks(cut) {
            decoder.push(chunk);
            while let Some(line) = decoder.next_line()? {
                lines.push(line);
            }
        }
        Ok(lines)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn decoder_never_panics_on_bytes(chunks in proptest::collection::vec(any::<Vec<u8>>(), 0..8)) {
            let mut decoder = Decoder::default();
            for chunk in chunks {
                decoder.push(&chunk);
                while let Ok(Some(_)) = decoder.next_line() {}
            }
        }

        #[test]
        fn decoder_never_panics_on_json(kind in "hello|state|event|other", value in "[0-9]{1,30}|null|\"[a-z:0-9]{0,9}\"|\\[1\\]|\\{\"a\":-1\\}") {
            let line = format!(r#"{{"type":"{kind}","from":"a:1","files":{value},"peers":{value},"file_id":{value},"ts":{value}}}"#);
            let _either_way = decode(line.as_bytes());
        }

        #[test]
        fn lines_decode_across_read_boundaries(message in proptest::collection::vec(message(), 1..4), ts: u64, cut in 1_usize..5000) {
            let lines: Vec<Line> = message.into_iter().map(|message| Line { message, ts }).collect();
            let bytes: Vec<u8> = lines.iter().flat_map(|line| encode(line).unwrap()).collect();
            prop_assert!(bytes.is_ascii());
            prop_assert_eq!(decoded(&bytes, cut).unwrap(), lines);
        }

        #[test]
        fn split_state_is_complete_and_within_limit(from in proptest::option::of(addr()), known in known()) {
            let (files, peers) = known;
            let mut told = (BTreeMap::new(), Vec::new());
            for message in state(from, files.clone(), &peers) {
                let line = encode(&Line { message: message.clone(), ts: u64::MAX }).unwrap();
                prop_assert!(line.len() <= STATE_LINE_BYTES);
                let LineMessage::State { files, peers, .. } = message else { panic!("{message:?}") };
                told.0.extend(files);
                told.1.extend(peers);
            }
            prop_assert_eq!(told, (files, peers));
        }
    }

    #[test]
    fn unterminated_line_is_rejected_at_limit() {
        let mut bytes = vec![b' '; MAX_LINE_BYTES];
        assert_eq!(decoded(&bytes, 16 * 1024).unwrap(), []);
        bytes.push(b' ');
        assert!(matches!(decoded(&bytes, 16 * 1024), Err(LineError::TooLong(MAX_LINE_BYTES))));
    }

    #[test]
    fn invalid_field_is_reported_without_failing() {
        for (line, field) in [
            (r#"{"from": "127.0.0.1:1"}"#, "type"),
            (r#"{"type": "hello", "from": "me"}"#, "from"),
            (r#"{"type": "state", "from": "127.0.0.1:1", "files": [], "peers": []}"#, "files"),
            (r#"{"type": "state", "files": {}, "peers": 7}"#, "peers"),
            (r#"{"type": "event", "version": 1}"#, "file_id"),
            (r#"{"type": "event", "file_id": "a", "version": "one"}"#, "version"),
            (r#"{"type": "event", "file_id": "a", "version": 2.5}"#, "version"),
            (r#"{"type": "event", "file_id": "a", "version": 0}"#, "version"),
        ] {
            let why = format!("missing or invalid field {field:?}");
            assert_eq!(
                decode(line.as_bytes()).unwrap(),
                Line { message: LineMessage::NotUnderstood { why }, ts: 0 },
                "{line}"
            );
        }
        assert!(matches!(decode(b"[1, 2]"), Err(LineError::Json(_))));
    }

    #[test]
    fn decoding_is_as_lenient_as_legacy_peers() {
        let event = |number| LineMessage::Event { file: "a".parse().unwrap(), version: Version(number) };
        for (line, message, ts) in [
            (r#"{"type": "event", "file_id": "a", "version": "4"}"#, event(4), 0),
            (r#"  {"type": "event", "file_id": "a", "version": 2.0, "ts": "7"}"#, event(2), 7),
            (r#"{"type": "event", "file_id": "a", "version": 1, "ts": -1}"#, event(1), 0),
            (r#"{"type": "state"}"#, LineMessage::State { from: None, files: BTreeMap::new(), peers: Vec::new() }, 0),
        ] {
            assert_eq!(decode(line.as_bytes()).unwrap(), Line { message, ts }, "{line}");
        }
        let mut decoder = Decoder::default();
        decoder.push(b"\n  \r\n{\"type\": \"event\", \"file_id\": \"a\", \"version\": 3}");
        assert_eq!(decoder.next_line().unwrap(), None);
        assert_eq!(decoder.last_line().unwrap(), Some(Line { message: event(3), ts: 0 }));
        assert_eq!(decoder.last_line().unwrap(), None);
    }

    #[test]
    fn invalid_entries_are_skipped() {
        let line = br#"{"type": "state", "from": "localhost:9001", "files": {"": 1, "a": 0, "b": "two", "c": 3},
            "peers": ["localhost:9002", 7, "127.0.0.1:9003"], "extra": null}"#;
        let from = "0.0.0.0:9001".parse().unwrap();
        let files = [("c".parse().unwrap(), Version(3))].into();
        let message = LineMessage::State { from: Some(from), files, peers: vec!["127.0.0.1:9003".parse().unwrap()] };
        assert_eq!(decode(line).unwrap(), Line { message, ts: 0 });
    }

    #[test]
    fn unknown_type_does_not_break_the_stream() {
        let bytes = b"{\"type\": \"bye\", \"why\": [1]}\n{\"type\": \"hello\", \"from\": \"127.0.0.1:1\", \"ts\": 4}\n";
        let lines = decoded(bytes, 7).unwrap();
        let message = LineMessage::NotUnderstood { why: "unknown message type \"bye\"".to_owned() };
        assert_eq!(lines[0], Line { message, ts: 0 });
        assert!(matches!(&lines[1..], [Line { message: LineMessage::Hello { .. }, ts: 4 }]));
    }
}
