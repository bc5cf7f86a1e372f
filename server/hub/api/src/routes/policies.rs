//! Routes for the policy of a file or name, and its staged rollout.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::IF_NONE_MATCH;
use axum::http::{HeaderMap, Response, StatusCode};
use axum::response::IntoResponse as _;
use axum::{Extension, Json};
use grapevine_base::clock;
use grapevine_control::rollout::gate::Coordination;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::rollout::{Rollout, StagesOut, State as RolloutState};
use serde::Deserialize;
use tokio::select;
use tokio::time::{Instant, sleep_until};
use utoipa::{IntoParams, ToSchema};

use crate::error::ApiError;
use crate::etag::{self, Tags};
use crate::extract::json::JsonBody;
use crate::extract::path::{Path, Query};
use crate::middleware::audit::{Ordered, Subject};
use crate::middleware::auth::{Caller, Publisher, Sender, StatusScope};
use crate::middleware::rights::Rights;
use crate::routes::deliveries::parse_wait;
use crate::routes::files::{owned_file, run_to_completion};
use crate::routes::names::qualify;
use crate::routes::sets;
use crate::{AppState, file_id, publishing, rollout_view};

/// How long a wait collects the progress of an unsettled rollout, and how often it looks for another host's changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Get a file's policy
#[utoipa::path(get, path = "/files/{id}/policy", tag = "rollouts", security((), ("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "The policy", body = Policy),
        (status = 404, description = "The file does not exist or has no policy, or you do not have access"),
    ))]
pub(crate) async fn get_policy(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    Path(id): Path<String>,
) -> Result<Json<Policy>, ApiError> {
    let (file, _) = state.store.file_in(scope, file_id(&id)?, None).await?;
    state.store.policy(file.id).await?.map(Json).ok_or(ApiError::NotFound)
}

/// Set a file's policy
///
/// Later uploads are rolled out in stages. Omitted fields take their defaults. An open rollout keeps its policy.
#[utoipa::path(put, path = "/files/{id}/policy", tag = "rollouts", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    request_body = Policy,
    responses(
        (status = 200, description = "The stored policy", body = Policy),
        (status = 403, description = "Only the owner may set the policy"),
        (status = 422, description = "A stage or a limit is invalid, or a field is unknown"),
    ))]
pub(crate) async fn set_policy(
    State(state): State<AppState>,
    Caller(user): Caller,
    sender: Sender,
    Path(id): Path<String>,
    body: Result<JsonBody<Policy>, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let id = file_id(&id)?;
    let policy = body?.0.validated().map_err(|error| ApiError::Invalid(error.to_string()))?;
    let file = state.store.set_policy(id, user, Some(policy.clone()), sender.asks(false)).await?;
    state.swarm.fleet().wake_rollouts();
    Ok((Subject::of(&file), Json(policy)).into_response())
}

/// Clear a file's policy
///
/// Later uploads reach all machines at once. An open rollout continues.
#[utoipa::path(delete, path = "/files/{id}/policy", tag = "rollouts", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 204, description = "The file has no policy"),
        (status = 403, description = "Only the owner may clear the policy"),
    ))]
pub(crate) async fn clear_policy(
    State(state): State<AppState>,
    Caller(user): Caller,
    sender: Sender,
    Path(id): Path<String>,
) -> Result<Response<Body>, ApiError> {
    let file = state.store.set_policy(file_id(&id)?, user, None, sender.asks(false)).await?;
    state.swarm.fleet().wake_rollouts();
    Ok((StatusCode::NO_CONTENT, Subject::of(&file)).into_response())
}

/// Get the policy of a name
#[utoipa::path(get, path = "/policies/{*name}", tag = "rollouts", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes")),
    responses(
        (status = 200, description = "The policy", body = Policy),
        (status = 404, description = "The name has no policy"),
        (status = 422, description = "The name is invalid"),
    ))]
pub(crate) async fn get_named(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(name): Path<String>,
) -> Result<Json<Policy>, ApiError> {
    state.store.named_policy(qualify(user, &name)?).await?.map(Json).ok_or(ApiError::NotFound)
}

