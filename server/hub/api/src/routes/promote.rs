//! The routes that publish stored content again: a version under another name, or an aborted candidate.

use std::convert::identity;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Response, StatusCode};
use grapevine_base::names::{QualifiedName, name_key};
use grapevine_control::wire::publication::{CandidateOut, PublishOut};
use grapevine_control::wire::releases::{Note, Origin, PromoteIn};
use grapevine_storage::store::NewContent;
use grapevine_storage::store::commit::{Allowances, Request, Target};
use grapevine_storage::store::error::{NameConflict, StoreError};
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::precondition::{Precondition, Versions};
use grapevine_storage::store::readers::Readers;
use grapevine_storage::store::releases::Release;
use grapevine_storage::store::status::FileScope;
use shared::ids::Version;
use shared::wire::directory::MEDIA_TYPE;

use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::{Path, Query};
use crate::middleware::audit::Subject;
use crate::middleware::auth::{Caller, Publisher};
use crate::middleware::rights::Rights;
use crate::middleware::scope::TokenScope;
use crate::routes::files::{owned_file, respond};
use crate::routes::policies::SeenQuery;
use crate::routes::sets;
use crate::routes::versions::check_default_source;
use crate::{AppState, file_id, memory, publishing};

/// Publish a version under another name
///
/// Publishes the content of a version that you can read under one of your names, without an upload. It obeys that name's
/// policy, and a new name inherits the source's readers. Creates no version if the name already has the content, so the
/// request is safe to repeat.
#[utoipa::path(post, path = "/files/{id}/promote", tag = "names", security(("user" = [])),
    params(("id" = String, Path, description = "ID of the source file"),
        ("idempotency-key" = Option<String>, Header, description = "A unique string that makes the request safe to repeat; see `GET /commits/{key}`"), SeenQuery),
    request_body = PromoteIn,
    responses(
        (status = 200, description = "Version added, or content unchanged", body = PublishOut,
            headers(("etag" = String, description = "The target's latest version in quotes"))),
        (status = 201, description = "Name created", body = PublishOut,
            headers(("location" = String, description = "The file's path"),
                ("etag" = String, description = "The version in quotes"))),
        (status = 202, description = "The target has a policy, and a staged rollout has started", body = CandidateOut,
            headers(("location" = String, description = "The rollout's path"))),
        (status = 404, description = "The file or version does not exist, or you do not have access"),
        (status = 409, description = "The version's content was pruned or has been withdrawn from the target, only one of the two is a directory, no online \
            machine could try a candidate, more machines could read the target, or without `version`, the source has \
            failed everywhere or has an open or aborted rollout"),
        (status = 410, description = "The file that this idempotency key changed has been deleted"),
        (status = 412, description = "The target has changed since `if_changed_at`"),
        (status = 422, description = "The target, version or message is invalid, or a field is unknown"),
        (status = 500, description = "The version's content is missing or corrupt on the server's disk"),
        (status = 503, description = "The catalogue was moved or removed, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full"),
    ))]
#[expect(clippy::too_many_arguments, reason = "extractors")]
pub(crate) async fn promote(
    State(state): State<AppState>,
    Caller(user): Caller,
    publisher: Publisher,
    scope: TokenScope,
    Path(id): Path<String>,
    Query(SeenQuery { if_changed_at }): Query<SeenQuery>,
    headers: HeaderMap,
    body: Result<JsonBody<PromoteIn>, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let id = file_id(&id)?;
    let PromoteIn { target, version, message, again, allow_empty } = body?.0;
    let name = QualifiedName { owner: user.clone(), name: target.parse()? };
    scope.require(name.name.as_str())?;
    let note = publisher.note(message.as_deref())?;
    let version = version.map(Version::try_from).transpose()?;
    let target = Target::Name { name: name.name.clone(), may_create: true };
    let allows = Allowances { withdrawn: again, kind_change: false, empty: allow_empty };
    let request =
        Request { note, if_changed_at, allows, promotes: Some((id.clone(), version)), ..Request::new(user, target) };
    publishing::run(state, request, headers, async move |state, request, _headers| {
        if let Some(outcome) = state.store.replay_promotion(&request).await? {
            let subject = Subject::of(&outcome.file);
            return Ok(respond(&state, (outcome, subject), &[], identity));
        }
        let source = state.store.file(id, name.owner.clone(), version).await?;
        if version.is_none() {
            check_default_source(&state, &source).await?;
        }
        publish(&state, name, request, source).await
    })
    .await
}

