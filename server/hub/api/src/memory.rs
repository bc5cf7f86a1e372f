//! The memory budget that all requests of a process share. A request reserves its share before it allocates it.

use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, Bytes};
use axum::http::{Response, StatusCode, header};
use axum::response::IntoResponse as _;
use futures_util::{Stream, StreamExt as _};
use grapevine_base::names::QualifiedName;
use grapevine_base::timers::scaled;
use grapevine_storage::blobs::reader::BLOCKS_IN_MEMORY;
use grapevine_storage::store::error::StoreError;
use serde::Serialize;
use shared::content::chunker::average_bytes;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use crate::AppState;
use crate::error::ApiError;

/// Leaves room for the rest of a server within 256 MiB.
const BUDGET_BYTES: u32 = 96 << 20;
const DOWNLOAD_BYTES: u32 = 64 << 20;
const INSTALL_BYTES: u32 = 32 << 20;
const LANE_BYTES: u32 = 24 << 20;
const LARGE_BLOCKS_BYTES: u32 = 8 << 20;
/// The size of the blocks in which a fast download reads its blob.
const LARGE_BLOCK_BYTES: usize = 512 << 10;
/// Smaller needs never wait, because the limit on connections bounds their sum.
const UNCOUNTED_BYTES: u64 = 64 << 10;
/// Well below the minute after which the CLI and nginx give up on a response.
const MAX_WAIT: Duration = Duration::from_secs(20);
/// More than a blob has before its chunks reach their largest average size.
const MAX_SMALL_CHUNKS: u64 = 48 << 10;

/// The buffer that a blob's writer fills, the one that it writes, and the connection's.
pub(crate) const UPLOAD_BYTES: u64 = 1 << 20;

/// One permit per byte. Requests get them in the order of their arrival.
static BUDGET: Semaphore = Semaphore::const_new(BUDGET_BYTES as usize);
/// The part of the budget that downloads can take. They last as long as their clients like, and must not block pushes.
static DOWNLOADS: Semaphore = Semaphore::const_new(DOWNLOAD_BYTES as usize);
/// The part of [`DOWNLOADS`] for release files, which anyone can request.
static INSTALLS: Semaphore = Semaphore::const_new(INSTALL_BYTES as usize);
/// The part of the budget for the buffers of lanes, which only make an upload faster.
static LANES: Semaphore = Semaphore::const_new(LANE_BYTES as usize);
/// The part of [`DOWNLOADS`] for large blocks, which only make a download faster.
static LARGE_BLOCKS: Semaphore = Semaphore::const_new(LARGE_BLOCKS_BYTES as usize);

/// A share of the budget, which dropping returns.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Reservation(Vec<SemaphorePermit<'static>>);

/// A response body that stays reserved until the client has received it.
struct ReservedBody {
    bytes: Vec<u8>,
    _memory: Reservation,
}

/// Waits for `bytes` of the budget. Fails with 503 after [`MAX_WAIT`].
pub(crate) async fn reserve(bytes: u64) -> Result<Reservation, ApiError> {
    reserve_within(bytes, scaled(MAX_WAIT), &[(&BUDGET, BUDGET_BYTES)]).await
}

/// Like [`reserve`], for streaming a blob to a client.
pub(crate) async fn reserve_download(blob_bytes: u64) -> Result<Reservation, ApiError> {
    let pools = [(&DOWNLOADS, DOWNLOAD_BYTES), (&BUDGET, BUDGET_BYTES)];
    reserve_within(download_bytes(blob_bytes), scaled(MAX_WAIT), &pools).await
}

/// Like [`reserve`], for the `bytes` that streaming a release file takes.
pub(crate) async fn reserve_install(bytes: u64) -> Result<Reservation, ApiError> {
    let pools = [(&INSTALLS, INSTALL_BYTES), (&DOWNLOADS, DOWNLOAD_BYTES), (&BUDGET, BUDGET_BYTES)];
    reserve_within(bytes, scaled(MAX_WAIT), &pools).await
}

/// For a request that has a reservation already. If it waited, such requests could block each other.
pub(crate) async fn reserve_more(bytes: u64) -> Result<Reservation, ApiError> {
    reserve_within(bytes, Duration::ZERO, &[(&BUDGET, BUDGET_BYTES)]).await
}