/// Set the policy of a name
///
/// Behaves like `PUT /files/{id}/policy`, but the name need not exist yet. Its first version is not staged.
#[utoipa::path(put, path = "/policies/{*name}", tag = "rollouts", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes")),
    request_body = Policy,
    responses(
        (status = 200, description = "The stored policy", body = Policy),
        (status = 403, description = "The token does not allow it"),
        (status = 422, description = "The name, a stage or a limit is invalid, or a field is unknown"),
    ))]
pub(crate) async fn set_named(
    State(state): State<AppState>,
    Caller(user): Caller,
    sender: Sender,
    Path(name): Path<String>,
    body: Result<JsonBody<Policy>, ApiError>,
) -> Result<Json<Policy>, ApiError> {
    let policy = body?.0.validated().map_err(|error| ApiError::Invalid(error.to_string()))?;
    state.store.set_named_policy(qualify(user, &name)?, Some(policy.clone()), sender.asks(false)).await?;
    state.swarm.fleet().wake_rollouts();
    Ok(Json(policy))
}

/// Clear the policy of a name
#[utoipa::path(delete, path = "/policies/{*name}", tag = "rollouts", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes")),
    responses(
        (status = 204, description = "The name has no policy"),
        (status = 403, description = "The token does not allow it"),
        (status = 422, description = "The name is invalid"),
    ))]
pub(crate) async fn clear_named(
    State(state): State<AppState>,
    Caller(user): Caller,
    sender: Sender,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    state.store.set_named_policy(qualify(user, &name)?, None, sender.asks(false)).await?;
    state.swarm.fleet().wake_rollouts();
    Ok(StatusCode::NO_CONTENT)
}

/// Query parameters for a staged rollout. Unknown parameters are ignored.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct StagesQuery {
    /// How long to wait for a change, such as `30s`. At most `5m`.
    wait: Option<String>,
}

/// Get a file's latest staged rollout
///
/// With `wait`, responds when the rollout differs from the `ETag` in `If-None-Match` or, without that header, when it
/// has settled. The wait also ends when the time is up or the server shuts down.
///
/// Until the candidate is promoted, `GET /files/{id}/rollout` with its `version` lists the machines.
#[utoipa::path(get, path = "/files/{id}/stages", tag = "rollouts", security((), ("user" = [])),
    params(("id" = String, Path, description = "File ID"), StagesQuery),
    responses(
        (status = 200, description = "The rollout, open or not", body = StagesOut),
        (status = 404, description = "The file does not exist or has had no staged rollout, or you do not have access"),
        (status = 422, description = "`wait` is invalid"),
    ))]
pub(crate) async fn get_stages(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    mut rights: Rights,
    Path(id): Path<String>,
    headers: HeaderMap,
    Query(query): Query<StagesQuery>,
) -> Result<Json<StagesOut>, ApiError> {
    let started = Instant::now();
    let deadline = started + query.wait.as_deref().map_or(Ok(Duration::ZERO), parse_wait)?;
    let id = file_id(&id)?;
    let known = Tags::read(&headers, &IF_NONE_MATCH);
    let shutdown = state.tasks.token();
    let mut changes = state.swarm.fleet().changes();
    loop {
        changes.mark_unchanged();
        let (file, _) = state.store.file_in(scope.clone(), id.clone(), None).await?;
        let rollout = state.store.staged_rollout(file.id.clone()).await?.ok_or(ApiError::NotFound)?;
        let stages = rights.about_file(&state, &file, rollout_view::describe(&state, &rollout)).await?;
        let json = serde_json::to_vec(&stages).map_err(|error| ApiError::Internal(error.into()))?;
        let is_news = known.as_ref().map_or(stages.settled, |known| !known.have(&etag::of_json(&json, None)));
        let now = Instant::now();
        let due = if is_news && stages.settled {
            now
        } else if is_news {
            deadline.min(started + POLL_INTERVAL)
        } else {
            deadline
        };
        if now >= due || shutdown.is_cancelled() {
            return Ok(Json(stages));
        }
        select! {
            Ok(()) = changes.changed() => {}
            () = sleep_until(due.min(now + POLL_INTERVAL)) => {}
            () = shutdown.cancelled() => {}
        }
        rights.renew(&state.accounts)?;
    }
}

