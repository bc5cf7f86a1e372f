//! Routes to plan a rollback, and to carry it out.

use std::convert::identity;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Response};
use grapevine_base::names::name_key;
use grapevine_control::rollout::rollback::{self, Candidate, Facts, Goal};
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::releases::{Note, Origin};
use grapevine_control::wire::rollback::{RollbackAction, RollbackMember, RollbackPlan};
use grapevine_control::wire::rollout::{self, Rollout};
use grapevine_control::wire::wait::WaitReason;
use grapevine_storage::store::commit::{Content, Effect, Request, Staging, Target};
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::releases::Release;
use serde::Deserialize;
use shared::ids::Version;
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
use crate::routes::{sets, versions};
use crate::{AppState, file_id, publishing};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlanQuery {
    /// The version or candidate to leave. Defaults to the latest change, unless that is an unfinished rollback.
    from: Option<u64>,
    /// The version to return to. Defaults to the last good one.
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
        (status = 422, description = "A parameter is invalid or unknown, or both are given"),
    ))]
pub(crate) async fn plan(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    _required: Caller,
    rights: Rights,
    Path(id): Path<String>,
    Query(PlanQuery { from, to }): Query<PlanQuery>,
) -> Result<Json<RollbackPlan>, ApiError> {
    let id = file_id(&id)?;
    let mut target = None;
    let goal = match (from, to) {
        (None, None) => Goal::Latest,
        (Some(from), None) => Goal::From(from),
        (None, Some(to)) => {
            target = Some(state.store.file_in(scope.clone(), id.clone(), Some(Version::try_from(to)?)).await?.0);
            Goal::To(to)
        }
        (Some(_), Some(_)) => return Err(ApiError::Invalid("give either `from` or `to`".to_owned())),
    };

    publishing::wait_for_machines(&state).await;
    let release = state.store.release(scope, id.clone()).await?;
    let latest = &release.latest;
    let mut history = versions::judged(&state, latest, target.as_slice()).await?;
    history.retain(|it| it.file.version <= latest.version.0);
    let rollout = state.store.staged_rollout(id).await?.filter(|it| it.candidate.base == latest.version);

    let candidate = candidate(&release, rollout.as_ref());
    let facts = Facts {
        history: &history,
        candidate,
        is_reverting: candidate == Candidate::Discarded && is_reverting(&state, rollout.as_ref()).await?,
        is_spreading: is_spreading(&state, latest).await?,
    };
    let mut plan = rollback::plan(facts, goal);

    plan.with = others(&state, &release, &plan).await?;
    plan.with.retain(|other| other.name.parse().is_ok_and(|name| rights.may_see(&name)));
    plan.changed_at = Some(release.changed_at());
    plan.services = state.swarm.fleet().declared(name_key(&latest.owner, &latest.name)).names;
    Ok(Json(plan))
}

fn candidate(release: &Release, stored: Option<&Rollout>) -> Candidate {
    match &release.rollout {
        Some(rollout) if rollout.is_open() => Candidate::Open,
        Some(_) => Candidate::Aborted,
        None if stored.is_some_and(|it| it.state == rollout::State::Withdrawn) => Candidate::Discarded,
        None => Candidate::None,
    }
}

/// Returns whether a machine has yet to leave the candidate or its set, and no failure keeps it from that.
async fn is_reverting(state: &AppState, rollout: Option<&Rollout>) -> Result<bool, ApiError> {
    let mut rollouts = Vec::from_iter(rollout.cloned());
    for member in rollout.iter().flat_map(|it| &it.set) {
        let stored = state.store.staged_rollout(member.file.clone()).await?;
        rollouts.extend(stored.filter(|it| it.set.contains(member) && it.is_undone()));
    }

    let audiences: Vec<_> = rollouts.iter().map(|rollout| state.swarm.fleet().audience(rollout)).collect();
    let has_failed = audiences
        .iter()
        .any(|it| it.halt.is_some() || it.blocked.as_ref().is_some_and(|wait| wait.reason == WaitReason::Halted));
    Ok(!has_failed && audiences.iter().any(|it| !it.reverting.is_empty()))
}

/// Returns whether an expected machine has yet to finish the version or its set. A failure ends that only once no other machine
/// can make progress: one full disk must not turn a repeated rollback into its opposite.
async fn is_spreading(state: &AppState, latest: &FileRecord) -> Result<bool, ApiError> {
    let others = sets::companions(state, latest).await?;
    let deliver = |file: &FileRecord| state.swarm.fleet().delivery(file, file.version);
    let deliveries: Vec<_> = others.iter().chain([latest]).map(deliver).collect();
    let any = |has: fn(&DeliveryOut) -> bool| deliveries.iter().any(has);

    let is_moving = any(|it| it.counts.pending + it.counts.fetching > 0) && !any(|it| it.halt.is_some());
    Ok(is_moving || (any(|it| it.counts.offline > 0) && !any(|it| it.counts.failed > 0)))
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
    if plan.action != RollbackAction::Publish {
        return Ok(Vec::new());
    }

    let returning = sets::returning(state, &release.latest, Version::try_from(plan.to)?).await?;
    Ok(returning.into_iter().map(|it| RollbackMember { name: it.name.to_string(), to: it.to.map(|to| to.0) }).collect())
}

/// Roll back to an earlier version
///
/// Publishes the content of a retained version as a new version. Creates none if the latest version has that content,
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
        if now && !alone && committed.0.effect == Effect::Unchanged {
            sets::hurry(&state, &rights, &committed.0.file).await?;
        }
        Ok(respond(&state, committed, &[], identity))
    })
    .await
}
