//! Passes the operators' restarts and drains on to the machines, and answers their inquiries about sets.

use grapevine_base::clock;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::order::{DrainOut, DrainState, StandingOrders};
use grapevine_control::wire::slot::{Cause, Maintenance, NameReport, ServiceReport, SlotReport};
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::turn::HoldMark;
use grapevine_control::wire::urgency::Urgent;
use grapevine_control::wire::wait::{Wait, Waiter};
use shared::ids::{PeerId, Version};
use shared::wire::status::NameKey;

use crate::machine::{Connected, Machine, Trials};
use crate::roster::Roster;

/// A machine's question whether a version is part of a set.
pub(crate) type Inquiry = (PeerId, NameKey, Version);

impl Connected {
    /// Returns the record of what the machine has been told, if it `lacks` the request and that has been queued.
    fn send_if(&mut self, lacks: impl Fn(&Trials) -> bool, request: impl FnOnce() -> ToMachine) -> Option<&mut Trials> {
        if self.trials.as_ref().is_some_and(lacks) && self.request(request()) { self.trials.as_mut() } else { None }
    }
}

impl Machine {
    pub(crate) fn service_reports(&self) -> impl Iterator<Item = &ServiceReport> {
        self.slots.iter().flat_map(|report| &report.services)
    }

    pub(crate) fn drain_mark(&self) -> HoldMark {
        self.slot_index.drain.max(self.drain.mark)
    }

    /// Returns whether an operator has ordered its drain.
    pub(crate) fn is_draining(&self) -> bool {
        self.drain_mark().is_held
    }

    /// Returns whether it asks for the slots of an operator's drain, and so for no other change.
    pub(crate) fn awaits_drain(&self) -> bool {
        self.service_reports().any(|it| it.drain_request().is_some())
    }

    /// Returns what it asks a slot for, in the service of `name`.
    pub(crate) fn waiter(&self, name: NameKey) -> Waiter {
        let wants = self.reports_on(name).flat_map(|(service, _)| &service.names).filter_map(|it| it.wants);
        let is_order = wants.map(|it| matches!(it.cause, Cause::Order(_) | Cause::Drain)).min() == Some(true);
        if is_order { Waiter::Order } else { Waiter::Release }
    }

    /// Returns whether a draining machine has no change of the name left that is worth waiting for.
    pub(crate) fn is_at_rest(&self, name: NameKey) -> bool {
        !self.is_online() || self.is_in_maintenance(name)
    }

    /// Returns whether the service of `name` has begun the drain that an operator has ordered.
    pub(crate) fn is_in_maintenance(&self, name: NameKey) -> bool {
        let is_reported = || self.reports_on(name).any(|(service, _)| service.maintenance.is_active());
        self.is_draining() && (is_reported() || (self.slots.is_none() && self.is_drained(name)))
    }

    /// Describes the operator's drain, until the machine is known to be back.
    pub(crate) fn drain(&self) -> Option<DrainOut> {
        let mark = self.drain_mark();
        let has_reached = |maintenance| {
            let is_read = self.slots.as_ref().map_or(self.info.deployments.is_empty(), |it| it.unread.is_empty());
            is_read && self.service_reports().all(|it| it.drain == mark && it.maintenance == maintenance)
        };
        // After the server's restart, only the records of an offline machine are left. No check runs before it is undrained.
        let was_back = || {
            self.slots.is_none()
                && !self.is_online()
                && self
                    .records
                    .values()
                    .all(|it| it.runs.is_none() || (it.health != Health::Unknown && !self.is_drained(it.name)))
        };

        let state = match mark.is_held {
            _ if mark == HoldMark::default() => return None,
            true if has_reached(Maintenance::Drained) => DrainState::Drained,
            true => DrainState::Draining,
            false if has_reached(Maintenance::None) || was_back() => return None,
            false => DrainState::Undraining,
        };

        let returning =
            self.service_reports().filter(|it| it.maintenance == Maintenance::Ending).flat_map(|it| &it.names);
        let unhealthy = returning.filter_map(|it| self.records.get(&it.name)?.health.problem());
        let wait = self.service_reports().filter_map(|it| self.waits.get(&it.drain_request()?)).max();
        Some(DrainOut {
            state,
            since: clock::rfc3339(mark.at_ms),
            user: if self.drain.mark == mark { self.drain.user.clone() } else { None },
            wait: wait.map(|wait| Wait::clone(wait)),
            error: self.service_reports().filter_map(|it| it.drain_failure.clone()).chain(unhealthy).next(),
        })
    }
}

