//! Routes for the caller's identity, and admin routes for users, grants and tokens.
//!
//! The first user must be added with the CLI. Until then the API is unauthenticated, so any client could lock out the
//! others.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use grapevine_base::blocking::spawn_blocking;
use grapevine_storage::accounts::sessions::Session;
use grapevine_storage::accounts::tokens::{TokenTerms, create_token, list_tokens, revoke_token};
use grapevine_storage::accounts::{
    AccountRegistry, AccountsError, SignedIn, add_user, change_role, grants, list_users, remove_user,
};
use shared::ids::UserId;
use shared::wire::accounts::{Accounts, Grant, NewTokenOut, Right, RoleIn, UserIn, UserOut, UserRole};
use shared::wire::identity::{IdentityOut, ScopedTokenIn, ScopedTokenOut};

use crate::AppState;
use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::{Path, Query};
use crate::middleware::auth::requested_user;
use crate::middleware::rights::Rights;

const NO_ACCOUNTS: &str =
    "this server has no accounts; on its machine, run `grapevine user add NAME --role admin --data-dir DIR`";

/// Get your user name and role
#[utoipa::path(get, path = "/me", tag = "accounts",
    responses(
        (status = 200, description = "The caller's identity", body = IdentityOut),
        (status = 401, description = "Authentication required"),
    ))]
pub(crate) async fn me(
    State(state): State<AppState>,
    rights: Rights,
    request: Parts,
) -> Result<Json<IdentityOut>, ApiError> {
    let identity = request.extensions.get::<SignedIn>();
    let (user, role, reads_only) = match identity {
        Some(identity) => (Some(identity.user.clone()), identity.role, identity.reads_only),
        None => (requested_user(&request)?, UserRole::Admin, false),
    };
    let (authenticated, no_experiments) = (identity.is_some(), state.config.no_experiments);
    let user = user.map(|user| user.to_string());
    let fleet = state.swarm.fleet();
    let cluster = fleet.cluster().role().map(|_| fleet.cluster().name().to_string());
    let demo = state.swarm.workload().get().is_some();
    let scoped = rights.token.is_limited();
    let grant_owners = grants::owners(rights.grants()).iter().map(UserId::to_string).collect();
    let grants = rights.grants().to_vec();
    let downloads = state.config.downloads.is_some();
    Ok(Json(IdentityOut {
        user,
        role,
        reads_only,
        authenticated,
        session: request.extensions.get::<Session>().is_some(),
        no_experiments,
        cluster,
        scoped,
        grants,
        grant_owners,
        demo,
        downloads,
    }))
}

/// List users
#[utoipa::path(get, path = "/users", tag = "accounts",
    responses(
        (status = 200, description = "The users with their roles and grants", body = Vec<UserOut>),
        (status = 409, description = "This server has no accounts"),
    ))]
pub(crate) async fn users(State(state): State<AppState>) -> Result<Json<Vec<UserOut>>, ApiError> {
    Ok(Json(list_users(&*accounts(&state)?)))
}

/// Add a user
#[utoipa::path(post, path = "/users", tag = "accounts", request_body = UserIn,
    responses(
        (status = 201, description = "User created; create a token to let them sign in", body = UserOut),
        (status = 409, description = "The user already exists, the name is that of a removed user, or the server has no accounts"),
        (status = 422, description = "Invalid name or role, or unknown field"),
    ))]
pub(crate) async fn add(
    State(state): State<AppState>,
    body: Result<JsonBody<UserIn>, ApiError>,
) -> Result<(StatusCode, Json<UserOut>), ApiError> {
    let UserIn { name, role, reuse_name } = body?.0;
    let user: UserId = name.parse()?;
    edit(&state, move |at| add_user(at, &user, role, reuse_name)).await?;
    Ok((StatusCode::CREATED, Json(UserOut { name, role, grants: Vec::new() })))
}

/// Change a user's role
#[utoipa::path(patch, path = "/users/{name}", tag = "accounts", operation_id = "change_user", request_body = RoleIn,
    params(("name" = String, Path, description = "User name")),
    responses(
        (status = 200, description = "The user", body = UserOut),
        (status = 404, description = "User not found"),
        (status = 409, description = "The user is the last admin, or the server has no accounts"),
        (status = 422, description = "Invalid role, or unknown field"),
    ))]
pub(crate) async fn change(
    State(state): State<AppState>,
    Path(name): Path<String>,
    body: Result<JsonBody<RoleIn>, ApiError>,
) -> Result<Json<UserOut>, ApiError> {
    let user = user_in_path(&name)?;
    let role = body?.0.role;
    edit(&state, move |at| change_role(at, &user, role)).await.map(Json)
}

/// Grant a user a right
///
/// Replaces any other right that the user has on the same pattern. A wildcard never matches a fleet configuration.
#[utoipa::path(post, path = "/users/{name}/grants", tag = "accounts", request_body = Grant,
    params(("name" = String, Path, description = "User name")),
    responses(
        (status = 200, description = "The user, with all grants", body = UserOut),
        (status = 404, description = "User not found"),
        (status = 409, description = "This server has no accounts"),
        (status = 422, description = "The right or the pattern is invalid, or the user's role is not `user`"),
    ))]
