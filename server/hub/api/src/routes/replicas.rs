//! Routes for the copies of a file on peers: holders, signed receipts and downloads.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, header};
use axum::response::IntoResponse as _;
use grapevine_control::wire::delivery::DeliveryMachine;
use grapevine_control::wire::machine::MachineOut;
use grapevine_net::pki::receipts;
use grapevine_p2p::transfer::blob_client::{self, BlobClient};
use grapevine_storage::store::metadata::FileRecord;
use shared::content::manifest::Manifest;
use shared::ids::PeerId;
use shared::wire::fleet::MachineState;
use shared::wire::receipts::ReceiptsOut;
use shared::wire::rest::{HolderOut, HoldersOut};
use tokio::time::{Instant, timeout_at};

use crate::error::ApiError;
use crate::extract::path::Path;
use crate::middleware::auth::{Caller, StatusScope};
use crate::probe::{self, PeerResponses};
use crate::routes::download::content_headers;
use crate::routes::peers::peer_id;
use crate::schemas::Binary;
use crate::{AppState, file_id, memory};

/// List the peers that hold a file
///
/// Returns how many bytes of the latest version each running peer holds, from status reports. Peers that do not report,
/// such as the origin peer, are probed for up to one second.
#[utoipa::path(get, path = "/files/{id}/holders", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "The peers that hold all or part of the file", body = HoldersOut),
        (status = 409, description = "The file has not been chunked yet, for example just after a server upgrade"),
    ))]
pub(crate) async fn holders(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    _required: Caller,
    Path(id): Path<String>,
) -> Result<Json<HoldersOut>, ApiError> {
    let (file, latest) = state.store.file_in(scope, file_id(&id)?, None).await?;
    let (fleet, manifest) = (state.swarm.fleet(), manifest(&state, &file).await?);
    let roster: BTreeMap<_, _> = fleet.roster().into_iter().map(|machine| (machine.id, machine)).collect();
    let PeerResponses { mut responses, mut asked, mut silent } =
        probe::held_bytes(&state, &file, peers_without_reports(&state, &roster), &manifest).await?;
    for DeliveryMachine { id, held_bytes, .. } in fleet.delivery(&file, latest).machines {
        let Some(machine) = roster.get(&id).filter(|machine| probe_address(machine).is_none()) else { continue };
        match machine.state {
            MachineState::Online => {
                responses.extend(machine.addr.map(|addr| (id, addr, held_bytes)));
            }
            MachineState::Offline => silent += 1,
            MachineState::Stopped => continue,
        }
        asked += 1;
    }
    let holders = responses.into_iter().map(|(peer, addr, held_bytes)| HolderOut {
        peer_id: peer.to_string(),
        addr,
        held_bytes: held_bytes.unwrap_or(0),
        name: roster.get(&peer).map(|machine| machine.name.clone()),
    });
    let mut holders: Vec<_> = holders.filter(|holder| holder.held_bytes > 0 || file.size_bytes == 0).collect();
    holders.sort_by(|one, other| one.peer_id.cmp(&other.peer_id));
    Ok(Json(HoldersOut { version: file.version.0, size_bytes: file.size_bytes, holders, asked, silent }))
}

/// Returns the address of a machine that may be running but sends no reports: it is refused, or cannot reach the server.
fn probe_address(machine: &MachineOut) -> Option<SocketAddr> {
    let may_run = machine.state == MachineState::Offline && (machine.legacy || machine.last_seen.is_none());
    if may_run { machine.addr } else { None }
}

fn peers_without_reports(state: &AppState, roster: &BTreeMap<PeerId, MachineOut>) -> Vec<(PeerId, SocketAddr)> {
    let mut peers: Vec<_> = state.hub.read(|overview| overview.reachable().collect());
    peers.retain(|(peer, _)| !roster.contains_key(peer));
    peers.extend(roster.values().filter_map(|machine| Some((machine.id, probe_address(machine)?))));
    peers
}

/// Collect signed receipts for a file
///
/// Asks every known cluster peer for a signed statement that it holds the latest version. Each peer verifies its
/// copy first. A peer that needs more than 20 seconds counts as silent and continues, so repeat the request.
/// Verify the response offline with `grapevine cluster verify`.
#[utoipa::path(get, path = "/files/{id}/receipts", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "The signed receipts", body = ReceiptsOut),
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
    let peers = state.hub.read(|overview| overview.reachable().collect());
    let PeerResponses { responses: answers, asked, silent } =
        probe::query_all(&state, &file, peers, probe::RECEIPT_TIMEOUT, |mut client| async move {
            client.receipt(name).await
        })
        .await?;
    let receipts = answers.iter().filter_map(|(_, _, receipt)| receipts::encode(receipt.as_ref()?)).collect();
    Ok(Json(ReceiptsOut { version: file.version.0, receipts, asked, silent }))
}

/// Download a file from a peer
///
/// Streams the latest version from the given local or remote peer, verifying each chunk. The connection is aborted if
/// the peer disconnects.
#[utoipa::path(get, path = "/peers/{id}/files/{file_id}", tag = "peers", security(("user" = [])),
    params(("id" = String, Path, description = "Peer ID"), ("file_id" = String, Path, description = "File ID"),
        ("user" = Option<String>, Query, description = "Alternative to `X-User-Id`, for links")),
    responses(
        (status = 200, description = "The file content, with its media type", body = Binary, content_type = "*/*",
            headers(("etag" = String, description = "The version in quotes"))),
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
    let memory = memory::reserve_download(file.size_bytes).await?;
    let manifest = manifest(&state, &file).await?;
    let addr =
        state.hub.read(|overview| overview.peers.get(&peer).filter(|view| view.has_addr()).map(|view| view.addr));
    let addr = addr.ok_or(ApiError::NotFound)?;
    let identity = blob_client::client_identity(state.swarm.cluster())?;
    let selector = probe::selector(&state, &file).await?;
    let asked = async {
        let mut client = BlobClient::open(addr, peer, &identity).await?.cleared_for(&selector)?;
        let held_bytes = client.held_bytes(&manifest).await?;
        Ok::<_, ApiError>((client, held_bytes))
    };
    let silent = |_elapsed| ApiError::PeerSilent("the peer did not respond in time".to_owned());
    let (client, held_bytes) = timeout_at(Instant::now() + probe::TIMEOUT, asked).await.map_err(silent)??;
    if held_bytes < file.size_bytes {
        let reason = format!("the peer's copy is incomplete: {held_bytes} of {} bytes", file.size_bytes);
        return Err(ApiError::Conflict(reason));
    }
    let mut response = (content_headers(&file), memory.attach(client.read(manifest))).into_response();
    response.headers_mut().remove(header::ACCEPT_RANGES);
    response.headers_mut().insert(header::CONTENT_LENGTH, file.size_bytes.into());
    Ok(response)
}

async fn manifest(state: &AppState, file: &FileRecord) -> Result<Manifest, ApiError> {
    let manifest = state.store.manifest(file).await?;
    manifest.ok_or_else(|| ApiError::Conflict("the file has not been chunked yet; retry in a minute".to_owned()))
}
