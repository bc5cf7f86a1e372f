//! Judges a declared service: on each machine by the worst of its names there, and then across the machines.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::clock;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::facts::MachineFacts;
use grapevine_control::wire::record::Record;
use grapevine_control::wire::service::Presence;
use grapevine_control::wire::service_status::{ServiceMachine, ServiceName, ServiceStatus};
use grapevine_control::wire::slot::{NameReport, ServiceReport};
use grapevine_control::wire::verdict::{Concerned, Verdict, VerdictState};
use grapevine_control::wire::vitals::Check;
use grapevine_storage::store::releases::Release;
use shared::format::natural;
use shared::ids::PeerId;
use shared::wire::fleet::{MachineState, RolloutState};
use shared::wire::status::NameKey;

use crate::instance::{Instance, is_in};
use crate::machine::{Machine, running};
use crate::roster::Roster;
use crate::roster::operations;
use crate::roster::survey::{SHADOWED, Survey};

/// One name of a service.
#[derive(Debug)]
pub struct Part {
    pub name: QualifiedName,
    /// `None` if it is not published.
    pub release: Option<Release>,
    /// Whether the caller may see it. It counts for the verdict either way.
    pub is_visible: bool,
}

/// Whether a status lists the machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Summary,
    Machines,
}

impl Machine {
    pub(crate) fn records_of(&self, service: &str) -> impl Iterator<Item = &DeploymentReport> {
        self.records.values().filter(move |record| is_in(record, service))
    }

    fn has_in(&self, service: &str, name: NameKey) -> bool {
        self.records.get(&name).is_some_and(|record| is_in(record, service))
    }

    /// Returns whether a check of the name fails in another service.
    fn is_ill_elsewhere(&self, service: &str, name: NameKey) -> bool {
        let others = self.reports_on(name).filter(|(other, _)| other.declared.iter().all(|name| name != service));
        others.filter_map(|(_, it)| it.vitals.as_ref()).any(|vitals| vitals.check == Check::Failed)
    }

    pub(crate) fn reports_of(&self, service: &str) -> impl Iterator<Item = (&ServiceReport, &NameReport)> {
        let reports = self.service_reports().filter(move |it| it.declared.iter().any(|name| name == service));
        let names = reports.flat_map(|report| report.names.iter().map(move |name| (report, name)));
        names.filter(move |(_, it)| self.has_in(service, it.name))
    }
}

