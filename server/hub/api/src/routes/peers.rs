//! Routes to manage local peers and read the overlay topology.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode, header};
use axum::response::{IntoResponse, Redirect};
use serde::Deserialize;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use shared::wire::overview::Overview;
use shared::wire::peer_view::PeerView;
use shared::wire::rest::{PeerAction, PeerActionIn, PeerDetailOut, PeerOut, TopologyOut};
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::json::{EmptyBody, JsonBody};
use crate::extract::path::{Path, Query};
use crate::{AppState, MonitorState};

/// List local peers
#[utoipa::path(get, path = "/peers", tag = "peers",
    responses((status = 200, description = "This server's running and stopped peers", body = Vec<PeerOut>)))]
pub(crate) async fn list(State(state): State<AppState>) -> Json<Vec<PeerOut>> {
    Json(state.hub.read(|overview| {
        let is_listed = |state: PeerState| state.is_ours() && state != PeerState::Origin;
        let peers = overview.peers.iter().filter(|(_, view)| is_listed(view.state));
        peers.map(|(id, view)| describe(*id, view)).collect()
    }))
}

/// Start a local peer
///
/// The peer joins through a running peer. It is temporary: after a restart, the server runs only the number set by
/// `--peers`. Its data and ID stay on disk and are reused by the next peer started in the same slot.
#[utoipa::path(post, path = "/peers", tag = "peers",
    responses(
        (status = 201, description = "Peer started", body = PeerOut,
            headers(("location" = String, description = "The peer's path"))),
        (status = 408, description = "Timed out reading the request body"),
        (status = 409, description = "The maximum number of peers is already running"),
        (status = 413, description = "The body is larger than 64 KiB"),
        (status = 415, description = "The body must be uncompressed application/json"),
        (status = 422, description = "Unexpected field in the body"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn start(
    State(state): State<AppState>,
    body: Result<Option<JsonBody<EmptyBody>>, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let _nothing = body?;
    let supervisor = state.swarm.clone();
    // Use a task so that a client disconnect cannot leave the peer half started.
    let task = state.tasks.spawn(async move { supervisor.start_peer().await });
    let id = task.await??;
    let location = [(header::LOCATION, format!("/peers/{id}"))];
    Ok((StatusCode::CREATED, location, Json(find_peer(&state, id)?)).into_response())
}

/// Query parameters for removing a peer.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct RemoveQuery {
    /// Permanently delete a stopped peer and its data. The peer cannot rejoin.
    #[serde(default)]
    forget: bool,
}

/// Get a peer
///
/// Includes the links, round-trip times and counters that the peer reports.
#[utoipa::path(get, path = "/peers/{id}", tag = "peers",
    params(("id" = String, Path, description = "Peer ID")),
    responses(
        (status = 200, description = "The peer's details", body = PeerDetailOut),
        (status = 404, description = "Peer not found"),
    ))]
pub(crate) async fn detail(
    State(state): State<AppState>,
    Path(id): Path<String>,
) -> Result<Json<PeerDetailOut>, ApiError> {
    let id = peer_id(&id)?;
    Ok(Json(PeerDetailOut { peer: find_peer(&state, id)?, says: state.swarm.describe(id).await? }))
}

/// Stop or delete a peer
///
/// The peer leaves the overlay gracefully and can rejoin later. With `forget=true`, permanently deletes a stopped peer.
#[utoipa::path(delete, path = "/peers/{id}", tag = "peers",
    params(("id" = String, Path, description = "Peer ID"), RemoveQuery),
    responses(
        (status = 204, description = "Peer stopped or deleted"),
        (status = 404, description = "Local peer not found"),
        (status = 409, description = "The peer is already stopped or, with `forget`, still running"),
    ))]
