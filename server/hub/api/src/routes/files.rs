//! Routes to upload, list, replace and delete files.

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use grapevine_base::clock;
use grapevine_base::unicode::nfc;
use grapevine_control::output::Quotes;
use grapevine_control::wire::publication::{CandidateOut, PublishOut};
use grapevine_fleet::Fleet;
use grapevine_storage::store::commit::{Allowances, Effect, Outcome, Request, Staging, Target};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use serde::{Deserialize, Serialize};
use shared::ids::UserId;
use shared::wire::accounts::Right;
use shared::wire::rest::{FileOrder, FileOut};
use utoipa::{IntoParams, ToSchema};

use crate::deletion::{self, Address, DeleteQuery};
use crate::error::ApiError;
use crate::extract::multipart;
use crate::extract::path::{Path, Query};
use crate::headers::{idempotency, pagination, preconditions};
use crate::middleware::audit::{Ordered, Subject};
use crate::middleware::auth::{Caller, Publisher};
use crate::middleware::rights::Rights;
use crate::middleware::scope::TokenScope;
use crate::{AppState, etag, file_cursor, file_id, publishing, rollout_view};

/// The multipart body of an upload.
#[derive(Debug, ToSchema)]
#[expect(dead_code, reason = "only describes the OpenAPI schema; uploads are parsed as a stream")]
pub(crate) struct UploadForm {
    /// The file to upload.
    #[schema(value_type = String, format = Binary)]
    uploaded: Vec<u8>,
}

/// Query parameters for listing files.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    pub(crate) limit: Option<u32>,
    /// Start the page after the file with this ID.
    pub(crate) after: Option<String>,
    /// Return only files whose name contains this text.
    pub(crate) name: Option<String>,
    /// Sort order. Defaults to newest first.
    #[serde(default)]
    #[param(inline)]
    pub(crate) sort: FileOrder,
}

/// Upload a new file
///
/// Streams one file to disk. Its content, metadata and event are durable before the server responds. Send an
/// `Idempotency-Key` to retry without creating a duplicate.
#[utoipa::path(post, path = "/files", tag = "files", security(("user" = [])),
    params(("idempotency-key" = Option<String>, Header,
        description = "A unique string of up to 255 characters. Uploading the same file with the same key within 24 hours \
         returns the original response"),
        ("repr-digest" = Option<String>, Header, description = "Digest of the file to verify, as `sha-256=:BASE64:`")),
    request_body(content = UploadForm, content_type = "multipart/form-data"),
    responses(
        (status = 201, description = "File stored", body = FileOut,
            headers(("location" = String, description = "The file's path"), ("etag" = String, description = "`\"1\"`"),
                ("idempotency-replayed" = String, description = "`true` if an earlier request created the file"))),
        (status = 400, description = "Malformed or partial body, digest mismatch, or invalid idempotency key"),
        (status = 409, description = "Machines deploy another file with this name, or an upload with this idempotency key is in progress"),
        (status = 410, description = "The file created with this idempotency key has been deleted"),
        (status = 413, description = "The file is larger than allowed"),
        (status = 415, description = "The body must be uncompressed multipart/form-data"),
        (status = 422, description = "The body does not contain exactly one file, the file name is invalid, or the idempotency key was \
         used for another file"),
        (status = 503, description = "Storage is unavailable, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn upload(
    State(state): State<AppState>,
    Caller(user): Caller,
    publisher: Publisher,
    scope: TokenScope,
    headers: HeaderMap,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    let note = publisher.note(None)?;
    let request = Request { note, ..Request::new(user, Target::NewFile) };
    publishing::run(state, request, headers, async move |state, request, headers| {
        let new = multipart::receive(&state, &headers, body).await?;
        scope.require(&new.name)?;
        let committed = publishing::commit(&state, request, new.into()).await?;
        Ok(respond(&state, committed, &[], |published| published.file))
    })
    .await
}

/// List the files that you own or that were shared with you
///
/// Sorted newest first by default. The `Link` header points to the next page.
#[utoipa::path(get, path = "/files", tag = "files", security(("user" = [])), params(ListQuery),
    responses(
        (status = 200, description = "A page of files", body = Vec<FileOut>,
            headers(("link" = String, description = "URL of the next page, if any"))),
    ))]
pub(crate) async fn list(
    State(state): State<AppState>,
    Caller(user): Caller,
    scope: TokenScope,
    Query(ListQuery { limit, after, name, sort }): Query<ListQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(limit)?;
    let after = file_cursor(after.as_deref())?;
    let page = async |last: Option<FileRecord>| {
        let after = last.map(|last| last.id).or_else(|| after.clone());
        if name.is_none() && sort == FileOrder::Newest {
            state.store.list(user.clone(), after, limit + 1).await
        } else {
            state.store.find(user.clone(), (name.clone().unwrap_or_default(), sort), after, limit + 1).await
        }
    };
    let mut files = scope.collect(limit + 1, page).await?;
    let rest = pagination::parameter("name", name.as_deref()) + pagination::order(sort);
    let link = pagination::paginate(&mut files, limit, |last| format!("/files?limit={limit}{rest}&after={}", last.id));
    let files: Vec<FileOut> = files.iter().map(|file| describe_latest(state.swarm.fleet(), file)).collect();
    Ok((link, Json(files)).into_response())
}

