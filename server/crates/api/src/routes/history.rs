//! Routes for a file's metadata, propagation trace, version history and rollback.

use std::convert::identity;

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, Response};
use axum::response::IntoResponse;
use grapevine_control::trace::text::render_delivery;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::releases::{Note, Origin};
use grapevine_storage::store::commit::{Content, Request, Staging, Target};
use serde::Deserialize;
use shared::ids::Version;
use shared::wire::names::RollbackIn;
use shared::wire::rest::FileOut;
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::{Path, Query};
use crate::headers::{pagination, preconditions};
use crate::middleware::auth::{Caller, Publisher, StatusScope};
use crate::middleware::cache::Describes;
use crate::middleware::rights::Rights;
use crate::routes::files::{describe_latest, respond};
use crate::routes::policies::{SeenQuery, UndoQuery};
use crate::routes::{sets, versions};
use crate::{AppState, file_id, probe, publishing};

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

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SetQuery {
    /// Leave the other names of a set as they are.
    #[serde(default)]
    alone: bool,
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
    Path(id): Path<String>,
) -> Result<String, ApiError> {
    let (file, latest) = state.store.file_in(scope, file_id(&id)?, None).await?;
    let legacy = probe::legacy(&state, &file, false).await?;
    let delivery = state.swarm.fleet().delivery(&file, latest, &legacy);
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
    id: Path<String>,
) -> Result<String, ApiError> {
    trace(state, scope, caller, id).await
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
    Ok((link, Json(versions)).into_response())
}

/// Roll back to an earlier version
///
/// Publishes the content of a retained version as a new version. Creates none if the latest version has that content,
/// so the request is safe to repeat. It ends an open staged rollout. Under a policy, the machines take turns.
///
/// If that undoes a set, its other names return to their versions before it, in the same transaction.
#[utoipa::path(post, path = "/files/{id}/rollback", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"),
        ("if-match" = Option<String>, Header, description = "The expected `ETag` of the latest version"),
        ("idempotency-key" = Option<String>, Header, description = "A unique string that makes the request safe to repeat; see `GET /commits/{key}`"), UndoQuery, SeenQuery, SetQuery),
    request_body = RollbackIn,
    responses(
        (status = 200, description = "Version added, or content unchanged", body = PublishOut,
            headers(("etag" = String, description = "The latest version in quotes"))),
        (status = 403, description = "Only the owner may roll back"),
        (status = 404, description = "The file or version does not exist, or you do not have access"),
        (status = 409, description = "The version's content was pruned, another name of its set has changed since, or the idempotency key is in use"),
        (status = 410, description = "The file that this idempotency key changed has been deleted"),
        (status = 412, description = "Version mismatch; `ETag` holds the current version"),
        (status = 422, description = "The version is missing or invalid, or a field is unknown"),
        (status = 500, description = "The version's content is missing or corrupt on the server's disk"),
        (status = 503, description = "The catalogue was moved or removed, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full"),
    ))]
#[expect(clippy::too_many_arguments, reason = "extractors")]
pub(crate) async fn rollback(
    State(state): State<AppState>,
    Caller(user): Caller,
    publisher: Publisher,
    rights: Rights,
    Path(id): Path<String>,
    Query(UndoQuery { now }): Query<UndoQuery>,
    Query(SeenQuery { if_changed_at }): Query<SeenQuery>,
    Query(SetQuery { alone }): Query<SetQuery>,
    headers: HeaderMap,
    body: Result<JsonBody<RollbackIn>, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let id = file_id(&id)?;
    rights.token.forbid("bypass the turns", now)?;
    let staging = if now { Staging::Bypass } else { Staging::Paced };
    let version = Version::try_from(body?.0.version)?;
    let note = Note { origin: Some(Origin::Rollback { version: version.0 }), ..publisher.note(None)? };
    let precondition = preconditions::optional(&headers);
    let request =
        Request { precondition, if_changed_at, staging, note, ..Request::new(user, Target::File(id.clone())) };
    publishing::run(state, request, headers, async move |state, request, _headers| {
        publishing::wait_for_machines(&state).await;
        if !alone && let Some(response) = sets::roll_back(&state, &rights, &request, id, version).await? {
            return Ok(response);
        }
        let committed = publishing::commit(&state, request, Content::Version(version)).await?;
        Ok(respond(&state, committed, &[], identity))
    })
    .await
}
