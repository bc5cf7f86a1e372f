//! Assembles a blob from a delta upload, and keeps what has arrived if the upload is interrupted.

use std::collections::HashMap;

use axum::body::{Body, Bytes};
use axum::http::HeaderMap;
use futures_util::StreamExt as _;
use grapevine_base::names::QualifiedName;
use grapevine_storage::blobs::writer::{BlobWriter, StagedBlob};
use grapevine_storage::store::known_chunks::KnownChunks;
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::delta_upload::{Decoder, Record};

use crate::AppState;
use crate::error::ApiError;
use crate::extract::multipart::read_with_timeout;
use crate::headers::content;

/// Shorter literals are copied, because a slice would keep its whole network buffer in memory.
const MIN_SHARED_BYTES: usize = 32 << 10;
/// Shorter known chunks are read only once, because a read costs far more than the record that asks for it. Only the last
/// chunk of a blob can be this short, so an upload has at most two.
const MIN_REREAD_BYTES: usize = 16 << 10;

/// The content assembled so far.
struct Assembly<'a> {
    state: &'a AppState,
    known: KnownChunks,
    short_chunks: HashMap<ChunkHash, Bytes>,
    blob: BlobWriter,
    /// Whether any of it is new to the server.
    has_literals: bool,
    is_started: bool,
    end: Option<ContentHash>,
}

/// Writes the content that the body describes to a temporary file, and verifies its hash. To keep an interrupted upload,
/// the caller must outlive the connection.
pub(crate) async fn receive(
    state: &AppState,
    name: &QualifiedName,
    headers: &HeaderMap,
    body: Body,
) -> Result<StagedBlob, ApiError> {
    let known = state.store.known_chunks(name).await?;
    let blob = state.store.receive(state.config.max_upload_bytes).await?;
    let mut assembly = Assembly {
        state,
        known,
        short_chunks: HashMap::new(),
        blob,
        has_literals: false,
        is_started: false,
        end: None,
    };
    let read = assembly.read(headers, body).await;
    let Assembly { blob, has_literals, .. } = assembly;
    if let Err(error @ (ApiError::BrokenBody(_) | ApiError::TooSlow)) = read {
        // An attempt that has only repeated known chunks must not replace the one that supplied them.
        if has_literals {
            let store = state.store.clone();
            let name = name.clone();
            let keep = async move { store.keep_interrupted(name, blob).await };
            state.tasks.spawn(state.tasks.token().clone().run_until_cancelled_owned(keep));
        }
        return Err(error);
    }
    state.store.discard_interrupted(name);
    let expected = read?;
    let staged = blob.finish().await?;
    if staged.hash == expected { Ok(staged) } else { Err(ApiError::DigestMismatch("the hash in the end record")) }
}

impl Assembly<'_> {
    /// Applies every record, and returns the hash in the end record.
    async fn read(&mut self, headers: &HeaderMap, body: Body) -> Result<ContentHash, ApiError> {
        let mut digests = content::check(headers)?;
        let mut decoder = Decoder::default();
        let mut pieces = body.into_data_stream();
        let mut min_rate = self.state.config.limits.pace();
        while let Some(piece) = read_with_timeout(&mut min_rate, async { pieces.next().await.transpose() }).await? {
            digests.update(&piece);
            let mut rest = &piece[..];
            let before = self.blob.received_bytes();
            while let Some(record) = decoder.next(&mut rest).map_err(|error| ApiError::BadRequest(error.to_string()))? {
                self.apply(record, &piece).await?;
            }
            // The minimum rate applies to the content, of which a delta sends little.
            min_rate.pay_back(usize::try_from(self.blob.received_bytes() - before).unwrap_or(usize::MAX));
        }
        let end = self.end.ok_or_else(|| ApiError::BrokenBody("the end record is missing".to_owned()))?;
        digests.verify().map(|()| end)
    }

    async fn apply(&mut self, record: Record<'_>, piece: &Bytes) -> Result<(), ApiError> {
        let is_started = std::mem::replace(&mut self.is_started, true);
        let bytes_max = self.state.config.max_upload_bytes;
        match record {
            _ if self.end.is_some() => return Err(ApiError::BadRequest("the end record must be last".to_owned())),
            Record::Size(_) if is_started => {
                return Err(ApiError::BadRequest("the size record must be first".to_owned()));
            }
            Record::Size(bytes) if bytes > bytes_max => return Err(ApiError::TooLarge(bytes_max)),
            Record::Size(bytes) => self.state.store.admit(bytes).await?,
            Record::Literal(data) => {
                self.has_literals = true;
                let is_short = data.len() < MIN_SHARED_BYTES;
                self.blob.write(if is_short { Bytes::copy_from_slice(data) } else { piece.slice_ref(data) }).await?;
            }
            Record::Known(hash) => {
                let chunk = self.known_chunk(hash).await?;
                self.blob.write(chunk).await?;
            }
            Record::End(hash) => self.end = Some(hash),
        }
        Ok(())
    }

    async fn known_chunk(&mut self, hash: ChunkHash) -> Result<Bytes, ApiError> {
        if let Some(chunk) = self.short_chunks.get(&hash) {
            return Ok(chunk.clone());
        }
        let chunk = self.known.read(hash).await.ok_or_else(unknown_chunk)?;
        if chunk.len() < MIN_REREAD_BYTES {
            self.short_chunks.insert(hash, chunk.clone());
        }
        Ok(chunk)
    }
}

fn unknown_chunk() -> ApiError {
    ApiError::Conflict("the upload refers to a chunk that this name does not have; list its chunks again".to_owned())
}