/// Query parameters for replacing a file.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(clippy::struct_excessive_bools, reason = "independent parameters")]
pub(crate) struct ReplaceQuery {
    /// Publish the content although a rollback has withdrawn it.
    #[serde(default)]
    again: bool,
    /// Let an empty file replace a deployed one.
    #[serde(default)]
    allow_empty: bool,
    /// Let a file replace a deployed directory.
    #[serde(default)]
    allow_kind_change: bool,
    /// Publish the content although the artifact is locked.
    #[serde(default)]
    despite_lock: bool,
    /// Bypass the stages of the file's policy.
    #[serde(default)]
    now: bool,
    /// Why the content is published, for the history. At most 1,000 bytes.
    message: Option<String>,
}

/// Replace a file's content
///
/// `If-Match` must identify the version to replace, which prevents lost updates. The file takes the name and media type
/// of the upload. Retrying after a lost response does not create another version. If the file has a policy, the content
/// is rolled out in stages and the file keeps its name.
#[utoipa::path(put, path = "/files/{id}", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), ReplaceQuery,
        ("if-match" = String, Header, description = "The expected `ETag`, a list of them, or `*`"),
        ("if-none-match" = Option<String>, Header, description = "Return 412 if this `ETag` matches"),
        ("idempotency-key" = Option<String>, Header, description = "A unique string that makes the request safe to repeat; see `GET /commits/{key}`"),
        ("repr-digest" = Option<String>, Header, description = "Digest of the file to verify, as `sha-256=:BASE64:`")),
    request_body(content = UploadForm, content_type = "multipart/form-data"),
    responses(
        (status = 200, description = "File stored", body = FileOut,
            headers(("etag" = String, description = "The new version in quotes"))),
        (status = 202, description = "Staged rollout started", body = CandidateOut,
            headers(("location" = String, description = "The rollout's path"))),
        (status = 400, description = "Malformed or partial body, or digest mismatch"),
        (status = 403, description = "Only the owner may replace the file"),
        (status = 409, description = "The content was withdrawn or would replace a deployed directory, no online machine could try it, \
            the rename would bypass a policy or readers or give a deployed name a second file, \
            or the idempotency key is in use"),
        (status = 412, description = "Version mismatch; `ETag` holds the current version"),
        (status = 413, description = "The file is larger than allowed"),
        (status = 415, description = "The body must be uncompressed multipart/form-data"),
        (status = 422, description = "The body does not contain exactly one file, the file name is invalid, or a deployed file would be empty"),
        (status = 428, description = "If-Match is missing"),
        (status = 503, description = "Storage is unavailable, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn replace(
    State(state): State<AppState>,
    Caller(user): Caller,
    (publisher, rights): (Publisher, Rights),
    Path(id): Path<String>,
    Query(ReplaceQuery { again, allow_empty, allow_kind_change, despite_lock, now, message }): Query<ReplaceQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    let note = publisher.note(message.as_deref())?;
    rights.token.forbid("bypass the stages", now)?;
    rights.token.forbid("override a lock", despite_lock)?;
    let file = owned_file(&state, &id, &user).await?;
    let staging = if now { Staging::Bypass } else { Staging::Obey };
    let precondition = preconditions::optional(&headers);
    let allows =
        Allowances { withdrawn: again, kind_change: allow_kind_change, empty: allow_empty, locked: despite_lock };
    let grantee = rights.grantee(&user);
    let request =
        Request { grantee, precondition, staging, note, allows, ..Request::new(user, Target::File(file.id.clone())) };
    publishing::run(state, request, headers, async move |state, request, headers| {
        // Reject the request before reading the body if possible.
        if let Err(refusal) = preconditions::for_write(&headers, &file)
            && !may_be_retry(&state, &request, &headers, &file).await
        {
            return Err(refusal);
        }
        let new = multipart::receive(&state, &headers, body).await?;
        // The policy stays with the file, so a rename would free the name from its stages.
        if nfc(&new.name) != nfc(&file.name) {
            rights.token.forbid("rename a file", true)?;
            rights.require(Right::Own, &file.owner, &file.name)?;
        }
        let committed = publishing::commit(&state, request, new.into()).await?;
        Ok(respond(&state, committed, &[], |published| published.file))
    })
    .await
}

/// Returns whether a request whose precondition fails may repeat an earlier one, which only its body can confirm.
async fn may_be_retry(state: &AppState, request: &Request, headers: &HeaderMap, latest: &FileRecord) -> bool {
    // The key may expire during the upload, so the write must be conditional without it.
    if let Some(key) = &request.key
        && headers.contains_key(header::IF_MATCH)
        && state.store.outcome(request.user.clone(), key.clone()).await.is_ok()
    {
        return true;
    }
    multipart::may_contain(headers, latest.size_bytes) && preconditions::for_retried_write(headers, latest).is_some()
}

/// Responds to a commit, with the `others` of its set. `body` chooses how the route describes a version; a candidate is
/// described alike everywhere.
pub(crate) fn respond<T: Serialize>(
    state: &AppState,
    (outcome, subject): (Outcome, Extension<Subject>),
    others: &[Outcome],
    body: fn(PublishOut) -> T,
) -> Response<Body> {
    let with = others.iter().map(|other| describe_outcome(state, other)).collect();
    let published = PublishOut { with, ..describe_outcome(state, &outcome) };
    let Outcome { file, effect, is_replayed, operation } = outcome;
    let subject = (Extension(Ordered { operation, is_now: subject.is_now }), subject);

    let mut headers = HeaderMap::new();
    if is_replayed {
        insert_header(&mut headers, HeaderName::from_static(idempotency::REPLAYED_HEADER), "true".to_owned());
    }
    let status = match effect {
        Effect::Staged(_) => {
            insert_header(&mut headers, header::LOCATION, format!("/files/{}/stages", file.id));
            return (StatusCode::ACCEPTED, headers, subject, Json(published)).into_response();
        }
        Effect::Created => {
            insert_header(&mut headers, header::LOCATION, format!("/files/{}", file.id));
            StatusCode::CREATED
        }
        Effect::Updated | Effect::Unchanged => StatusCode::OK,
    };
    insert_header(&mut headers, header::ETAG, etag::of(file.version));
    (status, headers, subject, Json(body(published))).into_response()
}

fn describe_outcome(state: &AppState, Outcome { file, effect, operation, .. }: &Outcome) -> PublishOut {
    let mut stages =
        if let Effect::Staged(rollout) = effect { Some(rollout_view::describe(state, rollout)) } else { None };
    // A repeated request can find its rollout aborted, by a command that has quoted another user's artifact.
    Quotes::of(&mut stages).remove();
    let file = if stages.is_some() { describe(file) } else { describe_latest(state.swarm.fleet(), file) };
    PublishOut { file, changed: *effect != Effect::Unchanged, operation: *operation, stages, with: Vec::new() }
}

/// Delete a file
///
/// Deletes all versions. The deletion propagates to peers like any other update. A file that machines deploy needs `force`.
#[utoipa::path(delete, path = "/files/{id}", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), DeleteQuery,
        ("if-match" = String, Header, description = "The expected `ETag`, a list of them, or `*`")),
    responses(
        (status = 204, description = "File deleted"),
        (status = 403, description = "Only the owner may delete the file"),
        (status = 409, description = "Machines deploy the file, or another file would take over a name that has a policy or readers"),
        (status = 412, description = "Version mismatch; `ETag` holds the current version"),
        (status = 428, description = "If-Match is missing"),
        (status = 503, description = "Storage is unavailable, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full and the reserved space is used up"),
    ))]
