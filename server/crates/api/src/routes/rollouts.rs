//! Routes that report, or wait for, the rollout of files to machines.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::Response;
use axum::response::IntoResponse as _;
use grapevine_base::flag_values;
use grapevine_fleet::{Fleet, LegacyProbes};
use grapevine_storage::accounts::SignedIn;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::status::FileScope;
use serde::Deserialize;
use shared::ids::{FileId, Version};
use shared::wire::fleet::RolloutOut;
use tokio::select;
use tokio::time::{Instant, sleep_until};
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::path::Path;
use crate::headers::pagination;
use crate::middleware::auth::StatusScope;
use crate::middleware::scope::TokenScope;
use crate::{AppState, file_cursor, file_id, probe, rollout_view};

/// Bounds how long one request occupies a connection.
const MAX_WAIT_MINUTES: u64 = 5;
/// How often a wait checks for changes that no machine reports: a new version, a deletion or a legacy peer's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of files that a listing reads at once. Other tasks can run between batches.
const SCAN_BATCH: u32 = 128;

/// Query parameters for a file's rollout.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct RolloutQuery {
    /// Version to report on, or that a candidate would become. Defaults to the latest at the start of the request.
    version: Option<u64>,
    /// How long to wait for completion, such as `30s`. At most `5m`.
    wait: Option<String>,
    /// Count a machine that is too old to report as done once it has the content.
    #[serde(default)]
    accept_legacy: bool,
}

/// Get a file's rollout status
///
/// Returns the progress of every machine, failures first. With `wait`, responds when the rollout is complete or
/// superseded, the time is up or the server shuts down; check `complete`. A failure does not end the wait, because
/// machines retry. Admins and viewers can read the status of every file.
#[utoipa::path(get, path = "/files/{id}/rollout", tag = "machines", security((), ("user" = [])),
    params(("id" = String, Path, description = "File ID"), RolloutQuery),
    responses(
        (status = 200, description = "The rollout, complete or not", body = RolloutOut),
        (status = 304, description = "Not modified (If-None-Match)"),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The file or version does not exist, was deleted during the wait, or you do not have access"),
        (status = 422, description = "A parameter is invalid"),
    ))]
pub(crate) async fn rollout(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    identity: Option<Extension<SignedIn>>,
    Path(id): Path<String>,
    query: Result<Query<RolloutQuery>, QueryRejection>,
) -> Result<Json<RolloutOut>, ApiError> {
    let Query(RolloutQuery { version, wait, accept_legacy }) = query?;
    let deadline = Instant::now() + wait.as_deref().map_or(Ok(Duration::ZERO), parse_wait)?;
    let (id, mut version) = (file_id(&id)?, version.map(Version::try_from).transpose()?);
    let (fleet, shutdown) = (state.swarm.fleet(), state.tasks.token());
    let (mut changes, mut probe_at) = (fleet.changes(), Instant::now());
    loop {
        changes.mark_unchanged();
        let (file, latest) = match state.store.file_in(scope.clone(), id.clone(), version).await {
            Err(StoreError::NotFound) if version.is_some() => {
                return of_candidate(&state, scope, id, version, wait.is_some()).await;
            }
            found => found?,
        };
        version = Some(file.version);
        let (counts, now) = (fleet.counts(&file), Instant::now());
        let is_over = now >= deadline || latest > file.version || shutdown.is_cancelled();
        let awaits_only_legacy = accept_legacy && counts.done + counts.legacy == counts.expected;
        // Probes and the list of machines are expensive, so skip them until the counts allow completion.
        if is_over || counts.is_complete() || (awaits_only_legacy && now >= probe_at) {
            let rollout = fleet.rollout(&file, latest, &probe::legacy(&state, &file, accept_legacy).await?);
            if is_over || rollout.complete {
                return Ok(Json(rollout));
            }
            probe_at = Instant::now() + POLL_INTERVAL;
        }
        select! {
            Ok(()) = changes.changed() => {}
            () = sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)) => {}
            () = shutdown.cancelled() => {}
        }
        if !state.accounts.lets_stay(identity.as_deref()) {
            return Err(ApiError::WrongToken);
        }
    }
}

