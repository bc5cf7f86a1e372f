//! Routes to upload, list, replace and delete files.

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use grapevine_base::clock;
use grapevine_base::names::name_key;
use grapevine_base::unicode::nfc;
use grapevine_fleet::Fleet;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::readers::Readers;
use grapevine_storage::store::staging::{Intent, Publication};
use grapevine_storage::store::{Created, NewContent};
use serde::Deserialize;
use shared::ids::UserId;
use shared::wire::names::PublishOut;
use shared::wire::rest::{FileOrder, FileOut};
use shared::wire::rollout::{CandidateOut, Rollout};
use utoipa::{IntoParams, ToSchema};

use crate::error::ApiError;
use crate::extract::multipart;
use crate::extract::path::Path;
use crate::headers::idempotency::{self, KeyGuard};
use crate::headers::{pagination, preconditions};
use crate::middleware::audit::Subject;
use crate::middleware::auth::{Caller, Publisher};
use crate::middleware::scope::TokenScope;
use crate::{AppState, etag, file_cursor, file_id, staging};

/// The multipart body of an upload.
#[derive(Debug, ToSchema)]
#[expect(dead_code, reason = "only describes the OpenAPI schema; uploads are parsed as a stream")]
pub struct UploadForm {
    /// The file to upload.
    #[schema(value_type = String, format = Binary)]
    uploaded: Vec<u8>,
}

/// Query parameters for listing files.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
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
        (status = 401, description = "Authentication required"),
        (status = 403, description = "Cross-origin request rejected"),
        (status = 408, description = "Timed out reading the request body"),
        (status = 409, description = "An upload with this idempotency key is in progress"),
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
    scope: TokenScope,
    headers: HeaderMap,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    let key = state.keys.take(&headers, &user)?;
    let claim = match &key {
        Some(key) => state.store.claim_key(&user, key.key()).await?,
        None => None,
    };
    let receive_and_create = async {
        let new = multipart::receive(&state, &headers, body).await?;
        scope.require(&new.name)?;
        create(&state, user, new, key).await
    };
    let created = receive_and_create.await;
    if let Some(claim) = claim {
        claim.release().await;
    }
    let Created { file, is_repeated } = created?;
    let location = format!("/files/{}", file.id);
    let mut head = HeaderMap::new();
    insert_header(&mut head, header::LOCATION, location);
    insert_header(&mut head, header::ETAG, etag::of(file.version));
    if is_repeated {
        insert_header(&mut head, HeaderName::from_static(idempotency::REPLAYED_HEADER), "true".to_owned());
    }
    Ok((StatusCode::CREATED, head, Subject::of(&file), Json(describe_latest(state.swarm.fleet(), &file)))
        .into_response())
}

/// Creates the file, or returns the one already created with this idempotency key.
async fn create(state: &AppState, user: UserId, new: NewContent, key: Option<KeyGuard>) -> Result<Created, ApiError> {
    let store = state.store.clone();
    run_to_completion(state, async move { store.create(user, new, key.as_ref().map(|key| key.key().to_owned())).await })
        .await
}

/// List the files that you own or that were shared with you
///
/// Sorted newest first by default. The `Link` header points to the next page.
#[utoipa::path(get, path = "/files", tag = "files", security(("user" = [])), params(ListQuery),
    responses(
        (status = 200, description = "A page of files", body = Vec<FileOut>,
            headers(("link" = String, description = "URL of the next page, if any"))),
        (status = 304, description = "Not modified (If-None-Match)"),
        (status = 401, description = "Authentication required"),
        (status = 422, description = "A parameter is invalid"),
    ))]