async fn publish(
    state: &AppState,
    name: QualifiedName,
    mut request: Request,
    source: FileRecord,
) -> Result<Response<Body>, ApiError> {
    source.content.ok_or(StoreError::from(NameConflict::Pruned(source.version)))?;
    match state.store.named(name.clone()).await {
        Ok(latest) if (latest.content_type == MEDIA_TYPE) != (source.content_type == MEDIA_TYPE) => {
            let reason = "only one of the two names is a directory; change the target with `push --allow-kind-change`";
            return Err(ApiError::Conflict(reason.to_owned()));
        }
        Ok(_) | Err(StoreError::NotFound) => {}
        Err(error) => return Err(error.into()),
    }
    let inherited = state.store.message_of(source.id.clone(), source.version).await?;
    request.note = Note {
        message: request.note.message.or(inherited),
        origin: Some(Origin::Promotion {
            name: format!("{}/{}", source.owner, source.name),
            version: source.version.0,
        }),
        ..request.note
    };
    request.readers = state.store.readers(source.id.clone()).await?.map_or(Readers::Inherit, Readers::Within);
    commit_copy(state, request, source, name.name.to_string()).await
}

/// Retry an aborted rollout
///
/// Starts a new rollout of the aborted candidate, with its message, under the name's present policy.
#[utoipa::path(post, path = "/files/{id}/retry", tag = "rollouts", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), SeenQuery),
    responses(
        (status = 202, description = "The rollout has started", body = CandidateOut,
            headers(("location" = String, description = "The rollout's path"))),
        (status = 403, description = "Only the owner may retry the rollout"),
        (status = 409, description = "The file has no aborted rollout or no policy, or no online machine could try it"),
        (status = 412, description = "The candidate or the policy was removed at the same time, or the name has changed since `if_changed_at`"),
        (status = 500, description = "The candidate is missing or corrupt on the server's disk"),
        (status = 503, description = "The catalogue was moved or removed, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn retry(
    State(state): State<AppState>,
    Caller(user): Caller,
    (publisher, rights): (Publisher, Rights),
    Path(id): Path<String>,
    Query(SeenQuery { if_changed_at }): Query<SeenQuery>,
) -> Result<Response<Body>, ApiError> {
    let file = owned_file(&state, &id, &user).await?;
    let Release { latest, policy, rollout, note, .. } = state.store.release(FileScope::All, file.id.clone()).await?;
    let candidate = state.store.candidate(file.id.clone()).await?;
    let refuse = |problem| ApiError::Rejected(StatusCode::CONFLICT, format!("cannot retry {}: {problem}", file.name));
    let (rollout, candidate) = match rollout.zip(candidate) {
        Some((rollout, candidate)) if !rollout.is_open() && rollout.candidate.update.content == candidate.content => {
            (rollout, candidate)
        }
        Some(_) | None => {
            return Err(refuse("it has no aborted rollout; its history shows how the last one ended"));
        }
    };
    if policy.is_none()
        && rollout.set.is_empty()
        && state.swarm.fleet().declared(name_key(&latest.owner, &latest.name)).policy.is_none()
    {
        return Err(refuse("it has no policy, so the candidate would reach all machines at once; set one first"));
    }
    let request = Request {
        precondition: Precondition { these: Versions::OneOf(vec![latest.version]), ..Precondition::ANY },
        supersedes: candidate.content,
        // The push of the candidate has passed these safeguards, or overridden them.
        allows: Allowances { withdrawn: true, kind_change: true, empty: true },
        if_changed_at,
        note: Note { publisher: Some(publisher.0.to_string()), ..note },
        ..Request::new(user, Target::File(latest.id))
    };
    let work = async move |state, request, _headers| {
        if rollout.set.is_empty() {
            commit_copy(&state, request, candidate, latest.name).await
        } else {
            sets::retry(&state, &rights, request, &rollout).await
        }
    };
    publishing::run(state, request, HeaderMap::new(), work).await
}

async fn commit_copy(
    state: &AppState,
    request: Request,
    source: FileRecord,
    name: String,
) -> Result<Response<Body>, ApiError> {
    let memory = memory::reserve(3 * memory::download_bytes(source.size_bytes)).await?;
    let received = state.store.stage_again(&source).await?;
    drop(memory);
    let new = NewContent { name, content_type: source.content_type, received };
    let committed = publishing::commit(state, request, new.into()).await?;
    Ok(respond(state, committed, &[], identity))
}
