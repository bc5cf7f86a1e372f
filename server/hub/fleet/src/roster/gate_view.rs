//! Describes the machines to the gate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grapevine_control::rollout::coordinator::{Absence, Condition, Course, Observation, Observations};
use grapevine_control::rollout::gate::{Contact, Definitions, Ledger, Seen, View};
use grapevine_control::rollout::services::Services;
use grapevine_control::wire::deploy_report::{Activity, DeploymentReport, Health};
use grapevine_control::wire::rollout::{Pulse, Rollout};
use grapevine_control::wire::service;
use grapevine_control::wire::slot::{Cause, Change, NameReport, ServiceReport, SlotReport};
use grapevine_control::wire::turn::{Claim, Need};
use shared::ids::{FileId, Version};
use shared::wire::fleet::MachineState;
use shared::wire::status::{NameKey, Phase, Revision};

use crate::machine::Machine;
use crate::roster::Roster;
use crate::standing::Presence;
use crate::versions::key_of;

impl Machine {
    fn contact(&self) -> Contact {
        let has_reported = self.trials().is_some() || self.info.deployments.is_empty() || self.slots.is_some();
        match self.presence() {
            Presence::Online if self.reports_details() && has_reported => Contact::Online,
            Presence::Online | Presence::Reconnecting => Contact::Reconnecting,
            Presence::Offline if self.state == MachineState::Stopped && self.was_online => Contact::Stopped,
            Presence::Offline => Contact::Offline,
        }
    }

    /// Returns the names for which it needs an answer from the gate, or holds a slot.
    fn claimed_names(&self) -> Vec<NameKey> {
        let Some(report) = &self.slots else {
            return self.records.values().filter(|it| it.claim.need >= Need::Taken).map(|it| it.name).collect();
        };
        let names = report.services.iter().flat_map(|service| &service.names);
        let is_active = self.is_online() && !self.is_held();
        let open = names.filter(|it| is_active && (it.wants.is_some() || it.unsettled().is_some())).map(|it| it.name);
        open.chain(report.services.iter().filter(|it| it.slot.is_some()).flat_map(ServiceReport::changing)).collect()
    }

    /// Leaves out a request that has overtaken the record of a new name, without which its policy is unknown.
    fn own_report(&self) -> Option<Arc<SlotReport>> {
        let is_early =
            |it: &ServiceReport| it.names.iter().any(|it| it.wants.is_some() && !self.records.contains_key(&it.name));
        let mut report = self.slots.clone()?;
        if report.services.iter().any(is_early) {
            let SlotReport { services, unread, .. } = Arc::make_mut(&mut report);
            unread.extend(services.extract_if(.., |it| is_early(it)).flat_map(|it| it.group()));
        }
        Some(report)
    }
}

impl Roster {
    /// Returns the files that the machines ask about, each with its name. A deleted name has the one that a machine runs.
    pub(crate) fn claimed_files(&self) -> BTreeMap<FileId, NameKey> {
        let mut files = BTreeMap::new();
        for machine in self.machines.values().filter(|it| matches!(it.contact(), Contact::Online | Contact::Stopped)) {
            for name in machine.claimed_names() {
                let running = || Some(&machine.records.get(&name)?.runs.as_ref()?.file);
                files.extend(self.file_of(name).or_else(running).map(|file| (file, name)));
            }
        }
        files.into_iter().map(|(file, name)| (file.clone(), name)).collect()
    }

