//! A service or a name on one machine, and the facts that follow from the machine's own reports.

use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_report::{Activity, DeploymentReport, MISCONFIGURED};
use grapevine_control::wire::facts::{ActivityOut, ActivityState, HealthState, MachineFacts, Purpose};
use grapevine_control::wire::service::Presence as Membership;
use grapevine_control::wire::slot::{Cause, Maintenance, NameReport, ServiceReport};
use grapevine_control::wire::vitals::{Check, Step, Vitals, Work};
use shared::format::printable;
use shared::ids::{PeerId, Version};
use shared::wire::fleet::MachineState;
use shared::wire::status::NameKey;

use crate::machine::Machine;
use crate::standing::Presence;

/// Its records and reports are looked up once, because the machine may have hundreds of others.
pub(crate) struct Instance<'a> {
    pub(crate) id: PeerId,
    pub(crate) machine: &'a Machine,
    pub(crate) records: Vec<&'a DeploymentReport>,
    pub(crate) reports: Vec<(&'a ServiceReport, &'a NameReport)>,
    /// `None` for a name, in all its services.
    service: Option<&'a str>,
    /// The names whose errors the caller may not see.
    hidden: &'a [NameKey],
}

pub(crate) fn is_in(record: &DeploymentReport, service: &str) -> bool {
    record.memberships.iter().any(|it| it.service.as_deref() == Some(service))
}

impl<'a> Instance<'a> {
    /// Covers every service of the machine that has the name.
    pub(crate) fn of_name(id: PeerId, machine: &'a Machine, name: NameKey) -> Self {
        Self {
            id,
            machine,
            records: Vec::from_iter(machine.records.get(&name)),
            reports: machine.reports_on(name).collect(),
            service: None,
            hidden: &[],
        }
    }

    /// Returns `None` if the machine has none of `names` in the service. A legacy machine may never have said which
    /// service has a name, and then belongs to every one that does.
    pub(crate) fn of_service(id: PeerId, machine: &'a Machine, service: &'a str, names: &[NameKey]) -> Option<Self> {
        let records = names.iter().filter_map(|name| machine.records.get(name));
        let records: Vec<_> = records.filter(|record| is_in(record, service)).collect();
        let reports = records.iter().flat_map(|record| machine.reports_on(record.name));
        let reports = reports.filter(|(own, _)| own.declared.iter().any(|name| name == service)).collect();

        let is_unknown = |name| machine.info.deployments.contains(name) && !machine.records.contains_key(name);
        let may_belong = machine.is_legacy() && names.iter().any(is_unknown);
        (may_belong || !records.is_empty()).then_some(Self {
            id,
            machine,
            records,
            reports,
            service: Some(service),
            hidden: &[],
        })
    }

    pub(crate) fn hiding(self, hidden: &'a [NameKey]) -> Self {
        Self { hidden, ..self }
    }

