//! Routes for sharing a file with other users. Only the owner can create, list and revoke shares.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use grapevine_storage::store::metadata::ShareRecord;
use shared::ids::UserId;
use shared::wire::rest::{ShareIn, ShareOut};

use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::Path;
use crate::middleware::auth::Caller;
use crate::routes::files::{owned_file, run_to_completion};
use crate::{AppState, file_id};

/// Share a file with another user
///
/// Sharing again with the same user changes nothing and returns the same share.
#[utoipa::path(post, path = "/shares/{id}", tag = "shares", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")), request_body = ShareIn,
    responses(
        (status = 201, description = "File shared", body = ShareOut),
        (status = 403, description = "Only the owner may share the file"),
        (status = 422, description = "The user ID is missing, invalid, the owner's or without an account, or a field is unknown"),
    ))]
pub(crate) async fn share(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
    body: Result<JsonBody<ShareIn>, ApiError>,
) -> Result<(StatusCode, Json<ShareOut>), ApiError> {
    let (file, target) = (file_id(&id)?, body?.0.target_user_id.trim().parse::<UserId>()?);
    if state.accounts.now()?.is_some_and(|accounts| !accounts.users.contains_key(&target)) {
        // Access errors take precedence.
        owned_file(&state, &id, &user).await?;
        return Err(ApiError::Invalid(format!(
            "cannot share with {target}: no such account; check the name, or ask an admin to add the user"
        )));
    }
    let store = state.store.clone();
    let share = run_to_completion(&state, async move { store.share(file, user, target).await }).await?;
    Ok((StatusCode::CREATED, Json(describe(&share))))
}

/// List a file's shares
#[utoipa::path(get, path = "/shares/{id}", tag = "shares", security(("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses(
        (status = 200, description = "The file's shares", body = Vec<ShareOut>),
        (status = 403, description = "Only the owner may list shares"),
    ))]
pub(crate) async fn list(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
) -> Result<Json<Vec<ShareOut>>, ApiError> {
    let shares = state.store.shares(file_id(&id)?, user).await?;
    Ok(Json(shares.iter().map(describe).collect()))
}

/// Revoke a share
#[utoipa::path(delete, path = "/shares/{id}/{user}", tag = "shares", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), ("user" = String, Path, description = "User ID")),
    responses(
        (status = 204, description = "Share revoked"),
        (status = 403, description = "Only the owner may revoke a share"),
        (status = 404, description = "The file or share does not exist, or you do not have access"),
    ))]
pub(crate) async fn unshare(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path((id, target)): Path<(String, String)>,
) -> Result<StatusCode, ApiError> {
    let target = target.parse().map_err(|_invalid| ApiError::NotFound)?;
    state.store.unshare(file_id(&id)?, user, target).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn describe(share: &ShareRecord) -> ShareOut {
    ShareOut { id: share.id.clone(), target_user_id: share.target.to_string() }
}
