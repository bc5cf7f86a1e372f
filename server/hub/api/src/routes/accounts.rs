//! Routes for the caller's identity, and admin routes for users and tokens.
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
use grapevine_base::clock;
use grapevine_base::name_filter::NameFilter;
use grapevine_storage::accounts::scope::Scope;
use grapevine_storage::accounts::{
    AccountRegistry, AccountsError, SignedIn, add_user, create_token, remove_user, revoke_token,
};
use shared::ids::UserId;
use shared::wire::accounts::{Accounts, NewTokenOut, UserIn, UserOut, UserRole};
use shared::wire::identity::{IdentityOut, ScopedTokenIn, ScopedTokenOut};

use crate::AppState;
use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::Path;
use crate::middleware::auth::requested_user;
use crate::middleware::scope::TokenScope;

const NO_ACCOUNTS: &str = "this server has no accounts; run `grapevine user add NAME --role admin` on its machine";

/// Get your user name and role
#[utoipa::path(get, path = "/me", tag = "accounts",
    responses(
        (status = 200, description = "The caller's identity", body = IdentityOut),
        (status = 401, description = "Authentication required"),
    ))]
pub(crate) async fn me(
    State(state): State<AppState>,
    token: TokenScope,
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
    let scoped = token.is_limited();
    let downloads = state.config.downloads.is_some();
    Ok(Json(IdentityOut { user, role, reads_only, authenticated, no_experiments, cluster, scoped, demo, downloads }))
}

/// List users
#[utoipa::path(get, path = "/users", tag = "accounts",
    responses(
        (status = 200, description = "The users and their roles", body = Vec<UserOut>),
        (status = 409, description = "This server has no accounts"),
    ))]
pub(crate) async fn users(State(state): State<AppState>) -> Result<Json<Vec<UserOut>>, ApiError> {
    let accounts = accounts(&state)?;
    Ok(Json(accounts.users.iter().map(|(name, role)| UserOut { name: name.to_string(), role: *role }).collect()))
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
    change(&state, move |at| add_user(at, &user, role, reuse_name)).await?;
    Ok((StatusCode::CREATED, Json(UserOut { name, role })))
}

/// Remove a user
///
/// Revokes the user's tokens and keeps their files.
#[utoipa::path(delete, path = "/users/{name}", tag = "accounts", params(("name" = String, Path, description = "User name")),
    responses(
        (status = 204, description = "User removed"),
        (status = 404, description = "User not found"),
        (status = 409, description = "The user is the last admin, or the server has no accounts"),
    ))]
pub(crate) async fn remove(State(state): State<AppState>, Path(name): Path<String>) -> Result<StatusCode, ApiError> {
    let user: UserId = name.parse().map_err(|_not_a_name| ApiError::NotFound)?;
    change(&state, move |at| remove_user(at, &user)).await?;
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
    let accounts = accounts(&state)?;
    let tokens = accounts.tokens.iter().map(|(id, token)| ScopedTokenOut {
        names: Scope::of(token).map(|scope| scope.patterns),
        id: id.clone(),
        user: token.user.to_string(),
        reads_only: token.reads_only,
        created_at: clock::rfc3339(token.created_ms),
        expires_at: token.expires_ms.map(clock::rfc3339),
        used_at: token.used_ms.map(clock::rfc3339),
    });
    Ok(Json(tokens.collect()))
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
    let ScopedTokenIn { user, reads_only, valid_s, names } = body?.0;
    if names.as_ref().is_some_and(Vec::is_empty) {
        return Err(ApiError::Invalid("`names` is empty; omit it for a token that reaches every name".to_owned()));
    }
    let names = names.unwrap_or_default();
    for pattern in &names {
        NameFilter::parse(pattern).map_err(|error| ApiError::Invalid(format!("`names`: {error}")))?;
    }
    let user: UserId = user.parse()?;
    let token = change(&state, move |at| {
        create_token(at, &user, reads_only, valid_s.map(|valid_s| Duration::from_secs(valid_s.get())), names)
    });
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
    change(&state, move |at| revoke_token(at, &id)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the current accounts, or 409 if the server has none.
fn accounts(state: &AppState) -> Result<Arc<Accounts>, ApiError> {
    state.accounts.now()?.ok_or_else(|| ApiError::Conflict(NO_ACCOUNTS.to_owned()))
}

async fn change<T: Send + 'static>(
    state: &AppState,
    change: impl FnOnce(&AccountRegistry) -> Result<T, AccountsError> + Send + 'static,
) -> Result<T, ApiError> {
    accounts(state)?;
    let registry = state.accounts.clone();
    Ok(spawn_blocking(move || change(&registry)).await??)
}
