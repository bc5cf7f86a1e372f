//! Liveness and readiness checks.

use axum::Json;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use grapevine_base::clock;
use grapevine_base::error_chain::explain;
use grapevine_base::events::format::FLEET_CONDITIONS;
use grapevine_storage::accounts::SignedIn;
use shared::wire::event::PartState;
use shared::wire::overview::Overview;
use shared::wire::rest::{ConditionOut, HealthOut, ReadyOut};
use tracing::warn;

use crate::AppState;
use crate::middleware::auth::sees_all_files;

/// Check that the server is running
#[utoipa::path(get, path = "/health", tag = "health",
    responses((status = 200, description = "The server is running", body = HealthOut)))]
pub(crate) async fn health() -> Json<HealthOut> {
    Json(HealthOut { status: "ok".to_owned(), time: clock::rfc3339(clock::now_ms()) })
}

/// Check that the server accepts uploads
///
/// The server stays ready while the broker or bridge is unavailable, because events are queued. Failed or
/// offline machines raise conditions but never affect readiness.
#[utoipa::path(get, path = "/ready", tag = "health",
    responses(
        (status = 200, description = "The server is ready", body = ReadyOut),
        (status = 503, description = "The server is not ready; the body gives the reason", body = ReadyOut),
    ))]
pub(crate) async fn ready(
    State(state): State<AppState>,
    identity: Option<Extension<SignedIn>>,
) -> (StatusCode, Json<ReadyOut>) {
    let checked = match state.store.check().await {
        Ok(()) => state.store.outbox_counts().await,
        Err(error) => Err(error),
    };
    let (store, (outbox, dead_lettered)) = match checked {
        Ok((outbox, dead_lettered)) => (PartState::Up, (Some(outbox), Some(dead_lettered))),
        Err(error) => {
            warn!(error = &error as &dyn std::error::Error, "store readiness check failed");
            (PartState::Down { reason: explain(&error) }, (None, None))
        }
    };
    let (broker, bridge, peers) = state.hub.read(|overview| {
        (overview.broker.clone().unwrap_or(PartState::Starting), overview.bridge.clone(), overview.running())
    });
    let depths = state.depths.as_ref().map(|depths| *depths.borrow());
    let queue = depths.flatten().map(|depths| depths.bridge.messages);
    let dead_letters = match depths {
        None => dead_lettered,
        Some(known) => dead_lettered.zip(known).map(|(dead_lettered, depths)| dead_lettered + depths.dead_letters),
    };
    let conditions = state.hub.read(|overview| conditions(overview, identity.as_deref()));
    let (machines, refused_reports) = (state.swarm.fleet().machine_counts(), state.swarm.fleet().refused_reports());
    let ready = store == PartState::Up && !conditions.iter().any(|condition| condition.name.stops_uploads());
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = ReadyOut {
        ready,
        store,
        broker,
        bridge,
        outbox,
        queue,
        dead_letters,
        peers,
        machines,
        refused_reports,
        conditions,
    };
    (status, Json(body))
}

fn conditions(overview: &Overview, identity: Option<&SignedIn>) -> Vec<ConditionOut> {
    // As in the event stream, only admins and viewers see the details of fleet conditions.
    let is_redacted = |name| FLEET_CONDITIONS.contains(name) && !sees_all_files(identity);
    let active = overview.conditions.iter();
    active
        .map(|(name, active)| ConditionOut {
            name: *name,
            detail: if is_redacted(name) { name.to_string() } else { active.detail.clone() },
            since: clock::rfc3339(active.since_ms),
        })
        .collect()
}
