//! Checks and stores an operator's orders about services and machines.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::hint::Hint;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::operation::OperationId;
use grapevine_control::wire::record::{Asker, Record};
use grapevine_control::wire::service_status::{ServiceGroup, ServiceStatus};
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use shared::format::printable;
use shared::ids::PeerId;

use crate::roster::services::groups;
use crate::{Fleet, ServiceDetail, ServicePart};

#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("the machine is not in the roster")]
    NotFound,
    #[error("cannot drain a machine whose deployments are unknown: {name} {absence}")]
    Unreported { name: String, absence: String },
    #[error("{0} has no deployment, so there is nothing to drain")]
    NoDeployment(String),
    #[error("{0} is held, and so changes nothing; run {hint} first", hint = Hint::client("machines unhold").operand(.0))]
    Held(String),
    #[error(
        "the service has no policy, so all its machines would restart at once; add `policy = {{}}` to its table, or pass --now"
    )]
    NoPolicy,
    #[error("no machine can restart the service: it has no `reload`, has not started, or all its machines are offline")]
    NothingToRestart,
    #[error("{0} and {1} are not in one service on {2}, so they cannot change in one restart")]
    Apart(String, String, String),
    #[error(
        "{0} is in no service with a policy, so machines would not wait for its set; add `policy = {{}}` to the service"
    )]
    Unpaced(String),
    #[error("{0} is a fleet configuration, which cannot be part of a set")]
    Configuration(String),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Fleet {
    /// Returns the names of each declared service.
    pub fn service_names(&self) -> BTreeMap<String, BTreeSet<QualifiedName>> {
        self.0.roster.lock().service_names()
    }

    /// Includes the ephemeral machines that have stopped, because they would obey an order on their return.
    pub fn service_groups(&self, service: &str) -> Vec<ServiceGroup> {
        groups(self.0.roster.lock().machines().values(), &[service.to_owned()])
    }

    /// Returns none if all machines deploy the same names in the service.
    pub fn differing_groups(&self, service: &str) -> Vec<ServiceGroup> {
        self.0.roster.lock().differing_groups(&[service.to_owned()])
    }

    pub fn service(
        &self,
        name: &str,
        parts: &[ServicePart],
        orders: &[Record],
        detail: ServiceDetail,
    ) -> ServiceStatus {
        self.0.roster.lock().service_status(name, parts, orders, detail)
    }

    pub fn machine(&self, id: PeerId) -> Option<MachineOut> {
        self.0.roster.lock().list_where(|other| *other == id).pop()
    }

    /// Adopts the stored orders now, so that a status never predates an order that another host has accepted.
    pub async fn read_orders(&self, store: &Store) -> Result<(), StoreError> {
        let orders = store.standing_orders().await?;
        self.update(|roster| roster.set_orders(&orders));
        Ok(())
    }

    /// With `--now`, all machines restart at once. That joins an open restart in which an online machine is still restarting.
    pub async fn restart(&self, store: &Store, service: &str, asker: Asker) -> Result<OperationId, OrderError> {
        self.review_operations(store).await;
        let is_now = asker.is_now;
        let policies = store.agenda().await?.policies;
        let earlier =
            store.current_orders().await?.into_iter().find(|it| it.operation.service.as_deref() == Some(service));

        let (known, joined) = self.update(|roster| {
            let machines = || roster.machines().values().filter(|it| it.records_of(service).next().is_some());
            let paced = roster.services(&policies).paced();
            if !is_now
                && machines().count() > 1
                && machines().flat_map(|it| it.records_of(service)).any(|it| !paced.contains(&it.name))
            {
                return Err(OrderError::NoPolicy);
            }
            let started = machines().filter(|it| it.records_of(service).all(|own| !it.is_out_of_service(own.name)));
            let known = started.flat_map(|it| it.reports_of(service)).filter_map(|(_, it)| it.restarted).max();
            let open =
                earlier.filter(|it| is_now && it.operation.is_open()).map(|it| roster.measure(&it, &[]).operation);
            Ok((
                known.ok_or(OrderError::NothingToRestart)?,
                open.filter(|it| it.counts.fetching > 0).and_then(|it| it.id),
            ))
        })?;

        let operation = store.order_restart(service.to_owned(), known, joined, asker).await?;
        self.pass_on(store, operation).await
    }

    /// Begins or ends a machine's drain. Repeating either changes nothing on the machine.
    pub async fn set_drain(
        &self,
        store: &Store,
        id: PeerId,
        is_drained: bool,
        asker: Asker,
    ) -> Result<OperationId, OrderError> {
        self.read_orders(store).await?;
        self.review_operations(store).await;
        let (known, deployer) = self.update(|roster| {
            let machine = roster.machines().get(&id).ok_or(OrderError::NotFound)?;
            match printable(&machine.name) {
                _ if !is_drained || machine.is_draining() => Ok((machine.drain_mark(), machine.as_deployer(id))),
                name if !machine.is_reporter() => Err(OrderError::Unreported { name, absence: machine.silence() }),
                name if machine.info.deployments.is_empty() => Err(OrderError::NoDeployment(name)),
                name if machine.is_held() => Err(OrderError::Held(name)),
                _ => Ok((machine.drain_mark(), machine.as_deployer(id))),
            }
        })?;

        let operation = store.order_drain(deployer, (known, is_drained), asker).await?;
        self.pass_on(store, operation).await
    }

    async fn pass_on(&self, store: &Store, operation: OperationId) -> Result<OperationId, OrderError> {
        self.wake_rollouts();
        self.follow_operation(operation);
        self.read_orders(store).await?;
        Ok(operation)
    }

    /// Checks that every machine can change those of `names` that it has in one restart. Returns the number of machines.
    pub async fn check_set(&self, store: &Store, names: &[QualifiedName]) -> Result<usize, OrderError> {
        let policies = store.agenda().await?.policies;
        let keys: Vec<_> = names.iter().map(QualifiedName::key).collect();
        let roster = self.0.roster.lock();
        let machines = roster.machines().values().filter(|it| keys.iter().any(|key| it.info.deployments.contains(key)));

        for machine in machines.clone() {
            let own: Vec<_> =
                names.iter().zip(&keys).filter_map(|(name, key)| Some((name, machine.records.get(key)?))).collect();
            if let Some((name, _)) = own.iter().find(|(_, record)| record.is_configuration()) {
                return Err(OrderError::Configuration(name.to_string()));
            }
            if let Some((one, other)) = own.iter().zip(own.iter().skip(1)).find(|(a, b)| !a.1.is_grouped_with(b.1)) {
                return Err(OrderError::Apart(one.0.to_string(), other.0.to_string(), printable(&machine.name)));
            }
        }

        let paced = roster.services(&policies).paced();
        if let Some(name) = names.iter().find(|name| !paced.contains(&name.key())) {
            return Err(OrderError::Unpaced(name.to_string()));
        }
        Ok(machines.count())
    }
}
