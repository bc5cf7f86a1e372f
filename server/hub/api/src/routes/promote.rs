//! The routes that publish stored content again: a version under another name, or an aborted candidate.

use std::convert::identity;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Response, StatusCode, header};
use grapevine_base::names::{QualifiedName, name_key};
use grapevine_control::wire::publication::{CandidateOut, PublishOut};
use grapevine_control::wire::releases::{Note, PromoteIn};
use grapevine_storage::store::commit::{Allowances, Request, Target};
use grapevine_storage::store::precondition::{Precondition, Versions};
use grapevine_storage::store::releases::Release;
use grapevine_storage::store::status::FileScope;
use shared::ids::Version;
use shared::wire::accounts::Right;

use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::{Path, Query};
use crate::fleet_preview::DryRun;
use crate::headers::preconditions;
use crate::middleware::audit::Subject;
use crate::middleware::auth::{Caller, Publisher};
use crate::middleware::rights::Rights;
use crate::routes::files::{owned_file, respond};
use crate::routes::names::PublishOrDiff;
use crate::routes::policies::SeenQuery;
use crate::routes::sources::{copy, find_source, take_over};
use crate::routes::{diffs, sets};
use crate::{AppState, file_id, publishing};

/// Publish a version under another name
///
/// Publishes the content of a version that you may download under a name that you may publish, without an upload. It obeys that name's
/// policy and lock, and a new name inherits the source's readers. Creates no version if the name already has the content, so the
/// request is safe to repeat.
#[utoipa::path(post, path = "/files/{id}/promote", tag = "names", security(("user" = [])),
    params(("id" = String, Path, description = "ID of the source file"),
        ("idempotency-key" = Option<String>, Header, description = "A unique string that makes the request safe to repeat; see `GET /commits/{key}`"),
        ("if-match" = Option<String>, Header, description = "The expected `ETag` of the target, a list of them, or `*`"),
        ("if-none-match" = Option<String>, Header, description = "`*` to fail if the target exists"), SeenQuery),
    request_body = PromoteIn,
    responses(
        (status = 200, description = "Version added, content unchanged, or the result of `dry_run`", body = inline(PublishOrDiff),
            headers(("etag" = String, description = "The target's latest version in quotes"))),
        (status = 201, description = "Name created", body = PublishOut,
            headers(("location" = String, description = "The file's path"),
                ("etag" = String, description = "The version in quotes"))),
        (status = 202, description = "The target has a policy, and a staged rollout has started", body = CandidateOut,
            headers(("location" = String, description = "The rollout's path"))),
        (status = 403, description = "You may not download the source, or publish the target"),
        (status = 404, description = "The file or version does not exist, or you do not have access"),
        (status = 409, description = "The target is locked, the version's content was pruned or has been withdrawn from the target, only one of the two is a directory, no online \
            machine could try a candidate, more machines could read the target, or without `version`, the source has \
            failed everywhere or has an open or aborted rollout"),
        (status = 410, description = "The file that this idempotency key changed has been deleted"),
        (status = 412, description = "A precondition has failed, or the target has changed since `if_changed_at`"),
        (status = 422, description = "The target, version or message is invalid, or a field is unknown"),
        (status = 500, description = "The version's content is missing or corrupt on the server's disk"),
        (status = 503, description = "The catalogue was moved or removed, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn promote(
    State(state): State<AppState>,
    Caller(owner): Caller,
    (publisher, rights, preview): (Publisher, Rights, DryRun),
    Path(id): Path<String>,
    Query(SeenQuery { if_changed_at }): Query<SeenQuery>,
    headers: HeaderMap,
    body: Result<JsonBody<PromoteIn>, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let id = file_id(&id)?;
    let PromoteIn { target, version, message, again, allow_empty, despite_lock, dry_run } = body?.0;
    let name = QualifiedName { owner: owner.clone(), name: target.parse()? };
    rights.require(Right::Publish, &name.owner, name.name.as_str())?;
    rights.token.forbid("override a lock", despite_lock)?;

    let version = version.map(Version::try_from).transpose()?;
    let target = Target::Name { name: name.name.clone(), may_create: !headers.contains_key(header::IF_MATCH) };
    let request = Request {
        grantee: rights.grantee(&owner),
        precondition: preconditions::optional(&headers),
        if_changed_at,
        note: publisher.note(message.as_deref())?,
        promotes: Some((id.clone(), version)),
        allows: Allowances { withdrawn: again, kind_change: false, empty: allow_empty, locked: despite_lock },
        ..Request::new(owner, target)
    };
    publishing::run(state, request, headers, async move |state, mut request, _headers| {
        if let Some(outcome) = state.store.replay_promotion(&request).await? {
            let subject = Subject::of(&outcome.file);
            return Ok(respond(&state, (outcome, subject), &[], identity));
        }

        let source = find_source(&state, &rights, &name.owner, id, version).await?;
        let new = take_over(&state, &source, &name, &mut request).await?;
        if dry_run {
            return diffs::preview(&state, &name, new.received, request.readers, preview).await;
        }

        let new = diffs::refuse_misplaced(&state, &name, new, preview.predictor).await?;
        let committed = publishing::commit(&state, request, new.into()).await?;
        Ok(respond(&state, committed, &[], identity))
    })
    .await
}

/// Retry an aborted rollout
///
/// Starts a new rollout of the aborted candidate, with its message, under the name's present policy.
#[utoipa::path(post, path = "/files/{id}/retry", tag = "rollouts", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), SeenQuery),
    responses(
        (status = 202, description = "The rollout has started", body = CandidateOut,
            headers(("location" = String, description = "The rollout's path"))),
        (status = 403, description = "You may not publish the artifact, or another member of its set"),
        (status = 409, description = "The file is locked, has no aborted rollout or no policy, or no online machine could try it"),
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
    let refuse =
        |problem| ApiError::Rejected(StatusCode::CONFLICT, format!("cannot retry {}: {problem}", file.full_name()));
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
        allows: Allowances { withdrawn: true, kind_change: true, empty: true, locked: false },
        if_changed_at,
        note: Note { publisher: Some(publisher.0.to_string()), ..note },
        ..Request::new(user, Target::File(latest.id))
    };
    let work = async move |state, request, _headers| {
        if rollout.set.is_empty() {
            let new = copy(&state, &candidate, latest.name).await?;
            let committed = publishing::commit(&state, request, new.into()).await?;
            Ok(respond(&state, committed, &[], identity))
        } else {
            sets::retry(&state, &rights, request, &rollout).await
        }
    };
    publishing::run(state, request, HeaderMap::new(), work).await
}
