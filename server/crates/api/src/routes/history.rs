//! Routes for a file's metadata, propagation trace and version history.

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::Response;
use axum::response::IntoResponse;
use dashboard::terminal;
use grapevine_storage::store::metadata::FileRecord;
use serde::Deserialize;
use shared::ids::Version;
use shared::wire::rest::FileOut;
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::path::Path;
use crate::headers::pagination;
use crate::middleware::auth::{Caller, StatusScope};
use crate::middleware::cache::Describes;
use crate::routes::files::{describe, describe_latest};
use crate::{AppState, file_id, probe};

/// Query parameters for listing versions.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct HistoryQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Return only versions older than this one.
    before: Option<u64>,
}

/// Get a file's metadata
///
/// The `ETag` changes with the rollout, but remains valid in `If-Match` for as long as the version is the latest.
#[utoipa::path(get, path = "/files/{id}/meta", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "Metadata of the latest version", body = FileOut,
            headers(("etag" = String, description = "The version and a hash of this response"))),
        (status = 304, description = "Not modified (If-None-Match)"),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The file does not exist, or you do not have access"),
    ))]
pub(crate) async fn meta(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
) -> Result<(Extension<Describes>, Json<FileOut>), ApiError> {
    let file = state.store.file(file_id(&id)?, user, None).await?;
    Ok((Extension(Describes(file.version)), Json(describe_latest(state.swarm.fleet(), &file))))
}

/// Trace a file's propagation
///
/// Returns the rollout of the latest version as plain text for a terminal, with a timeline.
#[utoipa::path(get, path = "/files/{id}/trace", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "A summary, with progress charts if timings are available", body = String),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The file does not exist, or you do not have access"),
    ))]
pub(crate) async fn trace(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    _required: Caller,
    Path(id): Path<String>,
) -> Result<String, ApiError> {
    let (file, latest) = state.store.file_in(scope, file_id(&id)?, None).await?;
    let legacy = probe::legacy(&state, &file, false).await?;
    let rollout = state.swarm.fleet().rollout(&file, latest, &legacy);
    Ok(state.hub.read(|overview| terminal::render_rollout(overview, &rollout)))
}

/// Trace a file's propagation (alias)
///
/// Alias of `GET /files/{id}/trace`, kept for compatibility.
#[utoipa::path(get, path = "/files/{id}/way", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "A summary, with progress charts if timings are available", body = String),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The file does not exist, or you do not have access"),
    ))]
pub(crate) async fn way(
    state: State<AppState>,
    scope: StatusScope,
    caller: Caller,
    id: Path<String>,
) -> Result<String, ApiError> {
    trace(state, scope, caller, id).await
}

/// List a file's versions
///
/// Sorted newest first. Download a version with `?version=`. The `Link` header points to the next page.
#[utoipa::path(get, path = "/files/{id}/history", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), HistoryQuery),
    responses(
        (status = 200, description = "A page of versions", body = Vec<FileOut>,
            headers(("link" = String, description = "URL of the next page, if any"))),
        (status = 304, description = "Not modified (If-None-Match)"),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The file does not exist, or you do not have access"),
        (status = 422, description = "A parameter is invalid"),
    ))]
pub(crate) async fn history(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
    query: Result<Query<HistoryQuery>, QueryRejection>,
) -> Result<Response<Body>, ApiError> {
    let Query(HistoryQuery { limit, before }) = query?;
    let limit = pagination::limit(limit)?;
    let before = before.map(Version::try_from).transpose()?;
    let (newest, mut versions) = state.store.history(file_id(&id)?, user, before, limit + 1).await?;
    let link = pagination::paginate(&mut versions, limit, |last| {
        format!("/files/{}/history?limit={limit}&before={}", last.id, last.version)
    });
    let describe = |file: &FileRecord| {
        if file.version == newest { describe_latest(state.swarm.fleet(), file) } else { describe(file) }
    };
    let versions: Vec<FileOut> = versions.iter().map(describe).collect();
    Ok((link, Json(versions)).into_response())
}
