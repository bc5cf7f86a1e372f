//! Routes to lock an artifact against new releases, and to unlock it.

use axum::extract::State;
use axum::{Extension, Json};
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::lock::{Lock, LockIn, LockOut};
use grapevine_control::wire::record::Asker;
use grapevine_storage::store::error::StoreError;

use crate::AppState;
use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::Path;
use crate::middleware::audit::Ordered;
use crate::middleware::auth::{Caller, Publisher};
use crate::routes::files::run_to_completion;
use crate::routes::names::qualify;

type Changed = (Extension<Ordered>, Json<LockOut>);

/// Get the lock on an artifact
#[utoipa::path(get, path = "/locks/{*name}", tag = "rollouts", operation_id = "get_lock", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes")),
    responses(
        (status = 200, description = "The lock", body = Lock),
        (status = 404, description = "The artifact is not locked"),
        (status = 422, description = "The name is invalid"),
    ))]
pub(crate) async fn get(
    State(state): State<AppState>,
    Caller(owner): Caller,
    Path(name): Path<String>,
) -> Result<Json<Lock>, ApiError> {
    state.store.lock_on(qualify(owner, &name)?).await?.map(Json).ok_or(ApiError::NotFound)
}

/// Lock an artifact
///
/// Pushes and promotions of other content then get 409, unless they have `despite_lock`. Rollbacks, restarts and an open
/// rollout continue. An earlier lock stays as it is.
#[utoipa::path(put, path = "/locks/{*name}", tag = "rollouts", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes")),
    request_body = LockIn,
    responses(
        (status = 200, description = "The artifact is locked", body = LockOut),
        (status = 403, description = "You may not operate the artifact"),
        (status = 404, description = "The artifact has no version, and no machine deploys it"),
        (status = 422, description = "The name or the message is invalid, or a field is unknown"),
    ))]
pub(crate) async fn lock(
    State(state): State<AppState>,
    Caller(owner): Caller,
    publisher: Publisher,
    Path(name): Path<String>,
    body: Result<JsonBody<LockIn>, ApiError>,
) -> Result<Changed, ApiError> {
    let name = qualify(owner, &name)?;
    let note = publisher.note(body?.0.message.as_deref())?;
    require_known(&state, &name).await?;
    set(&state, name, true, Asker { user: note.publisher, message: note.message, is_now: false }).await
}

/// Unlock an artifact
#[utoipa::path(delete, path = "/locks/{*name}", tag = "rollouts", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes")),
    responses(
        (status = 200, description = "The artifact is not locked", body = LockOut),
        (status = 403, description = "You may not operate the artifact, or the token is limited to some names"),
        (status = 404, description = "The artifact has no lock and no version, and no machine deploys it"),
        (status = 422, description = "The name is invalid"),
    ))]
pub(crate) async fn unlock(
    State(state): State<AppState>,
    Caller(owner): Caller,
    Publisher(user): Publisher,
    Path(name): Path<String>,
) -> Result<Changed, ApiError> {
    let name = qualify(owner, &name)?;
    if state.store.lock_on(name.clone()).await?.is_none() {
        require_known(&state, &name).await?;
    }
    set(&state, name, false, Asker { user: Some(user.to_string()), ..Asker::default() }).await
}

/// A request for a mistyped name must not seem to have worked.
async fn require_known(state: &AppState, name: &QualifiedName) -> Result<(), StoreError> {
    match state.store.named(name.clone()).await {
        Err(StoreError::NotFound) if state.swarm.fleet().is_deployed(name.key()) => Ok(()),
        found => found.map(drop),
    }
}

async fn set(state: &AppState, name: QualifiedName, is_locked: bool, asker: Asker) -> Result<Changed, ApiError> {
    // The history would show the operation under the artifact of another user.
    if name.owner.as_str().contains('/') {
        return Err(ApiError::Invalid("the artifacts of a user with a slash in the name cannot be locked".to_owned()));
    }

    let store = state.store.clone();
    let fleet = state.swarm.fleet().clone();
    let change = async move {
        let changed = store.set_lock(name.clone(), is_locked, asker).await?;
        fleet.announce_change(&name);
        Ok(changed)
    };
    let changed = run_to_completion(state, change).await?;
    Ok((Extension(Ordered { operation: changed.operation, is_now: false }), Json(changed)))
}
