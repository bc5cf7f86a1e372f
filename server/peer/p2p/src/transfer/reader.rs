//! Reads a transfer connection. Verifies and stores chunks, passes requests to the responder and forwards other
//! messages to the transfer actor.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::patch_savings;
use shared::content::io::{RequestId, SourceId};
use shared::content::manifest::ChunkLocation;
use shared::content::moved::Moved;
use shared::ids::ChunkHash;
use shared::wire::content::{ContentMessage, Refusal, Run};
use shared::wire::zone::ZoneId;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::transfer::compression::{apply_patch, decompress};
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::recv_buffer::RecvBuffer;
use crate::transfer::responder::Responder;
use crate::transfer::session::{Destination, Encoding, Event, LinkError, Received, SentRequests};

/// Interval between progress events while a chunk arrives slowly. Short enough to refill the request window in time.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// Idle time after which a connection is closed, to free the slots of vanished peers. Either side can reconnect.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);

#[derive(Debug)]
pub(super) struct Reader {
    /// Identifies this connection to the fetcher.
    pub(super) source: SourceId,
    pub(super) incoming: RecvBuffer,
    pub(super) sent_requests: Arc<SentRequests>,
    pub(super) responder: Responder,
    pub(super) events: mpsc::Sender<Event>,
}

impl Reader {
    /// Reads until the connection ends and returns the reason.
    pub(super) async fn run(mut self) -> LinkError {
        loop {
            let done = match timeout(IDLE_TIMEOUT, self.incoming.message()).await {
                Ok(Ok(message)) => self.handle_message(message).await,
                Ok(Err(error)) => Err(error),
                Err(_elapsed) => Err(LinkError::IdleTimeout),
            };
            if let Err(error) = done {
                return error;
            }
        }
    }

    async fn handle_message(&mut self, message: ContentMessage) -> Result<(), LinkError> {
        self.responder.meter.received(message.follow_bytes());
        match message {
            ContentMessage::Chunks { len_bytes, request, chunks } => {
                match self.sent_requests.match_response(RequestId(request), chunks, len_bytes, Encoding::Plain)? {
                    Some(destination) => self.receive_chunks(RequestId(request), chunks, &destination.blob).await,
                    None => self.incoming.skip(len_bytes).await,
                }
            }
            ContentMessage::Compressed { len_bytes, request, chunk } => {
                let (request, chunks) = (RequestId(request), Run { first: chunk, count: 1 });
                match self.sent_requests.match_response(request, chunks, len_bytes, Encoding::Compressed)? {
                    Some(destination) => self.receive_compressed(request, chunk, &destination, len_bytes).await,
                    None => self.incoming.skip(len_bytes).await,
                }
            }
            ContentMessage::Features { bits } => {
                self.responder.remote_features.set(bits);
                self.responder.meter.set_remote_zone(ZoneId::from_bits(bits));
                self.emit(Event::Message { source: self.source, message }).await
            }
            ContentMessage::Unknown { len_bytes, .. } => self.incoming.skip(len_bytes).await,
            ContentMessage::AskRoot { request, manifest } => self.responder.root(request, manifest),
            ContentMessage::AskPages { request, manifest, pages } => self.responder.pages(request, manifest, pages),
            ContentMessage::AskChunks { request, manifest, chunks, near } => {
                self.responder.chunks(request, manifest, chunks, near, false)
            }
            ContentMessage::AskUnsent { request, manifest, chunks, near } => {
                self.responder.chunks(request, manifest, chunks, near, true)
            }
            ContentMessage::AskReceipt { request, manifest } => self.responder.receipt(request, manifest).await,
            ContentMessage::Cancel { request } => {
                self.responder.cancel(request);
                Ok(())
            }
            ContentMessage::Goodbye { reason } => Err(LinkError::Goodbye(reason)),
            ContentMessage::Hello(_) => Err(LinkError::NoHello),
            ContentMessage::Receipt { .. } => Err(LinkError::Unsolicited),
            ContentMessage::Refused { request, .. } | ContentMessage::AlreadySent { request, .. } => {
                self.sent_requests.abandon(RequestId(request));
                self.emit(Event::Message { source: self.source, message }).await
            }
            ContentMessage::Interest { .. }
            | ContentMessage::NoInterest { .. }
            | ContentMessage::Have { .. }
            | ContentMessage::Gone { .. }
            | ContentMessage::Root { .. }
            | ContentMessage::Page { .. }
            | ContentMessage::Damaged { .. } => self.emit(Event::Message { source: self.source, message }).await,
        }
    }

    async fn emit(&self, event: Event) -> Result<(), LinkError> {
        // Close the connection if the transfer actor has stopped.
        self.events.send(event).await.map_err(|_gone| LinkError::Closed)
    }

