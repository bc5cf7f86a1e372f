//! Routes to list, hold, drain and forget the machines in the roster.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse as _;
use axum::{Extension, Json};
use grapevine_base::names::QualifiedName;
use grapevine_base::unicode::fold;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::machine::{MachineOut, OrderedMachine};
use grapevine_control::wire::operation::OperationId;
use grapevine_control::wire::releases;
use grapevine_control::wire::turn::{Hold, HoldIn, HoldMark};
use grapevine_fleet::holds::HoldError;
use serde::Deserialize;
use shared::ids::PeerId;
use shared::wire::fleet::MachineState;
use tokio::time::timeout;
use utoipa::IntoParams;

use crate::AppState;
use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::extract::path::{Path, Query};
use crate::headers::pagination;
use crate::middleware::audit::Ordered;
use crate::middleware::auth::{Sender, sees_all_files};
use crate::middleware::rights::Rights;
use crate::routes::peers::peer_id;

type Accepted = (Extension<Ordered>, Json<OrderedMachine>);

/// Query parameters for listing machines.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct MachinesQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Start the page after this machine name.
    after: Option<String>,
    /// Return only machines whose name or address contains this text, ignoring case. Eight or more characters also
    /// match the start of an ID.
    q: Option<String>,
    /// Return only machines in this state.
    #[param(inline)]
    state: Option<MachineState>,
    /// Return only machines that deploy this `OWNER/NAME`, even if it is not published yet. Another user's name matches
    /// only for admins and viewers.
    deploys: Option<String>,
    /// Return only machines that have all these labels, such as `role=db,env=prod`.
    labels: Option<String>,
}

/// Shorter searches, such as `db`, would match unrelated hexadecimal IDs.
const MIN_ID_PREFIX: usize = 8;
const ORDERS_TIMEOUT: Duration = Duration::from_secs(2);

/// List machines
///
/// Returns the roster, including stopped and offline machines, sorted by name. The `Link` header points to the next page.
#[utoipa::path(get, path = "/machines", tag = "machines", params(MachinesQuery),
    responses(
        (status = 200, description = "A page of machines", body = Vec<MachineOut>,
            headers(("link" = String, description = "URL of the next page, if any"))),
    ))]
pub(crate) async fn list(
    State(state): State<AppState>,
    rights: Rights,
    Query(query): Query<MachinesQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(query.limit)?;
    let search = query.q.as_deref().map(fold);
    let mut machines = state.swarm.fleet().roster();
    if let Some(name) = query.deploys.as_deref().map(str::parse::<QualifiedName>).transpose()? {
        let is_visible = rights.may_see(&name);
        let deployers = state.swarm.fleet().deployers(&name);
        machines.retain(|machine| is_visible && deployers.contains(&machine.id));
    }
    if let Some(text) = &query.labels {
        let selector = text.parse().map_err(|error| ApiError::Invalid(format!("invalid `labels`: {error}")))?;
        machines.retain(|machine| machine.labels.has_all(&selector));
    }
    machines.retain(|machine| {
        query.after.as_ref().is_none_or(|after| machine.name > *after)
            && query.state.is_none_or(|state| machine.state == state)
            && search.as_ref().is_none_or(|search| matches(machine, search))
    });
    let link = pagination::paginate(&mut machines, limit, |last| {
        let state = query.state.map(|state| state.to_string());
        let rest = [
            ("q", query.q.as_deref()),
            ("state", state.as_deref()),
            ("deploys", query.deploys.as_deref()),
            ("labels", query.labels.as_deref()),
            ("after", Some(last.name.as_str())),
        ];
        format!("/machines?limit={limit}{}", rest.map(|(name, value)| pagination::parameter(name, value)).concat())
    });
    let machines: Vec<_> = machines.into_iter().map(|machine| redact(machine, &rights)).collect();
    Ok((link, Json(machines)).into_response())
}

/// Get a machine
#[utoipa::path(get, path = "/machines/{id}", tag = "machines",
    params(("id" = String, Path, description = "Peer ID")),
    responses(
        (status = 200, description = "The machine", body = MachineOut),
        (status = 404, description = "Machine not found"),
    ))]