pub(crate) async fn list(
    State(state): State<AppState>,
    Caller(user): Caller,
    scope: TokenScope,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Result<Response<Body>, ApiError> {
    let Query(ListQuery { limit, after, name, sort }) = query?;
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
pub(crate) struct ReplaceQuery {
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
        ("repr-digest" = Option<String>, Header, description = "Digest of the file to verify, as `sha-256=:BASE64:`")),
    request_body(content = UploadForm, content_type = "multipart/form-data"),
    responses(
        (status = 200, description = "File stored", body = FileOut,
            headers(("etag" = String, description = "The new version in quotes"))),
        (status = 202, description = "Staged rollout started", body = CandidateOut,
            headers(("location" = String, description = "The rollout's path"))),
        (status = 400, description = "Malformed or partial body, or digest mismatch"),
        (status = 401, description = "Authentication required"),
        (status = 403, description = "Only the owner may replace the file"),
        (status = 404, description = "The file does not exist, or you do not have access"),
        (status = 408, description = "Timed out reading the request body"),
        (status = 409, description = "The file has a policy, and no online machine could try the content"),
        (status = 412, description = "Version mismatch; `ETag` holds the current version"),
        (status = 413, description = "The file is larger than allowed"),
        (status = 415, description = "The body must be uncompressed multipart/form-data"),
        (status = 422, description = "The body does not contain exactly one file, or the file name is invalid"),
        (status = 428, description = "If-Match is missing"),
        (status = 503, description = "Storage is unavailable, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn replace(
    State(state): State<AppState>,
    Caller(user): Caller,
    (publisher, scope): (Publisher, TokenScope),
    Path(id): Path<String>,
    query: Result<Query<ReplaceQuery>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    let Query(ReplaceQuery { now: is_immediate, message }) = query?;
    let note = publisher.note(message.as_deref())?;
    scope.forbid("bypass the stages", is_immediate)?;
    // Reject the request before reading the body if possible.
    let file = owned_file(&state, &id, &user).await?;
    let precondition = preconditions::for_write(&headers, &file).or_else(|refused| {
        // This may be a retry of the latest write, which only the body can confirm.
        let may_be_retry = multipart::may_contain(&headers, file.size_bytes);
        preconditions::for_retried_write(&headers, &file).filter(|_| may_be_retry).ok_or(refused)
    })?;
    let new = multipart::receive(&state, &headers, body).await?;
    // The policy stays with the file, so a rename would free the name from its stages.
    scope.forbid("rename a file", nfc(&new.name) != nfc(&file.name))?;
    // A version that has just gone live must not be pruned.
    state.swarm.fleet().record_deployments().await;
    let store = state.store.clone();
    let intent = Intent {
        staging: staging::mode(&state, name_key(&file.owner, &file.name), Some(&file.id), is_immediate),
        note,
        supersedes: None,
        readers: Readers::Inherit,
    };
    let replace = async move { store.replace_staged(file.id, user, precondition, new, intent).await };
    let file = match run_to_completion(&state, replace).await? {
        Publication::Version(stored) => stored.file,
        Publication::Candidate(rollout, file) => return Ok(respond_staged(&state, &rollout, &file)),
        Publication::Refused => return Err(staging::refusal()),
        Publication::ReadersRefused(error) => return Err(ApiError::Conflict(error.to_string())),
    };
    let subject = subject(&state, &file, is_immediate).await;
    let body = Json(describe_latest(state.swarm.fleet(), &file));
    Ok(([(header::ETAG, etag::of(file.version))], subject, body).into_response())
}

/// Responds to an upload that became the candidate of `rollout`.
pub(crate) fn respond_staged(state: &AppState, rollout: &Rollout, file: &FileRecord) -> Response<Body> {
    state.swarm.fleet().wake_rollouts();
    let published = PublishOut { file: describe(file), changed: true };
    let body = CandidateOut { published, stages: staging::describe(state, rollout) };
    let location = [(header::LOCATION, format!("/files/{}/stages", file.id))];
    (StatusCode::ACCEPTED, location, Subject::with_stages(file, Some("staged")), Json(body)).into_response()
}

/// Describes a new version for the audit log, and lets machines learn that it has ended any rollout.
pub(crate) async fn subject(state: &AppState, file: &FileRecord, is_immediate: bool) -> Extension<Subject> {
    // The version is committed, so a failed read must not fail the request.
    let is_bypass = is_immediate && state.store.policy(file.id.clone()).await.map_or(true, |policy| policy.is_some());
    if is_immediate {
        state.swarm.fleet().wake_rollouts();
    }
    Subject::with_stages(file, is_bypass.then_some("bypassed"))
}

/// Delete a file
///
/// Deletes all versions. The deletion propagates to peers like any other update.
#[utoipa::path(delete, path = "/files/{id}", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"),
        ("if-match" = String, Header, description = "The expected `ETag`, a list of them, or `*`")),
    responses(
        (status = 204, description = "File deleted"),
        (status = 401, description = "Authentication required"),
        (status = 403, description = "Only the owner may delete the file"),
        (status = 404, description = "The file does not exist, or you do not have access"),
        (status = 412, description = "Version mismatch; `ETag` holds the current version"),
        (status = 428, description = "If-Match is missing"),
        (status = 503, description = "Storage is unavailable, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full and the reserved space is used up"),
    ))]
pub(crate) async fn delete(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let file = owned_file(&state, &id, &user).await?;
    let precondition = preconditions::for_write(&headers, &file)?;
    let store = state.store.clone();
    let subject = Subject::of(&file);
    run_to_completion(&state, async move { store.delete(file.id, user, precondition).await }).await?;
    Ok((StatusCode::NO_CONTENT, subject).into_response())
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
    match HeaderValue::try_from(value) {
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
        content_hash: file.content.map(|hash| hash.to_string()).unwrap_or_default(),
        created_at: clock::rfc3339(file.created_ms),
        updated_at: clock::rfc3339(file.stored_ms),
        peers_reached: None,
        peers_holding: None,
        rollout: None,
        pruned: file.content.is_none(),
    }
}