    pub(crate) fn gate_view(
        &mut self,
        ledger: &Ledger,
        claimed: &BTreeMap<FileId, NameKey>,
        services: Services,
        pulse: &Pulse,
    ) -> View {
        self.refresh_names();
        let mut view = View { services, ..View::default() };
        for (file, stored) in ledger {
            let active = stored.rollout.as_ref().filter(|rollout| rollout.is_active());
            let key = active.and_then(|it| key_of(&it.candidate.update)).or_else(|| self.key_of_file(file));
            let key = key.or(claimed.get(file).copied());
            let seen = key.map_or_default(|key| self.observations(key, file, active));
            view.observations.insert(file.clone(), Observations { pulse: pulse.clone(), ..seen });
            view.forgotten
                .extend(stored.turns.slots.iter().map(|it| it.machine).filter(|id| self.forgotten.contains_key(id)));
            if let Some(key) = key.filter(|key| !view.files.contains_key(key) || self.file_of(*key) == Some(file)) {
                view.files.insert(key, file.clone());
            }
        }

        let records = self.machines.values().flat_map(|machine| machine.records.values());
        view.configurations = records.filter(|it| it.is_configuration()).map(|it| it.name).collect();
        let rejected = view.configurations.iter().copied().filter(|name| self.rejecter(*name).is_some()).collect();
        for (id, machine) in self.listed() {
            let seen = Seen {
                name: machine.name.clone(),
                zone: machine.zone.clone(),
                contact: machine.contact(),
                is_held: machine.is_set_aside(),
                is_draining: machine.is_draining() || (!machine.is_online() && machine.drain().is_some()),
                has_own_report: machine.slots.is_some(),
                definitions: self.definitions(machine, &rejected),
                report: self.slot_report(machine, ledger),
            };
            view.machines.insert(*id, seen);
        }
        view
    }

    /// Leaves out the services that take their slots from another fleet's server.
    fn slot_report(&self, machine: &Machine, ledger: &Ledger) -> Arc<SlotReport> {
        let mut report = machine.own_report().unwrap_or_else(|| Arc::new(self.convert_claims(machine, ledger)));
        let is_foreign = |it: &ServiceReport| it.names.iter().any(|it| self.follows_rival(machine, it.name));
        if report.services.iter().any(is_foreign) {
            Arc::make_mut(&mut report).services.retain(|it| !is_foreign(it));
        }
        report
    }

    /// Describes all machines that deploy the name, and those in `rollout` that are forgotten or no longer deploy it.
    fn observations(&self, key: NameKey, file: &FileId, rollout: Option<&Rollout>) -> Observations {
        let mut seen = Observations::default();
        for id in rollout.into_iter().flat_map(|rollout| rollout.trials.keys()) {
            match self.machines.get(id) {
                Some(machine) if machine.is_online() && !machine.info.deployments.contains(&key) => {
                    seen.away.insert(*id, Absence::OutOfService);
                }
                None if self.forgotten.contains_key(id) => seen.away.extend([(*id, Absence::Forgotten)]),
                Some(_) | None => {}
            }
        }

        let readers = self.index.readers(file);
        for (id, machine) in self.machines.iter().filter(|(_, machine)| machine.info.deployments.contains(&key)) {
            let is_out = machine.is_out_of_service(key) || self.follows_rival(machine, key);
            let is_draining = machine.is_draining();
            let may_change = (machine.is_held() && !machine.is_set_aside())
                || (is_draining && !machine.is_held() && !machine.is_at_rest(key));
            let is_excused = machine.is_held() || is_draining || is_out || machine.exclusion(readers).is_some();
            let record = machine.records.get(&key);
            // Another host may have newer reports of an offline machine.
            if may_change || (is_out && !machine.is_online()) {
                seen.away.insert(*id, Absence::Halting);
            } else if is_out {
                seen.away.insert(*id, Absence::OutOfService);
            } else if is_excused {
                seen.away.insert(*id, Absence::Excused);
            } else if machine.state == MachineState::Stopped && record.is_none_or(|it| it.claim.need != Need::Taken) {
                seen.away.insert(*id, Absence::Stopped);
            }
            seen.deploying += usize::from(!is_excused);

            let Some(trials) = machine.trials() else { continue };
            let passing = record.filter(|record| record.health == Health::Passed);
            let unless_passing = if machine.unhealthy.contains(&key) { Condition::Failing } else { Condition::Unknown };
            let observation = Observation {
                name: machine.name.clone(),
                is_canary: trials.canary_for.contains(&key),
                zone: machine.zone.clone(),
                trial: machine.trial_report(key, file).cloned(),
                passes: passing.and_then(|record| record.candidate()?.rollout),
                condition: if passing.is_some() { Condition::Passing } else { unless_passing },
                course: record.map_or(Course::Tried, |record| self.course(machine, record, file)),
                is_applying: record.is_some_and(DeploymentReport::is_applying),
            };
            seen.online.insert(*id, observation);
        }
        seen
    }