pub(crate) async fn detail(
    State(state): State<AppState>,
    rights: Rights,
    Path(id): Path<String>,
) -> Result<Json<MachineOut>, ApiError> {
    let id = peer_id(&id)?;
    if state.store.shared_db().is_some() {
        // Without its database, a host still describes the machine.
        drop(timeout(ORDERS_TIMEOUT, state.swarm.fleet().read_orders(&state.store)).await);
    }
    let machine = state.swarm.fleet().machine(id);
    Ok(Json(redact(machine.ok_or(ApiError::NotFound)?, &rights)))
}

/// Forget a machine
///
/// Removes a stopped or offline machine from the roster, so that rollouts no longer expect it. The machine is listed
/// again if it reports later. To lock it out, run `grapevine cluster revoke`. A local peer also leaves `GET /peers`, and
/// the next one that starts takes over its data.
#[utoipa::path(delete, path = "/machines/{id}", tag = "machines",
    params(("id" = String, Path, description = "Peer ID")),
    responses(
        (status = 204, description = "Machine forgotten"),
        (status = 403, description = "Requires the admin role, or cross-origin request rejected"),
        (status = 404, description = "Machine not found"),
        (status = 409, description = "The machine is online"),
    ))]
pub(crate) async fn forget(State(state): State<AppState>, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    let (supervisor, id) = (state.swarm.clone(), peer_id(&id)?);
    // Use a task so that a client disconnect cannot interrupt the write.
    state.tasks.spawn(async move { supervisor.forget_machine(id).await }).await??;
    Ok(StatusCode::NO_CONTENT)
}

/// Hold a machine
///
/// The machine keeps downloading and serving, but changes no deployment, and blocks no stage or wait. An offline machine
/// obeys once it has reconnected.
#[utoipa::path(put, path = "/machines/{id}/hold", tag = "machines",
    params(("id" = String, Path, description = "Peer ID")),
    request_body = HoldIn,
    responses(
        (status = 200, description = "The machine, with the ID of the operation", body = OrderedMachine),
        (status = 403, description = "Requires the admin role, or cross-origin request rejected"),
        (status = 404, description = "Machine not found"),
        (status = 409, description = "The machine has reported no deployment"),
        (status = 422, description = "The message is too long, or a field is unknown"),
    ))]
pub(crate) async fn hold(
    State(state): State<AppState>,
    rights: Rights,
    sender: Sender,
    Path(id): Path<String>,
    body: Result<JsonBody<HoldIn>, ApiError>,
) -> Result<Accepted, ApiError> {
    let machine = peer_id(&id)?;
    let message = releases::message(&body?.0.message.unwrap_or_default())
        .map_err(|error| ApiError::Invalid(error.to_string()))?;
    let hold = Hold { mark: HoldMark { at_ms: 0, is_held: true }, user: sender.asks(false).user, message };
    let operation = set_hold(&state, machine, hold).await?;
    accepted(state, rights, id, operation).await
}

/// End a machine's hold
///
/// The machine catches up, in its turn if a name has a policy.
#[utoipa::path(delete, path = "/machines/{id}/hold", tag = "machines",
    params(("id" = String, Path, description = "Peer ID")),
    responses(
        (status = 200, description = "The machine, with the ID of the operation", body = OrderedMachine),
        (status = 403, description = "Requires the admin role, or cross-origin request rejected"),
        (status = 404, description = "Machine not found"),
    ))]
pub(crate) async fn unhold(
    State(state): State<AppState>,
    rights: Rights,
    sender: Sender,
    Path(id): Path<String>,
) -> Result<Accepted, ApiError> {
    let operation = set_hold(&state, peer_id(&id)?, Hold { user: sender.asks(false).user, ..Hold::default() }).await?;
    accepted(state, rights, id, operation).await
}