pub(crate) async fn delete(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
    Query(query): Query<DeleteQuery>,
    headers: HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let file = owned_file(&state, &id, &user).await?;
    let precondition = preconditions::for_write(&headers, &file)?;
    deletion::delete(&state, file, Address::Id, precondition, query).await
}

/// Returns the file if `user` owns it. This is an early check; the write transaction checks again.
pub(crate) async fn owned_file(state: &AppState, id: &str, user: &UserId) -> Result<FileRecord, ApiError> {
    let file = state.store.file(file_id(id)?, user.clone(), None).await?;
    if file.owner == *user { Ok(file) } else { Err(ApiError::NotOwner) }
}

/// Runs a write in its own task, so that it completes and emits its event even if the client disconnects.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    state: &AppState,
    work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
) -> Result<T, ApiError> {
    Ok(state.tasks.spawn(work).await??)
}

/// Inserts a header, or logs an error if the value is invalid.
pub(crate) fn insert_header(headers: &mut HeaderMap, name: HeaderName, value: String) {
    match HeaderValue::try_from(value.into_bytes()) {
        Ok(value) => drop(headers.insert(name, value)),
        Err(error) => tracing::error!(%name, %error, "omitted a response header with an invalid value"),
    }
}

/// Describes a file's latest version, including its replication progress.
pub(crate) fn describe_latest(fleet: &Fleet, file: &FileRecord) -> FileOut {
    let counts = fleet.counts(file);
    let has_machines = counts.expected > 0 || counts.skipped > 0;
    FileOut {
        peers_reached: has_machines.then_some(counts.reached),
        peers_holding: has_machines.then_some(counts.holding),
        rollout: Some(counts),
        ..describe(file)
    }
}

pub(crate) fn describe(file: &FileRecord) -> FileOut {
    FileOut {
        id: file.id.to_string(),
        filename: file.name.clone(),
        content_type: file.content_type.clone(),
        owner_id: file.owner.to_string(),
        version: file.version.0,
        size_bytes: file.size_bytes,
        content_hash: file.content.map_or_default(|hash| hash.to_string()),
        created_at: clock::rfc3339(file.created_ms),
        updated_at: clock::rfc3339(file.stored_ms),
        peers_reached: None,
        peers_holding: None,
        rollout: None,
        pruned: file.content.is_none(),
    }
}
