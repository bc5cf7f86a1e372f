//! Routes for a file's policy and its staged rollout.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse as _;
use serde::Deserialize;
use shared::wire::policy::Policy;
use shared::wire::rollout::{Rollout, StagesOut};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::Path;
use crate::middleware::audit::Subject;
use crate::middleware::auth::{Caller, Publisher, StatusScope};
use crate::routes::files::{owned_file, run_to_completion};
use crate::{AppState, file_id, rollout_view};

/// Get a file's policy
#[utoipa::path(get, path = "/files/{id}/policy", tag = "rollouts", security((), ("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "The policy", body = Policy),
        (status = 304, description = "Not modified (If-None-Match)"),
        (status = 401, description = "Authentication required"),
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
        (status = 401, description = "Authentication required"),
        (status = 403, description = "Only the owner may set the policy"),
        (status = 404, description = "The file does not exist, or you do not have access"),
        (status = 408, description = "Timed out reading the request body"),
        (status = 413, description = "The body is larger than 64 KiB"),
        (status = 415, description = "The body must be uncompressed application/json"),
        (status = 422, description = "A stage or a limit is invalid, or a field is unknown"),
    ))]
pub(crate) async fn set_policy(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
    body: Result<JsonBody<Policy>, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let id = file_id(&id)?;
    let policy = body?.0.validated().map_err(|error| ApiError::Invalid(error.to_string()))?;
    let file = state.store.set_policy(id, user, Some(policy.clone())).await?;
    Ok((Subject::of(&file), Json(policy)).into_response())
}

/// Clear a file's policy
///
/// Later uploads reach all machines at once. An open rollout continues.
#[utoipa::path(delete, path = "/files/{id}/policy", tag = "rollouts", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 204, description = "The file has no policy"),
        (status = 401, description = "Authentication required"),
        (status = 403, description = "Only the owner may clear the policy"),
        (status = 404, description = "The file does not exist, or you do not have access"),
    ))]
pub(crate) async fn clear_policy(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
) -> Result<Response<Body>, ApiError> {
    let file = state.store.set_policy(file_id(&id)?, user, None).await?;
    Ok((StatusCode::NO_CONTENT, Subject::of(&file)).into_response())
}

/// Get a file's latest staged rollout
///
/// Until the candidate is promoted, `GET /files/{id}/rollout` with its `version` lists the machines.
#[utoipa::path(get, path = "/files/{id}/stages", tag = "rollouts", security((), ("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "The rollout, open or not", body = StagesOut),
        (status = 304, description = "Not modified (If-None-Match)"),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The file does not exist or has had no staged rollout, or you do not have access"),
    ))]
pub(crate) async fn get_stages(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    Path(id): Path<String>,
) -> Result<Json<StagesOut>, ApiError> {
    let (file, _) = state.store.file_in(scope, file_id(&id)?, None).await?;
    let rollout = state.store.staged_rollout(file.id).await?.ok_or(ApiError::NotFound)?;
    Ok(Json(rollout_view::describe(&state, &rollout)))
}

#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Pause,
    Resume,
    Abort,
}

/// Pause, resume or abort a staged rollout
///
/// A pause lets running trials finish. An abort returns every machine to the last good version. Each is safe to repeat,
/// except that `resume` passes the next `pause` stage once the rollout has reached it.
#[utoipa::path(post, path = "/files/{id}/stages/{action}", tag = "rollouts", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), ("action" = inline(Action), Path, description = "What to do")),
    responses(
        (status = 200, description = "The rollout", body = StagesOut),
        (status = 401, description = "Authentication required"),
        (status = 403, description = "Only the owner may control the rollout"),
        (status = 404, description = "The file or the action does not exist, or you do not have access"),
        (status = 409, description = "The file has no open rollout"),
    ))]
pub(crate) async fn control(
    State(state): State<AppState>,
    Caller(user): Caller,
    Publisher(actor): Publisher,
    Path((id, action)): Path<(String, Action)>,
) -> Result<Response<Body>, ApiError> {
    let file = owned_file(&state, &id, &user).await?;
    let not_open = || ApiError::Rejected(StatusCode::CONFLICT, "the file has no open staged rollout".to_owned());
    state.store.staged_rollout(file.id.clone()).await?.ok_or_else(not_open)?;
    let change = move |rollout: &mut Rollout, now_ms| match action {
        Action::Pause => rollout.pause(),
        Action::Resume => rollout.resume(now_ms),
        Action::Abort => rollout.abort(&format!("{actor} aborted it")),
    };
    let store = state.store.clone();
    let id = file.id.clone();
    let (rollout, _) = run_to_completion(&state, async move { store.change_rollout(id, change).await }).await?;
    state.swarm.fleet().wake_rollouts();
    let is_aborted = matches!((action, &rollout.state), (Action::Abort, shared::wire::rollout::State::Aborted(_)));
    if !(rollout.is_open() || is_aborted) {
        return Err(not_open());
    }
    Ok((Subject::of(&file), Json(rollout_view::describe(&state, &rollout))).into_response())
}
