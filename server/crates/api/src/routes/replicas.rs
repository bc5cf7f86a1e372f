//! Routes that query peers directly for replicas, signed receipts and file content.

use std::net::SocketAddr;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, header};
use axum::response::IntoResponse as _;
use futures_util::{StreamExt as _, stream};
use grapevine_net::pki::receipts;
use grapevine_p2p::transfer::blob_client::{self, BlobClient, BlobClientError};
use grapevine_storage::store::metadata::FileRecord;
use shared::content::manifest::Manifest;
use shared::ids::PeerId;
use shared::wire::receipts::ReceiptsOut;
use shared::wire::rest::{HolderOut, HoldersOut};
use tokio::time::{Instant, timeout_at};

use crate::error::ApiError;
use crate::extract::path::Path;
use crate::middleware::auth::Caller;
use crate::routes::download::content_headers;
use crate::routes::peers::peer_id;
use crate::{AppState, file_id};

/// Peers that do not respond within this time are reported as `silent`.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_QUERIES: usize = 256;

/// List the peers that hold a file
///
/// Asks every known peer how many bytes of the latest version it holds. Waits up to one second.
#[utoipa::path(get, path = "/files/{id}/holders", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "The peers that hold all or part of the file", body = HoldersOut),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The file does not exist, or you do not have access"),
        (status = 409, description = "The file has not been chunked yet, for example just after a server upgrade"),
    ))]
pub(crate) async fn holders(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
) -> Result<Json<HoldersOut>, ApiError> {
    let file = state.store.file(file_id(&id)?, user, None).await?;
    let manifest = manifest(&state, &file).await?;
    let manifest = &manifest;
    let PeerResponses { responses: answers, asked, silent } =
        query_all(&state, |mut client| async move { client.held_bytes(manifest).await }).await?;
    let holder = |(peer, addr, held_bytes): (PeerId, _, Option<u64>)| {
        let held_bytes = held_bytes.unwrap_or(0);
        HolderOut { peer_id: peer.to_string(), addr, held_bytes }
    };
    let holders = answers.into_iter().map(holder);
    let mut holders: Vec<_> = holders.filter(|holder| holder.held_bytes > 0 || file.size_bytes == 0).collect();
    holders.sort_by(|one, other| one.peer_id.cmp(&other.peer_id));
    Ok(Json(HoldersOut { version: file.version.0, size_bytes: file.size_bytes, holders, asked, silent }))
}

/// Collect signed receipts for a file
///
/// Asks every known cluster peer for a signed statement that it holds the latest version. Waits up to one second.
/// Verify the response offline with `grapevine cluster verify`.
#[utoipa::path(get, path = "/files/{id}/receipts", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "The signed receipts", body = ReceiptsOut),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The file does not exist, or you do not have access"),
        (status = 409, description = "The server is not in a cluster with a CA, or the file has not been chunked yet"),
    ))]
pub(crate) async fn receipts(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
) -> Result<Json<ReceiptsOut>, ApiError> {
    let file = state.store.file(file_id(&id)?, user, None).await?;
    if state.swarm.cluster().role().is_none() {
        let reason = "receipts require cluster membership; see `grapevine cluster init`";
        return Err(ApiError::Conflict(reason.to_owned()));
    }
    let name = manifest(&state, &file).await?.name();
    let PeerResponses { responses: answers, asked, silent } =
        query_all(&state, |mut client| async move { client.receipt(name).await }).await?;
    let receipts = answers.iter().filter_map(|(_, _, receipt)| receipts::encode(receipt.as_ref()?)).collect();
    Ok(Json(ReceiptsOut { version: file.version.0, receipts, asked, silent }))
}

struct PeerResponses<T> {
    /// Responses received in time. The value is `None` if the peer lacks the blob.
    responses: Vec<(PeerId, SocketAddr, Option<T>)>,
    /// Number of peers queried.
    asked: usize,
    /// Number of peers that failed or timed out.
    silent: usize,
}

/// Queries all reachable peers concurrently.
async fn query_all<T, Answer>(
    state: &AppState,
    query: impl Fn(BlobClient) -> Answer,
) -> Result<PeerResponses<T>, ApiError>
where
    Answer: Future<Output = Result<T, BlobClientError>>,
{
    let peers: Vec<_> = state.hub.read(|overview| overview.reachable().collect());
    let deadline = Instant::now() + QUERY_TIMEOUT;
    let (asked, identity) = (peers.len(), blob_client::client_identity(state.swarm.cluster())?);
    let responses = stream::iter(peers).map(async |(peer, addr)| {
        let response = async { query(BlobClient::open(addr, peer, &identity).await?).await };
        match timeout_at(deadline, response).await.ok()? {
            Err(BlobClientError::Lacks) => Some((peer, addr, None)),
            response => Some((peer, addr, Some(response.ok()?))),
        }
    });
    let responses: Vec<_> =
        responses.buffer_unordered(MAX_CONCURRENT_QUERIES).filter_map(async |response| response).collect().await;
    let silent = asked - responses.len();
    Ok(PeerResponses { responses, asked, silent })
}

/// Download a file from a peer
///
/// Streams the latest version from the given local or remote peer, verifying each chunk. The connection is aborted if
/// the peer disconnects.
#[utoipa::path(get, path = "/peers/{id}/files/{file_id}", tag = "peers", security(("user" = [])),
    params(("id" = String, Path, description = "Peer ID"), ("file_id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "The file content", body = Vec<u8>, content_type = "application/octet-stream",
            headers(("etag" = String, description = "The version in quotes"))),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The peer or file does not exist, or you do not have access"),
        (status = 409, description = "The peer does not have a complete copy of this version"),
        (status = 502, description = "The peer did not respond"),
    ))]
pub(crate) async fn from_peer(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path((peer, file)): Path<(String, String)>,
) -> Result<Response<Body>, ApiError> {
    let peer = peer_id(&peer)?;
    let file = state.store.file(file_id(&file)?, user, None).await?;
    let manifest = manifest(&state, &file).await?;
    let addr = state.hub.read(|overview| overview.peers.get(&peer).map(|view| view.addr)).ok_or(ApiError::NotFound)?;
    let identity = blob_client::client_identity(state.swarm.cluster())?;
    let asked = async {
        let mut client = BlobClient::open(addr, peer, &identity).await?;
        let held_bytes = client.held_bytes(&manifest).await?;
        Ok::<_, ApiError>((client, held_bytes))
    };
    let silent = |_elapsed| ApiError::PeerSilent("the peer did not respond in time".to_owned());
    let (client, held_bytes) = timeout_at(Instant::now() + QUERY_TIMEOUT, asked).await.map_err(silent)??;
    if held_bytes < file.size_bytes {
        let reason = format!("the peer's copy is incomplete: {held_bytes} of {} bytes", file.size_bytes);
        return Err(ApiError::Conflict(reason));
    }
    let mut response = (content_headers(&file), Body::from_stream(client.read(manifest))).into_response();
    response.headers_mut().remove(header::ACCEPT_RANGES);
    response.headers_mut().insert(header::CONTENT_LENGTH, file.size_bytes.into());
    Ok(response)
}

async fn manifest(state: &AppState, file: &FileRecord) -> Result<Manifest, ApiError> {
    let manifest = state.store.manifest(file).await?;
    manifest.ok_or_else(|| ApiError::Conflict("the file has not been chunked yet; retry in a minute".to_owned()))
}
