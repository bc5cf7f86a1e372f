//! Liveness, readiness and metrics.

use axum::Json;
use axum::extract::{Extension, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use grapevine_base::clock;
use grapevine_base::events::format::FLEET_CONDITIONS;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::readiness::{ReadyOut, UnstreamedCondition};
use grapevine_storage::accounts::SignedIn;
use shared::wire::condition::ActiveCondition;
use shared::wire::rest::HealthOut;

use crate::AppState;
use crate::error::ApiError;
use crate::metrics::CONTENT_TYPE;
use crate::middleware::auth::sees_all_files;
use crate::monitor::Monitor;

/// Check that the server is running
#[utoipa::path(get, path = "/health", tag = "health",
    responses((status = 200, description = "The server is running", body = HealthOut)))]
pub(crate) async fn health() -> Json<HealthOut> {
    Json(HealthOut { status: "ok".to_owned(), time: clock::rfc3339(clock::now_ms()) })
}

/// Check that the server accepts uploads
///
/// The server stays ready while the broker or bridge is unavailable, because events are queued. Failed or
/// offline machines raise conditions but never affect readiness. Nor do those in `more_conditions`.
#[utoipa::path(get, path = "/ready", tag = "health",
    responses(
        (status = 200, description = "The server is ready", body = ReadyOut),
        (status = 503, description = "The server is not ready; the body gives the reason", body = ReadyOut),
    ))]
pub(crate) async fn ready(
    State(state): State<AppState>,
    Extension(monitor): Extension<Monitor>,
    identity: Option<Extension<SignedIn>>,
) -> (StatusCode, Json<ReadyOut>) {
    let mut report = state.readiness().await;
    // As in the event stream, only admins and viewers see the details of fleet conditions.
    for condition in &mut report.conditions {
        if FLEET_CONDITIONS.contains(&condition.name) && !sees_all_files(identity.as_deref()) {
            condition.detail = condition.name.to_string();
        }
    }

    for (condition, ActiveCondition { since_ms, detail }) in monitor.unstreamed() {
        let described = UnstreamedCondition {
            name: condition.code().to_owned(),
            detail,
            since: clock::rfc3339(since_ms),
            severity: condition.severity(),
            docs: state.config.base_path.join(&condition.docs()),
        };
        if condition == ConditionCode::NotificationsFailing {
            report.notifications_failing = Some(described.clone());
        }
        report.more_conditions.push(described);
    }

    let status = if report.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(report))
}

/// Get Prometheus metrics
#[utoipa::path(get, path = "/metrics", tag = "health",
    responses((status = 200, description = "Metrics in the Prometheus text format", body = String,
        content_type = "text/plain")))]
pub(crate) async fn metrics(Extension(monitor): Extension<Monitor>) -> Result<impl IntoResponse, ApiError> {
    let text = monitor.scrape().await.map_err(|error| ApiError::Internal(error.into()))?;
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text))
}
