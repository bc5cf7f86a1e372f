//! The transfer actor's view of a connection: its handle, events, errors and outstanding requests.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use grapevine_net::pki::clearance::Clearance;
use parking_lot::Mutex;
use shared::content::io::{RequestId, SourceId};
use shared::ids::{ClusterName, ManifestHash, PeerId};
use shared::wire::content::frame::ContentError;
use shared::wire::content::{
    Blob, ContentHello, ContentMessage, MAX_NEAR, MAX_REASON_BYTES, Near, Run, SENDS_MOVED_RANGES, SENDS_PATCHES,
};
use shared::wire::peer::{MAJOR, MINOR};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::transfer::liveness::Liveness;
use crate::transfer::local_blob::LocalBlob;

/// Capacity of a connection's outgoing queue; overflow aborts the connection. Exceeds the requests that both sides may
/// have outstanding.
pub(super) const OUTGOING_QUEUE: usize = 8192;

/// An event sent from a connection task to the transfer actor.
#[derive(Debug)]
pub(super) enum Event {
    /// The hello exchange succeeded.
    Up { source: SourceId, link: Link },
    /// Dialling or the hello exchange failed.
    DialFailed { peer: PeerId, reason: String },
    /// A control message arrived.
    Message { source: SourceId, message: ContentMessage },
    /// Chunk data arrived. `chunk` is set if the data completed a chunk.
    Received { source: SourceId, request: RequestId, bytes: u32, chunk: Option<Received> },
    /// The server's store has received more of an incomplete blob, and these chunks are verified.
    Arrived { blob: Arc<LocalBlob>, runs: Vec<Run> },
    /// Received data could not be written to disk.
    DiskFailed { manifest: ManifestHash, error: io::Error },
    /// The connection closed.
    Down { source: SourceId, reason: LinkError },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Received {
    pub(super) manifest: ManifestHash,
    /// Index of the chunk in the manifest.
    pub(super) number: u32,
    /// Bytes transferred, which is less than the chunk size if it was compressed.
    pub(super) transferred_bytes: u32,
    /// Whether the chunk matched its hash and was stored.
    pub(super) is_valid: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("connection failed")]
    Io(#[from] io::Error),
    #[error("connection closed by the remote peer")]
    Closed,
    #[error("the remote peer disconnected: {0}")]
    Goodbye(String),
    #[error("invalid transfer protocol frame")]
    Frame(#[from] ContentError),
    #[error("missing or unexpected hello message")]
    NoHello,
    #[error("cluster name or protocol version mismatch")]
    Incompatible,
    #[error("a different peer is listening at this address")]
    WrongPeer,
    #[error("the peer connected to itself")]
    SelfConnection,
    #[error("the remote peer sent data that was not requested")]
    Unsolicited,
    #[error("the local or remote machine was revoked from the cluster")]
    Revoked,
    #[error("the connection was idle for too long")]
    IdleTimeout,
    #[error("the remote peer sent too many concurrent requests")]
    TooManyRequests,
}

pub(super) fn hello(peer: PeerId, cluster: &ClusterName) -> ContentHello {
    ContentHello { major: MAJOR, minor: MINOR, cluster: cluster.to_string(), peer }
}

/// The remote peer's feature bits, as the reader of its connection has received them.
#[derive(Debug, Default)]
pub(super) struct Features(AtomicU32);

impl Features {
    pub(super) fn set(&self, bits: u32) {
        self.0.store(bits, Ordering::Relaxed);
    }

    pub(super) fn has(&self, bit: u32) -> bool {
        self.0.load(Ordering::Relaxed) & bit != 0
    }
}

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The one connection between two peers, over which both download.
    Main,
    /// A further connection over a long link. Only the peer that has dialled it downloads.
    Extra,
}

/// Handle to a transfer connection. Dropping it closes the connection once queued messages are sent.
#[derive(Debug)]
pub(super) struct Link {
    /// The remote peer.
    pub(super) peer: PeerId,
    pub(super) clearance: Clearance,
    /// The dialled address, or `None` for an incoming connection.
    pub(super) dialled: Option<SocketAddr>,
    pub(super) role: Role,
    pub(super) outgoing: mpsc::Sender<ContentMessage>,
    pub(super) sent_requests: Arc<SentRequests>,
    pub(super) abort: CancellationToken,
    pub(super) opened_at: Instant,
    pub(super) liveness: Liveness,
    /// This peer's features, until they are sent.
    pub(super) features: Option<ContentMessage>,
    /// The bits of the remote peer's features.
    pub(super) remote_features: u32,
    /// Whether the remote peer has ignored a blob that it advertises, and has not asked for any since.
    pub(super) is_passive: bool,
}

impl Link {
    pub(super) fn is_main_to(&self, peer: PeerId) -> bool {
        self.peer == peer && self.role == Role::Main
    }