impl Roster {
    pub(super) fn set_slots(&mut self, id: PeerId, report: SlotReport) {
        let Some(machine) = self.machines.get_mut(&id) else { return };
        let before = machine.drain();
        let is_news = |name: &&NameReport| machine.reports_on(name.name).all(|(_, known)| known.vitals != name.vitals);
        let changed: Vec<_> =
            report.services.iter().flat_map(|it| &it.names).filter(is_news).map(|it| it.name).collect();
        machine.set_slots(Some(report));

        if machine.drain() != before {
            self.announce_drain(id);
        }
        changed.into_iter().filter_map(|name| self.file_of(name)).for_each(|file| self.announce_progress(file));
    }

    fn announce_drain(&mut self, id: PeerId) {
        let names = self.machines.get(&id).into_iter().flat_map(|machine| &machine.info.deployments);
        names.filter_map(|name| self.file_of(*name)).for_each(|file| self.announce_progress(file));
        self.files_changed = true;
        self.touch(id);
    }

    /// Adopts the stored orders, and sends each machine those that it lacks. Another task may have read later ones.
    pub(crate) fn set_orders(&mut self, StandingOrders { restarts, drains, .. }: &StandingOrders) {
        for (service, counter) in restarts {
            let known = self.restarts.entry(service.clone()).or_default();
            *known = (*counter).max(*known);
        }
        for (id, drain) in drains {
            if let Some(machine) = self.machines.get_mut(id).filter(|it| it.drain.mark < drain.mark) {
                machine.drain = drain.clone();
                self.announce_drain(*id);
            }
        }

        for machine in self.machines.values_mut() {
            let (Some(open), Some(report)) = (&mut machine.connection, &machine.slots) else { continue };
            let mark = machine.drain.mark;
            if let Some(told) = open.send_if(|it| it.told_drain < mark, || ToMachine::Drain(mark)) {
                told.told_drain = mark;
            }

            for service in report.services.iter().flat_map(|it| &it.declared) {
                let counter = self.restarts.get(service).copied().unwrap_or(0);
                let lacks = |it: &Trials| it.told_restarts.get(service) < Some(&counter);
                if let Some(told) = open.send_if(lacks, || ToMachine::Restart(service.clone(), counter)) {
                    told.told_restarts.insert(service.clone(), counter);
                }
            }
        }
    }

    /// Tells each machine which changes of its names and services `--now` covers.
    pub(crate) fn announce_urgent(&mut self, all: &[Urgent]) {
        for machine in self.machines.values_mut() {
            let is_own = |urgent: &&Urgent| match urgent {
                Urgent::Version(name, _) | Urgent::Abort(name, _) => machine.info.deployments.contains(name),
                Urgent::Restart(service, _) => machine.service_reports().any(|it| it.declared.contains(service)),
            };
            let mut due: Vec<_> = all.iter().filter(is_own).cloned().collect();

            let Some(open) = &mut machine.connection else { continue };
            let Some(trials) = &open.trials else { continue };
            due.retain(|it| trials.told_urgent.contains(it) || open.request(ToMachine::Urgent(it.clone())));
            if let Some(trials) = &mut open.trials {
                trials.told_urgent = due;
            }
        }
    }

    pub(crate) fn inquiries(&self) -> Vec<Inquiry> {
        let mut inquiries = Vec::new();
        for (id, machine) in &self.machines {
            let names = machine.service_reports().flat_map(|service| &service.names);
            inquiries.extend(names.filter_map(|it| Some((*id, it.name, it.inquires?))));
        }
        inquiries
    }

    /// `orders` must have been read after `inquiries`. A set is stored before any machine hears of its versions.
    pub(crate) fn answer_inquiries(&mut self, inquiries: Vec<Inquiry>, orders: &StandingOrders) {
        for (id, name, version) in inquiries {
            let Some(open) = self.machines.get_mut(&id).and_then(|it| it.connection.as_mut()) else { continue };
            let answer = || ToMachine::Ties(name, version, orders.ties.get(&name).cloned().unwrap_or_default());
            if let Some(told) = open.send_if(|it| it.told_ties.get(&name) < Some(&version), answer) {
                told.told_ties.insert(name, version);
            }
        }
    }
}
