//! Writes to a transfer connection. Control messages take priority over responses. Large chunks are sent directly from
//! the file to the socket, except those of a blob with placed files.

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use grapevine_base::throttle::Throttle;
use grapevine_net::connection::bulk::Bulk;
use shared::content::patch::Base;
use shared::ids::ManifestHash;
use shared::wire::content::frame::encode;
use shared::wire::content::{ACCEPTS_ZSTD, ContentMessage, Near, Refusal, Run};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

use crate::transfer::compression::Compression;
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::patches::Search;
use crate::transfer::responder::{OpenRequests, Response};
use crate::transfer::session::{Features, LinkError};
use crate::transfer::shared_blobs::SharedBlobs;
use crate::transfer::zoning::Meter;

/// Chunk data up to this size is buffered with its header, which saves a system call.
const MAX_INLINE_BYTES: u64 = 16 * 1024;
const FLUSH_THRESHOLD_BYTES: usize = 64 * 1024;
/// Chunk bytes sent between checks for control messages: about a millisecond's worth.
const PART_BYTES: u64 = 1 << 20;
/// A request of up to this size is probably for an isolated edit, or comes over a link that is slower than the encoder.
const MAX_EDIT_BYTES: u64 = 256 << 10;
/// Bytes encrypted at a time. Estimated to fit in the CPU cache.
const PIECE_BYTES: u64 = 128 << 10;

/// The data of a response.
struct Source<'a> {
    blob: &'a LocalBlob,
    /// The offset and the bytes of the chunks, if they have been read already.
    verified: Option<(u64, Vec<u8>)>,
}

impl Source<'_> {
    fn read(&self, offset: u64, len_bytes: u32) -> io::Result<Cow<'_, [u8]>> {
        let Some((start, bytes)) = &self.verified else {
            return self.blob.read(offset, len_bytes).map(Cow::Owned);
        };
        let at = usize::try_from(offset - start).unwrap_or(usize::MAX);
        Ok(bytes.get(at..at + len_bytes as usize).ok_or(io::ErrorKind::UnexpectedEof)?.into())
    }
}

#[derive(Debug)]
pub(super) struct Writer {
    pub(super) bulk: Arc<Bulk>,
    /// Outgoing control messages. Closing this channel closes the connection.
    pub(super) outgoing: mpsc::Receiver<ContentMessage>,
    pub(super) shared_blobs: SharedBlobs,
    pub(super) remote_features: Arc<Features>,
    /// Responses to the remote peer's requests.
    pub(super) responses: mpsc::Receiver<Response>,
    /// Remote requests that are neither answered nor cancelled.
    pub(super) open: Arc<OpenRequests>,
    /// Upload bandwidth limit.
    pub(super) up: Arc<Throttle>,
    pub(super) compression: Compression,
    /// The last blob for which the remote peer had old data.
    pub(super) patched: Option<ManifestHash>,
    pub(super) meter: Arc<Meter>,
    pub(super) out: Vec<u8>,
}

impl Writer {
    /// Writes until the control message channel closes.
    pub(super) async fn run(mut self) -> Result<(), LinkError> {
        loop {
            tokio::select! {
                biased;
                message = self.outgoing.recv() => match message {
                    Some(message) => self.buffer_message(&message)?,
                    None => return self.flush().await,
                },
                Some(response) = self.responses.recv() => self.send_response(response).await?,
            }
            self.drain_queues().await?;
            self.flush().await?;
        }
    }

    /// Adds already queued messages and responses to the output buffer.
    async fn drain_queues(&mut self) -> Result<(), LinkError> {
        while self.out.len() < FLUSH_THRESHOLD_BYTES {
            match self.outgoing.try_recv() {
                Ok(message) => self.buffer_message(&message)?,
                // Send no responses after a goodbye.
                Err(TryRecvError::Disconnected) => break,
                Err(TryRecvError::Empty) => match self.responses.try_recv() {
                    Ok(response) => self.send_response(response).await?,
                    Err(_) => break,
                },
            }
        }
        Ok(())
    }

