//! Decodes binary frames or legacy JSON lines, depending on a connection's first byte.

use shared::gossip::io::{Input, LinkId};
use shared::wire::frame::{self, FrameError};
use shared::wire::json_lines::{self, Line, LineError};
use shared::wire::peer::PeerMessage;

/// The decoder for a connection's wire format.
#[derive(Debug)]
pub enum Codec {
    /// No data has arrived yet.
    Unknown {
        /// Whether legacy JSON-lines peers are accepted.
        original: bool,
    },
    /// Binary [`frame`]s.
    Frames(frame::Decoder),
    /// Legacy JSON [`json_lines`].
    Lines(json_lines::Decoder),
    /// An unrecognised protocol. The frame decoder supplies the error message.
    Neither(frame::Decoder),
}

#[derive(Debug)]
pub enum Decoded {
    Messages(Vec<PeerMessage>),
    Lines(Vec<Line>),
}

impl Decoded {
    pub fn count(&self) -> usize {
        match self {
            Self::Messages(messages) => messages.len(),
            Self::Lines(lines) => lines.len(),
        }
    }

    /// Converts the batch into an input for the gossip state machine.
    pub fn on(self, link: LinkId) -> Input {
        match self {
            Self::Messages(messages) => Input::Messages { link, messages },
            Self::Lines(lines) => Input::Lines { link, lines },
        }
    }
}

impl Codec {
    /// Buffers bytes received from the connection.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        match self {
            Self::Unknown { original } => {
                let Some(first) = bytes.first() else { return };
                *self = match *first {
                    // The high byte of any valid frame length.
                    0 => Self::Frames(frame::Decoder::default()),
                    first if *original && (first == json_lines::OPENING || first.is_ascii_whitespace()) => {
                        Self::Lines(json_lines::Decoder::default())
                    }
                    _ => Self::Neither(frame::Decoder::default()),
                };
                self.push(bytes);
            }
            Self::Frames(decoder) | Self::Neither(decoder) => decoder.push(bytes),
            Self::Lines(decoder) => decoder.push(bytes),
        }
    }

    /// Returns all complete messages, and the error if decoding stopped at invalid data.
    pub fn take(&mut self) -> (Decoded, Option<String>) {
        match self {
            Self::Unknown { .. } => (Decoded::Messages(Vec::new()), None),
            Self::Frames(decoder) | Self::Neither(decoder) => {
                let (messages, failure) = decode_all(|| decoder.next_message());
                (Decoded::Messages(messages), failure.as_ref().map(bad_frame))
            }
            Self::Lines(decoder) => {
                let (lines, failure) = decode_all(|| decoder.next_line());
                (Decoded::Lines(lines), failure.as_ref().map(bad_line))
            }
        }
    }

    /// Like [`Self::take`], but stops after `limit` broadcasts. Call it again if it returns at least `limit` messages.
    pub fn take_broadcasts(&mut self, limit: usize) -> (Decoded, Option<String>) {
        let Self::Frames(decoder) = self else { return self.take() };
        let mut left = limit;
        let (messages, failure) = decode_all(|| {
            let message = if left > 0 { decoder.next_message()? } else { None };
            left -= usize::from(matches!(message, Some(PeerMessage::Broadcast { .. })));
            Ok(message)
        });
        (Decoded::Messages(messages), failure.as_ref().map(bad_frame))
    }

    /// Like [`Self::take`] at end of stream: also decodes an unterminated last line.
    pub fn end(&mut self) -> (Decoded, Option<String>) {
        match (self.take(), self) {
            ((Decoded::Lines(mut lines), None), Self::Lines(decoder)) => match decoder.last_line() {
                Ok(last) => {
                    lines.extend(last);
                    (Decoded::Lines(lines), None)
                }
                Err(error) => (Decoded::Lines(lines), Some(bad_line(&error))),
            },
            (taken, _) => taken,
        }
    }
}

fn bad_frame(error: &FrameError) -> String {
    format!("bad frame: {error}")
}

fn bad_line(error: &LineError) -> String {
    let cause = std::error::Error::source(error).map(|cause| format!(": {cause}"));
    format!("bad line: {error}{}", cause.unwrap_or_default())
}

fn decode_all<T, E>(mut next: impl FnMut() -> Result<Option<T>, E>) -> (Vec<T>, Option<E>) {
    let mut decoded = Vec::new();
    loop {
        match next() {
            Ok(Some(one)) => decoded.push(one),
            Ok(None) => return (decoded, None),
            Err(error) => return (decoded, Some(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use shared::wire::broadcast::{MessageId, Source};
    use shared::wire::peer::Payload;

    use super::*;

    #[test]
    fn only_broadcasts_count_towards_the_limit() {
        let broadcast = |seq| PeerMessage::Broadcast {
            id: MessageId { source: Source(1), seq },
            hops: 0,
            payload: Payload::Beacon,
        };
        let sent = [broadcast(1), PeerMessage::Prune, PeerMessage::Prune, broadcast(2), broadcast(3)];
        let mut codec = Codec::Unknown { original: false };
        for message in &sent {
            codec.push(&frame::encode(message).unwrap());
        }
        codec.push(&[0xff; 4]);
        let (Decoded::Messages(first), None) = codec.take_broadcasts(2) else { panic!("the first part is valid") };
        let (Decoded::Messages(rest), Some(_)) = codec.take_broadcasts(2) else { panic!("the rest ends in an error") };
        assert_eq!((&first[..], &rest[..]), sent.split_at(4));
    }
}