pub(crate) async fn remove(
    State(state): State<AppState>,
    Path(id): Path<String>,
    Query(query): Query<RemoveQuery>,
) -> Result<StatusCode, ApiError> {
    let (supervisor, id, forget) = (state.swarm.clone(), peer_id(&id)?, query.forget);
    let task =
        state.tasks.spawn(async move { if forget { supervisor.forget(id).await } else { supervisor.leave(id).await } });
    task.await??;
    Ok(StatusCode::NO_CONTENT)
}

/// Kill or restart a peer
#[utoipa::path(post, path = "/peers/{id}/actions", tag = "peers",
    params(("id" = String, Path, description = "Peer ID")), request_body = PeerActionIn,
    responses(
        (status = 200, description = "The peer's state after the action", body = PeerOut),
        (status = 404, description = "Local peer not found"),
        (status = 409, description = "The peer's current state does not allow the action"),
        (status = 422, description = "Unknown action or field"),
    ))]
pub(crate) async fn act(
    State(state): State<AppState>,
    Path(id): Path<String>,
    body: Result<JsonBody<PeerActionIn>, ApiError>,
) -> Result<Json<PeerOut>, ApiError> {
    let (supervisor, id, action) = (state.swarm.clone(), peer_id(&id)?, body?.0.action);
    let task = state.tasks.spawn(async move {
        match action {
            PeerAction::Kill => supervisor.kill(id).await.map(|()| id),
            PeerAction::Rejoin => supervisor.rejoin(id).await,
        }
    });
    // The peer gets a new ID if its stored state was corrupt.
    let id = task.await??;
    Ok(Json(find_peer(&state, id)?))
}

/// Open a machine's page in the demonstration
#[utoipa::path(get, path = "/demo/{machine}", tag = "peers",
    params(("machine" = String, Path, description = "A local peer of `serve --demo`, such as `web-1`")),
    responses(
        (status = 307, description = "Redirects to the port on which the machine serves its live release"),
        (status = 404, description = "The server runs no demonstration, or has no such machine"),
    ))]
pub(crate) async fn demo_page(
    State(state): State<AppState>,
    Path(machine): Path<String>,
) -> Result<Redirect, ApiError> {
    let address = state.swarm.workload().get().and_then(|demo| demo.address(&machine)).ok_or(ApiError::NotFound)?;
    Ok(Redirect::temporary(&format!("http://{address}/")))
}

/// Get the overlay topology
///
/// Returns the current state of local peers, including the origin peer, and the last reported state of remote peers.
/// Members that have never started appear only in `GET /machines`.
#[utoipa::path(get, path = "/topology", tag = "peers",
    responses((status = 200, description = "Peers and links", body = TopologyOut)))]
pub(crate) async fn topology(State(state): State<MonitorState>) -> Json<TopologyOut> {
    Json(state.hub.read(|overview: &Overview| TopologyOut {
        peers:
            overview.peers.iter().filter(|(_, view)| view.has_addr()).map(|(id, view)| describe(*id, view)).collect(),
        links: overview.links().iter().map(|(a, b)| (a.to_string(), b.to_string())).collect(),
    }))
}

pub(crate) fn peer_id(text: &str) -> Result<PeerId, ApiError> {
    text.parse().map_err(|_not_an_id| ApiError::NotFound)
}

/// Returns a peer's last reported state.
fn find_peer(state: &AppState, id: PeerId) -> Result<PeerOut, ApiError> {
    let peer = state
        .hub
        .read(|overview| overview.peers.get(&id).filter(|view| view.has_addr()).map(|view| describe(id, view)));
    peer.ok_or(ApiError::NotFound)
}

fn describe(id: PeerId, view: &PeerView) -> PeerOut {
    // Peers report their file count and neighbours together, so without a count the neighbours are unknown.
    let neighbours = view.files.map(|_count| view.neighbours.iter().map(ToString::to_string).collect());
    let (name, machine_state) = view.machine.as_ref().map(|machine| (machine.name.clone(), machine.state)).unzip();
    PeerOut {
        id: id.to_string(),
        addr: view.addr,
        state: view.state,
        files: view.files,
        neighbours,
        name,
        machine_state,
    }
}
