//! Routes that tell a client what the server already has of a name, so that it can upload the differences.

use axum::body::Body;
use axum::extract::State;
use axum::http::Response;
use axum::response::IntoResponse as _;
use serde::Deserialize;
use shared::content::block_patch::{Checksums, MAX_REQUEST_CHUNKS};
use shared::wire::delta_upload::{BASE_CHUNKS_HEADER, EXTENDED_HEADER, LANE_HEADER, PREFETCH_HEADER};
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::middleware::auth::Caller;
use crate::routes::names::qualify;
use crate::schemas::Binary;
use crate::{AppState, memory};

/// The largest response, both before and after it is encoded, and the read buffer.
const CHECKSUMS_BYTES: u64 = 2 << 20;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ChunksQuery {
    /// List the chunks in the order of the content and with repetitions, beginning with the latest version.
    #[serde(default)]
    ordered: bool,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct ChecksumsQuery {
    /// Up to 128 ascending chunk numbers, counted from 0 and separated by commas.
    chunks: String,
}

/// List the chunks that a delta upload may refer to
///
/// Returns the 32-byte BLAKE3 hashes of the chunks of your name's latest version and of its last interrupted delta
/// upload, sorted and concatenated. The list is empty for a new name.
#[utoipa::path(get, path = "/chunks/{*name}", tag = "names", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes"), ChunksQuery),
    responses(
        (status = 200, description = "The hashes", body = Binary, content_type = "application/octet-stream",
            headers(("x-delta-extended" = String, description = "`1`: a delta may contain records of types 4 and 5"),
            ("x-delta-prefetch" = String, description = "`1`: machines would prefetch a delta with a record of type 6"),
            ("x-delta-lane" = String, description = "`1`: the upload may be divided into lanes"),
            ("x-delta-base-chunks" = String, description = "With `ordered`: the number of chunks in the latest version"))),
        (status = 422, description = "The name is invalid"),
    ))]
pub(crate) async fn list_chunks(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(name): Path<String>,
    Query(ChunksQuery { ordered }): Query<ChunksQuery>,
) -> Result<Response<Body>, ApiError> {
    let name = qualify(user, &name)?;
    let memory = memory::reserve(memory::known_chunks_bytes(&state, &name).await?).await?;
    let known = state.store.known_chunks(&name).await?;

    let prefetch = state.swarm.fleet().would_prefetch(&name).then_some([(PREFETCH_HEADER, "1")]);
    let base_chunks = ordered.then(|| [(BASE_CHUNKS_HEADER, known.base_chunks())]);
    // A load balancer would send the lanes to different hosts.
    let lanes = (!state.store.is_shared()).then_some([(LANE_HEADER, "1")]);
    let hashes = if ordered { known.ordered_hashes() } else { known.sorted_hashes() };
    Ok(([(EXTENDED_HEADER, "1")], prefetch, base_chunks, lanes, memory.into_body(hashes.into_flattened()))
        .into_response())
}

/// Get block checksums for a patch
///
/// Returns the rolling checksums of the 512-byte blocks in some chunks of your name's latest version, up to 32 MiB of
/// content. The manual's `internals/protocol.md` has the format.
#[utoipa::path(get, path = "/checksums/{*name}", tag = "names", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes"), ChecksumsQuery),
    responses(
        (status = 200, description = "The checksums", body = Binary, content_type = "application/octet-stream"),
        (status = 404, description = "You have no such name"),
        (status = 422, description = "The name or the list of chunks is invalid"),
    ))]
pub(crate) async fn checksums(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(name): Path<String>,
    Query(ChecksumsQuery { chunks }): Query<ChecksumsQuery>,
) -> Result<Response<Body>, ApiError> {
    let chunks: Option<Vec<u32>> = chunks.split(',').map(|number| number.parse().ok()).collect();
    let chunks =
        chunks.filter(|it| it.len() <= MAX_REQUEST_CHUNKS && it.is_sorted_by(|a, b| a < b)).ok_or_else(|| {
            ApiError::Invalid(format!(
                "`chunks` must be 1 to {MAX_REQUEST_CHUNKS} ascending numbers, separated by commas"
            ))
        })?;
    let version = state.store.named(qualify(user, &name)?).await?;

    // The caller's upload has a reservation already, and waits for this response.
    let memory = memory::reserve_more(memory::manifest_bytes(version.size_bytes) + CHECKSUMS_BYTES).await?;
    let checksums = state.store.block_checksums(version, chunks).await;
    Ok(memory.into_body(Checksums::encode(&checksums)).into_response())
}