#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Pause,
    Resume,
    Abort,
}

/// Query parameters for an abort or a rollback. Unknown parameters are ignored.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct UndoQuery {
    /// Let all machines revert at once, instead of taking turns under the policy.
    #[serde(default)]
    pub(crate) now: bool,
}

/// The precondition of a request that acts on what its caller has seen.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SeenQuery {
    /// Fail with 412 unless this is still the `changed_at` of `GET /files/{id}/release`. For a promotion, it is that of
    /// the target, or empty if the target must not exist.
    pub(crate) if_changed_at: Option<String>,
}

/// Pause, resume or abort a staged rollout
///
/// A pause lets running trials finish. An abort returns every machine to the latest version. Each is safe to repeat,
/// except that `resume` passes the next `pause` stage once the rollout has reached it.
#[utoipa::path(post, path = "/files/{id}/stages/{action}", tag = "rollouts", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), ("action" = inline(Action), Path, description = "What to do"), UndoQuery, SeenQuery),
    responses(
        (status = 200, description = "The rollout", body = StagesOut),
        (status = 400, description = "The action does not exist"),
        (status = 403, description = "You may not operate the artifact, or another member of its set"),
        (status = 409, description = "No rollout is open. `abort` still succeeds after an abort, and `resume` after a promotion to the latest version"),
        (status = 412, description = "Another rollout has begun since `if_changed_at`"),
        (status = 422, description = "`now` is invalid, or the action is not `abort`"),
    ))]
pub(crate) async fn control(
    State(state): State<AppState>,
    Caller(user): Caller,
    Publisher(actor): Publisher,
    Path((id, action)): Path<(String, Action)>,
    rights: Rights,
    Query(UndoQuery { now }): Query<UndoQuery>,
    Query(SeenQuery { if_changed_at }): Query<SeenQuery>,
) -> Result<Response<Body>, ApiError> {
    rights.token.forbid("bypass the turns", now)?;
    if now && !matches!(action, Action::Abort) {
        return Err(ApiError::Invalid("`now` applies only to an abort".to_owned()));
    }
    let file = owned_file(&state, &id, &user).await?;
    // The owner of one member may always stop a set.
    if now || matches!(action, Action::Resume) || rights.grantee(&user).is_some() {
        sets::require_rights(&state, &rights, file.id.clone()).await?;
    }
    let not_open = || {
        let reason =
            format!("{} has no open staged rollout; its history shows how the last one ended", file.full_name());
        ApiError::Rejected(StatusCode::CONFLICT, reason)
    };
    let is_meant =
        move |it: &Rollout| if_changed_at.as_ref().is_none_or(|seen| *seen == clock::rfc3339(it.candidate.rollout));
    let was_meant = is_meant.clone();
    let change = move |Coordination { rollout, turns, .. }: &mut Coordination, now_ms| {
        let Some(rollout) = rollout.as_mut().filter(|rollout| is_meant(rollout)) else { return };
        match action {
            Action::Pause => rollout.pause(),
            Action::Resume => rollout.resume(now_ms),
            Action::Abort => rollout.abort(&format!("{actor} aborted it")),
        }
        if now && rollout.keeps_candidate() {
            turns.set_urgent(true, Some(rollout.candidate.rollout), now_ms);
        }
    };
    let store = state.store.clone();
    let id = file.id.clone();
    let changed = run_to_completion(&state, async move { store.coordinate(id, change).await }).await?;
    let rollout = changed.rollout.ok_or_else(not_open)?;
    if !was_meant(&rollout) {
        return Err(publishing::changed());
    }
    state.swarm.fleet().wake_rollouts();
    let is_done = match (action, &rollout.state) {
        (Action::Abort, RolloutState::Aborted(_)) => true,
        (Action::Resume, RolloutState::Promoted(version)) => changed.latest == Some(*version),
        _ => false,
    };
    if !(rollout.is_open() || is_done) {
        return Err(not_open());
    }
    let stages = rights.about_file(&state, &file, rollout_view::describe(&state, &rollout)).await?;
    Ok((Subject::of(&file), Extension(Ordered { operation: None, is_now: now }), Json(stages)).into_response())
}