    pub(crate) fn record(&self, name: NameKey) -> Option<&'a DeploymentReport> {
        self.records.iter().copied().find(|record| record.name == name)
    }

    pub(crate) fn reports_on(&self, name: NameKey) -> impl Iterator<Item = &'a NameReport> {
        self.reports.iter().map(|(_, report)| *report).filter(move |report| report.name == name)
    }

    fn vitals(&self, name: NameKey) -> impl Iterator<Item = &'a Vitals> {
        self.reports_on(name).filter_map(|report| report.vitals.as_ref())
    }

    /// Returns whether the service cannot start yet. Another service of the same name may have started.
    pub(crate) fn lacks_name(&self) -> bool {
        self.records.iter().any(|record| self.is_incomplete(record))
    }

    fn is_incomplete(&self, record: &DeploymentReport) -> bool {
        let mut own =
            record.memberships.iter().filter(|it| self.service.is_none() || it.service.as_deref() == self.service);
        own.any(|it| it.presence == Membership::Incomplete)
    }

    /// Returns all facts but the releases and what depends on the latest versions.
    pub(crate) fn own_facts(&self) -> MachineFacts {
        let (health, reason) = self.health();
        let has_drifted = |record: &&DeploymentReport| {
            self.vitals(record.name).map(|it| it.has_drifted).max().unwrap_or(record.drift.is_some())
        };
        MachineFacts {
            health,
            reason: reason.as_deref().map(printable),
            runs: Vec::new(),
            activity: self.own_activity(None).unwrap_or_default(),
            held: self.machine.is_held(),
            drifted: self.records.iter().any(has_drifted),
        }
    }

    fn health(&self) -> (HealthState, Option<String>) {
        let Self { machine, records, reports, .. } = self;
        let absence = (!machine.is_online()).then(|| machine.absence());
        let is_drained = records.iter().map(|it| machine.is_in_maintenance(it.name)).min() == Some(true);
        // Its records are those of an earlier connection.
        let is_unread = reports.is_empty();

        match machine.presence() {
            _ if is_drained => (HealthState::Drained, absence),
            Presence::Reconnecting => (HealthState::Unknown, absence),
            Presence::Offline if machine.state == MachineState::Stopped => (HealthState::Stopped, absence),
            Presence::Offline => (HealthState::Offline, absence),
            Presence::Online if is_unread => {
                let lacks_something = machine.has_condition(ConditionCode::ConfigInvalid);
                let cannot_start = lacks_something && self.lacks_name();
                let health = if cannot_start { HealthState::NotStarted } else { HealthState::Unknown };
                (health, lacks_something.then(|| MISCONFIGURED.to_owned()))
            }
            Presence::Online if self.lacks_name() => (HealthState::NotStarted, None),
            Presence::Online => {
                let linked = records.iter().filter(|record| record.runs.is_some()).map(|record| self.check(record));
                let worst = linked.min_by_key(|(health, reason)| (health.rank(), reason.is_none()));
                worst.unwrap_or((HealthState::NotStarted, None))
            }
        }
    }

    fn check(&self, record: &DeploymentReport) -> (HealthState, Option<String>) {
        let of_vitals = |vitals: &Vitals| match vitals.check {
            Check::Unknown if vitals.is_starting() => HealthState::Starting,
            Check::Unknown | Check::Failed if vitals.is_silent => HealthState::NotResponding,
            Check::Unknown => HealthState::Unknown,
            Check::Failed => HealthState::Unhealthy,
            Check::Passed if vitals.has_check => HealthState::Healthy,
            Check::Passed => HealthState::NoCheck,
        };
        // Without vitals, which a large report leaves out, it is unknown whether there is a check, or why it has no result.
        let of_record = || match Check::from(&record.health) {
            Check::Unknown if record.activity != Activity::Idle => HealthState::Starting,
            Check::Unknown => HealthState::Unknown,
            Check::Failed => HealthState::Unhealthy,
            Check::Passed => HealthState::Healthy,
        };

        // A name that is moving has paths without a release, which nothing checks.
        let linked = self.vitals(record.name).filter(|it| it.version.is_some());
        let health = linked.map(of_vitals).min_by_key(|it| it.rank()).unwrap_or_else(of_record);
        let reason = match health {
            _ if self.hidden.contains(&record.name) => None,
            HealthState::Unhealthy => record.health.reason(),
            HealthState::NotResponding => record.health.reason().or_else(|| Some("its check is overdue".to_owned())),
            _ => None,
        };
        (health, reason)
    }

    /// Returns the linked version of a name, and whether that is a candidate. Of several, a candidate or the oldest counts.
    pub(crate) fn release(&self, name: NameKey) -> Option<(Version, bool)> {
        let mut own = self.vitals(name).peekable();
        if own.peek().is_none() {
            return self.record(name)?.runs.as_ref().map(|runs| (runs.version, runs.rollout.is_some()));
        }
        own.filter_map(|it| Some((it.version?, it.is_candidate)))
            .min_by_key(|(version, is_candidate)| (!is_candidate, *version))
    }

    /// Returns the change that the machine is making or asks for, of one name or of any.
    pub(crate) fn own_activity(&self, name: Option<NameKey>) -> Option<ActivityOut> {
        let reports =
            self.reports.iter().filter(|(_, it)| self.machine.is_online() && name.is_none_or(|own| own == it.name));
        reports.filter_map(|(service, report)| self.activity_in(service, report)).min_by_key(|activity| activity.state)
    }

    fn activity_in(&self, service: &ServiceReport, report: &NameReport) -> Option<ActivityOut> {
        if service.maintenance == Maintenance::Draining {
            let error = service.drain_failure.clone();
            return Some(ActivityOut { purpose: Purpose::Drain, error, ..ActivityOut::of(ActivityState::Updating) });
        }

        let shown = |error: &Option<String>| if self.hidden.contains(&report.name) { None } else { error.clone() };
        if let Some(Vitals { restart_error: error @ Some(_), work: None | Some(Work::Restart), .. }) = &report.vitals {
            let failed = ActivityOut::of(ActivityState::Failed);
            return Some(ActivityOut { purpose: Purpose::Restart, error: shown(error), ..failed });
        }

        if let Some(Vitals { step, work: Some(work), error, seconds_left, .. }) = &report.vitals {
            let state = match (step, work) {
                (Some(Step::Soaking), _) => ActivityState::Soaking,
                (_, Work::Revert) => ActivityState::Reverting,
                (_, Work::Update | Work::Restart) => ActivityState::Updating,
            };
            let purpose = if *work == Work::Restart { Purpose::Restart } else { Purpose::Release };
            return Some(ActivityOut {
                purpose,
                step: *step,
                error: shown(error),
                seconds_left: *seconds_left,
                ..ActivityOut::of(state)
            });
        }

        let purpose = match report.wants?.cause {
            Cause::Order(_) => Purpose::Restart,
            Cause::Drain => Purpose::Drain,
            _ => Purpose::Release,
        };
        Some(ActivityOut {
            purpose,
            wait: self.machine.wait(report.name).cloned(),
            ..ActivityOut::of(ActivityState::Waiting)
        })
    }

    pub(crate) fn is_healthy(&self) -> Option<bool> {
        let check = |record: &&DeploymentReport| {
            self.vitals(record.name).map(|it| it.check).max().unwrap_or_else(|| Check::from(&record.health))
        };
        let running = self.records.iter().filter(|it| it.runs.is_some() && !self.is_incomplete(it));
        let worst = running.map(check).max()?;
        (self.machine.is_online() && worst != Check::Unknown).then_some(worst == Check::Passed)
    }

    pub(crate) fn owes_restart(&self, counter: u64) -> bool {
        self.machine.slots.is_none() || self.reports.iter().any(|(_, it)| it.restarted.is_some_and(|it| it < counter))
    }
}
