//! Encodes and decodes [`PeerMessage`] frames.
//!
//! A frame is a 32-bit big-endian length, a kind byte (see [`kinds`]) and the postcard-encoded fields. The length
//! covers the kind and the fields. Newer minor versions may add kinds, which decode as [`PeerMessage::Unknown`] or as a
//! broadcast with an unknown payload.

use crate::ids::ClusterName;
use crate::wire::binary::{self, BinaryError};
use crate::wire::peer::{MAJOR, MINOR, PeerMessage};

pub(crate) mod kinds;

/// Maximum frame size, excluding the length prefix.
pub const MAX_FRAME_BYTES: usize = 1 << 20;
pub const MAX_CLUSTER_BYTES: usize = ClusterName::MAX_BYTES;
/// Maximum length of a software version string.
pub const MAX_VERSION_BYTES: usize = 64;
/// Initial capacity of the encoding buffer, enough for most frames.
const TYPICAL_FRAME_BYTES: usize = 256;
/// Buffer capacity that an idle decoder retains. Small because most links are idle.
const IDLE_BUFFER_BYTES: usize = 512;
const LENGTH_BYTES: usize = 4;
const HELLO_KIND: u8 = 0;
/// The oldest minor version with the current message layout, that of release 0.1.0.
const OLDEST_MINOR: u16 = 3;

/// An error encoding or decoding a gossip frame. The stream is unusable after a decoding error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("frame of {0} bytes exceeds the limit of {MAX_FRAME_BYTES}")]
    TooLarge(usize),
    /// The data belongs to another protocol, such as HTTP.
    #[error("{0}")]
    Foreign(&'static str),
    #[error("empty frame")]
    Empty,
    #[error("malformed message of kind {kind}")]
    Malformed {
        kind: u8,
        #[source]
        source: BinaryError,
    },
    #[error("{what} has length {len}, exceeding the limit of {max}")]
    Limit { what: &'static str, len: usize, max: usize },
    /// Both ends log this message, so it does not say which end is which.
    #[error(
        "peer protocol version {major}.{minor} is incompatible with {MAJOR}.{MINOR}; upgrade the older process (see \
         docs/operate/upgrades.md)"
    )]
    Version { major: u16, minor: u16 },
}

/// Encodes `message` as one frame.
///
/// # Errors
/// Fails if a field exceeds its limit.
pub fn encode(message: &PeerMessage) -> Result<Vec<u8>, FrameError> {
    message.check()?;
    let mut frame = Vec::with_capacity(TYPICAL_FRAME_BYTES);
    frame.extend_from_slice(&[0; LENGTH_BYTES]);
    let kind = message.kind().number;
    frame.push(kind);
    message.write(&mut frame).map_err(|source| FrameError::Malformed { kind, source })?;
    let len = frame.len() - LENGTH_BYTES;
    if len > MAX_FRAME_BYTES {
        return Err(FrameError::TooLarge(len));
    }
    let header = u32::try_from(len).map_err(|_too_large| FrameError::TooLarge(len))?.to_be_bytes();
    for (byte, value) in frame.iter_mut().zip(header) {
        *byte = value;
    }
    Ok(frame)
}

/// Decodes a frame whose length prefix has been removed.
///
/// # Errors
/// Fails if the payload is malformed or a field exceeds its limit.
pub fn decode(payload: &[u8]) -> Result<PeerMessage, FrameError> {
    let (&kind, fields) = payload.split_first().ok_or(FrameError::Empty)?;
    let message = PeerMessage::read(kind, fields).map_err(|error| version_mismatch(kind, fields).unwrap_or(error))?;
    message.check()?;
    Ok(message)
}

/// Explains an undecodable hello by its version numbers, which come first in every version of the protocol.
fn version_mismatch(kind: u8, fields: &[u8]) -> Option<FrameError> {
    let (major, minor, _cluster): (u16, u16, &str) = binary::decode(fields).ok()?;
    (kind == HELLO_KIND && (major != MAJOR || minor < OLDEST_MINOR)).then_some(FrameError::Version { major, minor })
}

/// Splits a byte stream into frames. Buffers at most one frame plus the most recently pushed bytes.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: Vec<u8>,
    consumed: usize,
}

impl Decoder {
    /// Appends bytes read from the socket.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next message, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Fails if the frame is invalid. The stream is then unusable.
    pub fn next_message(&mut self) -> Result<Option<PeerMessage>, FrameError> {
        let pending = self.buffer.get(self.consumed..).unwrap_or_default();
        if pending.is_empty() {
            self.buffer.clear();
            self.buffer.shrink_to(IDLE_BUFFER_BYTES);
            self.consumed = 0;
            return Ok(None);
        }
        let Some((header, rest)) = pending.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let len = usize::try_from(u32::from_be_bytes(*header)).unwrap_or(usize::MAX);
        if len > MAX_FRAME_BYTES {
            return Err(detect_other_protocol(*header).map_or(FrameError::TooLarge(len), FrameError::Foreign));
        }
        let Some(payload) = rest.get(..len) else {
            return Ok(None);
        };
        let message = decode(payload)?;
        self.consumed += LENGTH_BYTES + len;
        Ok(Some(message))
    }
}

