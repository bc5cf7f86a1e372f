//! Judges a declared service: on each machine by the worst of its names there, and then across the machines.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::clock;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::ability::Ability;
use grapevine_control::wire::deploy_report::{DeploymentReport, Health};
use grapevine_control::wire::service::Presence;
use grapevine_control::wire::service_status::{RestartState, ServiceMachine, ServiceName, ServiceStatus};
use grapevine_control::wire::slot::{NameReport, ServiceReport};
use grapevine_control::wire::verdict::{Concerned, Verdict, VerdictState};
use grapevine_storage::store::releases::Release;
use shared::format::natural;
use shared::ids::PeerId;
use shared::wire::fleet::MachineState;
use shared::wire::status::NameKey;

use crate::LegacyProbes;
use crate::machine::{Machine, running};
use crate::roster::Roster;

/// One name of a service.
#[derive(Debug)]
pub struct Part {
    pub name: QualifiedName,
    /// `None` if it is not published.
    pub release: Option<Release>,
    /// Whether the caller may see it. It counts for the verdict either way.
    pub is_visible: bool,
}

fn is_in(record: &DeploymentReport, service: &str) -> bool {
    record.memberships.iter().any(|it| it.service.as_deref() == Some(service))
}

impl Machine {
    pub(crate) fn records_of(&self, service: &str) -> impl Iterator<Item = &DeploymentReport> {
        self.records.values().filter(move |record| is_in(record, service))
    }

    fn has_in(&self, service: &str, name: NameKey) -> bool {
        self.records.get(&name).is_some_and(|record| is_in(record, service))
    }

    pub(crate) fn reports_of(&self, service: &str) -> impl Iterator<Item = (&ServiceReport, &NameReport)> {
        let reports = self.service_reports().filter(move |it| it.declared.iter().any(|name| name == service));
        let names = reports.flat_map(|report| report.names.iter().map(move |name| (report, name)));
        names.filter(move |(_, it)| self.has_in(service, it.name))
    }
}

/// A service on one machine. Its records are looked up once, because the machine may have hundreds of others.
struct Instance<'a> {
    id: PeerId,
    machine: &'a Machine,
    service: &'a str,
    records: Vec<&'a DeploymentReport>,
}

impl Instance<'_> {
    fn is_healthy(&self) -> Option<bool> {
        let running = self.records.iter().filter(|it| it.runs.is_some() && !it.has(Presence::Incomplete));
        let worst = running.map(|record| &record.health).max()?;
        (self.machine.is_online() && *worst != Health::Unknown).then_some(*worst == Health::Passed)
    }

    /// Returns `None` if the restart is not for this machine.
    fn restart_state(&self, counter: u64) -> Option<RestartState> {
        let reports: Vec<_> = self.machine.reports_of(self.service).collect();
        let lacks_reload = reports.iter().map(|(_, it)| it.restarted).max() == Some(None);
        if self.machine.is_held() || lacks_reload || !self.machine.can(Ability::ObeysOrders) {
            return None;
        }

        let is_due =
            self.machine.slots.is_none() || reports.iter().any(|(_, it)| it.restarted.is_some_and(|it| it < counter));
        Some(match self.is_healthy() {
            _ if is_due && reports.iter().any(|(it, _)| it.is_retry) => RestartState::Failed,
            _ if is_due => RestartState::Waiting,
            Some(false) => RestartState::Failed,
            Some(true) if !reports.iter().any(|(_, it)| it.is_changing) => RestartState::Done,
            Some(true) | None => RestartState::Restarting,
        })
    }

    /// Returns the state that it has whatever the latest versions are, which is all there is for an unpublished name.
    fn own_state(&self, restart: Option<RestartState>) -> VerdictState {
        let Self { machine, records, .. } = self;
        match self.is_healthy() {
            Some(false) => VerdictState::Unhealthy,
            _ if machine.is_held() => VerdictState::Held,
            _ if records.iter().all(|it| machine.is_in_maintenance(it.name)) => VerdictState::Drained,
            _ if machine.state == MachineState::Stopped => VerdictState::Stopped,
            _ if machine.presence() == crate::standing::Presence::Reconnecting => VerdictState::Reconnecting,
            _ if !machine.is_online() => VerdictState::Offline,
            _ if records.iter().any(|it| it.has(Presence::Incomplete)) => VerdictState::Unstarted,
            Some(true) if restart != Some(RestartState::Waiting) && machine.drain().is_none() => VerdictState::Live,
            Some(true) | None => VerdictState::Changing,
        }
    }

    fn row(&self, counter: Option<u64>, visible: &BTreeSet<String>) -> ServiceMachine {
        let Self { id, machine, records, .. } = self;
        let restart = counter.and_then(|counter| self.restart_state(counter));
        ServiceMachine {
            id: *id,
            name: machine.name.clone(),
            state: self.own_state(restart),
            machine_state: machine.state,
            held: machine.is_held(),
            healthy: self.is_healthy(),
            runs: running(records.iter().copied()).into_iter().filter(|it| visible.contains(&it.name)).collect(),
            detail: None,
            wait: records.iter().filter_map(|it| machine.wait(it.name)).max().cloned(),
            restart,
        }
    }
}

