//! Encodes and decodes [`ContentMessage`] frames.
//!
//! After [`super::FIRST_BYTE`], both sides send frames as on a gossip link: a 32-bit big-endian length, a kind byte and
//! the postcard-encoded fields. For kinds from [`FIRST_BULK`] up, the first field is the length of raw data that
//! follows the frame. That data bypasses the codec so that it can be streamed from and to files. Unknown kinds are
//! skipped along with their data.

use crate::ids::ClusterName;
use crate::wire::binary::{self, BinaryError};
use crate::wire::content::{
    Blob, ContentMessage, Held, MAX_ASKED_PAGES, MAX_BASE_BYTES, MAX_NEAR, MAX_REASON_BYTES, MAX_RUNS, Near, Run,
};
use crate::wire::manifest::{MAX_CHUNK_BYTES, MAX_CHUNKS, MAX_LEVEL_BYTES, MAX_PAGES};

/// Maximum frame size, excluding the length prefix and trailing data. Fits one manifest page plus a header.
pub const MAX_FRAME_BYTES: usize = MAX_LEVEL_BYTES + 64;
/// The lowest message kind whose frame is followed by raw data.
const FIRST_BULK: u8 = 128;
/// Maximum length of the raw data after a frame.
pub const MAX_BULK_BYTES: u32 = MAX_CHUNK_BYTES;
const LENGTH_BYTES: usize = 4;

