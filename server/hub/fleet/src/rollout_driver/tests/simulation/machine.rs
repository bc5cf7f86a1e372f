//! A simulated machine with one service. A `Worker` keeps the process and files of a second service in another one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::LazyLock;

use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::deploy_state::{State, TrialStep};
use grapevine_control::wire::slot::ServiceReport;
use grapevine_control::wire::turn::{ENDLESS_MS, HoldMark};
use grapevine_deploy::deploy::deployment::Deployment;
use grapevine_deploy::deploy::ordering::{Adoption, View};
use grapevine_deploy::deploy::sequence::host::{Outcome, Report, Task, Wanted};
use grapevine_deploy::deploy::service_reports::ServiceReports;
use shared::ids::{ContentHash, Version};
use shared::wire::deployment::Release;

use super::account::{Account, Paces};
use super::definition::{CODE, FLEET, KEYS, SETTINGS, TIMEOUT_MS, index_of};
use super::disk::Disk;
use super::script::{Event, Flaw, Mode};
use super::timing::Timing;

pub(crate) static IS_TRACED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("GRAPEVINE_TRACE").is_some());

pub(crate) const OVERDUE_MS: u64 = 5000;
/// How long a release that crashes works after its reload. Shorter than a soak.
const CRASH_AFTER_MS: u64 = 1500;

/// The longest time that a process takes to stop unless it hangs.
const LONGEST_STOP_MS: u64 = 3000;
/// The key of the worker's report, after those of the first service and the fleet configuration.
pub(crate) const WORKER_INDEX: usize = 2;

/// The longest usual time from a grant to its drain.
const GRANT_MS: u64 = 5000;

/// Until when each fault lasts. None of them stops a running service.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_field_names, reason = "the unit")]
pub(crate) struct Faults {
    /// `health` fails, as when Prometheus restarts. Each table has its own.
    pub(crate) check_ms: [u64; 3],
    /// No new process starts, as with an expired password.
    pub(crate) restart_ms: u64,
    /// `undrain` fails or, if `ready` can show that, has no effect.
    pub(crate) undrain_ms: u64,
}

/// A rule of Grapevine 0.5.0, which the machine restores in order to test the judge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OldRule {
    FailedCheckNeedsNoSlot,
    FailureReturnsTheSlot,
}