impl Instance<'_> {
    /// Returns the state that it has whatever the latest versions are, which is all there is for an unpublished name.
    fn own_state(&self, owes_restart: bool) -> VerdictState {
        let Self { machine, records, .. } = self;
        match self.is_healthy() {
            Some(false) => VerdictState::Unhealthy,
            _ if machine.is_held() => VerdictState::Held,
            _ if machine.is_legacy() => VerdictState::Offline,
            _ if records.iter().all(|it| machine.is_in_maintenance(it.name)) => VerdictState::Drained,
            _ if machine.state == MachineState::Stopped => VerdictState::Stopped,
            _ if machine.presence() == crate::standing::Presence::Reconnecting => VerdictState::Reconnecting,
            _ if !machine.is_online() => VerdictState::Offline,
            _ if records.iter().any(|it| it.has(Presence::Incomplete)) => VerdictState::Unstarted,
            Some(true) if !owes_restart && machine.drain().is_none() => VerdictState::Live,
            Some(true) | None => VerdictState::Changing,
        }
    }

    /// Returns the word for its part in the service's latest restart. One that Grapevine 0.7.0 has ordered has no `record`.
    fn restart_word(&self, counter: u64, record: Option<&Record>) -> Option<&'static str> {
        let has_finished = |it: &Record| it.mark == counter && (!it.is_watched || it.finished.contains(&self.id));
        Some(match operations::Part::in_restart(self, counter).state {
            RolloutState::Skipped => return None,
            _ if record.is_some_and(has_finished) => "done",
            RolloutState::Done => "done",
            RolloutState::Failed => "failed",
            _ if self.owes_restart(counter) => "waiting",
            _ => "restarting",
        })
    }

    /// Leaves out the releases and the restart, which a summary does not need.
    fn row(&self, counter: Option<u64>) -> ServiceMachine {
        let Self { id, machine, records, .. } = self;

        ServiceMachine {
            id: *id,
            name: machine.name.clone(),
            zone: machine.zone.clone(),
            facts: MachineFacts::default(),
            state: self.own_state(counter.is_some_and(|counter| self.owes_restart(counter))),
            machine_state: machine.state,
            held: machine.is_held(),
            healthy: self.is_healthy(),
            runs: Vec::new(),
            detail: machine.is_legacy().then(|| machine.absence()),
            wait: records.iter().filter_map(|it| machine.wait(it.name)).max().cloned(),
            restart: None,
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

    pub(crate) fn service_status(
        &mut self,
        service: &str,
        parts: &[Part],
        orders: &[Record],
        detail: Detail,
    ) -> ServiceStatus {
        self.refresh_names();
        let visible: BTreeSet<_> = parts.iter().filter(|it| it.is_visible).map(|it| it.name.to_string()).collect();
        let counter = self.restarts.get(service).copied();
        let keys: Vec<_> = parts.iter().map(|part| part.name.key()).collect();
        let hidden: Vec<_> = parts.iter().filter(|part| !part.is_visible).map(|part| part.name.key()).collect();
        let instances = self.machines.iter().filter_map(|(id, it)| Instance::of_service(*id, it, service, &keys));
        let mut survey = Survey::new(self, instances.map(|it| it.hiding(&hidden)));

        let mut machines: Vec<_> = survey.rows.iter().map(|(it, _)| it.row(counter)).collect();
        let mut names: Vec<_> =
            parts.iter().map(|part| self.add_part(service, part, &mut machines, &mut survey)).collect();
        names.retain(|it| visible.contains(&it.name));

        let lacking = survey.rows.iter().filter_map(|(it, _)| Some(it.machine.missing(it.records.first()?))).flatten();
        let missing: BTreeSet<_> = lacking.filter(|name| visible.contains(*name)).cloned().collect();

        let releases: Vec<_> = parts.iter().flat_map(|part| &part.release).collect();
        let mut operation = self.foremost(&releases, (orders, &[service.to_owned()]), &survey.instances());
        if let Some(operation) = &mut operation {
            operation.redact(|name| visible.contains(name));
        }
        let facts = survey.summary(operation, &releases, missing.clone());
        let restart = orders.iter().find(|it| it.operation.service.as_deref() == Some(service));

        // After an abort, the machines show whether the service works.
        let rollouts = parts.iter().filter_map(|it| self.judge_rollout(it.release.as_ref()?));
        let (rollout, stall) = rollouts.filter(|(state, _)| *state != VerdictState::Aborted).min().unzip();
        let troubled = machines.iter().filter(|it| it.state < VerdictState::Live);
        let worst = troubled.min_by_key(|it| (it.state, natural(&it.name)));
        let verdict = Verdict {
            machine: worst.map(|it| Concerned { id: it.id, name: it.name.clone(), detail: it.detail.clone() }),
            missing,
            wait: machines
                .iter()
                .flat_map(|it| &it.wait)
                .filter(|it| it.is_blocked())
                .max()
                .cloned()
                .max(stall.flatten()),
            ..Verdict::new(machines.iter().map(|it| (it.state, it.held)), rollout)
        };

        if detail == Detail::Summary {
            machines.clear();
        }
        for (row, (instance, facts)) in machines.iter_mut().zip(survey.rows) {
            row.facts = facts;
            row.restart = counter.and_then(|it| instance.restart_word(it, restart)).map(str::to_owned);
            row.runs = running(instance.records.into_iter());
            row.runs.retain(|it| visible.contains(&it.name));
        }
        machines.sort_by_cached_key(|it| (it.state, natural(&it.name)));

        let restarted_at = counter.map(clock::rfc3339);
        ServiceStatus {
            name: service.to_owned(),
            verdict,
            facts,
            names,
            restarted_at,
            operation: restart.and_then(|it| it.operation.id),
            groups: Vec::new(),
            unhurried: Vec::new(),
            machines,
        }
    }

    /// Gives each of `rows`, which are sorted by ID, the state of one name, if that is the worst so far.
    fn add_part(
        &self,
        service: &str,
        part: &Part,
        rows: &mut [ServiceMachine],
        survey: &mut Survey<'_>,
    ) -> ServiceName {
        let name = part.name.to_string();
        let key = part.name.key();
        if part.is_visible {
            survey.add_releases(key, &name, part.release.as_ref());
        }
        let Some(release @ Release { latest, rollout, .. }) = &part.release else {
            return ServiceName { name, id: None, version: None, state: None };
        };

        let base = self.delivery_of(latest, latest.version);
        let deploying = || survey.rows.iter().map(|(it, _)| it).filter(|it| it.record(key).is_some());
        let ids: Vec<_> = deploying().map(|it| it.id).collect();
        let judged: Vec<_> = deploying().filter_map(|it| base.judge(it.id, it.machine, release)).collect();
        survey.add_change(&base, release, &judged, part.is_visible);

        for it in &judged {
            let Some(row) = rows.binary_search_by_key(&it.id, |row| row.id).ok().and_then(|at| rows.get_mut(at)) else {
                continue;
            };
            if it.verdict == VerdictState::Unhealthy
                && row.healthy != Some(false)
                && it.machine.is_ill_elsewhere(service, key)
            {
                let mut own = it.machine.reports_of(service).filter(|(_, own)| own.name == key);
                let is_current =
                    own.all(|(_, own)| own.live == Some(latest.version) && own.wants.is_none() && !own.is_changing);
                if !is_current && !row.held {
                    row.state = row.state.min(VerdictState::Changing);
                }
                continue;
            }
            if (it.verdict, row.detail.is_some()) > (row.state, false) {
                continue;
            }

            let detail = if part.is_visible {
                base.explain(&it.id, it.machine, rollout.as_ref(), (it.state, it.verdict))
            } else {
                None
            };
            let is_of_name =
                matches!(it.verdict, VerdictState::Failed | VerdictState::Drifted | VerdictState::Unstarted);
            row.state = it.verdict;
            row.detail = detail.map(|detail| if is_of_name { format!("{name}: {detail}") } else { detail });
        }

        // Such a machine can be healthy, but no push of this file reaches it.
        let is_shadowed =
            |id: &PeerId| judged.binary_search_by_key(id, |it| it.id).is_err() && ids.binary_search(id).is_ok();
        for row in rows.iter_mut().filter(|row| is_shadowed(&row.id)) {
            row.state = VerdictState::Failed;
            row.detail = part.is_visible.then(|| format!("{name}: {SHADOWED}"));
        }

        let machines = judged.iter().map(|it| (it.verdict, it.machine.is_held()));
        let state = Some(Verdict::new(machines, self.judge_rollout(release).map(|(state, _)| state)).state);
        ServiceName { name, id: Some(latest.id.to_string()), version: Some(latest.version.0), state }
    }
}
