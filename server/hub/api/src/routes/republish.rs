//! Routes to republish the catalogue and requeue dead letters.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use jiff::Timestamp;
use serde::Deserialize;
use shared::wire::rest::{RepublishOut, RequeueOut};
use utoipa::IntoParams;

use crate::AppState;
use crate::error::ApiError;
use crate::extract::json::{EmptyBody, JsonBody};
use crate::extract::path::Query;
use crate::routes::files::run_to_completion;

/// Query parameters for republishing.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct RepublishQuery {
    /// Republish only versions stored at or after this RFC 3339 time. Defaults to all.
    since: Option<String>,
}

/// Republish file events
///
/// Publishes the latest version of every file again, including tombstones. Use this if the broker may have lost
/// messages. Peers ignore versions that they already have.
#[utoipa::path(post, path = "/republish", tag = "files", params(RepublishQuery),
    responses(
        (status = 202, description = "Events queued for the broker", body = RepublishOut),
        (status = 408, description = "Timed out reading the request body"),
        (status = 409, description = "A republish is already in progress"),
        (status = 413, description = "The body is larger than 64 KiB"),
        (status = 415, description = "The body must be uncompressed application/json"),
        (status = 422, description = "Invalid `since`, or unexpected field in the body"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn republish(
    State(state): State<AppState>,
    Query(query): Query<RepublishQuery>,
    body: Result<Option<JsonBody<EmptyBody>>, ApiError>,
) -> Result<(StatusCode, Json<RepublishOut>), ApiError> {
    let _nothing = body?;
    let since: Option<Timestamp> = query.since.map(|since| since.parse()).transpose().map_err(|error| {
        ApiError::Invalid(format!("`since` must be an RFC 3339 time such as 2026-11-28T06:00:00Z: {error}"))
    })?;
    let since_ms = since.map_or(0, |since| u64::try_from(since.as_millisecond()).unwrap_or_default());
    let store = state.store.clone();
    let versions = run_to_completion(&state, async move { store.republish(since_ms).await }).await?;
    Ok((StatusCode::ACCEPTED, Json(RepublishOut { versions })))
}

/// Requeue dead letters
///
/// Returns dead-lettered messages in the outbox and in RabbitMQ to their original queues. Messages that fail again are
/// dead-lettered again.
#[utoipa::path(post, path = "/requeue", tag = "files",
    responses(
        (status = 202, description = "Messages requeued", body = RequeueOut),
        (status = 408, description = "Timed out reading the request body"),
        (status = 413, description = "The body is larger than 64 KiB"),
        (status = 415, description = "The body must be uncompressed application/json"),
        (status = 422, description = "Unexpected field in the body"),
        (status = 503, description = "RabbitMQ is unreachable or rejected the messages; its dead letters are kept"),
    ))]
pub(crate) async fn requeue(
    State(state): State<AppState>,
    body: Result<Option<JsonBody<EmptyBody>>, ApiError>,
) -> Result<(StatusCode, Json<RequeueOut>), ApiError> {
    let _nothing = body?;
    let (store, rabbit) = (state.store.clone(), state.rabbit.clone());
    let task = state.tasks.spawn(async move {
        let from_outbox = store.outbox_requeue().await?;
        let from_broker = match rabbit {
            Some(rabbit) => rabbit.requeue().await?,
            None => 0,
        };
        Ok::<_, ApiError>(from_outbox + from_broker)
    });
    let messages = task.await??;
    Ok((StatusCode::ACCEPTED, Json(RequeueOut { messages })))
}
