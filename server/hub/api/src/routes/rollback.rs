//! Routes to plan a rollback, and to carry it out.

use std::convert::identity;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Response};
use grapevine_base::names::name_key;
use grapevine_control::rollout::rollback::{self, Candidate, Facts, Goal};
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::releases::{Note, Origin};
use grapevine_control::wire::rollback::{RollbackAction, RollbackMember, RollbackPlan};
use grapevine_storage::store::commit::{Content, Effect, Request, Staging, Target};
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::operations::Topic;
use grapevine_storage::store::releases::Release;
use serde::Deserialize;
use shared::ids::Version;
use shared::wire::accounts::Right;
use shared::wire::condition::Condition;
use shared::wire::names::RollbackIn;
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::{Path, Query};
use crate::headers::preconditions;
use crate::middleware::auth::{Caller, Publisher, StatusScope};
use crate::middleware::rights::Rights;
use crate::routes::files::respond;
use crate::routes::policies::{SeenQuery, UndoQuery};
use crate::routes::{operations, sets, versions};
use crate::{AppState, file_id, publishing};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlanQuery {
    /// The version or candidate to leave. Defaults to the latest change, unless that is a rollback or a discard.
    from: Option<u64>,
    /// Instead of `from`, the ID of the operation to undo.
    operation: Option<String>,
    /// The version to return to. Defaults to the previous one.
    to: Option<u64>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SetQuery {
    /// Leave the other names of a set as they are.
    #[serde(default)]
    alone: bool,
}

/// Plan a rollback
///
/// Says what `grapevine rollback` would do, and changes nothing. To carry out a `publish`, send `to` as the `version` of
/// `POST /files/{id}/rollback`, with `latest` in `If-Match`. For a `discard`, or to hurry a `join`, send `latest`.
#[utoipa::path(get, path = "/files/{id}/rollback", tag = "files", operation_id = "plan_rollback", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), PlanQuery),
    responses(
        (status = 200, description = "The plan", body = RollbackPlan),
        (status = 404, description = "The file or the version `to` does not exist, or you do not have access"),
        (status = 422, description = "A parameter is invalid or unknown, or several are given"),
    ))]
pub(crate) async fn plan(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    _required: Caller,
    rights: Rights,
    Path(id): Path<String>,
    Query(PlanQuery { from, operation, to }): Query<PlanQuery>,
) -> Result<Json<RollbackPlan>, ApiError> {
    // The catalogue may still lack the version that the machines run.
    if state.hub.is_active(Condition::Restoring) {
        return Err(ApiError::Restoring);
    }

    let id = file_id(&id)?;
    let mut target = None;
    let goal = match (from, operation, to) {
        (None, None, None) => Goal::Latest,
        (Some(from), None, None) => Goal::From(from),
        (None, Some(id), None) => Goal::FromOperation(operations::parse_id(&id)?),
        (None, None, Some(to)) => {
            target = Some(state.store.file_in(scope.clone(), id.clone(), Some(Version::try_from(to)?)).await?.0);
            Goal::To(to)
        }
        _ => return Err(ApiError::Invalid("give only one of `from`, `operation` and `to`".to_owned())),
    };

    state.wait_for_machines().await;
    state.swarm.fleet().review_operations(&state.store).await;

    // Another rollback may commit at any point. All that follows is about this version, and leaves later ones out.
    let release = state.store.release(scope, id.clone()).await?;
    let latest = &release.latest;
    let history = versions::judged(&state, latest, target.as_slice()).await?;
    let records = state.store.releases_of(Topic::named(&latest.owner, &latest.name)).await?;
    let operations = records.into_iter().map(|record| record.operation.about(id.as_str()));
    let operations: Vec<_> = operations.filter(|it| it.artifact(id.as_str()).is_some()).collect();

    let rollout = release.rollout.as_ref().or(release.discarded.as_ref());
    let hash = rollout.and_then(|it| it.candidate.update.content).map(|hash| hash.to_string());
    let facts = Facts {
        history: &history,
        operations: &operations,
        candidate: candidate(&release),
        candidate_hash: hash.as_deref(),
    };
    let mut plan = rollback::plan(facts, goal);

    // A client prints the command for each skipped version, and a grantee's would be refused.
    if rights.grantee(&latest.owner).is_some() && rights.may_on_file(Right::Operate, latest) {
        for skipped in std::mem::take(&mut plan.skipped) {
            if !state.store.is_exposed(latest.clone(), Version(skipped.version)).await? {
                plan.skipped.push(skipped);
            }
        }
    }

    plan.message = state.store.message_of(id, Version(plan.to)).await?;
    plan.with = others(&state, &release, &plan).await?;
    plan.with.retain(|other| rights.may_see_named(&other.name));
    plan.changed_at = Some(release.changed_at());
    plan.services = state.swarm.fleet().declared(name_key(&latest.owner, &latest.name)).names;
    Ok(Json(plan))
}

