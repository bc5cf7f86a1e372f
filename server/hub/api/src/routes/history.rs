//! Routes for a file's metadata, propagation trace and version history.

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::Response;
use axum::response::IntoResponse;
use grapevine_control::trace::text::render_delivery;
use grapevine_control::wire::deploy_status::VersionOut;
use serde::Deserialize;
use shared::ids::Version;
use shared::wire::rest::FileOut;
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::headers::pagination;
use crate::middleware::auth::{Caller, StatusScope};
use crate::middleware::cache::Describes;
use crate::middleware::rights::Rights;
use crate::routes::files::describe_latest;
use crate::routes::versions;
use crate::{AppState, file_id};

/// Query parameters for listing versions.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct HistoryQuery {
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
    responses((status = 200, description = "A summary, with progress charts if timings are available", body = String)))]
pub(crate) async fn trace(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    _required: Caller,
    rights: Rights,
    Path(id): Path<String>,
) -> Result<String, ApiError> {
    let (file, latest) = state.store.file_in(scope, file_id(&id)?, None).await?;
    let delivery = rights.about_file(&state, &file, state.swarm.fleet().delivery(&file, latest)).await?;
    Ok(state.hub.read(|overview| render_delivery(overview, &delivery)))
}

/// Trace a file's propagation (alias)
///
/// Alias of `GET /files/{id}/trace`, kept for compatibility.
#[utoipa::path(get, path = "/files/{id}/way", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses((status = 200, description = "A summary, with progress charts if timings are available", body = String)))]
pub(crate) async fn way(
    state: State<AppState>,
    scope: StatusScope,
    caller: Caller,
    rights: Rights,
    id: Path<String>,
) -> Result<String, ApiError> {
    trace(state, scope, caller, rights, id).await
}

/// List a file's versions
///
/// Sorted newest first, with their publishers, messages and the results of their deployments. Admins and viewers can list
/// those of every file. Download a version with `?version=`. The `Link` header points to the next page.
#[utoipa::path(get, path = "/files/{id}/history", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), HistoryQuery),
    responses(
        (status = 200, description = "A page of versions", body = inline(Vec<VersionOut>),
            headers(("link" = String, description = "URL of the next page, if any"))),
    ))]
pub(crate) async fn history(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    _required: Caller,
    Path(id): Path<String>,
    rights: Rights,
    Query(HistoryQuery { limit, before }): Query<HistoryQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(limit)?;
    let before = before.map(Version::try_from).transpose()?;
    let (latest, _) = state.store.file_in(scope, file_id(&id)?, None).await?;
    let (_, mut records) = state.store.history(latest.id.clone(), latest.owner.clone(), before, limit + 1).await?;
    let link = pagination::paginate(&mut records, limit, |last| {
        format!("/files/{}/history?limit={limit}&before={}", last.id, last.version)
    });
    let mut versions = versions::page(&state, &latest, &records).await?;
    for VersionOut { note, aborted, .. } in &mut versions {
        aborted.iter_mut().map(|it| &mut it.note).chain([note]).for_each(|note| rights.redact(note));
    }
    Ok((link, Json(rights.about_file(&state, &latest, versions).await?)).into_response())
}
