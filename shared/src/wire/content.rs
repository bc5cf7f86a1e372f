//! Messages of the blob transfer protocol. A blob is identified by its manifest ([`super::manifest`]), which lists its
//! chunks. See [`frame`] for the encoding.

use std::fmt;

use serde::de::Visitor;
use serde::{Deserialize, Serialize};

use crate::ids::{ManifestHash, PeerId};
use crate::wire::receipts::Receipt;

pub mod frame;

/// The first byte of a blob transfer connection. No valid gossip frame or JSON line starts with this byte.
pub const FIRST_BYTE: u8 = b'C';
/// Maximum number of chunk ranges in one [`ContentMessage::Have`]. Longer lists are split across messages.
pub const MAX_RUNS: usize = 1024;
/// Maximum number of manifest pages in one [`ContentMessage::AskPages`] (512 KiB in total).
pub const MAX_ASKED_PAGES: u32 = 8;
/// Maximum number of outstanding requests per connection and direction. High enough for small files to fill the 4 MiB
/// window.
pub const MAX_OPEN_REQUESTS: usize = 1024;
/// The flow control window: maximum bytes requested but not yet received, per connection and direction. May be exceeded
/// by one chunk.
pub const MAX_OPEN_BYTES: u64 = 4 << 20;
/// Maximum number of blobs that one side of a connection can subscribe to at once.
pub const MAX_INTERESTS: usize = 4096;
/// Minimum interval between [`ContentMessage::Have`] messages for the same blob on one connection.
pub const HAVE_EVERY_MS: u64 = 20;
/// Maximum number of delta bases in one [`ContentMessage::AskChunks`]. A longer series of changed chunks is probably
/// entirely new data.
pub const MAX_NEAR: usize = 64;
/// Maximum size of the encoded base in a [`Near`].
pub(crate) const MAX_BASE_BYTES: usize = 256;
/// Maximum length of the reason in a [`ContentMessage::Goodbye`].
pub const MAX_REASON_BYTES: usize = 256;

/// A bit of [`ContentMessage::Features`]: the sender understands [`ContentMessage::Compressed`].
pub const ACCEPTS_ZSTD: u32 = 1;
/// A bit of [`ContentMessage::Features`]: the sender shares an uplink with a server's store, and understands
/// [`ContentMessage::AskUnsent`].
pub const IS_STORE: u32 = 2;
/// A bit of [`ContentMessage::Features`]: the sender understands a [`Near`] that holds a patch's base.
pub const SENDS_PATCHES: u32 = 4;
/// A bit of [`ContentMessage::Features`]: if both sides set it, the window is [`LARGE_WINDOW_BYTES`].
pub const HAS_LARGE_WINDOW: u32 = 8;
/// A bit of [`ContentMessage::Features`]: the sender understands a base that allows moved ranges.
pub const SENDS_MOVED_RANGES: u32 = 16;
/// A bit of [`ContentMessage::Features`]: the sender accepts connections that begin with [`EXTRA_FIRST_BYTE`].
pub const ACCEPTS_EXTRA_CONNECTIONS: u32 = 32;
/// Replaces [`FIRST_BYTE`] on a further connection to a peer, which does not take the place of the first.
pub const EXTRA_FIRST_BYTE: u8 = b'X';
/// How many such connections a peer may have to one other.
pub const MAX_EXTRA_CONNECTIONS: usize = 3;
/// Fills a link of 1 Gbit/s with a round trip of 200 ms.
pub const LARGE_WINDOW_BYTES: u64 = 32 << 20;