    async fn receive_chunks(&mut self, request: RequestId, chunks: Run, blob: &LocalBlob) -> Result<(), LinkError> {
        for number in chunks.first..chunks.end() {
            let location = blob.manifest.chunk(number).ok_or(LinkError::Unsolicited)?;
            let reported = self.buffer_exact(request, location.len_bytes).await?;
            let bytes = self.incoming.first(location.len_bytes);
            let stored = verify_and_store(blob, number, &location, bytes);
            self.incoming.consume(bytes.len());
            self.report_chunk(request, location.len_bytes - reported, blob, number, location.len_bytes, stored).await?;
        }
        Ok(())
    }

    /// Credits the source with the whole chunk, for its throughput estimate and request window.
    async fn receive_compressed(
        &mut self,
        request: RequestId,
        number: u32,
        Destination { blob, has_bases }: &Destination,
        len_bytes: u32,
    ) -> Result<(), LinkError> {
        let location = blob.manifest.chunk(number).ok_or(LinkError::Unsolicited)?;
        let unreported = location.len_bytes - self.buffer_exact(request, len_bytes).await?;
        let compressed = self.incoming.first(len_bytes);
        let stored = match decompress(compressed, location.len_bytes) {
            Some(bytes) => verify_and_store(blob, number, &location, &bytes),
            None => self.store_patched(blob, number, &location, compressed),
        };
        self.incoming.consume(compressed.len());
        if !has_bases || !matches!(stored, Ok(false)) {
            return self.report_chunk(request, unreported, blob, number, len_bytes, stored).await;
        }
        // Either side's old version may be damaged, so the source is not blamed. It is asked again, without a base.
        if blob.close_old_version() {
            warn!(manifest = %blob.manifest.name(), "a patch did not reproduce its chunk; downloading whole chunks instead");
        }
        self.sent_requests.abandon(request);
        self.emit(Event::Received { source: self.source, request, bytes: unreported, chunk: None }).await?;
        let message = ContentMessage::Refused { request: request.0, why: Refusal::Busy };
        self.emit(Event::Message { source: self.source, message }).await
    }

    /// Like [`verify_and_store`], and keeps a valid patch for other peers.
    fn store_patched(&self, blob: &LocalBlob, number: u32, location: &ChunkLocation, patch: &[u8]) -> io::Result<bool> {
        let Some((base, file)) = blob.base(number) else { return Ok(false) };
        let Some((moved, data)) = Moved::split(patch) else { return Ok(false) };
        let old = moved.read_prefix(&base, |buffer, offset| file.read_into(buffer, offset)).ok();
        let Some(bytes) = old.and_then(|old| apply_patch(data, &old, location.len_bytes)) else { return Ok(false) };

        let is_valid = verify_and_store(blob, number, location, &bytes)?;
        if is_valid {
            patch_savings::DOWNLOADS.record(bytes.len(), patch.len());
            self.responder.inventory.blob_dir.shared_blobs.patches.remember((location.hash, base), patch);
        }
        Ok(is_valid)
    }

    /// Reports the result of verifying and storing a chunk to the transfer actor.
    async fn report_chunk(
        &self,
        request: RequestId,
        bytes: u32,
        blob: &LocalBlob,
        number: u32,
        transferred_bytes: u32,
        stored: io::Result<bool>,
    ) -> Result<(), LinkError> {
        let manifest = blob.manifest.name();
        match stored {
            Ok(is_valid) => {
                let chunk = Some(Received { manifest, number, transferred_bytes, is_valid });
                self.emit(Event::Received { source: self.source, request, bytes, chunk }).await
            }
            Err(error) => {
                self.emit(Event::DiskFailed { manifest, error }).await?;
                Err(LinkError::Closed)
            }
        }
    }

    /// Waits until `len_bytes` bytes are buffered. Returns how many were already reported as progress.
    async fn buffer_exact(&mut self, request: RequestId, len_bytes: u32) -> Result<u32, LinkError> {
        let wanted = usize::try_from(len_bytes).unwrap_or(usize::MAX);
        let (mut reported, mut reported_at) = (0, Instant::now());
        while self.incoming.buffered().len() < wanted {
            self.incoming.fill(wanted).await?;
            let buffered = u32::try_from(self.incoming.buffered().len()).unwrap_or(u32::MAX);
            if buffered < len_bytes && reported_at.elapsed() >= PROGRESS_INTERVAL {
                self.emit(Event::Received { source: self.source, request, bytes: buffered - reported, chunk: None })
                    .await?;
                (reported, reported_at) = (buffered, Instant::now());
            }
        }
        Ok(reported)
    }
}

/// Stores a chunk if it matches its hash, and returns whether it did. Blocking.
fn verify_and_store(blob: &LocalBlob, number: u32, location: &ChunkLocation, bytes: &[u8]) -> io::Result<bool> {
    let is_valid = location.hash == ChunkHash(*blake3::hash(bytes).as_bytes());
    if is_valid {
        blob.write(number, location, bytes)?;
    }
    Ok(is_valid)
}
