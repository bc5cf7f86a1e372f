//! Decodes a delta upload into a blob, and keeps what has arrived if the upload is interrupted.

use axum::body::{Body, Bytes};
use axum::http::HeaderMap;
use futures_util::StreamExt as _;
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::names::QualifiedName;
use grapevine_base::patch_savings;
use grapevine_fleet::uploads::Announcement;
use grapevine_storage::blobs::staged::StagedBlob;
use grapevine_storage::store::delta::{DeltaError, DeltaWriter};
use grapevine_storage::store::readers::Readers;
use shared::content::block_patch::PatchError;
use shared::content::manifest::Manifest;
use shared::content::sharing::chunks;
use shared::ids::{ContentHash, ManifestHash};
use shared::wire::delta_upload::{Decoder, DeltaRecord, MAX_COMPRESSED_BYTES, chunks_digest};
use shared::wire::manifest::Root;

use crate::error::ApiError;
use crate::extract::lanes;
use crate::extract::multipart::read_with_timeout;
use crate::headers::content;
use crate::memory::{self, Reservation};
use crate::{AppState, prefetch};

/// Shorter literals are copied, because a slice would keep its whole network buffer in memory.
const MIN_SHARED_BYTES: usize = 32 << 10;
/// A compressed record, its data, and the data of the previous record while it is written.
const RECORD_BYTES: u64 = 3 * MAX_COMPRESSED_BYTES as u64;

/// The content assembled so far.
struct Assembly<'a> {
    state: &'a AppState,
    name: &'a QualifiedName,
    /// `None` if the content is not going to be published.
    readers: Option<&'a Readers>,
    blob: DeltaWriter,
    /// The manifest that the client has announced.
    manifest: Option<ManifestHash>,
    announcement: Option<Announcement>,
    /// For a manifest that is larger than other records.
    manifest_memory: Option<Reservation>,
    /// Whether any of it is new to the server.
    has_literals: bool,
    is_started: bool,
    end: Option<End>,
}

/// The identity of the content, as declared by the client.
#[derive(Debug, Clone, Copy)]
enum End {
    Hash(ContentHash),
    Chunks([u8; 32]),
}

/// Stages the content that the body describes, and verifies it against the end record. To keep an interrupted upload,
/// the caller must outlive the connection. With `readers`, machines may prefetch the content.
pub(crate) async fn receive(
    state: &AppState,
    name: &QualifiedName,
    readers: Option<&Readers>,
    headers: &HeaderMap,
    body: Body,
) -> Result<(StagedBlob, Option<Announcement>), ApiError> {
    let known_bytes = memory::known_chunks_bytes(state, name).await?;
    let _memory = memory::reserve(memory::UPLOAD_BYTES + RECORD_BYTES + known_bytes).await?;
    let _lane_memory = lanes::reserve(headers).await?;
    let blob = state.store.receive_delta(name, state.config.max_upload_bytes).await?;
    let mut assembly = Assembly {
        state,
        name,
        readers,
        blob,
        manifest: None,
        announcement: None,
        manifest_memory: None,
        has_literals: false,
        is_started: false,
        end: None,
    };
    let read = assembly.read(headers, body).await;
    let Assembly { blob, manifest, announcement, has_literals, .. } = assembly;
    if let Err(error @ (ApiError::BrokenBody(_) | ApiError::TooSlow)) = read {
        // An attempt that has only repeated known chunks must not replace the one that supplied them.
        if has_literals {
            let store = state.store.clone();
            let name = name.clone();
            let keep = async move { store.keep_interrupted(name, blob.interrupt()).await };
            state.tasks.spawn(state.tasks.token().clone().run_until_cancelled_owned(keep));
        }
        return Err(error);
    }
    state.store.discard_interrupted(name);
    let expected = read?;
    // A client that has read all of its content also repairs the server's copy.
    let staged = blob.finish(matches!(expected, End::Chunks(_))).await?;
    if !expected.describes(&staged) {
        return Err(ApiError::DigestMismatch("the hash in the end record"));
    }
    if manifest.is_some_and(|manifest| manifest != staged.manifest.name) {
        return Err(ApiError::DigestMismatch("the manifest record"));
    }
    Ok((staged, announcement))
}

impl End {
    fn describes(self, staged: &StagedBlob) -> bool {
        match self {
            Self::Hash(hash) => staged.hash == hash,
            Self::Chunks(digest) => Manifest::from_bytes(staged.manifest.name, &staged.manifest.bytes)
                .is_some_and(|manifest| chunks_digest(chunks(&manifest).map(|chunk| chunk.hash)) == digest),
        }
    }
}

