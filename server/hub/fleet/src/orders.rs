//! Checks and stores an operator's orders about services and machines.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::hint::Hint;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::service_status::{ServiceGroup, ServiceStatus};
use grapevine_control::wire::slot::{Cause, Change, NameReport, ServiceReport};
use grapevine_control::wire::turn::{Hold, HoldMark};
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::turns::Agenda;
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

/// Returns whether a name waits for an operator's restart, or is in the middle of one that has not failed.
fn is_restarting(service: &ServiceReport, name: &NameReport, counter: u64) -> bool {
    let is_order = |change: Change| matches!(change.cause, Cause::Order(_));
    let is_behind = name.restarted.is_some_and(|restarted| restarted < counter);
    let is_under_way = name.is_changing && service.outage.is_none();
    name.wants.is_some_and(is_order) || (is_under_way && (is_behind || name.made.is_some_and(|it| is_order(it.change))))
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

    pub fn service(&self, name: &str, parts: &[ServicePart], detail: ServiceDetail) -> ServiceStatus {
        self.0.roster.lock().service_status(name, parts, detail)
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

    /// With `is_now`, all machines restart at once. That hurries an earlier restart which is unfinished.
    pub async fn restart(&self, store: &Store, service: &str, is_now: bool) -> Result<(), OrderError> {
        let Agenda { policies, orders, .. } = store.agenda().await?;
        let counter = orders.restarts.get(service).copied().unwrap_or(0);
        let (known, is_unfinished) = self.update(|roster| {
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
            let online = machines().filter(|it| it.is_online() && !it.is_held());
            let is_unfinished =
                online.flat_map(|it| it.reports_of(service)).any(|(own, name)| is_restarting(own, name, counter));
            Ok((known.ok_or(OrderError::NothingToRestart)?, is_unfinished))
        })?;

        if !(is_now && is_unfinished) {
            store.order_restart(service.to_owned(), known).await?;
        }
        if is_now {
            store.hurry_restart(service.to_owned()).await?;
            self.wake_rollouts();
        }
        Ok(self.read_orders(store).await?)
    }

    /// Begins or ends a machine's drain. Repeating either changes nothing.
    pub async fn set_drain(
        &self,
        store: &Store,
        id: PeerId,
        is_drained: bool,
        user: Option<String>,
    ) -> Result<(), OrderError> {
        self.read_orders(store).await?;
        let known = self.update(|roster| {
            let machine = roster.machines().get(&id).ok_or(OrderError::NotFound)?;
            match printable(&machine.name) {
                _ if !is_drained || machine.is_draining() => Ok(machine.drain_mark()),
                name if !machine.is_reporter() => Err(OrderError::Unreported { name, absence: machine.silence() }),
                name if machine.info.deployments.is_empty() => Err(OrderError::NoDeployment(name)),
                name if machine.is_held() => Err(OrderError::Held(name)),
                _ => Ok(machine.drain_mark()),
            }
        })?;

        if known.is_held != is_drained {
            store
                .order_drain(id, Hold { mark: HoldMark { is_held: is_drained, ..known }, user, message: None })
                .await?;
            self.read_orders(store).await?;
            self.wake_rollouts();
        }
        Ok(())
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
