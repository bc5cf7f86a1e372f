//! Routes that show what is live on the machines that deploy a name.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::Response;
use axum::response::IntoResponse as _;
use grapevine_control::wire::record::Record;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_fleet::{Listed, Listing};
use grapevine_storage::store::releases::Release;
use serde::Deserialize;
use shared::ids::PeerId;
use shared::wire::accounts::Right;
use tokio::task::yield_now;
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::headers::pagination;
use crate::middleware::auth::StatusScope;
use crate::middleware::rights::Rights;
use crate::{AppState, file_cursor, file_id, rollout_view};

/// Number of files that a listing reads at once.
const SCAN_BATCH: u32 = 32;

/// Query parameters for listing releases.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReleasesQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Start the page after the file with this ID.
    after: Option<String>,
    /// Return only the names that the machine with this ID deploys, each with its state.
    machine: Option<String>,
}

/// List deployed names
///
/// Returns each published name that a machine deploys, oldest first, with the numbers of machines by state. Admins and
/// viewers see every owner's names. The `Link` header points to the next page.
#[utoipa::path(get, path = "/releases", tag = "rollouts", security((), ("user" = [])), params(ReleasesQuery),
    responses(
        (status = 200, description = "A page of names", body = Vec<ReleaseOut>,
            headers(("link" = String, description = "URL of the next page, if any"))),
    ))]
pub(crate) async fn list(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    rights: Rights,
    Query(ReleasesQuery { limit, after, machine }): Query<ReleasesQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(limit)?;
    let page_size = usize::try_from(limit).unwrap_or(usize::MAX);
    let only = machine.as_deref().map(str::parse::<PeerId>).transpose();
    let only = only.map_err(|_not_an_id| ApiError::Invalid("`machine` must be a machine's ID".to_owned()))?;
    let mut after = file_cursor(after.as_deref())?;
    let mut releases = Vec::new();
    state.swarm.fleet().record_deployments().await;
    let orders = state.store.current_orders().await?;
    while releases.len() <= page_size {
        let (mut batch, last) = state.store.releases(rights.widen(scope.clone()), after, SCAN_BATCH).await?;
        rights.retain_visible(&state.store, &mut batch, |release| &release.latest).await?;
        for release in batch {
            let release = describe(&state, &rights, release, &orders, only.map_or(Listed::Worst, Listed::Only)).await?;
            if only.map_or(release.is_deployed(), |_| !release.machines.is_empty()) {
                releases.push(release);
            }
            // Each name takes a pass over the roster.
            yield_now().await;
        }
        let Some(last) = last else { break };
        after = Some(last);
    }
    releases.truncate(page_size + 1);
    let link = pagination::paginate(&mut releases, limit, |last| {
        let rest = [("machine", machine.as_deref()), ("after", Some(last.id.as_str()))];
        format!("/releases?limit={limit}{}", rest.map(|(name, value)| pagination::parameter(name, value)).concat())
    });
    Ok((link, Json(releases)).into_response())
}

/// Get what is live of a name
///
/// Returns the state and live version of every machine that deploys the name, with any staged rollout.
#[utoipa::path(get, path = "/files/{id}/release", tag = "rollouts", security((), ("user" = [])),
    params(("id" = String, Path, description = "File ID")),
    responses((status = 200, description = "The name and its machines", body = ReleaseOut)))]
pub(crate) async fn get(
    State(state): State<AppState>,
    StatusScope(scope): StatusScope,
    rights: Rights,
    Path(id): Path<String>,
) -> Result<Json<ReleaseOut>, ApiError> {
    let release = state.store.release(scope, file_id(&id)?).await?;
    let orders = state.store.current_orders().await?;
    Ok(Json(describe(&state, &rights, release, &orders, Listed::All).await?))
}

/// Leaves out the other artifacts that the caller may not see.
pub(super) fn listing(
    state: &AppState,
    rights: &Rights,
    release: &Release,
    orders: &[Record],
    listed: Listed,
) -> Listing {
    let mut listing = state.swarm.fleet().release(release, orders, listed);
    rights.redact_groups(&mut listing.groups);
    listing.verdict.missing.retain(|name| rights.may_see_named(name));
    listing.facts.missing.clone_from(&listing.verdict.missing);
    listing.facts.locks = Vec::from_iter(release.lock.clone());
    if let Some(operation) = &mut listing.facts.operation {
        // The caller may see the artifact itself through a share.
        let own = operation.subject.as_ref().map(|it| it.name.clone());
        operation.redact(|name| Some(name) == own.as_deref() || rights.may_see_named(name));
    }
    listing
}

async fn describe(
    state: &AppState,
    rights: &Rights,
    release: Release,
    orders: &[Record],
    listed: Listed,
) -> Result<ReleaseOut, ApiError> {
    let Listing { verdict, facts, counts, drifted, unstarted, halted, held, groups, declared, machines } =
        listing(state, rights, &release, orders, listed);
    let changed_at = release.changed_at();
    let Release { latest, policy, readers, rollout, mut note, .. } = release;
    rights.redact(&mut note);

    let online = counts.iter().filter(|(state, _)| **state != ReleaseState::Offline).map(|(_, count)| *count as usize);
    let effective = policy.as_ref().or(declared.policy.as_ref());
    let right = rights.right_on(&latest.owner, &latest.name).filter(|_| rights.may_write()).unwrap_or(Right::See);
    let release = ReleaseOut {
        id: latest.id.to_string(),
        owner_id: latest.owner.to_string(),
        filename: latest.name.clone(),
        version: latest.version.0,
        right,
        may_download: rights.may_download(&state.store, &latest).await?,
        verdict,
        facts,
        changed_at,
        note,
        groups,
        policy: effective.map(|policy| policy.resolved(online.sum())),
        stored_policy: policy,
        services: declared.names,
        configuration: declared.is_configuration,
        service_policy: declared.policy,
        readers,
        stages: rollout.map(|rollout| rollout_view::describe(state, &rollout)),
        counts,
        drifted,
        unstarted,
        halted,
        held,
        machines,
    };
    Ok(rights.about_file(state, &latest, release).await?)
}