    fn buffer_message(&mut self, message: &ContentMessage) -> Result<(), LinkError> {
        self.meter.sent(message.follow_bytes());
        self.out.extend(encode(message)?);
        Ok(())
    }

    async fn send_response(&mut self, response: Response) -> Result<(), LinkError> {
        if response.request().is_some_and(|request| !self.open.take(request)) {
            return Ok(());
        }
        match response {
            Response::Chunks(request, blob, chunks, near) if near.is_empty() => {
                self.send_chunks(request, &blob, chunks, &[]).await
            }
            Response::Chunks(request, blob, chunks, near) => {
                // The pauses that other content has caused must not cost this blob or an isolated edit its patches.
                let is_other_blob = self.patched.replace(blob.manifest.name()) != Some(blob.manifest.name());
                if is_other_blob || blob.len_bytes(chunks) <= MAX_EDIT_BYTES {
                    self.compression.resume_patches();
                }
                self.send_chunks(request, &blob, chunks, &near).await?;
                // Patches take long to fill the buffer, and their encoding must not starve other connections.
                self.flush().await?;
                tokio::task::yield_now().await;
                Ok(())
            }
            response => response.messages().iter().try_for_each(|message| self.buffer_message(message)),
        }
    }

    /// Verifies the chunks first if a download may move them, or a service edit them.
    async fn send_chunks(
        &mut self,
        request: u32,
        blob: &LocalBlob,
        chunks: Run,
        near: &[Near],
    ) -> Result<(), LinkError> {
        if !blob.is_placing() && !blob.has_placed_files() {
            return self.send_run(request, &Source { blob, verified: None }, chunks, near).await;
        }
        let mut first = chunks.first;
        while first < chunks.end()
            && let Some(location) = blob.manifest.chunk(first)
        {
            let (part, len_bytes) = next_part(blob, first, chunks.end());
            let bytes = match blob.read_verified(part, len_bytes) {
                Err(_) if first == chunks.first => {
                    return self.buffer_message(&ContentMessage::Refused { request, why: Refusal::Lacks });
                }
                // A request that has been answered in part cannot be refused.
                read => read?,
            };
            self.send_run(request, &Source { blob, verified: Some((location.offset, bytes)) }, part, near).await?;
            first = part.end();
        }
        Ok(())
    }

    async fn send_run(
        &mut self,
        request: u32,
        source: &Source<'_>,
        chunks: Run,
        near: &[Near],
    ) -> Result<(), LinkError> {
        let blob = source.blob;
        let mut first = chunks.first;
        while first < chunks.end() {
            while let Ok(message) = self.outgoing.try_recv() {
                self.buffer_message(&message)?;
            }
            let base = near.iter().find(|near| near.chunk == first).and_then(|near| Base::decode(&near.base.0));
            let may_compress = self.remote_features.has(ACCEPTS_ZSTD);
            if may_compress && self.send_compressed(request, source, first, base).await? {
                first += 1;
                continue;
            }
            let pause =
                if may_compress { self.compression.chunks_until_attempt(!near.is_empty()).max(1) } else { u32::MAX };
            let (part, len_bytes) = next_part(blob, first, chunks.end().min(first.saturating_add(pause)));
            self.compression.record_uncompressed(part.count);
            first = part.end();
            let Some(offset) = blob.manifest.chunk(part.first).map(|location| location.offset) else { return Ok(()) };
            self.buffer_message(&ContentMessage::Chunks { len_bytes, request, chunks: part })?;
            // When throttled, buffering would delay the data and make this peer appear stalled.
            if u64::from(len_bytes) <= MAX_INLINE_BYTES && !self.up.is_limited() {
                self.out.extend_from_slice(&source.read(offset, len_bytes)?);
                continue;
            }
            self.flush().await?;
            let file = if source.verified.is_some() { None } else { blob.on_disk() };
            let Some(file) = file else {
                self.send_unbuffered(&source.read(offset, len_bytes)?).await?;
                continue;
            };
            for slice in file.slices(offset..offset + u64::from(len_bytes)) {
                let (pack, range) = slice?;
                self.send_file_range(&pack, range).await?;
            }
        }
        Ok(())
    }

