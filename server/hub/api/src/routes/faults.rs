//! Routes for injecting network faults between local peers.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode, header};
use axum::response::IntoResponse;
use shared::wire::fault::Fault;
use shared::wire::rest::FaultOut;

use crate::AppState;
use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::Path;

/// List injected faults
#[utoipa::path(get, path = "/faults", tag = "faults",
    responses((status = 200, description = "The active faults", body = Vec<FaultOut>)))]
pub(crate) async fn list(State(state): State<AppState>) -> Json<Vec<FaultOut>> {
    let faults = state.swarm.faults().list().into_iter();
    Json(faults.map(|(number, fault)| FaultOut { number, fault }).collect())
}

/// Inject a fault
///
/// Partitions or degrades the links of local peers, or pauses peers, to show how the overlay reacts. The fault lasts
/// until it is removed or the server stops, and peers are not notified of it. On a link to a remote peer, only inbound
/// traffic is affected. An isolated or paused peer also stops responding to the server's own queries (`/holders`).
#[utoipa::path(post, path = "/faults", tag = "faults", request_body = Fault,
    responses(
        (status = 201, description = "Fault injected", body = FaultOut,
            headers(("location" = String, description = "The fault's path"))),
        (status = 409, description = "Too many active faults"),
        (status = 422, description = "The fault is invalid or does not target running local peers"),
    ))]
pub(crate) async fn make(
    State(state): State<AppState>,
    body: Result<JsonBody<Fault>, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let fault = body?.0;
    let number = state.swarm.faults().make(fault.clone())?;
    let location = [(header::LOCATION, format!("/faults/{number}"))];
    Ok((StatusCode::CREATED, location, Json(FaultOut { number, fault })).into_response())
}

/// Remove an injected fault
#[utoipa::path(delete, path = "/faults/{number}", tag = "faults",
    params(("number" = u32, Path, description = "Fault number")),
    responses(
        (status = 204, description = "Fault removed"),
        (status = 404, description = "Fault not found"),
    ))]
pub(crate) async fn heal(State(state): State<AppState>, Path(number): Path<String>) -> Result<StatusCode, ApiError> {
    let number = number.parse().map_err(|_no_number| ApiError::NotFound)?;
    if state.swarm.faults().heal(number) { Ok(StatusCode::NO_CONTENT) } else { Err(ApiError::NotFound) }
}

/// Remove all injected faults
#[utoipa::path(delete, path = "/faults", tag = "faults",
    responses((status = 204, description = "All faults removed")))]
pub(crate) async fn heal_all(State(state): State<AppState>) -> StatusCode {
    state.swarm.faults().heal_all();
    StatusCode::NO_CONTENT
}
