//! Routes to list operations, and to wait for one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::Response;
use axum::response::IntoResponse as _;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::facts::FleetFacts;
use grapevine_control::wire::operation::{Operation, OperationId};
use grapevine_control::wire::operation_status::OperationOut;
use grapevine_fleet::{Listed, ServiceDetail};
use grapevine_storage::store::cases::Case;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::operations::Topic;
use serde::Deserialize;
use shared::wire::status::NameKey;
use tokio::select;
use tokio::time::{Instant, sleep_until};
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::headers::pagination;
use crate::middleware::rights::Rights;
use crate::routes::deliveries::parse_wait;
use crate::routes::peers::peer_id;
use crate::routes::{releases, services};
use crate::{AppState, rollout_view};

/// How often a wait looks for an abort, for the end of its reverts, and for another host's decision.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Number of records to read at once when the first ones were mostly hidden from the caller.
const MAX_BATCH: u32 = 1000;

/// Query parameters for listing operations.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct OperationsQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Return only operations that are older than the one with this ID.
    before: Option<String>,
    /// Return only the operations on this service, its artifacts and its machines.
    service: Option<String>,
    /// Return only the operations on this `OWNER/NAME`, its services and its machines.
    artifact: Option<String>,
    /// Return only the drains and holds of the machine with this ID.
    machine: Option<String>,
}

/// Query parameters for one operation.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct OperationQuery {
    /// How long to wait for its outcome, such as `30s`. At most `5m`.
    wait: Option<String>,
}

/// List operations
///
/// Returns the pushes, rollbacks, restarts, drains, holds, locks and changes of policy that you may see, newest first. The latest
/// 1,000 of each artifact, service and machine are kept. The `Link` header points to the next page.
#[utoipa::path(get, path = "/operations", tag = "rollouts", operation_id = "list_operations", security((), ("user" = [])),
    params(OperationsQuery),
    responses(
        (status = 200, description = "A page of operations", body = Vec<Operation>,
            headers(("link" = String, description = "URL of the next page, if any"))),
        (status = 404, description = "No machine declares the service, or it has none of your names"),
        (status = 422, description = "A parameter is invalid or unknown, or there are several filters"),
    ))]
pub(crate) async fn list(
    State(state): State<AppState>,
    rights: Rights,
    Query(query): Query<OperationsQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(query.limit)?;
    let topics = topics(&state, &rights, &query)?;
    let mut before = query.before.as_deref().map(parse_id).transpose()?;
    let services = state.swarm.fleet().service_names();
    let access = Access { rights: &rights, services: &services };

    let mut records = Vec::new();
    let mut batch_size = limit + 1;
    while records.len() <= limit as usize {
        let batch = state.store.operations(topics.clone(), before, batch_size).await?;
        let is_last = batch.len() < batch_size as usize;
        batch_size = MAX_BATCH;
        before = batch.last().and_then(|record| record.operation.id);
        records.extend(batch.into_iter().filter(|record| access.may_see(&record.operation)));
        if is_last {
            break;
        }
    }
    let link = pagination::paginate(&mut records, limit, |last| {
        let before = last.operation.id.map(String::from);
        let rest = [
            ("service", &query.service),
            ("artifact", &query.artifact),
            ("machine", &query.machine),
            ("before", &before),
        ];
        format!(
            "/operations?limit={limit}{}",
            rest.map(|(name, value)| pagination::parameter(name, value.as_deref())).concat()
        )
    });

    let mut operations = Vec::new();
    for record in records {
        let mut operation = match record.operation.id.filter(|_| record.is_watched) {
            Some(id) => state.swarm.fleet().operation(&state.store.operation(id).await?).0,
            None => record.operation,
        };
        let names = access.names(&operation);
        operation.redact(|name| rights.may_see_named(name));
        operations.push(rights.about_service(&state, &names, operation).await?);
    }
    Ok((link, Json(operations)).into_response())
}

/// Get an operation
///
/// Returns its outcome, its progress, and the present health of its artifact or service. With `wait`, responds when it has an
/// outcome and, after an abort, the online machines have reverted. The wait also ends when the time is up or the server shuts
/// down; check `outcome`.
#[utoipa::path(get, path = "/operations/{id}", tag = "rollouts", operation_id = "get_operation", security((), ("user" = [])),
    params(("id" = String, Path, description = "Operation ID, such as `op-mxkq3z7c`"), OperationQuery),
    responses(
        (status = 200, description = "The operation, open or not", body = OperationOut),
        (status = 404, description = "The operation does not exist or is no longer kept, or you do not have access"),
        (status = 422, description = "`wait` is invalid"),
    ))]
