//! Routes to show and restart the services that machines declare.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse as _;
use axum::{Extension, Json};
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::record::Record;
use grapevine_control::wire::service_status::ServiceStatus;
use grapevine_fleet::{ServiceDetail, ServicePart};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::status::FileScope;
use serde::Deserialize;
use shared::wire::accounts::Right;
use utoipa::IntoParams;

use crate::AppState;
use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::headers::pagination;
use crate::middleware::audit::Ordered;
use crate::middleware::auth::Sender;
use crate::middleware::rights::Rights;

/// Query parameters for listing services.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct ServicesQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Start the page after this service.
    after: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RestartQuery {
    /// Restart all machines at once, instead of in turns under the policy.
    #[serde(default)]
    now: bool,
}

/// List services
///
/// Returns each declared service that has one of your names, with its health, releases and operation, sorted by name. Admins and viewers see all.
/// The `Link` header points to the next page.
#[utoipa::path(get, path = "/services", tag = "services", security((), ("user" = [])), params(ServicesQuery),
    responses(
        (status = 200, description = "A page of services, without their machines", body = Vec<ServiceStatus>,
            headers(("link" = String, description = "URL of the next page, if any"))),
    ))]
pub(crate) async fn list(
    State(state): State<AppState>,
    rights: Rights,
    Query(ServicesQuery { limit, after }): Query<ServicesQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(limit)?;
    let mut page: Vec<_> = visible(&state, &rights).filter(|(service, _)| Some(service) > after.as_ref()).collect();
    let link = pagination::paginate(&mut page, limit, |(last, _)| {
        format!("/services?limit={limit}{}", pagination::parameter("after", Some(last.as_str())))
    });

    let orders = state.store.current_orders().await?;
    let mut services = Vec::new();
    for (service, names) in page {
        services.push(describe(&state, &rights, (&service, names), &orders, ServiceDetail::Summary).await?);
    }
    Ok((link, Json(services)).into_response())
}

/// Get a service
///
/// Returns the health, releases and activity of each machine, and their summary.
#[utoipa::path(get, path = "/services/{name}", tag = "services", security((), ("user" = [])),
    params(("name" = String, Path, description = "The `name` of its `[[peer.service]]` table")),
    responses(
        (status = 200, description = "The service", body = ServiceStatus),
        (status = 404, description = "No machine declares the service, or it has none of your names"),
    ))]
pub(crate) async fn get(
    State(state): State<AppState>,
    rights: Rights,
    Path(service): Path<String>,
) -> Result<Json<ServiceStatus>, ApiError> {
    let names = names_of(&state, &rights, &service)?;
    state.swarm.fleet().read_orders(&state.store).await?;
    Ok(Json(describe_with_groups(&state, &rights, &service, names).await?))
}

/// Restart a service
///
/// Its machines drain, reload and return in turns, and the first failure halts the others. Machines that are offline, held
/// or drained restart when they return. Each request orders another restart, except that `now` joins one in
/// which an online machine is still restarting.
#[utoipa::path(post, path = "/services/{name}/restart", tag = "services", security((), ("user" = [])),
    params(("name" = String, Path, description = "The `name` of its `[[peer.service]]` table"), RestartQuery),
    responses(
        (status = 202, description = "The restart has been ordered; `operation` is its ID", body = ServiceStatus),
        (status = 403, description = "One of its machines has no artifact that you may operate, or the token does not allow `now`"),
        (status = 404, description = "No machine declares the service, or it has none of your names"),
        (status = 409, description = "The service has no policy or no `reload`"),
    ))]
pub(crate) async fn restart(
    State(state): State<AppState>,
    rights: Rights,
    Path(service): Path<String>,
    Query(RestartQuery { now }): Query<RestartQuery>,
    sender: Sender,
) -> Result<(StatusCode, Extension<Ordered>, Json<ServiceStatus>), ApiError> {
    state.wait_for_machines().await;
    let names = names_of(&state, &rights, &service)?;
    rights.token.forbid("bypass the turns", now)?;
    check_restart(&state, &rights, &service)?;

    let tasks = state.tasks.clone();
    let order = async move {
        let operation = Some(state.swarm.fleet().restart(&state.store, &service, sender.asks(now)).await?);
        let status = ServiceStatus { operation, ..describe_with_groups(&state, &rights, &service, names).await? };
        Ok((StatusCode::ACCEPTED, Extension(Ordered { operation, is_now: now }), Json(status)))
    };
    tasks.spawn(order).await?
}

/// Staging and production may call their services the same, so each group of machines needs an artifact of the caller's.
fn check_restart(state: &AppState, rights: &Rights, service: &str) -> Result<(), ApiError> {
    let groups = state.swarm.fleet().service_groups(service);
    let may_operate = |name: &String| name.parse().is_ok_and(|name| rights.may(Right::Operate, &name));
    let reason = match groups.iter().filter(|group| group.names.iter().any(may_operate)).count() {
        allowed if allowed == groups.len() => return Ok(()),
        0 => "you may operate none of the service's artifacts",
        _ => {
            "some machines of this service deploy only artifacts that you may not operate; give each environment's service its own name"
        }
    };
    Err(ApiError::NoRight(reason.to_owned()))
}

fn visible(state: &AppState, rights: &Rights) -> impl Iterator<Item = (String, BTreeSet<QualifiedName>)> {
    state.swarm.fleet().service_names().into_iter().filter(|(_, names)| names.iter().any(|name| rights.may_see(name)))
}

pub(super) fn names_of(state: &AppState, rights: &Rights, service: &str) -> Result<BTreeSet<QualifiedName>, ApiError> {
    visible(state, rights).find(|(name, _)| name == service).map(|(_, names)| names).ok_or(ApiError::NotFound)
}

pub(super) async fn describe(
    state: &AppState,
    rights: &Rights,
    (service, names): (&str, BTreeSet<QualifiedName>),
    orders: &[Record],
    detail: ServiceDetail,
) -> Result<ServiceStatus, StoreError> {
    let keys: Vec<_> = names.iter().map(QualifiedName::key).collect();
    let mut parts = Vec::new();
    let mut locks = Vec::new();
    for name in names {
        let read = async { state.store.release(FileScope::All, state.store.named(name.clone()).await?.id).await };
        let release = match read.await {
            Err(StoreError::NotFound) => None,
            found => Some(found?),
        };
        let is_visible = rights.may_see(&name);
        match &release {
            Some(release) if is_visible => locks.extend(release.lock.clone()),
            None if is_visible => locks.extend(state.store.lock_on(name.clone()).await?),
            _ => {}
        }
        parts.push(ServicePart { name, is_visible, release });
    }

    let mut status = state.swarm.fleet().service(service, &parts, orders, detail);
    status.facts.locks = locks;
    status.may_restart = rights.may_write() && (rights.is_admin() || check_restart(state, rights, service).is_ok());
    rights.about_service(state, &keys, status).await
}

async fn describe_with_groups(
    state: &AppState,
    rights: &Rights,
    service: &str,
    names: BTreeSet<QualifiedName>,
) -> Result<ServiceStatus, StoreError> {
    let mut groups = state.swarm.fleet().differing_groups(service);
    rights.redact_groups(&mut groups);
    let orders = state.store.current_orders().await?;
    Ok(ServiceStatus { groups, ..describe(state, rights, (service, names), &orders, ServiceDetail::Machines).await? })
}
