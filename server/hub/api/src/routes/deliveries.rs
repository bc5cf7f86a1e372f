//! Routes that report, or wait for, the delivery of files to machines.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::Response;
use axum::response::IntoResponse as _;
use grapevine_base::flag_values;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::status::FileScope;
use serde::Deserialize;
use shared::ids::{FileId, Version};
use tokio::select;
use tokio::time::{Instant, sleep_until};
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::headers::pagination;
use crate::middleware::auth::StatusScope;
use crate::middleware::rights::Rights;
use crate::{AppState, file_cursor, file_id, rollout_view};

/// Bounds how long one request occupies a connection.
const MAX_WAIT_MINUTES: u64 = 5;
/// How often a wait checks for changes that no machine reports: a new version or a deletion.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of files that a listing reads at once. Other tasks can run between batches.
const SCAN_BATCH: u32 = 128;

/// Query parameters for a file's delivery.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeliveryQuery {
    /// Version to report on, or that a candidate would become. Defaults to the latest at the start of the request.
    version: Option<u64>,
    /// How long to wait for completion, such as `30s`. At most `5m`.
    wait: Option<String>,
    /// Skip the `legacy` machines instead of expecting them.
    #[serde(default)]
    accept_legacy: bool,
}

/// Get a file's delivery status
///
/// Returns the progress of every machine, failures first. With `wait`, responds when the delivery is complete,
/// superseded or removed, the time is up or the server shuts down; check `complete`. A failure does not end the wait,
/// because machines retry. Admins and viewers can read the status of every file.
#[utoipa::path(get, path = "/files/{id}/rollout", tag = "machines", operation_id = "rollout",
    security((), ("user" = [])),
    params(("id" = String, Path, description = "File ID"), DeliveryQuery),
    responses(
        (status = 200, description = "The delivery, complete or not", body = DeliveryOut),
        (status = 404, description = "The file or version does not exist, was deleted during the wait, or you do not have access"),
    ))]
pub(crate) async fn get(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    mut rights: Rights,
    Path(id): Path<String>,
    Query(DeliveryQuery { version, wait, accept_legacy }): Query<DeliveryQuery>,
) -> Result<Json<DeliveryOut>, ApiError> {
    let deadline = Instant::now() + wait.as_deref().map_or(Ok(Duration::ZERO), parse_wait)?;
    let (id, mut version) = (file_id(&id)?, version.map(Version::try_from).transpose()?);
    let (fleet, shutdown) = (state.swarm.fleet(), state.tasks.token());
    let mut changes = fleet.changes();
    let expect = |delivery: DeliveryOut| if accept_legacy { delivery.without_legacy() } else { delivery };
    loop {
        changes.mark_unchanged();
        let (file, latest) = match state.store.file_in(scope.clone(), id.clone(), version).await {
            Err(StoreError::NotFound) if version.is_some() => {
                let (base, delivery) = of_candidate(&state, scope, id, version, wait.is_some()).await?;
                return Ok(Json(rights.about_file(&state, &base, expect(delivery)).await?));
            }
            found => found?,
        };
        version = Some(file.version);
        let DeliveryOut { complete, removed, .. } = expect(fleet.delivery_summary(&file));
        let is_over = Instant::now() >= deadline || latest > file.version || removed || shutdown.is_cancelled();
        // The list of machines is expensive, so skip it until the counts are complete.
        if is_over || complete {
            let delivery = expect(fleet.delivery(&file, latest));
            if is_over || delivery.complete {
                return Ok(Json(rights.about_file(&state, &file, delivery).await?));
            }
        }
        select! {
            Ok(()) = changes.changed() => {}
            () = sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)) => {}
            () = shutdown.cancelled() => {}
        }
        rights.renew(&state.accounts)?;
    }
}

/// Describes the candidate that would become `version`, without waiting.
async fn of_candidate(
    state: &AppState,
    scope: FileScope,
    id: FileId,
    version: Option<Version>,
    is_waiting: bool,
) -> Result<(FileRecord, DeliveryOut), ApiError> {
    // Read first, so that a promotion in between is seen.
    let rollout = state.store.staged_rollout(id.clone()).await?;
    let (latest, _) = state.store.file_in(scope, id, None).await?;
    if Some(latest.version) == version {
        let delivery = state.swarm.fleet().delivery(&latest, latest.version);
        return Ok((latest, delivery));
    }
    let rollout = rollout.filter(|rollout| Some(rollout.candidate.update.version) == version);
    let delivery = rollout_view::machines(state, &latest, &rollout.ok_or(ApiError::NotFound)?, is_waiting);
    Ok((latest, delivery))
}