/// An error encoding or decoding a blob transfer frame. The stream is unusable after a decoding error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ContentError {
    #[error("frame of {0} bytes exceeds the limit of {MAX_FRAME_BYTES}")]
    TooLarge(usize),
    #[error("empty frame")]
    Empty,
    #[error("malformed transfer message of kind {kind}")]
    Malformed {
        kind: u8,
        #[source]
        source: BinaryError,
    },
    #[error("{what} has length {len}, exceeding the limit of {max}")]
    Limit { what: &'static str, len: u64, max: u64 },
    #[error("chunk ranges overlap, are out of order or lie outside the request")]
    Order,
    #[error("empty range of {0}")]
    NoRun(&'static str),
}

/// Encodes a message as one frame, without any trailing raw data.
///
/// # Errors
/// Fails if a field exceeds its limit.
pub fn encode(message: &ContentMessage) -> Result<Vec<u8>, ContentError> {
    message.check()?;
    let (kind, _) = message.kind();
    let mut frame = vec![0, 0, 0, 0, kind];
    message.write(&mut frame).map_err(|source| ContentError::Malformed { kind, source })?;
    let len = frame.len() - LENGTH_BYTES;
    if len > MAX_FRAME_BYTES {
        return Err(ContentError::TooLarge(len));
    }
    let length = u32::try_from(len).map_err(|_too_large| ContentError::TooLarge(len))?.to_be_bytes();
    frame.iter_mut().zip(length).for_each(|(to, from)| *to = from);
    Ok(frame)
}

/// Decodes the first frame in `bytes` and returns the message and the frame's length, or `None` if the frame is
/// incomplete. [`ContentMessage::follow_bytes`] bytes of raw data follow the frame.
///
/// # Errors
/// Fails if the frame is invalid. The stream is then unusable.
pub fn read(bytes: &[u8]) -> Result<Option<(ContentMessage, usize)>, ContentError> {
    let Some((length, rest)) = bytes.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let len = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if len > MAX_FRAME_BYTES {
        return Err(ContentError::TooLarge(len));
    }
    let Some(payload) = rest.get(..len) else { return Ok(None) };
    let (&kind, fields) = payload.split_first().ok_or(ContentError::Empty)?;
    let message = ContentMessage::decode(kind, fields).map_err(|source| ContentError::Malformed { kind, source })?;
    message.check()?;
    Ok(Some((message, LENGTH_BYTES + len)))
}

/// Generates the codec and validation from rows of the form `number "name" Variant {fields} = encoded fields, limit
/// check;`.
macro_rules! kinds {
    ($($number:literal $name:literal $variant:ident $fields:tt = $written:tt, $limits:expr;)*) => {
        #[expect(unused_variables, reason = "every generated match arm binds all fields but uses only some")]
        impl ContentMessage {
            /// Returns the message's kind byte and its name for metrics.
            pub fn kind(&self) -> (u8, &'static str) {
                match self {
                    $(Self::$variant $fields => ($number, $name),)*
                    Self::Unknown { kind, .. } => (*kind, "unknown"),
                }
            }

            fn check(&self) -> Result<(), ContentError> {
                match self {
                    $(Self::$variant $fields => $limits,)*
                    Self::Unknown { len_bytes, .. } => limit("payload", *len_bytes, MAX_BULK_BYTES),
                }
            }

            fn write(&self, frame: &mut Vec<u8>) -> Result<(), BinaryError> {
                match self {
                    $(Self::$variant $fields => binary::append(frame, &$written),)*
                    Self::Unknown { kind: FIRST_BULK.., len_bytes } => binary::append(frame, len_bytes),
                    Self::Unknown { .. } => Ok(()),
                }
            }

            fn decode(kind: u8, fields: &[u8]) -> Result<Self, BinaryError> {
                Ok(match kind {
                    $($number => {
                        let $written = binary::decode(fields)?;
                        Self::$variant $fields
                    })*
                    FIRST_BULK.. => Self::Unknown { kind, len_bytes: binary::decode(fields)? },
                    kind => Self::Unknown { kind, len_bytes: 0 },
                })
            }
        }
    };
}

kinds! {
      0 "hello"       Hello(hello) = hello, limit("cluster name", hello.cluster.len(), ClusterName::MAX_BYTES);
      1 "goodbye"     Goodbye { reason } = reason, limit("reason", reason.len(), MAX_REASON_BYTES);
      2 "interest"    Interest { manifest } = manifest, Ok(());
      3 "no_interest" NoInterest { manifest } = manifest, Ok(());
      4 "have"        Have { manifest, held } = (manifest, held), held.check();
      5 "gone"        Gone { manifest } = manifest, Ok(());
      6 "ask_root"    AskRoot { request, manifest } = (request, manifest), Ok(());
      7 "ask_pages"   AskPages { request, manifest, pages } = (request, manifest, pages), check_pages(*pages);
      8 "root"        Root { request, bytes } = (request, bytes), bytes.check();
      9 "page"        Page { request, number, bytes } = (request, number, bytes), bytes.check();
     10 "ask_chunks"  AskChunks { request, manifest, chunks, near } = (request, manifest, chunks, near),
                      check_chunks(*chunks).and(check_near(*chunks, near));
     11 "cancel"      Cancel { request } = request, Ok(());
     12 "refused"     Refused { request, why } = (request, why), Ok(());
     13 "damaged"     Damaged { manifest, chunk } = (manifest, chunk), Ok(());
     14 "ask_receipt" AskReceipt { request, manifest } = (request, manifest), Ok(());
     15 "receipt"     Receipt { request, receipt } = (request, receipt), Ok(());
     16 "features"    Features { bits } = bits, Ok(());
     17 "ask_unsent"  AskUnsent { request, manifest, chunks, near } = (request, manifest, chunks, near),
                      check_chunks(*chunks).and(check_near(*chunks, near));
     18 "already_sent" AlreadySent { request, chunks } = (request, chunks), check_runs(chunks);
    128 "chunks"      Chunks { len_bytes, request, chunks } = (len_bytes, request, chunks),
                      check_chunks(*chunks).and(limit("payload", *len_bytes, MAX_BULK_BYTES));
    130 "compressed"  Compressed { len_bytes, request, chunk } = (len_bytes, request, chunk),
                      limit("payload", *len_bytes, MAX_BULK_BYTES);
}

impl Held {
    fn check(&self) -> Result<(), ContentError> {
        if let Self::Runs(runs) = self { check_runs(runs) } else { Ok(()) }
    }
}

impl Blob {
    fn check(&self) -> Result<(), ContentError> {
        limit("manifest root or page", self.0.len(), MAX_LEVEL_BYTES)
    }
}

fn check_runs(runs: &[Run]) -> Result<(), ContentError> {
    limit("range list", runs.len(), MAX_RUNS)?;
    runs.iter().try_for_each(|run| check_chunks(*run))?;
    let is_ordered = runs.is_sorted_by(|one, next| one.end() <= next.first);
    if is_ordered { Ok(()) } else { Err(ContentError::Order) }
}

fn check_near(chunks: Run, near: &[Near]) -> Result<(), ContentError> {
    limit("delta base list", near.len(), MAX_NEAR)?;
    near.iter().try_for_each(|near| limit("patch base", near.base.0.len(), MAX_BASE_BYTES))?;
    let is_ordered = near.is_sorted_by(|one, next| one.chunk < next.chunk);
    let is_requested = near.iter().all(|near| (chunks.first..chunks.end()).contains(&near.chunk));
    if is_ordered && is_requested { Ok(()) } else { Err(ContentError::Order) }
}

fn check_chunks(run: Run) -> Result<(), ContentError> {
    if run.count == 0 {
        return Err(ContentError::NoRun("chunks"));
    }
    limit("chunk range", u64::from(run.first) + u64::from(run.count), MAX_CHUNKS)
}

fn check_pages(run: Run) -> Result<(), ContentError> {
    if run.count == 0 {
        return Err(ContentError::NoRun("pages"));
    }
    limit("page list", run.count, MAX_ASKED_PAGES)?;
    limit("page range", u64::from(run.first) + u64::from(run.count), MAX_PAGES)
}

fn limit<L: TryInto<u64>, M: TryInto<u64>>(what: &'static str, len: L, max: M) -> Result<(), ContentError> {
    let (len, max) = (len.try_into().unwrap_or(u64::MAX), max.try_into().unwrap_or(u64::MAX));
    if len > max { Err(ContentError::Limit { what, len, max }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::ids::ManifestHash;

    fn ask(first: u32, count: u32) -> ContentMessage {
        ContentMessage::AskChunks {
            request: 1,
            manifest: ManifestHash([1; 32]),
            chunks: Run { first, count },
            near: Vec::new(),
        }
    }

    proptest! {
        #[test]
        fn decoded_messages_round_trip(kind in any::<u8>(), fields in vec(any::<u8>(), 0..90)) {
            let length = u32::try_from(1 + fields.len()).unwrap().to_be_bytes();
            let frame = [&length[..], &[kind], &fields].concat();
            if let Ok(message) = read(&frame) {
                let (message, taken) = message.unwrap();
                prop_assert_eq!(taken, frame.len());
                let again = encode(&message).unwrap();
                let len = again.len();
                prop_assert_eq!(read(&again), Ok(Some((message, len))));
            }
        }

        #[test]
        fn incomplete_frame_returns_none(cut in 0_usize..60, first in 0..1000_u32) {
            let frame = encode(&ask(first, 7)).unwrap();
            prop_assert_eq!(read(&frame[..cut.min(frame.len() - 1)]), Ok(None));
        }

        #[test]
        fn trailing_fields_are_ignored(behind in vec(any::<u8>(), 0..9)) {
            let mut frame = [encode(&ask(0, 1)).unwrap(), behind].concat();
            let len = frame.len();
            frame[..4].copy_from_slice(&u32::try_from(len - 4).unwrap().to_be_bytes());
            prop_assert_eq!(read(&frame), Ok(Some((ask(0, 1), len))));
        }
    }

    #[test]
    fn largest_page_fits_in_a_frame() {
        let (request, number) = (u32::MAX, u32::MAX);
        let page = |len| ContentMessage::Page { request, number, bytes: Blob(vec![7; len]) };
        let frame = encode(&page(MAX_LEVEL_BYTES)).unwrap();
        assert_eq!(read(&frame).unwrap().unwrap().0, page(MAX_LEVEL_BYTES));
        assert!(matches!(encode(&page(MAX_LEVEL_BYTES + 1)), Err(ContentError::Limit { .. })));
    }

    #[test]
    fn longest_range_list_fits_in_a_frame() {
        let last = |count: usize| (0..u32::try_from(count).unwrap()).map(|place| MAX_CHUNKS - 1 - 2 * place).rev();
        let runs = |count| Held::Runs(last(count).map(|first| Run { first, count: 1 }).collect());
        let have = |count| ContentMessage::Have { manifest: ManifestHash([1; 32]), held: runs(count) };
        assert!(encode(&have(MAX_RUNS)).is_ok());
        assert!(matches!(encode(&have(MAX_RUNS + 1)), Err(ContentError::Limit { .. })));
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        assert_eq!(encode(&ask(7, 0)), Err(ContentError::NoRun("chunks")));
        for (first, count) in [(MAX_CHUNKS, 1), (0, MAX_CHUNKS + 1), (u32::MAX, u32::MAX)] {
            assert!(matches!(encode(&ask(first, count)), Err(ContentError::Limit { .. })));
        }
        let pages = |first, count| {
            encode(&ContentMessage::AskPages {
                request: 1,
                manifest: ManifestHash([1; 32]),
                pages: Run { first, count },
            })
        };
        assert!(pages(0, MAX_ASKED_PAGES).is_ok());
        assert!(pages(0, MAX_ASKED_PAGES + 1).is_err() && pages(u32::MAX, 1).is_err() && pages(0, 0).is_err());
    }

    #[test]
    fn payload_is_limited_to_max_chunk_size() {
        let chunks = Run { first: 0, count: 1 };
        let encode_chunks = |len_bytes| encode(&ContentMessage::Chunks { len_bytes, request: 1, chunks });
        assert!(encode_chunks(MAX_BULK_BYTES).is_ok() && encode_chunks(MAX_BULK_BYTES + 1).is_err());
        let later = ContentMessage::Unknown { kind: 200, len_bytes: 9 };
        let frame = encode(&later).unwrap();
        assert_eq!(read(&frame).unwrap().unwrap().0.follow_bytes(), 9);
        let long = encode(&ContentMessage::Unknown { kind: 200, len_bytes: u32::MAX });
        assert!(matches!(long, Err(ContentError::Limit { .. })));
    }

    #[test]
    fn invalid_frame_length_is_rejected_early() {
        assert_eq!(read(&[0xff; 4]), Err(ContentError::TooLarge(0xffff_ffff)));
        assert_eq!(read(&[0; 4]), Err(ContentError::Empty));
    }
}