/// Reserves the buffers of an upload's lanes. It never waits, because the upload also works without lanes.
pub(crate) async fn reserve_lanes(bytes: u64) -> Option<Reservation> {
    reserve_within(bytes, Duration::ZERO, &[(&LANES, LANE_BYTES), (&BUDGET, BUDGET_BYTES)]).await.ok()
}

/// Takes `bytes` from each of `pools`, which come with their sizes.
async fn reserve_within(
    bytes: u64,
    wait: Duration,
    pools: &[(&'static Semaphore, u32)],
) -> Result<Reservation, ApiError> {
    let mut reservation = Reservation::default();
    if bytes <= UNCOUNTED_BYTES {
        return Ok(reservation);
    }
    let deadline = Instant::now() + wait;
    for (pool, size) in pools {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(*size);
        let Ok(Ok(permit)) = timeout_at(deadline, pool.acquire_many(permits)).await else {
            let reason =
                "the server is busy with other uploads, downloads or diffs; nothing was changed, so retry later";
            return Err(ApiError::Rejected(StatusCode::SERVICE_UNAVAILABLE, reason.to_owned()));
        };
        reservation.0.push(permit);
    }
    Ok(reservation)
}

/// Estimates the memory for the manifest of a blob, both encoded and parsed.
pub(crate) fn manifest_bytes(blob_bytes: u64) -> u64 {
    let chunks = |offset| blob_bytes / u64::from(average_bytes(offset));
    80 * chunks(0).min(MAX_SMALL_CHUNKS + chunks(u64::MAX))
}

/// Estimates the memory for streaming a blob: its manifest, and the chunks between the disk and the socket.
pub(crate) fn download_bytes(blob_bytes: u64) -> u64 {
    manifest_bytes(blob_bytes) + blob_bytes.min(4 * u64::from(average_bytes(blob_bytes)))
}

/// Estimates the memory for the manifest of a name's latest version, and for that of its successor.
pub(crate) async fn known_chunks_bytes(state: &AppState, name: &QualifiedName) -> Result<u64, ApiError> {
    match state.store.named(name.clone()).await {
        Err(StoreError::NotFound) => Ok(0),
        latest => Ok(2 * manifest_bytes(latest?.size_bytes)),
    }
}

impl Reservation {
    /// Adds the memory for a download of `bytes` in large blocks, if that is free. Returns their size, or else 0.
    pub(crate) async fn add_large_blocks(&mut self, bytes: u64) -> usize {
        let needed_bytes = (BLOCKS_IN_MEMORY * LARGE_BLOCK_BYTES) as u64;
        if bytes < needed_bytes {
            return 0;
        }

        let pools = [(&LARGE_BLOCKS, LARGE_BLOCKS_BYTES), (&DOWNLOADS, DOWNLOAD_BYTES), (&BUDGET, BUDGET_BYTES)];
        let Ok(more) = reserve_within(needed_bytes, Duration::ZERO, &pools).await else { return 0 };
        self.0.extend(more.0);
        LARGE_BLOCK_BYTES
    }

    /// Returns the budget that `bytes` do not need, and the rest once they are dropped.
    pub(crate) fn into_body(mut self, mut bytes: Vec<u8>) -> Bytes {
        bytes.shrink_to_fit();
        for permit in &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(bytes.len())));
        }
        Bytes::from_owner(ReservedBody { bytes, _memory: self })
    }

    /// Returns a body that keeps the reservation until it is dropped.
    pub(crate) fn attach<E: Into<BoxError>>(
        self,
        blocks: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> Body {
        Body::from_stream(blocks.inspect(move |_| {
            let _held = self.0.as_slice();
        }))
    }

    pub(crate) fn into_json(self, value: &impl Serialize) -> Result<Response<Body>, ApiError> {
        let json = serde_json::to_vec(value).map_err(|error| ApiError::Internal(error.into()))?;
        Ok(([(header::CONTENT_TYPE, "application/json")], self.into_body(json)).into_response())
    }
}

impl AsRef<[u8]> for ReservedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