pub(super) fn parse_wait(text: &str) -> Result<Duration, ApiError> {
    let wait = flag_values::duration(text).map_err(|reason| ApiError::Invalid(format!("invalid `wait`: {reason}")))?;
    if wait > Duration::from_mins(MAX_WAIT_MINUTES) {
        let reason = format!("`wait` must be at most {MAX_WAIT_MINUTES}m; repeat the request to wait longer");
        return Err(ApiError::Invalid(reason));
    }
    Ok(wait)
}

/// Query parameters for listing deliveries.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeliveriesQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Start the page after the file with this ID.
    after: Option<String>,
    /// Return only files with exactly this name.
    name: Option<String>,
    /// Return only complete, or only incomplete, deliveries.
    complete: Option<bool>,
    /// Return only files that some machine, or that no machine, expects. The latter are never complete.
    expected: Option<bool>,
    /// Return only the deliveries that have, or have not, failed on a machine.
    failed: Option<bool>,
}

/// List deliveries
///
/// Returns the counts for the latest version of each file, newest file first. Admins and viewers see every file, as
/// does a request without `X-User-Id` on a server without accounts. The `Link` header points to the next page.
#[utoipa::path(get, path = "/rollouts", tag = "machines", operation_id = "rollouts",
    security((), ("user" = [])), params(DeliveriesQuery),
    responses(
        (status = 200, description = "A page of deliveries, with `machines` empty", body = Vec<DeliveryOut>,
            headers(("link" = String, description = "URL of the next page, if any"))),
    ))]
pub(crate) async fn list(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    rights: Rights,
    Query(DeliveriesQuery { limit, after, name, complete, expected, failed }): Query<DeliveriesQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(limit)?;
    let page_size = usize::try_from(limit).unwrap_or(usize::MAX);
    let (mut after, mut deliveries) = (file_cursor(after.as_deref())?, Vec::new());
    let known_complete = (complete == Some(false)).then(|| state.swarm.fleet().known_complete());
    let may_have_failed = (failed == Some(true)).then(|| state.swarm.fleet().may_have_failed());
    while deliveries.len() <= page_size {
        let mut files = state.store.list_in(rights.widen(scope.clone()), name.clone(), after, SCAN_BATCH).await?;
        let Some(last) = files.last() else { break };
        after = Some(last.id.clone());
        rights.retain_visible(&state.store, &mut files, |file| file).await?;

        let files =
            files.into_iter().filter(|file| !known_complete.as_ref().is_some_and(|is_complete| is_complete(file)));
        let files = files.filter(|file| may_have_failed.as_ref().is_none_or(|is_wanted| is_wanted(file)));
        let batch = files.map(|file| state.swarm.fleet().delivery_summary(&file));
        let wanted = batch.filter(|delivery| complete.is_none_or(|complete| delivery.complete == complete));
        let wanted = wanted.filter(|delivery| expected.is_none_or(|expected| (delivery.expected > 0) == expected));
        let wanted = wanted.filter(|delivery| failed.is_none_or(|failed| (delivery.counts.failed > 0) == failed));
        deliveries.extend(wanted.take(page_size + 1 - deliveries.len()));
    }
    let link = pagination::paginate(&mut deliveries, limit, |last| {
        let [complete, expected, failed] =
            [complete, expected, failed].map(|filter| filter.map(|wanted| wanted.to_string()));
        let rest = [
            ("name", name.as_deref()),
            ("complete", complete.as_deref()),
            ("expected", expected.as_deref()),
            ("failed", failed.as_deref()),
            ("after", Some(last.id.as_str())),
        ];
        format!("/rollouts?limit={limit}{}", rest.map(|(name, value)| pagination::parameter(name, value)).concat())
    });
    Ok((link, Json(deliveries)).into_response())
}