/// Drain a machine
///
/// For a reboot or repair. The machine waits for the turns of all its services, drains them, and keeps the turns until it
/// is undrained, also across a reboot. It is safe to stop once `drain.state` is `drained`.
#[utoipa::path(put, path = "/machines/{id}/drain", tag = "machines",
    params(("id" = String, Path, description = "Peer ID")),
    responses(
        (status = 200, description = "The machine, with the ID of the operation", body = OrderedMachine),
        (status = 403, description = "Requires the admin role, or cross-origin request rejected"),
        (status = 404, description = "Machine not found"),
        (status = 409, description = "The machine has reported no deployment, or is held"),
    ))]
pub(crate) async fn drain(
    State(state): State<AppState>,
    rights: Rights,
    sender: Sender,
    Path(id): Path<String>,
) -> Result<Accepted, ApiError> {
    set_drain(state, (rights, sender), id, true).await
}

/// Undrain a machine
///
/// Its services return once they are healthy, and `drain` then disappears. Also withdraws a drain that is waiting.
#[utoipa::path(delete, path = "/machines/{id}/drain", tag = "machines",
    params(("id" = String, Path, description = "Peer ID")),
    responses(
        (status = 200, description = "The machine, with the ID of the operation", body = OrderedMachine),
        (status = 403, description = "Requires the admin role, or cross-origin request rejected"),
        (status = 404, description = "Machine not found"),
    ))]
pub(crate) async fn undrain(
    State(state): State<AppState>,
    rights: Rights,
    sender: Sender,
    Path(id): Path<String>,
) -> Result<Accepted, ApiError> {
    set_drain(state, (rights, sender), id, false).await
}

async fn set_drain(
    state: AppState,
    (rights, sender): (Rights, Sender),
    id: String,
    is_drained: bool,
) -> Result<Accepted, ApiError> {
    let machine = peer_id(&id)?;
    let own = state.clone();
    let order = async move { own.swarm.fleet().set_drain(&own.store, machine, is_drained, sender.asks(false)).await };
    let operation = state.tasks.spawn(order).await??;
    accepted(state, rights, id, Some(operation)).await
}

async fn accepted(
    state: AppState,
    rights: Rights,
    id: String,
    operation: Option<OperationId>,
) -> Result<Accepted, ApiError> {
    let Json(machine) = detail(State(state), rights, Path(id)).await?;
    Ok((Extension(Ordered { operation, is_now: false }), Json(OrderedMachine { machine, operation })))
}

async fn set_hold(state: &AppState, machine: PeerId, hold: Hold) -> Result<Option<OperationId>, ApiError> {
    let fleet = state.swarm.fleet().clone();
    let store = state.store.clone();
    state.tasks.spawn(async move { fleet.set_hold(&store, machine, hold).await }).await?.map_err(|error| match error {
        HoldError::NotFound => ApiError::NotFound,
        HoldError::Unreported { .. } | HoldError::NoDeployment(_) => ApiError::Conflict(error.to_string()),
        HoldError::Store(error) => error.into(),
    })
}

/// `search` must be folded.
fn matches(machine: &MachineOut, search: &str) -> bool {
    fold(&machine.name).contains(search)
        || machine.addr.is_some_and(|addr| addr.to_string().contains(search))
        || (search.len() >= MIN_ID_PREFIX && machine.id.to_string().starts_with(search))
}

/// Removes other users' deployments and the condition details, which can name any file, unless the caller may see them.
fn redact(mut machine: MachineOut, rights: &Rights) -> MachineOut {
    let is_visible = |name: &String| name.parse().is_ok_and(|name| rights.may_see(&name));
    machine.deployments.retain(|deployment| is_visible(&deployment.name));
    machine.runs.retain(|release| is_visible(&release.name));
    machine.services.iter_mut().for_each(|service| service.deployments.retain(is_visible));
    machine.services.retain(|service| !service.deployments.is_empty());
    if rights.is_admin() {
        return machine;
    }

    // These can quote a command's output or a fleet configuration.
    let quoting = [ConditionCode::Unhealthy, ConditionCode::ConfigInvalid].map(ConditionCode::code);
    machine.drain.iter_mut().flat_map(|drain| &mut drain.error).for_each(String::clear);
    for condition in &mut machine.conditions {
        if !sees_all_files(rights.identity.as_ref()) || quoting.contains(&condition.name.as_str()) {
            condition.detail.clear();
        }
    }
    machine
}