fn candidate(release: &Release) -> Candidate {
    match &release.rollout {
        Some(rollout) if rollout.is_open() => Candidate::Open,
        Some(_) => Candidate::Aborted,
        None if release.discarded.is_some() => Candidate::Discarded,
        None => Candidate::None,
    }
}

async fn others(state: &AppState, release: &Release, plan: &RollbackPlan) -> Result<Vec<RollbackMember>, ApiError> {
    if plan.action == RollbackAction::Discard {
        return Ok(release.note.with.iter().map(RollbackMember::before).collect());
    }
    if plan.action == RollbackAction::Join && plan.from < plan.latest {
        let member =
            |it: FileRecord| RollbackMember { name: format!("{}/{}", it.owner, it.name), to: Some(it.version.0) };
        return Ok(sets::companions(state, &release.latest).await?.into_iter().map(member).collect());
    }
    if !matches!(plan.action, RollbackAction::Publish | RollbackAction::Choose) {
        return Ok(Vec::new());
    }

    let returning = sets::returning(state, &release.latest, Version::try_from(plan.to)?).await?;
    Ok(returning.into_iter().map(|it| RollbackMember { name: it.name.to_string(), to: it.to.map(|to| to.0) }).collect())
}

/// Roll back to an earlier version
///
/// Publishes the content of a retained version as a new version, and withdraws the content that it replaces. Creates none if the latest version has that content,
/// so the request is safe to repeat. It ends an open staged rollout. Under a policy, the machines take turns.
///
/// If that undoes a set, its other names return to their versions before it, in the same transaction.
///
/// With `now`, a request that changes nothing hurries the latest change, also for the other names of its set.
#[utoipa::path(post, path = "/files/{id}/rollback", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"),
        ("if-match" = Option<String>, Header, description = "The expected `ETag` of the latest version"),
        ("idempotency-key" = Option<String>, Header, description = "A unique string that makes the request safe to repeat; see `GET /commits/{key}`"), UndoQuery, SeenQuery, SetQuery),
    request_body = RollbackIn,
    responses(
        (status = 200, description = "Version added, or content unchanged", body = PublishOut,
            headers(("etag" = String, description = "The latest version in quotes"))),
        (status = 403, description = "You may not operate the artifact or another member of its set, or the content is from before a narrowing of the readers"),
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
    let grantee = rights.grantee(&user);
    let request =
        Request { grantee, precondition, if_changed_at, staging, note, ..Request::new(user, Target::File(id.clone())) };
    publishing::run(state, request, headers, async move |state, mut request, _headers| {
        state.wait_for_machines().await;
        // A rollback also ends the rollout of a set.
        if request.grantee.is_some() {
            sets::require_rights(&state, &rights, id.clone()).await?;
        }

        request.note.message = state.store.message_of(id.clone(), version).await?;
        if !alone && let Some(response) = sets::roll_back(&state, &rights, &request, id, version).await? {
            return Ok(response);
        }

        let committed = publishing::commit(&state, request, Content::Version(version)).await?;
        if !alone && committed.0.effect == Effect::Unchanged {
            sets::retry_companions(&state, &rights, &committed.0).await?;
            if now {
                sets::hurry(&state, &rights, &committed.0.file).await?;
            }
        }
        Ok(respond(&state, committed, &[], identity))
    })
    .await
}