pub(crate) async fn grant(
    State(state): State<AppState>,
    Path(name): Path<String>,
    body: Result<JsonBody<Grant>, ApiError>,
) -> Result<Json<UserOut>, ApiError> {
    let user = user_in_path(&name)?;
    let grant = body?.0;
    edit(&state, move |at| grants::grant(at, &user, grant)).await.map(Json)
}

/// Revoke a grant
///
/// Takes effect on the next request, and within two seconds on open event streams and waits.
#[utoipa::path(delete, path = "/users/{name}/grants", tag = "accounts",
    params(("name" = String, Path, description = "User name"),
        ("right" = Right, Query, description = "The right, as it was granted"),
        ("pattern" = String, Query, description = "The pattern, as it was granted")),
    responses(
        (status = 200, description = "The user, with the remaining grants", body = UserOut),
        (status = 404, description = "The user does not exist, or has no such grant"),
        (status = 409, description = "This server has no accounts"),
        (status = 422, description = "A parameter is missing, invalid or unknown"),
    ))]
pub(crate) async fn revoke_grant(
    State(state): State<AppState>,
    Path(name): Path<String>,
    Query(grant): Query<Grant>,
) -> Result<Json<UserOut>, ApiError> {
    let user = user_in_path(&name)?;
    edit(&state, move |at| grants::revoke(at, &user, grant)).await.map(Json)
}

/// Remove a user
///
/// Revokes the user's tokens and grants, and keeps their files.
#[utoipa::path(delete, path = "/users/{name}", tag = "accounts", params(("name" = String, Path, description = "User name")),
    responses(
        (status = 204, description = "User removed"),
        (status = 404, description = "User not found"),
        (status = 409, description = "The user is the last admin, or the server has no accounts"),
    ))]
pub(crate) async fn remove(State(state): State<AppState>, Path(name): Path<String>) -> Result<StatusCode, ApiError> {
    let user = user_in_path(&name)?;
    edit(&state, move |at| remove_user(at, &user)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List tokens
///
/// Returns metadata only. Token secrets are not stored.
#[utoipa::path(get, path = "/tokens", tag = "accounts",
    responses(
        (status = 200, description = "The tokens with their owners and expiry times", body = Vec<ScopedTokenOut>),
        (status = 409, description = "This server has no accounts"),
    ))]
pub(crate) async fn tokens(State(state): State<AppState>) -> Result<Json<Vec<ScopedTokenOut>>, ApiError> {
    Ok(Json(list_tokens(&*accounts(&state)?)))
}

/// Create a token
///
/// The token is returned once and cannot be retrieved later.
#[utoipa::path(post, path = "/tokens", tag = "accounts", request_body = ScopedTokenIn,
    responses(
        (status = 201, description = "The token", body = NewTokenOut),
        (status = 404, description = "User not found"),
        (status = 409, description = "This server has no accounts"),
        (status = 422, description = "Unknown field, wrong field type or invalid pattern"),
    ))]
pub(crate) async fn create(
    State(state): State<AppState>,
    body: Result<JsonBody<ScopedTokenIn>, ApiError>,
) -> Result<(StatusCode, Json<NewTokenOut>), ApiError> {
    let ScopedTokenIn { user, reads_only, valid_s, names, description } = body?.0;
    if names.as_ref().is_some_and(Vec::is_empty) {
        return Err(ApiError::Invalid("`names` is empty; omit it for a token that reaches every name".to_owned()));
    }

    let user: UserId = user.parse()?;
    let lifetime = valid_s.map(|valid_s| Duration::from_secs(valid_s.get()));
    let terms = TokenTerms { reads_only, lifetime, patterns: names.unwrap_or_default(), description };
    let token = edit(&state, move |at| create_token(at, &user, terms));
    Ok((StatusCode::CREATED, Json(NewTokenOut { token: token.await? })))
}

/// Revoke a token
#[utoipa::path(delete, path = "/tokens/{id}", tag = "accounts",
    params(("id" = String, Path, description = "Token ID")),
    responses(
        (status = 204, description = "Token revoked"),
        (status = 404, description = "Token not found"),
        (status = 409, description = "This server has no accounts"),
    ))]
pub(crate) async fn revoke(State(state): State<AppState>, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    edit(&state, move |at| revoke_token(at, &id)).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn user_in_path(name: &str) -> Result<UserId, ApiError> {
    name.parse().map_err(|_not_a_name| ApiError::NotFound)
}

/// Returns the current accounts, or 409 if the server has none.
fn accounts(state: &AppState) -> Result<Arc<Accounts>, ApiError> {
    state.accounts.now()?.ok_or_else(|| ApiError::Conflict(NO_ACCOUNTS.to_owned()))
}

async fn edit<T: Send + 'static>(
    state: &AppState,
    change: impl FnOnce(&AccountRegistry) -> Result<T, AccountsError> + Send + 'static,
) -> Result<T, ApiError> {
    accounts(state)?;
    let registry = state.accounts.clone();
    Ok(spawn_blocking(move || change(&registry)).await??)
}