/// A deployment that has not ended.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) deployment: Deployment,
    pub(crate) report: Option<Report>,
    /// Whether the latest fleet configuration has changed it.
    pub(crate) is_changed: bool,
    pub(crate) inherited: Option<Outcome>,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Machine {
    pub(crate) number: u8,
    pub(crate) is_worker: bool,
    pub(crate) has_worker: bool,
    /// Whether the service has connections that never end.
    pub(crate) has_web_sockets: bool,
    pub(crate) now_ms: u64,
    /// What has happened in the latest tick.
    pub(crate) events: Vec<Event>,
    /// For each name.
    pub(crate) wanted: [Wanted; 4],
    pub(crate) slots: Vec<Slot>,
    pub(crate) configuration: Option<Slot>,
    /// Whether that has been swapped, and the peer has yet to read it.
    pub(crate) must_read: bool,
    pub(crate) old_rule: Option<OldRule>,
    /// The deployments that were omitted, and have ended.
    pub(crate) ended: Vec<Deployment>,
    /// Whether `wanted` or `slots` has changed since the peer last read its status.
    pub(crate) has_changed: bool,
    /// The number of steps after which the peer dies.
    pub(crate) dies_in: Option<u64>,
    /// Until when the service fails whatever it runs, and whether its health check hangs meanwhile.
    pub(crate) illness: (u64, bool),
    pub(crate) passed_ms: u64,
    /// How long that health check took. The next one is overdue only after twice this time.
    pub(crate) check_took_ms: u64,
    /// For each name, a candidate that has failed here, and has not been pushed since.
    pub(crate) rejected: [Option<ContentHash>; 4],
    pub(crate) pushed_ms: u64,
    /// The code and the settings of each set that was pushed.
    pub(crate) sets: Vec<[ContentHash; 2]>,
    /// The contents that were published again alone, each with its name.
    pub(crate) republished: Vec<(usize, ContentHash)>,
    /// The halves of sets that it has loaded without a slot, as when it was down or had no policy. It may revert to them.
    exempt: Vec<[ContentHash; 2]>,
    pub(crate) swapped_ms: u64,
    /// The names whose latest push, rollback or abort had `--now`, or had it a moment ago.
    pub(crate) is_urgent: [bool; 4],
    pub(crate) steps_in_tick: u32,
    pub(crate) reloads: u32,
    /// Whether the load balancer sends it no requests.
    pub(crate) is_drained: bool,
    pub(crate) account: Account,
    /// When a host last missed it.
    pub(crate) offline_ms: u64,
    pub(crate) faults: Faults,
    pub(crate) paces: Paces,
    /// Whether it has been held or forgotten, and cannot have learnt that in time.
    pub(crate) is_unaware: bool,
    pub(crate) services: ServiceReports,
    /// When each hold mark first arrived.
    pub(crate) marks: BTreeMap<HoldMark, u64>,
    /// The latest reload, start of a sequence, or arrival of a hold mark that the sequence has read.
    pub(crate) interrupted_ms: u64,
    has_crashed: bool,
    pub(crate) last_claim: u64,
    pub(crate) timing: Timing,
    /// How long a process that hangs takes to stop.
    pub(crate) stop_ms: u64,
    pub(crate) unpacked: u32,
    /// Whether its drain is a firewall rule.
    has_port_rule: bool,
    pub(crate) disk: Disk,
    /// Where the service looks for each name.
    paths: [Option<PathBuf>; 4],
    /// The releases that the service has loaded, and when its process has started or will start.
    service: Option<([Option<Release>; 4], u64)>,
}

impl Machine {
    pub(crate) fn new(number: u8, timing: Timing) -> Self {
        Self {
            number,
            now_ms: 0,
            wanted: Default::default(),
            slots: Vec::new(),
            configuration: None,
            must_read: false,
            old_rule: None,
            ended: Vec::new(),
            has_changed: false,
            dies_in: None,
            illness: (0, false),
            passed_ms: 0,
            check_took_ms: 0,
            rejected: [None; 4],
            pushed_ms: 0,
            sets: Vec::new(),
            republished: Vec::new(),
            exempt: Vec::new(),
            swapped_ms: 0,
            is_urgent: [false; 4],
            has_web_sockets: false,
            steps_in_tick: 0,
            reloads: 0,
            is_drained: false,
            account: Account::default(),
            faults: Faults::default(),
            paces: Paces::default(),
            is_unaware: false,
            services: ServiceReports::default(),
            marks: BTreeMap::new(),
            interrupted_ms: 0,
            has_crashed: false,
            offline_ms: 0,
            last_claim: 0,
            timing,
            stop_ms: 0,
            unpacked: 0,
            has_port_rule: false,
            is_worker: false,
            has_worker: false,
            events: Vec::new(),
            disk: Disk::default(),
            paths: Default::default(),
            service: None,
        }
    }

    /// Returns the report of the deployment that a name has in the machine's definition.
    pub(crate) fn report(&self, name: usize) -> Option<&Report> {
        self.all_slots()
            .find(|slot| index_of(&slot.deployment) == name && slot.deployment.removal().is_none())?
            .report
            .as_ref()
    }

    pub(crate) fn deploys(&self, name: usize) -> bool {
        self.all_slots().any(|slot| index_of(&slot.deployment) == name)
    }

    /// Returns the version that is reported as live, at the name's path or else at its former one.
    pub(crate) fn live_version(&self, name: usize) -> Option<Version> {
        let mut slots = self.all_slots().filter(|slot| index_of(&slot.deployment) == name);
        slots.find_map(|slot| Some(slot.report.as_ref()?.live.as_ref()?.version))
    }