/// Describes the candidate that would become `version`, without waiting.
async fn of_candidate(
    state: &AppState,
    scope: FileScope,
    id: FileId,
    version: Option<Version>,
    is_waiting: bool,
) -> Result<Json<RolloutOut>, ApiError> {
    // Read first, so that a promotion in between is seen.
    let rollout = state.store.staged_rollout(id.clone()).await?;
    let (latest, _) = state.store.file_in(scope, id, None).await?;
    if Some(latest.version) == version {
        return Ok(Json(state.swarm.fleet().rollout(&latest, latest.version, &LegacyProbes::default())));
    }
    let rollout = rollout.filter(|rollout| Some(rollout.candidate.update.version) == version);
    Ok(Json(rollout_view::machines(state, &latest, &rollout.ok_or(ApiError::NotFound)?, is_waiting)))
}

fn parse_wait(text: &str) -> Result<Duration, ApiError> {
    let wait = flag_values::duration(text).map_err(|reason| ApiError::Invalid(format!("invalid `wait`: {reason}")))?;
    if wait > Duration::from_mins(MAX_WAIT_MINUTES) {
        let reason = format!("`wait` must be at most {MAX_WAIT_MINUTES}m; repeat the request to wait longer");
        return Err(ApiError::Invalid(reason));
    }
    Ok(wait)
}

/// Query parameters for listing rollouts.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct RolloutsQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Start the page after the file with this ID.
    after: Option<String>,
    /// Return only files with exactly this name.
    name: Option<String>,
    /// Return only complete, or only incomplete, rollouts.
    complete: Option<bool>,
    /// Return only files that some machine, or that no machine, expects. The latter are never complete.
    expected: Option<bool>,
}

/// List rollouts
///
/// Returns the counts for the latest version of each file, newest file first. Admins and viewers see every file, as
/// does a request without `X-User-Id` on a server without accounts. The `Link` header points to the next page.
#[utoipa::path(get, path = "/rollouts", tag = "machines", security((), ("user" = [])), params(RolloutsQuery),
    responses(
        (status = 200, description = "A page of rollouts, with `machines` empty", body = Vec<RolloutOut>,
            headers(("link" = String, description = "URL of the next page, if any"))),
        (status = 304, description = "Not modified (If-None-Match)"),
        (status = 401, description = "Authentication required"),
        (status = 422, description = "A parameter is invalid"),
    ))]
pub(crate) async fn rollouts(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    token: TokenScope,
    query: Result<Query<RolloutsQuery>, QueryRejection>,
) -> Result<Response<Body>, ApiError> {
    let Query(RolloutsQuery { limit, after, name, complete, expected }) = query?;
    let limit = pagination::limit(limit)?;
    let page_size = usize::try_from(limit).unwrap_or(usize::MAX);
    let (mut after, mut rollouts) = (file_cursor(after.as_deref())?, Vec::new());
    let known_complete = (complete == Some(false)).then(|| state.swarm.fleet().known_complete());
    while rollouts.len() <= page_size {
        let files = state.store.list_in(scope.clone(), name.clone(), after, SCAN_BATCH).await?;
        let Some(last) = files.last() else { break };
        after = Some(last.id.clone());
        let files =
            files.into_iter().filter(|file| !known_complete.as_ref().is_some_and(|is_complete| is_complete(file)));
        let batch = files.filter(|file| token.has(file)).map(|file| summarise(state.swarm.fleet(), file));
        let wanted = batch.filter(|rollout| complete.is_none_or(|complete| rollout.complete == complete));
        let wanted = wanted.filter(|rollout| expected.is_none_or(|expected| (rollout.expected > 0) == expected));
        rollouts.extend(wanted.take(page_size + 1 - rollouts.len()));
    }
    let link = pagination::paginate(&mut rollouts, limit, |last| {
        let [complete, expected] = [complete, expected].map(|filter| filter.map(|wanted| wanted.to_string()));
        let rest = [
            ("name", name.as_deref()),
            ("complete", complete.as_deref()),
            ("expected", expected.as_deref()),
            ("after", Some(last.id.as_str())),
        ];
        format!("/rollouts?limit={limit}{}", rest.map(|(name, value)| pagination::parameter(name, value)).concat())
    });
    Ok((link, Json(rollouts)).into_response())
}

fn summarise(fleet: &Fleet, latest: FileRecord) -> RolloutOut {
    let counts = fleet.counts(&latest);
    RolloutOut {
        id: latest.id.to_string(),
        filename: latest.name,
        owner_id: latest.owner.to_string(),
        version: latest.version.0,
        size_bytes: latest.size_bytes,
        expected: counts.expected,
        done: counts.done,
        complete: counts.is_complete(),
        superseded: false,
        counts,
        machines: Vec::new(),
    }
}
