//! The operations listener (`--ops-listen`). It has no authentication, so its responses contain no file names, user
//! names or addresses.

use axum::http::StatusCode;
use axum::middleware::from_fn;
use axum::routing::get;
use axum::{Extension, Json, Router};
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::readiness::{OpsCondition, OpsReady};

use crate::error::ApiError;
use crate::limits::Limits;
use crate::manual;
use crate::middleware::cache;
use crate::monitor::Monitor;
use crate::routes::health;

/// Enough for a few scrapers and probes, and few enough to leave the process its file descriptors.
const MAX_CONNECTIONS: usize = 32;

pub fn limits() -> Limits {
    Limits { connections: MAX_CONNECTIONS, connections_per_address: MAX_CONNECTIONS / 2, ..Limits::default() }
}

pub fn router(monitor: Monitor) -> Router {
    let not_found =
        || ApiError::Rejected(StatusCode::NOT_FOUND, "use /metrics, /health, /ready or /manual/".to_owned());
    Router::new()
        .route("/health", get(health::health))
        .route("/metrics", get(health::metrics))
        .route("/ready", get(ready))
        .merge(manual::routes(false))
        .fallback(async move || not_found())
        .method_not_allowed_fallback(async || ApiError::MethodNotAllowed)
        .layer(from_fn(cache::apply))
        .layer(Extension(monitor))
}

async fn ready(Extension(monitor): Extension<Monitor>) -> (StatusCode, Json<OpsReady>) {
    let health = monitor.health().await;
    let listed = |is_streamed: bool| {
        let conditions = health.conditions.iter().filter(|it| matches!(it, ConditionCode::Streamed(_)) == is_streamed);
        conditions.copied().map(OpsCondition::from).collect()
    };
    let reason = health.reason;
    let report = OpsReady {
        ready: reason.is_none(),
        reason: reason.map(str::to_owned),
        conditions: listed(true),
        more_conditions: listed(false),
    };
    (if report.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, Json(report))
}