    pub(crate) fn all_slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().chain(&self.configuration)
    }

    fn view<'a>(&'a self, Slot { deployment, report, .. }: &'a Slot) -> View<'a, &'a Wanted> {
        View { deployment, report: report.as_ref(), wanted: &self.wanted[index_of(deployment)] }
    }

    /// The fleet configuration's built-in health check. Returns `None` while it waits for the service.
    pub(crate) fn judge_configuration(&mut self, is_on_probation: bool) -> Option<bool> {
        let changed = self.slots.iter().filter(|slot| slot.is_changed || self.wanted[CODE].is_outdated);
        let adoptions: Vec<_> = changed.map(|slot| self.view(slot).adoption(slot.inherited.as_ref())).collect();
        let is_open = adoptions.iter().any(|it| matches!(it, Adoption::Applying | Adoption::Downloading));
        let is_unlisted = self.wanted.iter().any(|it| it.latest.is_none() && !it.is_unpublished);
        if is_open || is_unlisted || self.must_read || self.wanted[CODE].is_outdated {
            return None;
        }

        let has_failed = is_on_probation && adoptions.iter().any(|it| matches!(it, Adoption::Failed(_)));
        if has_failed {
            self.trace(|| format!("{adoptions:?}"));
            self.slots.iter_mut().for_each(|slot| slot.is_changed = false);
        }
        Some(!has_failed)
    }

    /// Returns the latest hold that any deployment has saved.
    pub(crate) fn hold(&self) -> HoldMark {
        let places = self.slots.iter().filter_map(|slot| self.disk.places.get(&slot.deployment.artifact.path));
        places.map(|place| place.state.hold).max().unwrap_or_default()
    }

    fn reports(&self) -> impl Iterator<Item = &Report> {
        self.slots.iter().filter_map(|slot| slot.report.as_ref())
    }

    /// Returns whether the service has all its names, or has had them.
    pub(crate) fn has_started(&self) -> bool {
        self.reports().all(|report| report.missing.is_empty())
    }

    /// Returns whether the latest reload has succeeded.
    pub(crate) fn is_loaded(&self) -> bool {
        self.service.is_some()
    }

    /// Returns the content that is both linked and loaded by the service.
    pub(crate) fn runs(&self, name: usize) -> Option<ContentHash> {
        let linked = self.disk.linked(self.paths[name].as_ref()?)?;
        let loaded = self.service.as_ref()?.0[name].as_ref()?;
        (loaded.content == linked.content).then_some(linked.content)
    }

    /// Returns the content at the path that a name has in the machine's definition, if it also has the defined mode.
    pub(crate) fn linked(&self, name: usize) -> Option<ContentHash> {
        let slot =
            self.slots.iter().find(|slot| index_of(&slot.deployment) == name && slot.deployment.removal().is_none())?;
        let release = self.disk.linked(&slot.deployment.artifact.path)?;
        (release.attributes == slot.deployment.artifact.attributes).then_some(release.content)
    }

    /// Returns the content that a failure of another name's trial would leave in place.
    pub(crate) fn fallback(&self, name: usize) -> Option<ContentHash> {
        Some(self.disk.linked(self.paths[name].as_ref()?)?.content)
    }

    /// Returns the version that the symlink leads to, unless that is a candidate.
    pub(crate) fn version(&self, name: usize) -> Option<Version> {
        let place = self.disk.places.get(self.paths[name].as_ref()?)?;
        place
            .state
            .releases
            .live
            .as_ref()
            .filter(|live| Some(&live.dir) == place.link.as_ref())
            .map(|live| live.version)
    }

    /// Returns whether the service works, or `None` if it hangs.
    pub(crate) fn health(&self) -> Option<bool> {
        let Some((releases, since_ms)) = &self.service else { return Some(false) };
        if self.has_crashed || self.now_ms < *since_ms {
            return Some(false);
        }
        let is_young = self.now_ms < since_ms + CRASH_AFTER_MS;
        let works = |release: &Release| match Flaw::of(release.content) {
            _ if self.now_ms < self.illness.0 => (!self.illness.1).then_some(false),
            _ if release.attributes.mode == Mode::Broken.bits() => Some(false),
            Flaw::CrashesLate => Some(self.now_ms < since_ms + 4 * CRASH_AFTER_MS),
            Flaw::NeedsPartner if self.is_worker => Some(true),
            Flaw::NeedsPartner => Some(
                [CODE, SETTINGS]
                    .iter()
                    .all(|it| releases[*it].as_ref().is_some_and(|it| Flaw::of(it.content) == Flaw::NeedsPartner)),
            ),
            Flaw::Hangs => None,
            Flaw::NeverStarts => Some(false),
            Flaw::Crashes => Some(is_young),
            Flaw::CrashesOnFirstMachine => Some(is_young || self.number > 0),
            Flaw::Good | Flaw::FailsCheck | Flaw::FailsReload | Flaw::TooLarge => Some(true),
        };
        releases.iter().flatten().map(works).min().unwrap_or(Some(true))
    }

    /// Returns whether no process listens. An illness leaves the process running.
    pub(crate) fn is_gone(&self) -> bool {
        self.health() == Some(false) && self.now_ms >= self.illness.0
    }

    /// Returns when the latest reload's process starts, which is after the former one has stopped.
    pub(crate) fn start_ms(&self) -> u64 {
        self.service.as_ref().map_or(0, |(_, since_ms)| *since_ms)
    }

    /// Returns whether a unit would show that the process of the current change has crashed.
    pub(crate) fn has_unit_crashed(&self) -> bool {
        let is_changing = |service: &ServiceReport| service.names.iter().any(|name| name.is_changing);
        self.is_loaded()
            && self.now_ms >= self.start_ms()
            && self.is_gone()
            && self.services.combined().services.first().is_some_and(is_changing)
    }

    pub(crate) fn lose_port_rule(&mut self) {
        self.is_drained &= !self.has_port_rule;
    }

    /// Returns the age of the latest pass, without the time that the next check may take beyond the usual.
    pub(crate) fn pass_age_ms(&self) -> u64 {
        (self.now_ms - self.passed_ms).saturating_sub((2 * self.check_took_ms).saturating_sub(OVERDUE_MS))
    }

    pub(crate) fn write(&mut self, value: u64, is_in_place: bool) {
        if let Some(path) = &self.paths[CODE] {
            self.disk.write(path, value, is_in_place);
        }
    }

    /// Tells each name which other one it waits for.
    pub(crate) fn order(&mut self) {
        self.has_changed = true;
        let views: Vec<_> = self.all_slots().map(|slot| self.view(slot)).collect();
        for (slot, awaited) in self.slots.iter().zip(View::awaited(&views)) {
            let wanted = &mut self.wanted[index_of(&slot.deployment)];
            if slot.deployment.removal().is_none() && std::mem::replace(&mut wanted.awaited, awaited) != wanted.awaited
            {
                wanted.revision += 1;
            }
        }
    }

    /// Returns whether the load balancer sends it requests, and they succeed.
    pub(crate) fn is_serving(&self) -> bool {
        !self.is_drained && self.health() == Some(true)
    }

    pub(crate) fn start_by_hand(&mut self) {
        self.service = Some((Default::default(), 0));
    }

    /// Ends the service until its next reload.
    pub(crate) fn crash(&mut self) {
        self.has_crashed = true;
    }

    pub(crate) fn review_services(&mut self) {
        let service = self.slots.first().map(|slot| (0, KEYS[index_of(&slot.deployment)]));
        let configuration = self.configuration.as_ref().map(|_| (1, KEYS[FLEET]));
        let worker = self.has_worker.then_some((WORKER_INDEX, KEYS[CODE]));
        self.services.review(service.into_iter().chain(configuration).chain(worker).collect(), |_| true);
        self.has_changed = true;
    }

    pub(crate) fn forget_services(&mut self) {
        let serial = self.services.combined().serial;
        self.services = ServiceReports::default();
        self.services.overtake(serial);
    }

    pub(crate) fn undrain(&mut self, deployment: &Deployment) -> bool {
        if self.now_ms < self.faults.undrain_ms {
            return deployment.service.ready.is_some();
        }
        self.is_drained = false;
        if self.is_serving() || deployment.service.ready.is_none() {
            self.account.taken_out_ms = None;
        }
        true
    }

    /// Begins the judge's record of a change, at its first command. That is `reload` if the machine is still drained.
    fn open_account(&mut self) {
        let is_urgent = |slot: &Slot| {
            self.is_urgent[index_of(&slot.deployment)]
                && slot.report.as_ref().is_some_and(|it| it.activity != Activity::Idle)
        };
        let knows_policy = |slot: &Slot| {
            self.disk
                .places
                .get(&slot.deployment.artifact.path)
                .is_some_and(|it| it.state.turn_delay_ms == Some(ENDLESS_MS))
        };
        let slot = self.services.combined().services.first().and_then(|service| service.slot);
        if self.account.taken_out_ms.is_none() && (slot.is_none() || slot != self.account.slot) {
            let is_exempt = self.slots.iter().any(is_urgent) || !self.slots.iter().any(knows_policy);
            let pace = if is_exempt { None } else { self.paces.loosest() };
            self.account =
                Account { pace, slot, has_failed: self.offline_ms + GRANT_MS > self.now_ms, taken_out_ms: None };
        }
        // A trial gives a machine that is still out a slot with another number.
        self.account.slot = slot;
    }

    /// A command fails now and then, but only for a service that is ill.
    pub(crate) fn drain(&mut self, deployment: &Deployment) -> bool {
        self.has_port_rule = deployment.service.systemd.drain.is_some();
        self.open_account();
        if self.is_serving() && !self.is_unaware {
            self.account.taken_out_ms = Some(self.now_ms);
        }
        self.is_drained = true;
        self.has_port_rule || self.now_ms >= self.illness.0 || self.timing.happens(false, 50)
    }

    /// Fails now and then, but only for a service that is ill.
    pub(crate) fn stop(&mut self) -> bool {
        assert!(self.is_drained || self.health() != Some(true), "stopped without a drain");
        if self.now_ms < self.illness.0 && self.timing.happens(true, 50) {
            return false;
        }
        self.service = None;
        self.account.taken_out_ms = None;
        self.paths = Default::default();
        self.disk.places.values_mut().for_each(|place| place.former = None);
        true
    }

    pub(crate) fn reload(&mut self, deployment: &Deployment, release: &Release) -> bool {
        let path = &deployment.artifact.path;
        assert_eq!(self.disk.place(path).link.as_ref(), Some(&release.dir), "reloaded a release that is not linked");
        assert!(self.is_drained || self.health() != Some(true), "reloaded without a drain");
        self.open_account();
        self.reloads += 1;
        self.interrupted_ms = self.now_ms;
        // The service prefers a name's new path to its former one.
        let mut linked: Vec<_> = self.slots.iter().map(|slot| &slot.deployment).collect();
        linked.retain(|deployment| {
            let is_in_use = |State { releases, trial, .. }: &State| {
                releases.live.is_some() || releases.pending.is_some() || trial.is_some()
            };
            let path = &deployment.artifact.path;
            self.disk.linked(path).is_some() && is_in_use(&self.disk.places[path].state)
        });
        linked.sort_by_key(|deployment| deployment.removal().is_none());
        for deployment in linked {
            self.paths[index_of(deployment)] = Some(deployment.artifact.path.clone());
        }
        self.paths[index_of(deployment)] = Some(path.clone());
        let loaded = self.paths.each_ref().map(|path| self.disk.linked(path.as_ref()?).cloned());
        if loaded[CODE].is_some() {
            self.disk.assert_visible(self.paths[CODE].as_ref().unwrap());
        }
        self.check_sets(&loaded);
        let has_failed = loaded.iter().flatten().any(|release| Flaw::of(release.content) == Flaw::FailsReload);
        let stop_ms = match self.health() {
            // The manual requires a `reload` command's `timeout` to cover the stop. Only a unit may take longer.
            None if deployment.service.systemd.units.is_empty() => self.stop_ms.min(TIMEOUT_MS / 2),
            None => self.stop_ms,
            Some(_) if self.is_gone() => 0,
            Some(_) => self.stop_ms.min(LONGEST_STOP_MS),
        };
        self.service = (!has_failed).then_some((loaded, self.start_ms().max(self.now_ms + stop_ms)));
        self.has_crashed = self.now_ms < self.faults.restart_ms;
        !has_failed
    }

    /// Asserts that the service loads no member of a set beside content from before the other member.
    fn check_sets(&mut self, loaded: &[Option<Release>; 4]) {
        let [Some(code), Some(settings), ..] = loaded else { return };
        let contents = [code.content, settings.content];
        let is_half = |set: &[ContentHash; 2], own: usize| {
            contents[own] == set[own] && contents[1 - own].0[1] < set[1 - own].0[1]
        };
        let is_intended = [CODE, SETTINGS].iter().any(|it| self.republished.contains(&(*it, contents[*it])));
        let is_split = !is_intended && self.sets.iter().any(|set| is_half(set, CODE) || is_half(set, SETTINGS));

        let has_slot = self.services.combined().services.first().is_some_and(|it| it.slot.is_some());
        self.exempt.extend((is_split && !has_slot).then_some(contents));
        assert!(
            !is_split || self.exempt.contains(&contents),
            "half of a set on {} at {}: {contents:?}",
            self.number,
            self.now_ms
        );
    }

    pub(crate) fn trace(&self, event: impl FnOnce() -> String) {
        if *IS_TRACED {
            println!("{} machine {}: {}", self.now_ms, self.number, event());
        }
    }

    pub(crate) fn perform(&mut self, deployment: &Deployment, task: Task<String>) {
        self.trace(|| format!("{:?} {task:?}", deployment.artifact.path));
        let was_trying = self
            .disk
            .place(&deployment.artifact.path)
            .state
            .trial
            .as_ref()
            .is_some_and(|it| it.step == TrialStep::Trying);
        match &task {
            task if index_of(deployment) == FLEET => self.must_read |= matches!(task, Task::Swap(_)),
            Task::Swap(release) => {
                assert!(!self.hold().is_held, "changed a held machine");
                // A rejection belongs to the revision, so it lapses when another name changes.
                let name = index_of(deployment);
                let rejected = self.rejected[name];
                let is_alone = self.reports().filter(|it| it.activity != Activity::Idle).count() == 1;
                // A candidate that has failed may have the content of the live release, to which the machine reverts.
                let live = self.disk.place(&deployment.artifact.path).state.releases.live.clone();
                assert!(
                    !is_alone || *release == live || release.as_ref().is_none_or(|it| rejected != Some(it.content)),
                    "linked a rejected release"
                );
                self.rejected = [None; 4];
                self.rejected[name] = if is_alone { rejected } else { None };
            }
            Task::Delete => {
                let is_read = self.paths.contains(&Some(deployment.artifact.path.clone()));
                assert!(!is_read || self.service.is_none(), "deleted the releases of a running service");
            }
            Task::Save(state) if was_trying => {
                let soaked = state.trial.as_ref().filter(|it| it.step != TrialStep::Trying).and_then(|it| it.soak);
                let end_ms = soaked.map_or(0, |soak| self.interrupted_ms + soak.duration_ms);
                assert!(self.now_ms >= end_ms, "the soak was cut short");
            }
            _ => {}
        }
        if matches!(task, Task::Swap(_)) {
            self.swapped_ms = self.now_ms;
            self.events.extend((index_of(deployment) != FLEET).then_some(Event::Swaps));
        }
        self.disk.perform(&deployment.artifact, task);
        // Only the path that the service reads has workers.
        if self.paths[index_of(deployment)].as_ref() != Some(&deployment.artifact.path) {
            self.disk.place(&deployment.artifact.path).former = None;
        }
    }
}