impl Assembly<'_> {
    /// Applies every record, and returns the last.
    async fn read(&mut self, headers: &HeaderMap, body: Body) -> Result<End, ApiError> {
        let mut digests = content::check(headers)?;
        let mut decoder = Decoder::default();
        let mut pieces = body.into_data_stream();
        let mut min_rate = self.state.config.limits.pace();
        while let Some(piece) = read_with_timeout(&mut min_rate, async { pieces.next().await.transpose() }).await? {
            digests.update(&piece);
            let mut rest = &piece[..];
            let before = self.blob.received_bytes();
            while let Some(record) = decoder.decode(&mut rest).map_err(|error| bad_request(&error))? {
                self.apply(record, &piece).await?;
            }
            if decoder.buffering_bytes() > MAX_COMPRESSED_BYTES && self.manifest_memory.is_none() {
                // The buffer doubles as it fills, and is then parsed into a copy.
                self.manifest_memory = Some(memory::reserve_more(3 * decoder.buffering_bytes() as u64).await?);
            }
            // The minimum rate applies to the content, of which a delta sends little.
            min_rate.pay_back(usize::try_from(self.blob.received_bytes() - before).unwrap_or(usize::MAX));
        }
        let end = self.end.ok_or_else(|| ApiError::BrokenBody("the end record is missing".to_owned()))?;
        digests.verify().map(|()| end)
    }

    async fn apply(&mut self, record: DeltaRecord<'_>, piece: &Bytes) -> Result<(), ApiError> {
        let is_started = std::mem::replace(&mut self.is_started, true);
        let bytes_max = self.state.config.max_upload_bytes;
        match record {
            _ if self.end.is_some() => return Err(bad_request(&"the end record must be last")),
            DeltaRecord::Size(_) if is_started => {
                return Err(bad_request(&"the size record must be first"));
            }
            DeltaRecord::Size(bytes) if bytes > bytes_max => return Err(ApiError::TooLarge(bytes_max)),
            DeltaRecord::Size(bytes) => {
                self.state.store.admit(bytes.saturating_sub(self.blob.base_bytes())).await?;
            }
            DeltaRecord::Manifest(bytes) => self.announce(&bytes).await?,
            DeltaRecord::Literal(data) => {
                let is_short = data.len() < MIN_SHARED_BYTES;
                self.write(if is_short { Bytes::copy_from_slice(data) } else { piece.slice_ref(data) }).await?;
            }
            DeltaRecord::Compressed(frame) => self.write(spawn_blocking(move || decompress(&frame)).await??).await?,
            DeltaRecord::Patch(frame) => self.patch(frame).await?,
            DeltaRecord::Known(hash) => self.blob.write_known(hash).await?,
            DeltaRecord::End(hash) => self.end = Some(End::Hash(hash)),
            DeltaRecord::EndOfChunks(digest) => self.end = Some(End::Chunks(digest)),
        }
        Ok(())
    }

    async fn announce(&mut self, bytes: &[u8]) -> Result<(), ApiError> {
        if self.manifest.is_some() || self.blob.received_bytes() > 0 {
            return Err(bad_request(&"the manifest record must precede the content, and only once"));
        }
        let manifest = Manifest::root_of(bytes).and_then(|root| Manifest::from_bytes(Root::name(root), bytes));
        let manifest = manifest.ok_or_else(|| bad_request(&"the manifest record is malformed"))?;
        let bytes_max = self.state.config.max_upload_bytes;
        if manifest.size_bytes() > bytes_max {
            return Err(ApiError::TooLarge(bytes_max));
        }
        self.manifest = Some(manifest.name());
        if let Some(readers) = self.readers {
            self.announcement = prefetch::announce(self.state, self.name, readers, manifest, &mut self.blob).await?;
        }
        Ok(())
    }

    async fn patch(&mut self, frame: Vec<u8>) -> Result<(), ApiError> {
        let sent_bytes = frame.len();
        let apply = self.blob.patcher();
        let rebuild = move || {
            let patch = decompress(&frame)?;
            drop(frame);
            apply(&patch).map_err(|error| match error {
                PatchError::Malformed => bad_request(&error),
                PatchError::WrongBase => ApiError::Conflict(error.to_string()),
            })
        };
        let data = spawn_blocking(rebuild).await??;

        patch_savings::UPLOADS.record(data.len(), sent_bytes);
        self.write(data.into()).await
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), ApiError> {
        self.has_literals = true;
        Ok(self.blob.write(bytes).await?)
    }
}

fn decompress(frame: &[u8]) -> Result<Bytes, ApiError> {
    let mut bytes = zstd::bulk::decompress(frame, MAX_COMPRESSED_BYTES).map_err(|error| {
        bad_request(&format!("a compressed record must be zstd data of at most {MAX_COMPRESSED_BYTES} bytes: {error}"))
    })?;
    bytes.shrink_to_fit();
    Ok(bytes.into())
}

fn bad_request(reason: &impl ToString) -> ApiError {
    ApiError::BadRequest(reason.to_string())
}

impl From<DeltaError> for ApiError {
    fn from(error: DeltaError) -> Self {
        match error {
            DeltaError::UnknownChunk => Self::Conflict(error.to_string()),
            DeltaError::Blob(error) => error.into(),
        }
    }
}
