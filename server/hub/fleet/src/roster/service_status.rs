//! Judges a declared service: on each machine by its health and the least advanced of its names there, and then across the machines.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::clock;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::facts::MachineFacts;
use grapevine_control::wire::record::Record;
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::service_status::{ServiceMachine, ServiceName, ServiceStatus};
use grapevine_control::wire::slot::{NameReport, ServiceReport};
use grapevine_control::wire::verdict::{Concerned, Verdict, VerdictState};
use grapevine_storage::store::releases::Release;
use shared::format::natural;
use shared::wire::fleet::RolloutState;
use shared::wire::status::NameKey;

use crate::delivery::{Delivery, Judged};
use crate::instance::{Instance, is_in};
use crate::machine::{Machine, running};
use crate::roster::Roster;
use crate::roster::operations;
use crate::roster::survey::{SHADOWED, Survey};
use crate::verdict::{self, Uptake};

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

/// A published name, on the machines that have it in the service.
struct JudgedPart<'a> {
    part: &'a Part,
    release: &'a Release,
    base: Delivery<'a>,
    /// Sorted by ID. It lacks the machines that deploy another file with the name, which no push reaches.
    judged: Vec<Judged<'a>>,
}

impl JudgedPart<'_> {
    fn on(&self, instance: &Instance<'_>) -> Option<&Judged<'_>> {
        self.judged.get(self.judged.binary_search_by_key(&instance.id, |it| it.id).ok()?)
    }

    fn uptake(&self, instance: &Instance<'_>) -> Option<Uptake> {
        let key = instance.record(self.base.key?)?.name;
        let is_settled = || self.base.is_of_another_service(instance) && instance.own_activity(Some(key)).is_none();
        Some(match self.on(instance) {
            None => Uptake::Failed,
            // The name is unhealthy on the machine, but that may be in another service.
            Some(Judged { state: ReleaseState::Failed, uptake: Uptake::Behind, .. }) if is_settled() => Uptake::Current,
            Some(judged) => judged.uptake,
        })
    }

    fn explain(&self, instance: &Instance<'_>, verdict: VerdictState) -> Option<String> {
        let Part { name, is_visible: true, .. } = self.part else { return None };
        let Some(Judged { id, machine, state, .. }) = self.on(instance) else {
            return Some(format!("{name}: {SHADOWED}"));
        };

        let detail = self.base.explain(id, machine, self.release.rollout.as_ref(), (*state, verdict))?;
        let is_of_name = matches!(verdict, VerdictState::Failed | VerdictState::Drifted | VerdictState::Unstarted);
        Some(if is_of_name { format!("{name}: {detail}") } else { detail })
    }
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

impl Instance<'_> {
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

    /// Leaves out the facts, the releases and the restart, which a summary does not need.
    fn row(&self, facts: &MachineFacts, parts: &[JudgedPart<'_>], counter: Option<u64>) -> ServiceMachine {
        let Self { id, machine, records, .. } = self;
        let mut uptakes: Vec<_> = parts.iter().filter_map(|part| Some((part.uptake(self)?, part))).collect();
        uptakes.sort_by_key(|(uptake, _)| *uptake);

        let has_order = counter.is_some_and(|counter| self.owes_restart(counter)) || machine.drain().is_some();
        let of_orders = if has_order { Uptake::Behind } else { Uptake::Current };
        let state = verdict::judge(self, facts, uptakes.first().map_or(of_orders, |(it, _)| of_orders.min(*it)));
        if state == VerdictState::Failed {
            uptakes.retain(|(uptake, _)| *uptake == Uptake::Failed);
        }
        let detail = uptakes.iter().find_map(|(_, part)| part.explain(self, state));

        ServiceMachine {
            id: *id,
            name: machine.name.clone(),
            zone: machine.zone.clone(),
            facts: MachineFacts::default(),
            state,
            machine_state: machine.state,
            held: machine.is_held(),
            healthy: self.is_healthy(),
            runs: Vec::new(),
            detail: detail.or_else(|| machine.is_legacy().then(|| machine.absence())),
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

        let judged: Vec<_> = parts.iter().filter_map(|part| self.add_part(part, &mut survey)).collect();
        let mut machines: Vec<_> = survey.rows.iter().map(|(it, facts)| it.row(facts, &judged, counter)).collect();
        let names = parts.iter().filter(|it| it.is_visible).map(|part| self.describe_part(part, &judged)).collect();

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
            may_restart: false,
            name: service.to_owned(),
            verdict,
            facts,
            names,
            has_hidden_names: !hidden.is_empty(),
            restarted_at,
            operation: restart.and_then(|it| it.operation.id),
            groups: Vec::new(),
            unhurried: Vec::new(),
            machines,
        }
    }

    /// Adds a name's releases and activities to the facts. Returns `None` if it is not published.
    fn add_part<'a>(&'a self, part: &'a Part, survey: &mut Survey<'a>) -> Option<JudgedPart<'a>> {
        let key = part.name.key();
        if part.is_visible {
            survey.add_releases(key, &part.name.to_string(), part.release.as_ref());
        }

        let release = part.release.as_ref()?;
        let base = self.delivery_of(&release.latest, release.latest.version);
        let deploying = survey.rows.iter().map(|(it, _)| it).filter(|it| it.record(key).is_some());
        let judged: Vec<_> = deploying.filter_map(|it| base.judge(it.id, it.machine, release)).collect();
        survey.add_change(&base, release, &judged, part.is_visible);
        Some(JudgedPart { part, release, base, judged })
    }

    fn describe_part(&self, Part { name, .. }: &Part, all: &[JudgedPart<'_>]) -> ServiceName {
        let Some(JudgedPart { release, judged, .. }) = all.iter().find(|it| it.part.name == *name) else {
            return ServiceName { name: name.to_string(), id: None, version: None, state: None };
        };

        let key = name.key();
        let machines = judged.iter().map(|it| (it.verdict(key), it.machine.is_held()));
        ServiceName {
            name: name.to_string(),
            id: Some(release.latest.id.to_string()),
            version: Some(release.latest.version.0),
            state: Some(Verdict::new(machines, self.judge_rollout(release).map(|(state, _)| state)).state),
        }
    }
}