    fn course(&self, machine: &Machine, record: &DeploymentReport, file: &FileId) -> Course {
        let latest = self.index.latest(file).filter(|latest| !latest.deleted);
        let position = latest.and_then(|latest| self.index.position(file, Revision::of(latest)));
        let is_result = |phase: Phase| matches!(phase, Phase::Done | Phase::Skipped) || phase.is_failure();
        let lacks_result = position.is_some_and(|position| !machine.files.phase(position).is_some_and(is_result));
        let is_overtaken = record.candidate().map(|it| it.version) > latest.map(|it| it.version);
        if record.awaited.is_some() {
            Course::Deferred
        } else if lacks_result && !is_overtaken && !record.has(service::Presence::Leaving) {
            Course::Behind
        } else {
            Course::Tried
        }
    }

    /// `rejected` has the fleet configurations whose latest version has failed on a machine.
    fn definitions(&self, machine: &Machine, rejected: &BTreeSet<NameKey>) -> Definitions {
        let Some(record) = machine.records.values().find(|it| it.is_configuration()) else {
            return Definitions::Current;
        };
        let is_doomed = record.runs.as_ref().filter(|runs| runs.rollout.is_none()).is_some_and(|runs| {
            let is_live = machine.live.get(&runs.file).is_some_and(|live| live.contains(&runs.version));
            let is_replaced = self.index.latest(&runs.file).is_some_and(|latest| latest.version > runs.version);
            !is_live && (is_replaced || rejected.contains(&record.name))
        });
        let is_behind =
            self.file_of(record.name).is_some_and(|file| self.course(machine, record, file) == Course::Behind);

        if record.activity != Activity::Idle && is_doomed {
            Definitions::Doomed
        } else if is_behind || record.candidate().is_some() {
            Definitions::Changing
        } else {
            Definitions::Current
        }
    }

    /// Stands in for the report of a machine that has sent none since the server started, or since it reconnected.
    ///
    /// Only its records are stored. The gate must still see its slots and rejections, so each name's claim becomes a service
    /// of one name.
    fn convert_claims(&self, machine: &Machine, ledger: &Ledger) -> SlotReport {
        let mut report = SlotReport::default();
        for name in &machine.info.deployments {
            let record = machine.records.get(name);
            let runs = record.and_then(|record| record.runs.as_ref());
            let file = self.file_of(*name).or(runs.map(|runs| &runs.file));
            let stored = file.and_then(|file| ledger.get(file));
            let Claim { number, need, .. } = record.map_or_default(|record| record.claim);

            let live = file.and_then(|file| machine.live.get(file)?.first().copied());
            let latest = stored.and_then(|it| it.latest).unwrap_or(Version::FIRST);
            let unless_undone =
                if record.is_some_and(|it| it.drift.is_some()) { Cause::Repair } else { Cause::Settings };
            let cause = if live == Some(latest) {
                runs.and_then(|it| it.rollout).map_or(unless_undone, Cause::Undo)
            } else {
                Cause::Version
            };
            let named = NameReport {
                live,
                wants: (need == Need::Wanted).then_some(Change { version: latest, cause, settings: None }),
                is_changing: need == Need::Taken,
                rejected: if let Need::Failed(version) = need { Some(version) } else { None },
                ..NameReport::new(*name)
            };

            report.serial = report.serial.max(number);
            report.services.push(ServiceReport {
                declared: record.iter().flat_map(|it| &it.memberships).filter_map(|it| it.service.clone()).collect(),
                names: vec![named],
                slot: (need == Need::Taken).then_some(number),
                request: (need == Need::Wanted).then_some(number),
                ..ServiceReport::default()
            });
        }
        report
    }
}
