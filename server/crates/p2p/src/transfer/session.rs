//! The transfer actor's view of a connection: its handle, events, errors and outstanding requests.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_net::pki::clearance::Clearance;
use parking_lot::Mutex;
use shared::content::delta;
use shared::content::io::{RequestId, SourceId};
use shared::ids::{ClusterName, ManifestHash, PeerId};
use shared::wire::content::frame::ContentError;
use shared::wire::content::{ContentHello, ContentMessage, MAX_NEAR, MAX_REASON_BYTES, Near, Run};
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
    /// Bytes transferred, which is less than the chunk size for a delta.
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

/// Handle to a transfer connection. Dropping it closes the connection once queued messages are sent.
#[derive(Debug)]
pub(super) struct Link {
    /// The remote peer.
    pub(super) peer: PeerId,
    pub(super) clearance: Clearance,
    /// The dialled address, or `None` for an incoming connection.
    pub(super) dialled: Option<SocketAddr>,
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
    /// Queues a message. Aborts the connection if the queue is full.
    pub(super) fn send(&self, message: ContentMessage) {
        if self.outgoing.try_send(message).is_err() {
            self.abort.cancel();
        }
    }

    /// Sends this peer's features, once. The accepting side waits for the other's, so older clients never see them.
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
        self.sent_requests
            .requests
            .lock()
            .open
            .insert(request, PendingRequest { blob, chunks, base_checksums: Vec::new() });
        // The writer fills in the delta base checksums.
        let (request, near) = (request.0, Vec::new());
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
#[derive(Debug, Clone)]
pub(super) struct PendingRequest {
    pub(super) blob: Arc<LocalBlob>,
    /// Chunks not yet received.
    pub(super) chunks: Run,
    /// Delta base checksums sent with the request.
    pub(super) base_checksums: Vec<Near>,
}

/// The form in which chunk data arrives.
#[derive(Debug, Clone, Copy)]
pub(super) enum Encoding<'a> {
    Plain,
    /// Only these blocks of one chunk.
    Delta(&'a [Run]),
    Compressed,
}

/// The destination of chunks that are about to arrive.
#[derive(Debug)]
pub(super) struct Destination {
    pub(super) blob: Arc<LocalBlob>,
    /// Delta base checksums that were sent for the first chunk.
    pub(super) base_checksums: Option<Near>,
}

impl SentRequests {
    /// Computes and records the delta base checksums to send with a request. Blocking.
    pub(super) fn base_checksums(&self, request: RequestId) -> Vec<Near> {
        let Some(PendingRequest { blob, chunks, .. }) = self.requests.lock().open.get(&request).cloned() else {
            return Vec::new();
        };
        let near: Vec<_> =
            (chunks.first..chunks.end()).filter_map(|chunk| blob.base_checksums(chunk)).take(MAX_NEAR).collect();
        if let Some(pending) = self.requests.lock().open.get_mut(&request) {
            pending.base_checksums.clone_from(&near);
        }
        near
    }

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
        encoding: Encoding<'_>,
    ) -> Result<Option<Destination>, LinkError> {
        let mut requests = self.requests.lock();
        let Some(pending) = requests.open.get_mut(&request) else {
            requests.late_bytes = requests.late_bytes.checked_sub(len_bytes.into()).ok_or(LinkError::Unsolicited)?;
            return Ok(None);
        };
        let is_next = chunks.first == pending.chunks.first && chunks.end() <= pending.chunks.end();
        let base_checksums =
            pending.base_checksums.iter().find(|base_checksums| base_checksums.chunk == chunks.first).cloned();
        let chunk_bytes = pending.blob.manifest.len_bytes(chunks.first);
        let has_expected_length = || match encoding {
            Encoding::Plain => pending.blob.len_bytes(chunks) == u64::from(len_bytes),
            Encoding::Delta(leaves) => base_checksums.is_some() && delta::len_bytes(leaves, chunk_bytes) == len_bytes,
            Encoding::Compressed => len_bytes < chunk_bytes,
        };
        if !is_next || !has_expected_length() {
            return Err(LinkError::Unsolicited);
        }
        let destination = Destination { blob: Arc::clone(&pending.blob), base_checksums };
        pending.chunks = Run { first: chunks.end(), count: pending.chunks.end() - chunks.end() };
        if pending.chunks.count == 0 {
            requests.open.remove(&request);
        }
        Ok(Some(destination))
    }

    /// Abandons a request, tolerating any of its data that is still in flight.
    pub(super) fn abandon(&self, request: RequestId) {
        let mut requests = self.requests.lock();
        if let Some(PendingRequest { blob, chunks, .. }) = requests.open.remove(&request) {
            requests.late_bytes += blob.len_bytes(chunks);
        }
    }
}