    /// Sends a chunk if compression or a patch against `base` makes it much smaller, and returns whether it did.
    async fn send_compressed(
        &mut self,
        request: u32,
        source: &Source<'_>,
        chunk: u32,
        base: Option<Base>,
    ) -> Result<bool, LinkError> {
        let Some(location) = source.blob.manifest.chunk(chunk) else { return Ok(false) };
        let patches = &self.shared_blobs.patches;
        let compressed = match base.and_then(|base| patches.recent(&(location.hash, base))) {
            Some(patch) => patch.to_vec(),
            None if self.compression.chunks_until_attempt(base.is_some()) > 0 => return Ok(false),
            None => {
                let bytes = source.read(location.offset, location.len_bytes)?;
                let mut patch = None;
                if let Some(base) = base
                    && self.compression.is_patch_due()
                {
                    // A relay passes on the patches in which a store has found moved data.
                    let search = Search { new: &source.blob.manifest, pacing: &mut self.compression.searches };
                    let search = self.shared_blobs.uplink.has_store().then_some(search);
                    patch = patches.encode(&self.shared_blobs.dirs(), &(location.hash, base), &bytes, search).await;
                }

                let smallest = self.compression.attempt(&bytes, patch);
                let Some((compressed, is_patch)) = smallest else { return Ok(false) };
                if let Some(base) = base.filter(|_| is_patch) {
                    patches.remember((location.hash, base), &compressed);
                }
                compressed
            }
        };
        let len_bytes = u32::try_from(compressed.len()).unwrap_or(u32::MAX);
        self.buffer_message(&ContentMessage::Compressed { len_bytes, request, chunk })?;
        self.send_bytes(&compressed).await.map(|()| true)
    }

    async fn send_bytes(&mut self, mut left: &[u8]) -> Result<(), LinkError> {
        while !left.is_empty() {
            let piece = self.up.batch_size(u64::try_from(left.len()).unwrap_or(u64::MAX));
            let (piece, rest) = left.split_at(usize::try_from(piece).unwrap_or(usize::MAX).min(left.len()));
            if self.up.is_limited() {
                self.flush().await?;
            }
            self.up.acquire(u64::try_from(piece.len()).unwrap_or(u64::MAX)).await;
            self.out.extend(piece);
            left = rest;
        }
        if self.out.len() < FLUSH_THRESHOLD_BYTES { Ok(()) } else { self.flush().await }
    }

    async fn send_unbuffered(&self, mut left: &[u8]) -> Result<(), LinkError> {
        while !left.is_empty() {
            let len = usize::try_from(self.up.batch_size(PIECE_BYTES)).unwrap_or(usize::MAX).min(left.len());
            self.up.acquire(len as u64).await;
            self.bulk.write_all(left.split_off(..len).unwrap_or_default()).await?;
            self.up.record(len as u64);
        }
        Ok(())
    }

    async fn send_file_range(&self, file: &File, part: Range<u64>) -> Result<(), LinkError> {
        let mut from = part.start;
        while from < part.end {
            let end = part.end.min(from + self.up.batch_size(PART_BYTES));
            self.up.acquire(end - from).await;
            self.bulk.send_file(file, from..end).await?;
            self.up.record(end - from);
            from = end;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), LinkError> {
        if !self.out.is_empty() {
            self.bulk.write_all(&self.out).await?;
            self.up.record(self.out.len() as u64);
            self.out.clear();
            self.out.shrink_to(4 * FLUSH_THRESHOLD_BYTES);
        }
        Ok(())
    }
}

/// Returns the next run of chunks to send in one message, and its size in bytes.
fn next_part(blob: &LocalBlob, first: u32, end: u32) -> (Run, u32) {
    let (mut count, mut bytes) = (0, 0);
    for chunk in first..end {
        let len_bytes = blob.manifest.len_bytes(chunk);
        if count > 0 && u64::from(bytes) + u64::from(len_bytes) > PART_BYTES {
            break;
        }
        (count, bytes) = (count + 1, bytes + len_bytes);
    }
    (Run { first, count }, bytes)
}