    /// Queues a message. Aborts the connection if the queue is full.
    pub(super) fn send(&self, message: ContentMessage) {
        if self.outgoing.try_send(message).is_err() {
            self.abort.cancel();
        }
    }

    /// Sends this peer's features, once. The accepting side waits for the other's, so a client that only queries a blob never sees them.
    pub(super) fn announce_features(&mut self) {
        if let Some(features) = self.features.take() {
            self.send(features);
        }
    }

    /// Like [`Self::send`], and starts the timeout for any response. `now` is the fetcher's time.
    pub(super) fn send_tracked(&mut self, message: ContentMessage, now: shared::time::Instant) {
        self.liveness.sent(&message, now);
        self.send(message);
    }

    /// Requests chunks of a blob that is being downloaded.
    pub(super) fn request_chunks(&self, request: RequestId, blob: Arc<LocalBlob>, chunks: Run, is_unsent_only: bool) {
        let manifest = blob.manifest.name();
        let offer = |chunk| {
            let (base, _) = blob.base(chunk)?;
            let base = if self.remote_features & SENDS_MOVED_RANGES == 0 { base.without_moves() } else { base };
            Some(Near { chunk, base: Blob(base.encode()) })
        };
        let limit = if self.remote_features & SENDS_PATCHES == 0 { 0 } else { MAX_NEAR };
        let near: Vec<_> = (chunks.first..chunks.end()).take(limit).filter_map(offer).collect();
        let destination = Destination { blob, has_bases: !near.is_empty() };
        self.sent_requests.requests.lock().open.insert(request, PendingRequest { destination, chunks });
        let request = request.0;
        self.send(if is_unsent_only {
            ContentMessage::AskUnsent { request, manifest, chunks, near }
        } else {
            ContentMessage::AskChunks { request, manifest, chunks, near }
        });
    }

    pub(super) fn cancel(&self, request: RequestId) {
        self.sent_requests.abandon(request);
        self.send(ContentMessage::Cancel { request: request.0 });
    }

    /// Closes the connection with a goodbye message.
    pub(super) fn close(self, reason: &str) {
        let end = reason.floor_char_boundary(MAX_REASON_BYTES);
        self.send(ContentMessage::Goodbye { reason: reason.get(..end).unwrap_or_default().to_owned() });
    }
}

/// The outstanding chunk requests that this peer sent on one connection.
#[derive(Debug, Default)]
pub(super) struct SentRequests {
    requests: Mutex<Requests>,
}

#[derive(Debug, Default)]
struct Requests {
    open: BTreeMap<RequestId, PendingRequest>,
    /// Bytes that may still arrive for cancelled or refused requests.
    late_bytes: u64,
}

/// The unfulfilled part of a chunk request.
#[derive(Debug)]
struct PendingRequest {
    destination: Destination,
    /// Chunks not yet received.
    chunks: Run,
}

/// The form in which chunk data arrives.
#[derive(Debug, Clone, Copy)]
pub(super) enum Encoding {
    Plain,
    Compressed,
}

/// The destination of a request's chunks.
#[derive(Debug, Clone)]
pub(super) struct Destination {
    pub(super) blob: Arc<LocalBlob>,
    /// Whether the request has allowed patches.
    pub(super) has_bases: bool,
}

impl SentRequests {
    /// Matches a response header against its request. Returns the data's destination, or `None` if the request has
    /// ended and the data should be skipped.
    ///
    /// # Errors
    /// Fails if the data was not requested or is out of order.
    pub(super) fn match_response(
        &self,
        request: RequestId,
        chunks: Run,
        len_bytes: u32,
        encoding: Encoding,
    ) -> Result<Option<Destination>, LinkError> {
        let mut requests = self.requests.lock();
        let Some(pending) = requests.open.get_mut(&request) else {
            requests.late_bytes = requests.late_bytes.checked_sub(len_bytes.into()).ok_or(LinkError::Unsolicited)?;
            return Ok(None);
        };
        let is_next = chunks.first == pending.chunks.first && chunks.end() <= pending.chunks.end();
        let destination = pending.destination.clone();
        let has_expected_length = || match encoding {
            Encoding::Plain => destination.blob.len_bytes(chunks) == u64::from(len_bytes),
            Encoding::Compressed => len_bytes < destination.blob.manifest.len_bytes(chunks.first),
        };
        if !is_next || !has_expected_length() {
            return Err(LinkError::Unsolicited);
        }
        pending.chunks = Run { first: chunks.end(), count: pending.chunks.end() - chunks.end() };
        if pending.chunks.count == 0 {
            requests.open.remove(&request);
        }
        Ok(Some(destination))
    }

    /// Abandons a request, tolerating any of its data that is still in flight.
    pub(super) fn abandon(&self, request: RequestId) {
        let mut requests = self.requests.lock();
        if let Some(PendingRequest { destination, chunks }) = requests.open.remove(&request) {
            requests.late_bytes += destination.blob.len_bytes(chunks);
        }
    }
}
