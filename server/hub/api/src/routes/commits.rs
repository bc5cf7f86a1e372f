//! The route that tells a client what became of a request whose response it did not get.

use std::convert::identity;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode};
use grapevine_control::wire::publication::{CandidateOut, PublishOut};
use grapevine_storage::store::error::StoreError;

use shared::wire::accounts::Right;

use crate::error::ApiError;
use crate::extract::path::Path;
use crate::middleware::audit::Subject;
use crate::middleware::auth::Caller;
use crate::middleware::rights::Rights;
use crate::routes::files::respond;
use crate::{AppState, publishing};

/// Get the outcome of a request by its idempotency key
///
/// After a lost response or a proxy's timeout, tells what your upload, promotion or rollback with this
/// `Idempotency-Key` did, without sending the content again. Keys are remembered for 24 hours.
#[utoipa::path(get, path = "/commits/{key}", tag = "names", security(("user" = [])),
    params(("key" = String, Path, description = "The idempotency key, without quotes")),
    responses(
        (status = 200, description = "The version that the request created or left unchanged", body = PublishOut),
        (status = 202, description = "The request started this staged rollout, which may have ended", body = CandidateOut),
        (status = 404, description = "No request with this key has taken effect"),
        (status = 409, description = "The request is still in progress; ask again"),
        (status = 410, description = "The request took effect, and the file has since been deleted"),
    ))]
pub(crate) async fn outcome(
    State(state): State<AppState>,
    Caller(user): Caller,
    rights: Rights,
    Path(key): Path<String>,
) -> Result<Response<Body>, ApiError> {
    // PostgreSQL rejects some other text.
    if !key.chars().all(|c| c == ' ' || c.is_ascii_graphic()) {
        return Err(ApiError::NotFound);
    }
    // A request releases its key after its commit, so in this order a commit cannot slip between the two reads.
    let grantee = rights.grantee(&user);
    if state.keys.is_taken(grantee.as_ref().unwrap_or(&user), &key) {
        return Err(ApiError::KeyAtWork);
    }
    let is_own = !rights.token.is_limited() && grantee.is_none();
    let outcome = match state.store.outcome(user, publishing::stored_key(grantee.as_ref(), &key)).await {
        // As on the other routes, no scope or grant covers a deleted file.
        Err(StoreError::KeySpent) if !is_own => return Err(ApiError::NotFound),
        outcome => outcome?,
    };
    if !rights.may_on_file(Right::Operate, &outcome.file) {
        return Err(ApiError::NotFound);
    }
    let subject = Subject::of(&outcome.file);
    let mut response = respond(&state, (outcome, subject), &[], identity);
    if response.status() == StatusCode::CREATED {
        *response.status_mut() = StatusCode::OK;
    }
    Ok(response)
}