/// Returns an error message if the bytes are the start of another well-known protocol.
fn detect_other_protocol(bytes: [u8; LENGTH_BYTES]) -> Option<&'static str> {
    match &bytes {
        b"HTTP" | b"GET " | b"HEAD" | b"POST" | b"PUT " | b"PATC" | b"DELE" | b"OPTI" | b"CONN" | b"TRAC" | b"PRI " => {
            Some("received HTTP on a peer connection; check that the API and peer addresses are not swapped")
        }
        [0x16, 3, ..] => Some("received an unexpected TLS handshake on a peer connection"),
        b"AMQP" => Some("received AMQP on a peer connection; check that the broker and peer addresses are not swapped"),
        b"SSH-" => Some("received SSH on a peer connection"),
        [b'{', ..] => Some("received the legacy JSON-lines protocol instead of a binary frame"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::ids::PeerId;
    use crate::wire::broadcast::{MessageId, Source};
    use crate::wire::peer::{DURABLE, Feature, Hello, MAX_ADDRS, MAX_FEATURES, MAX_PAYLOAD_BYTES, Purpose};

    fn hello(features: Vec<(String, u16)>) -> Hello {
        Hello {
            major: 2,
            minor: 9,
            cluster: "grapevine".to_owned(),
            peer: PeerId([1; 32]),
            listen: None,
            purpose: Purpose::Join,
            presence: None,
            features: features.into_iter().map(|(name, version)| Feature { name, version }).collect(),
        }
    }

    proptest! {
        #[test]
        fn decoder_never_panics(chunks in vec(any::<Vec<u8>>(), 0..8)) {
            let mut decoder = Decoder::default();
            for chunk in chunks {
                decoder.push(&chunk);
                while let Ok(Some(_)) = decoder.next_message() {}
            }
        }

        #[test]
        fn frames_decode_across_read_boundaries(cut in 1_usize..40, nonces in vec(any::<u64>(), 1..20)) {
            let messages: Vec<_> = nonces.into_iter().map(|nonce| PeerMessage::Accepted { request: nonce }).collect();
            let bytes: Vec<u8> = messages.iter().flat_map(|message| encode(message).unwrap()).collect();
            let mut decoder = Decoder::default();
            let mut decoded = Vec::new();
            for chunk in bytes.chunks(cut) {
                decoder.push(chunk);
                while let Some(message) = decoder.next_message().unwrap() {
                    decoded.push(message);
                }
            }
            prop_assert_eq!(decoded, messages);
        }

        #[test]
        fn decoded_messages_round_trip(kind in any::<u8>(), fields in vec(any::<u8>(), 0..80)) {
            if let Ok(message) = decode(&[vec![kind], fields].concat()) {
                let again = encode(&message).unwrap();
                prop_assert_eq!(decode(&again[LENGTH_BYTES..]), Ok(message));
            }
        }

        #[test]
        fn unknown_broadcast_round_trips(
            kind in 200..=u8::MAX,
            (source, seq, hops) in any::<(u64, u64, u16)>(),
            body in vec(any::<u8>(), 0..=MAX_PAYLOAD_BYTES),
            behind in vec(any::<u8>(), 0..9),
        ) {
            let id = MessageId { source: Source(source), seq };
            let said = [vec![kind], binary::encode(&(id, hops, body)).unwrap()].concat();
            let message = decode(&[said.clone(), behind].concat()).unwrap();
            prop_assert_eq!(&encode(&message).unwrap()[LENGTH_BYTES..], said);
        }

        #[test]
        fn hello_accepts_unknown_features(
            features in vec(("[a-z]{0,32}", any::<u16>()), 0..=MAX_FEATURES),
            behind in vec(any::<u8>(), 0..9),
        ) {
            let said = PeerMessage::Hello(hello(features));
            let frame = [encode(&said).unwrap(), behind].concat();
            prop_assert_eq!(decode(&frame[LENGTH_BYTES..]), Ok(said));
        }
    }

    #[test]
    fn unknown_kind_does_not_break_the_stream() {
        let mut decoder = Decoder::default();
        decoder.push(&[0, 0, 0, 3, 100, 1, 2]);
        decoder.push(&encode(&PeerMessage::Accepted { request: 7 }).unwrap());
        assert_eq!(decoder.next_message(), Ok(Some(PeerMessage::Unknown { kind: 100 })));
        assert_eq!(decoder.next_message(), Ok(Some(PeerMessage::Accepted { request: 7 })));
    }

    #[test]
    fn oversized_frame_is_rejected_early() {
        let mut decoder = Decoder::default();
        decoder.push(&[0xff; 4]);
        assert_eq!(decoder.next_message(), Err(FrameError::TooLarge(0xffff_ffff)));
    }

    #[test]
    fn other_protocols_are_named_in_errors() {
        for (bytes, what) in [
            (
                &b"HTTP/1.1 400 Bad Request"[..],
                "received HTTP on a peer connection; check that the API and peer addresses are not swapped",
            ),
            (
                b"GET / HTTP/1.1",
                "received HTTP on a peer connection; check that the API and peer addresses are not swapped",
            ),
            (&[0x16, 3, 1, 2, 0], "received an unexpected TLS handshake on a peer connection"),
            (b"{\"type\": \"hello\"", "received the legacy JSON-lines protocol instead of a binary frame"),
            (&[0x50, 1, 2, 3], "frame of 1342243331 bytes exceeds the limit of 1048576"),
        ] {
            let mut decoder = Decoder::default();
            decoder.push(bytes);
            assert_eq!(decoder.next_message().unwrap_err().to_string(), what);
        }
    }

    #[test]
    fn hello_reports_feature_versions() {
        let hello = hello(vec![("content".to_owned(), 3)]);
        assert_eq!((hello.offers("content"), hello.offers(DURABLE)), (Some(3), None));
    }

    #[test]
    fn oversized_list_is_rejected() {
        let addr = "127.0.0.1:1".parse().unwrap();
        let message = PeerMessage::Shuffle { walk: 1, ttl: 1, addrs: vec![addr; MAX_ADDRS + 1] };
        assert!(matches!(encode(&message), Err(FrameError::Limit { .. })));
    }
}