pub(crate) async fn get(
    State(state): State<AppState>,
    mut rights: Rights,
    Path(id): Path<String>,
    Query(OperationQuery { wait }): Query<OperationQuery>,
) -> Result<Json<OperationOut>, ApiError> {
    let deadline = Instant::now() + wait.as_deref().map_or(Ok(Duration::ZERO), parse_wait)?;
    let id = id.parse().map_err(|_invalid| ApiError::NotFound)?;
    let services = state.swarm.fleet().service_names();
    let shutdown = state.tasks.token();
    let mut decisions = state.swarm.fleet().decisions();

    loop {
        decisions.mark_unchanged();
        let access = Access { rights: &rights, services: &services };
        let case = Some(state.store.operation(id).await?).filter(|it| access.may_see(&it.record.operation));
        let case = case.ok_or(ApiError::NotFound)?;

        let is_over = Instant::now() >= deadline || shutdown.is_cancelled();
        if is_over || !case.record.operation.is_open() {
            let out = describe(&state, &rights, &case).await?;
            if is_over || out.is_settled() {
                return Ok(Json(rights.about_service(&state, &access.names(&case.record.operation), out).await?));
            }
        }

        select! {
            Ok(()) = decisions.changed() => {}
            () = sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)) => {}
            () = shutdown.cancelled() => {}
        }
        rights.renew(&state.accounts)?;
    }
}

pub(super) fn parse_id(text: &str) -> Result<OperationId, ApiError> {
    text.parse().map_err(|error| ApiError::Invalid(format!("invalid operation {text:?}: {error}")))
}

async fn describe(state: &AppState, rights: &Rights, case: &Case) -> Result<OperationOut, ApiError> {
    let (mut operation, changing) = state.swarm.fleet().operation(case);
    operation.redact(|name| rights.may_see_named(name));

    let mut stages = None;
    if let Some(file) = operation.subject.as_ref().filter(|_| operation.staged).and_then(|it| it.id.parse().ok()) {
        let rollout = state.store.staged_rollout(file).await?.filter(|it| case.record.has_rollout(it));
        stages = rollout.map(|it| rollout_view::describe(state, &it));
    }
    let facts = facts(state, rights, case, &operation).await?;
    Ok(OperationOut { operation, changing, stages, facts })
}

async fn facts(
    state: &AppState,
    rights: &Rights,
    case: &Case,
    operation: &Operation,
) -> Result<Option<FleetFacts>, StoreError> {
    let orders = state.store.current_orders().await?;
    if let Some(service) = &operation.service {
        let Ok(names) = services::names_of(state, rights, service) else { return Ok(None) };
        return Ok(Some(
            services::describe(state, rights, (service, names), &orders, ServiceDetail::Summary).await?.facts,
        ));
    }

    let subject = operation.subject.as_ref();
    let release = case.releases.iter().find(|it| subject.is_some_and(|subject| subject.id == it.latest.id.as_str()));
    Ok(release.map(|it| releases::listing(state, rights, it, &orders, Listed::Worst).facts))
}

/// Returns `None` for all operations.
fn topics(state: &AppState, rights: &Rights, query: &OperationsQuery) -> Result<Option<BTreeSet<Topic>>, ApiError> {
    let fleet = state.swarm.fleet();
    let (names, services) = match (&query.service, &query.artifact, &query.machine) {
        (None, None, None) => return Ok(None),
        (None, None, Some(machine)) => return Ok(Some([Topic::machine(peer_id(machine)?)].into())),
        (Some(service), None, None) => (services::names_of(state, rights, service)?, vec![service.clone()]),
        (None, Some(artifact), None) => {
            let name: QualifiedName = artifact.parse()?;
            // Its services and machines would show that the name is deployed.
            if !rights.may_see(&name) {
                return Ok(Some(BTreeSet::new()));
            }
            let services = fleet.declared(name.key()).names;
            ([name].into(), services)
        }
        _ => return Err(ApiError::Invalid("give only one of `service`, `artifact` and `machine`".to_owned())),
    };

    let machines = names.iter().flat_map(|name| fleet.deployers(name)).map(Topic::machine);
    let artifacts = names.iter().flat_map(|name| [Topic::artifact(&name.to_string()), Topic::machines_of(name.key())]);
    Ok(Some(artifacts.chain(services.iter().map(|name| Topic::service(name))).chain(machines).collect()))
}

/// Decides which operations a caller may see: those on its artifacts, on their services, and on any machine.
struct Access<'a> {
    rights: &'a Rights,
    services: &'a BTreeMap<String, BTreeSet<QualifiedName>>,
}

impl Access<'_> {
    fn may_see(&self, operation: &Operation) -> bool {
        match &operation.service {
            // A service that has been removed has no names left.
            Some(service) => self.services.get(service).map_or_else(
                || self.rights.sees_everything(),
                |names| names.iter().any(|name| self.rights.may_see(name)),
            ),
            None => operation.machine.is_some() || operation.artifacts().any(|it| self.rights.may_see_named(&it.name)),
        }
    }

    /// Returns the artifacts that the errors in an operation can quote.
    fn names(&self, operation: &Operation) -> Vec<NameKey> {
        let of_service = operation.service.iter().filter_map(|service| self.services.get(service)).flatten().cloned();
        let artifacts = operation.artifacts().filter_map(|it| it.name.parse().ok());
        of_service.chain(artifacts).map(|name: QualifiedName| name.key()).collect()
    }
}
