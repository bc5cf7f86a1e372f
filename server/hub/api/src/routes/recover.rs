//! Restores missing catalogue entries from the peers' copies.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use grapevine_supervisor::resigning::authentic_entries;
use serde::Deserialize;
use shared::wire::condition::Condition;
use shared::wire::rest::RecoverOut;
use shared::wire::update::FileUpdate;
use utoipa::IntoParams;

use crate::AppState;
use crate::error::ApiError;
use crate::extract::json::{EmptyBody, JsonBody};
use crate::extract::path::Query;
use crate::routes::files::run_to_completion;

/// Query parameters for recovery.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecoverQuery {
    /// ID of a permanently lost server whose files this server should adopt. Defaults to this server's ID.
    origin: Option<String>,
}

/// Recover files from peers
///
/// Use this after restoring an older catalogue or starting with an empty one. Peers supply the latest version, owner
/// and content of each missing file. Shares and older versions cannot be recovered. A restored server that is waiting
/// for its peers accepts writes afterwards.
#[utoipa::path(post, path = "/recover", tag = "files", params(RecoverQuery),
    responses(
        (status = 200, description = "Catalogue updated; missing content is being fetched from peers", body = RecoverOut),
        (status = 408, description = "Timed out reading the request body"),
        (status = 413, description = "The body is larger than 64 KiB"),
        (status = 415, description = "The body must be uncompressed application/json"),
        (status = 422, description = "Invalid `origin`, or unexpected field in the body"),
        (status = 502, description = "The origin peer is too busy to list its files"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn recover(
    State(state): State<AppState>,
    Query(query): Query<RecoverQuery>,
    body: Result<Option<JsonBody<EmptyBody>>, ApiError>,
) -> Result<Json<RecoverOut>, ApiError> {
    let _nothing = body?;
    let local_id = state.store.node();
    let origin = query.origin.map_or(Ok(local_id), |id| id.parse());
    let origin = origin.map_err(|error| ApiError::Invalid(format!("`origin` must be a server ID: {error}")))?;
    let silent = || ApiError::PeerSilent("the origin peer is too busy to list its files; retry later".to_owned());
    let known = authentic_entries(&state.swarm).await.ok_or_else(silent)?;
    let (own, mut elsewhere) = (state.store.origins().await?, BTreeMap::new());
    // A confidential version is listed without its content.
    let is_file = |update: &FileUpdate| update.content.is_some() || (update.owner.is_some() && update.size_bytes > 0);
    for update in known.iter().filter(|update| !own.contains(&update.origin) && is_file(update)) {
        *elsewhere.entry(update.origin.to_string()).or_default() += 1;
    }
    let store = state.store.clone();
    let files = run_to_completion(&state, async move { store.recover(&known, origin).await }).await?;
    state.swarm.fleet().recover_policies(&state.store).await?;
    if origin == local_id {
        state.hub.clear(Condition::Restoring);
    }
    Ok(Json(RecoverOut { files, elsewhere }))
}