impl Roster {
    pub(crate) fn service_names(&self) -> BTreeMap<String, BTreeSet<QualifiedName>> {
        let mut services: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for record in self.machines.values().flat_map(|machine| machine.records.values()) {
            for (definition, membership) in record.definitions.iter().zip(&record.memberships) {
                if let Some(service) = &membership.service {
                    services.entry(service).or_default().insert(&definition.name);
                }
            }
        }
        let parse = |names: BTreeSet<&String>| names.into_iter().filter_map(|name| name.parse().ok()).collect();
        services.into_iter().map(|(service, names)| (service.clone(), parse(names))).collect()
    }

    pub(crate) fn service_status(&mut self, service: &str, parts: &[Part]) -> ServiceStatus {
        self.refresh_names();
        let visible: BTreeSet<_> = parts.iter().filter(|it| it.is_visible).map(|it| it.name.to_string()).collect();
        let counter = self.restarts.get(service).copied();
        let instances = self.instances(service, parts);
        let mut rows = instances.iter().map(|it| (it.id, it.row(counter, &visible))).collect();
        let mut names: Vec<_> = parts.iter().map(|part| self.add_part(service, part, &mut rows)).collect();
        names.retain(|it| visible.contains(&it.name));

        let mut machines: Vec<_> = rows.into_values().collect();
        machines.sort_by_cached_key(|it| (it.state, natural(&it.name)));

        // After an abort, the machines show whether the service works.
        let rollouts = parts.iter().filter_map(|it| self.judge_rollout(it.release.as_ref()?));
        let (rollout, stall) = rollouts.filter(|(state, _)| *state != VerdictState::Aborted).min().unzip();
        let worst = machines.first().filter(|it| it.state < VerdictState::Live);
        let lacking = instances.iter().filter_map(|it| Some(it.machine.missing(it.records.first()?.name))).flatten();
        let verdict = Verdict {
            machine: worst.map(|it| Concerned { id: it.id, name: it.name.clone(), detail: it.detail.clone() }),
            missing: lacking.filter(|name| visible.contains(*name)).cloned().collect(),
            wait: machines
                .iter()
                .flat_map(|it| &it.wait)
                .filter(|it| it.is_blocked())
                .max()
                .cloned()
                .max(stall.flatten()),
            ..Verdict::new(machines.iter().map(|it| (it.state, it.held)), rollout)
        };

        let restarted_at = counter.map(clock::rfc3339);
        ServiceStatus { name: service.to_owned(), verdict, names, restarted_at, machines }
    }

    fn instances<'a>(&'a self, service: &'a str, parts: &[Part]) -> Vec<Instance<'a>> {
        let keys: Vec<_> = parts.iter().map(|part| part.name.key()).collect();
        let instance = |(id, machine): (&PeerId, &'a Machine)| {
            let records = keys.iter().filter_map(|key| machine.records.get(key)).filter(|it| is_in(it, service));
            Instance { id: *id, machine, service, records: records.collect() }
        };
        self.machines
            .iter()
            .map(instance)
            .filter(|it| !it.records.is_empty() && !it.machine.facts().has_departed)
            .collect()
    }

    /// Gives each of `rows` the state of one name, if that is the worst so far.
    fn add_part(&self, service: &str, part: &Part, rows: &mut BTreeMap<PeerId, ServiceMachine>) -> ServiceName {
        let name = part.name.to_string();
        let Some(release @ Release { latest, rollout, .. }) = &part.release else {
            return ServiceName { name, id: None, version: None, state: None };
        };

        let key = part.name.key();
        let legacy = LegacyProbes::default();
        let base = self.delivery_of(latest, latest.version, &legacy);
        let mut judged = self.judge_machines(&base, release);
        judged.retain(|it| it.machine.has_in(service, key));

        for it in &judged {
            let is_worse = |row: &&mut ServiceMachine| (it.verdict, row.detail.is_some()) <= (row.state, false);
            let Some(row) = rows.get_mut(it.id).filter(is_worse) else { continue };
            let detail = if part.is_visible {
                base.explain(it.id, it.machine, rollout.as_ref(), (it.state, it.verdict))
            } else {
                None
            };
            let is_of_name =
                matches!(it.verdict, VerdictState::Failed | VerdictState::Drifted | VerdictState::Unstarted);
            row.state = it.verdict;
            row.detail = detail.map(|detail| if is_of_name { format!("{name}: {detail}") } else { detail });
        }

        // Such a machine can be healthy, but no push of this file reaches it.
        let is_shadowed = |id: &PeerId| {
            judged.binary_search_by_key(&id, |it| it.id).is_err()
                && self.machines.get(id).is_some_and(|it| it.has_in(service, key))
        };
        for row in rows.values_mut().filter(|row| is_shadowed(&row.id)) {
            row.state = VerdictState::Failed;
            row.detail = part.is_visible.then(|| format!("{name}: it deploys another file with this name"));
        }

        let state = Some(self.verdict(&base, release, &judged).state);
        ServiceName { name, id: Some(latest.id.to_string()), version: Some(latest.version.0), state }
    }
}
