//! Routes to start, inspect and cancel concurrency lab runs.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode, header};
use axum::response::IntoResponse;
use shared::wire::lab::{LabConfig, LabRunOut};

use crate::AppState;
use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::Path;

/// Start a concurrency lab run
///
/// An empty body uses the default settings. Progress is published on the event stream.
#[utoipa::path(post, path = "/lab/runs", tag = "lab", request_body(content = Option<LabConfig>),
    responses(
        (status = 202, description = "Run started", body = LabRunOut,
            headers(("location" = String, description = "The run's path"))),
        (status = 409, description = "Another run is in progress"),
        (status = 422, description = "A setting is out of range"),
    ))]
pub(crate) async fn start(
    State(state): State<AppState>,
    config: Option<JsonBody<LabConfig>>,
) -> Result<Response<Body>, ApiError> {
    let config = config.map_or_default(|JsonBody(config)| config);
    let run = state.lab.start(config)?;
    let location = [(header::LOCATION, format!("/lab/runs/{}", run.id))];
    Ok((StatusCode::ACCEPTED, location, Json(run)).into_response())
}

/// Get a lab run's progress and results
#[utoipa::path(get, path = "/lab/runs/{id}", tag = "lab", params(("id" = String, Path, description = "Run ID")),
    responses(
        (status = 200, description = "The current state of the run", body = LabRunOut),
        (status = 404, description = "The run does not exist or is no longer retained"),
    ))]
pub(crate) async fn get(State(state): State<AppState>, Path(id): Path<String>) -> Result<Json<LabRunOut>, ApiError> {
    state.lab.get(&id).map(Json).ok_or(ApiError::NotFound)
}

/// Cancel a lab run
///
/// The run stops within milliseconds and keeps its partial results. Cancelling a finished run has no effect.
#[utoipa::path(delete, path = "/lab/runs/{id}", tag = "lab", params(("id" = String, Path, description = "Run ID")),
    responses(
        (status = 204, description = "The run is stopping or has finished"),
        (status = 404, description = "The run does not exist or is no longer retained"),
    ))]
pub(crate) async fn cancel(State(state): State<AppState>, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    if state.lab.cancel(&id) { Ok(StatusCode::NO_CONTENT) } else { Err(ApiError::NotFound) }
}