/// A message on a blob transfer connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContentMessage {
    /// The handshake, sent first by both sides.
    Hello(ContentHello),
    /// The sender is closing the connection.
    Goodbye { reason: String },
    /// Subscribes to a blob's availability. The receiver reports which chunks it has, and sends updates until it has
    /// them all.
    Interest { manifest: ManifestHash },
    /// Cancels a [`ContentMessage::Interest`] subscription.
    NoInterest { manifest: ManifestHash },
    /// Announces chunks of a subscribed blob that the sender has, in addition to those already announced.
    Have { manifest: ManifestHash, held: Held },
    /// The sender discarded a blob because a newer version exists. Earlier announcements no longer apply.
    Gone { manifest: ManifestHash },
    /// Requests the root of a manifest.
    AskRoot {
        /// Request ID, unique among the sender's outstanding requests on this connection.
        request: u32,
        manifest: ManifestHash,
    },
    /// Requests a range of manifest pages.
    AskPages { request: u32, manifest: ManifestHash, pages: Run },
    /// The response to [`ContentMessage::AskRoot`].
    Root { request: u32, bytes: Blob },
    /// One page of the response to [`ContentMessage::AskPages`].
    Page { request: u32, number: u32, bytes: Blob },
    /// Requests a range of chunks.
    AskChunks {
        request: u32,
        manifest: ManifestHash,
        chunks: Run,
        /// Similar data that the sender already has, for patches.
        near: Vec<Near>,
    },
    /// Cancels a request. Response data that is already in flight may still arrive.
    Cancel { request: u32 },
    /// Rejects a request, or aborts a partly sent response.
    Refused { request: u32, why: Refusal },
    /// Reports that a received chunk failed hash verification, so that the supplier can check its copy.
    Damaged { manifest: ManifestHash, chunk: u32 },
    /// Requests a signed receipt stating that the receiver stores a blob.
    AskReceipt { request: u32, manifest: ManifestHash },
    /// The response to [`ContentMessage::AskReceipt`].
    Receipt { request: u32, receipt: Receipt },
    /// The sender's optional capabilities. The initiator sends them after its hello, and the other side answers.
    Features { bits: u32 },
    /// Like [`ContentMessage::AskChunks`], unless the receiver has already sent any of the chunks to a peer.
    AskUnsent { request: u32, manifest: ManifestHash, chunks: Run, near: Vec<Near> },
    /// Declines a [`ContentMessage::AskUnsent`], and lists chunks of the blob that other peers have been sent.
    AlreadySent { request: u32, chunks: Vec<Run> },
    /// All or the next part of the response to [`ContentMessage::AskChunks`]. The chunk data follows the frame.
    Chunks {
        /// Length of the data after the frame: the total size of the chunks.
        len_bytes: u32,
        request: u32,
        chunks: Run,
    },
    /// The next chunk of a response, as one Zstandard frame that follows this frame.
    Compressed {
        /// Length of the data after the frame, which is less than the chunk's size.
        len_bytes: u32,
        request: u32,
        chunk: u32,
    },
    /// A message kind from a newer protocol version.
    Unknown {
        kind: u8,
        /// Length of the data after the frame.
        len_bytes: u32,
    },
}

/// The handshake of a blob transfer connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentHello {
    /// Major protocol version. Must match on both sides.
    pub major: u16,
    pub minor: u16,
    /// The sender's cluster name. Must match on both sides.
    pub cluster: String,
    pub peer: PeerId,
}

/// The data of an older version of the file, against which a chunk may be patched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Near {
    /// Index of the requested chunk.
    pub chunk: u32,
    /// An encoded base. A sender that cannot decode it sends the whole chunk.
    pub base: Blob,
}

/// A range of consecutive chunk or page indices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Run {
    pub first: u32,
    pub count: u32,
}

/// The parts of a blob that a peer has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Held {
    /// The peer has all of the blob's chunks and its manifest.
    All,
    /// The peer has the listed chunks. An empty list means that the download is pending or has just started.
    Runs(Vec<Run>),
}

/// A byte string that is serialized as a whole rather than element by element.
#[derive(Clone, PartialEq, Eq)]
pub struct Blob(pub Vec<u8>);

/// The reason for rejecting a transfer request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
pub enum Refusal {
    /// The peer does not have the requested data.
    Lacks,
    /// The peer is at its upload limit. Retry later or use another peer.
    Busy,
    /// The peer's copy failed hash verification.
    Damaged,
    /// The request exceeds a protocol limit.
    NotAllowed,
    /// A reason code from a newer protocol version.
    Other(u8),
}

impl ContentMessage {
    /// Returns the length of the raw data that follows this message's frame.
    pub fn follow_bytes(&self) -> u32 {
        match self {
            Self::Chunks { len_bytes, .. } | Self::Compressed { len_bytes, .. } | Self::Unknown { len_bytes, .. } => {
                *len_bytes
            }
            Self::Hello(_)
            | Self::Goodbye { .. }
            | Self::Interest { .. }
            | Self::NoInterest { .. }
            | Self::Have { .. }
            | Self::Gone { .. }
            | Self::AskRoot { .. }
            | Self::AskPages { .. }
            | Self::Root { .. }
            | Self::Page { .. }
            | Self::AskChunks { .. }
            | Self::Cancel { .. }
            | Self::Refused { .. }
            | Self::Damaged { .. }
            | Self::Features { .. }
            | Self::AskUnsent { .. }
            | Self::AlreadySent { .. }
            | Self::AskReceipt { .. }
            | Self::Receipt { .. } => 0,
        }
    }
}

impl Run {
    /// Returns the exclusive end of the range.
    pub fn end(self) -> u32 {
        self.first.saturating_add(self.count)
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Blob({} bytes)", self.0.len())
    }
}

impl Serialize for Blob {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(BytesVisitor)
    }
}

struct BytesVisitor;

impl Visitor<'_> for BytesVisitor {
    type Value = Blob;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<Blob, E> {
        Ok(Blob(bytes.to_vec()))
    }
}

impl From<u8> for Refusal {
    fn from(number: u8) -> Self {
        match number {
            0 => Self::Lacks,
            1 => Self::Busy,
            2 => Self::Damaged,
            3 => Self::NotAllowed,
            other => Self::Other(other),
        }
    }
}

impl From<Refusal> for u8 {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Lacks => 0,
            Refusal::Busy => 1,
            Refusal::Damaged => 2,
            Refusal::NotAllowed => 3,
            Refusal::Other(other) => other,
        }
    }
}
