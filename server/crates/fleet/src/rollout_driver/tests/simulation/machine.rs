//! A simulated machine with its service, which is the host of a real sequence.

use std::future::{pending, poll_fn};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::deploy_state::{State, TrialStep};
use grapevine_control::wire::slot::{Outage, ServiceReport};
use grapevine_control::wire::trial::{Failure, Progress};
use grapevine_control::wire::turn::{ENDLESS_MS, HoldMark};
use grapevine_deploy::deploy::ordering::{Adoption, View};
use grapevine_deploy::deploy::sequence::host::{Fault, Fit, Goal, Host, Link, Repair, Report, Task, Wanted};
use grapevine_deploy::deploy::service_reports::ServiceReports;
use grapevine_deploy::deploy::target::Target;
use grapevine_deploy::hook::Step;
use grapevine_tree::unpack::inventory::Drift;
use grapevine_tree::unpack::links::Sharer;
use parking_lot::Mutex;
use shared::ids::{ContentHash, Version};
use shared::rng::Rng;
use shared::wire::deployment::Release;

use super::definition::{BROKEN_MODE, CODE, FLEET, KEYS, SETTINGS, TIMEOUT_MS, has_wrong_check, index_of};
use super::disk::Disk;
use super::limit::{Account, Paces};

pub(crate) static IS_TRACED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("GRAPEVINE_TRACE").is_some());

pub(crate) const OVERDUE_MS: u64 = 5000;
/// How long a release that crashes works after its reload. Shorter than a soak.
const CRASH_AFTER_MS: u64 = 1500;

/// The longest usual time from a grant to its drain.
const GRANT_MS: u64 = 5000;

/// A simulated defect. The first byte of a release's hash is the index of its defect in [`Flaw::ALL`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    None,
    FailsCheck,
    FailsReload,
    NeverStarts,
    Crashes,
    Hangs,
    CrashesOnFirstMachine,
    TooLarge,
    /// It outlasts a soak.
    CrashesLate,
    /// It works only if both the code and the settings have this flaw.
    NeedsPartner,
}

impl Flaw {
    pub(crate) const ALL: [Self; 10] = [
        Self::None,
        Self::FailsCheck,
        Self::FailsReload,
        Self::NeverStarts,
        Self::Crashes,
        Self::Hangs,
        Self::CrashesOnFirstMachine,
        Self::TooLarge,
        Self::CrashesLate,
        Self::NeedsPartner,
    ];

    pub(crate) fn of(content: ContentHash) -> Self {
        Self::ALL[usize::from(content.0[0])]
    }
}

/// Until when each fault lasts. None of them stops a running service.
#[derive(Debug, Default)]
#[expect(clippy::struct_field_names, reason = "the unit")]
pub(crate) struct Faults {
    /// `health` fails, as when Prometheus restarts.
    pub(crate) check_ms: u64,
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
    pub(crate) target: Arc<Target>,
    pub(crate) report: Option<Report>,
    /// Whether the latest fleet configuration has changed it.
    pub(crate) is_changed: bool,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Machine {
    pub(crate) number: u8,
    pub(crate) now_ms: u64,
    /// For each name.
    pub(crate) wanted: [Wanted; 4],
    pub(crate) slots: Vec<Slot>,
    pub(crate) configuration: Option<Slot>,
    /// Whether that has been swapped, and the peer has yet to read it.
    pub(crate) must_read: bool,
    pub(crate) old_rule: Option<OldRule>,
    /// The deployments that were omitted, and have ended.
    pub(crate) ended: Vec<Arc<Target>>,
    /// Whether `wanted` or `slots` has changed since the peer last read its status.
    pub(crate) has_changed: bool,
    /// The number of steps after which the peer dies.
    pub(crate) dies_in: Option<u64>,
    /// Until when the service fails whatever it runs, and whether its health check hangs meanwhile.
    pub(crate) illness: (u64, bool),
    passed_ms: u64,
    /// How long that health check took. The next one is overdue only after twice this time.
    check_took_ms: u64,
    /// For each name, a candidate that has failed here, and has not been pushed since.
    pub(crate) rejected: [Option<ContentHash>; 4],
    pub(crate) pushed_ms: u64,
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
    /// The latest reload, start of the peer or end of a hold.
    pub(crate) interrupted_ms: u64,
    has_crashed: bool,
    last_claim: u64,
    rng: Rng,
    pub(crate) disk: Disk,
    /// Where the service looks for each name.
    paths: [Option<PathBuf>; 4],
    /// The releases that the service has loaded, and the time of that reload.
    service: Option<([Option<Release>; 4], u64)>,
}

impl Machine {
    pub(crate) fn new(number: u8, rng: Rng) -> Self {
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
            swapped_ms: 0,
            is_urgent: [false; 4],
            steps_in_tick: 0,
            reloads: 0,
            is_drained: false,
            account: Account::default(),
            faults: Faults::default(),
            paces: Paces::default(),
            is_unaware: false,
            services: ServiceReports::default(),
            interrupted_ms: 0,
            has_crashed: false,
            offline_ms: 0,
            last_claim: 0,
            rng,
            disk: Disk::default(),
            paths: Default::default(),
            service: None,
        }
    }

    /// Returns the report of the deployment that a name has in the machine's definition.
    pub(crate) fn report(&self, name: usize) -> Option<&Report> {
        self.all_slots().find(|slot| index_of(&slot.target) == name && slot.target.removal.is_none())?.report.as_ref()
    }

    pub(crate) fn all_slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().chain(&self.configuration)
    }

    fn view<'a>(&'a self, Slot { target, report, .. }: &'a Slot) -> View<'a, &'a Wanted> {
        View { target, report: report.as_ref(), wanted: &self.wanted[index_of(target)] }
    }

    /// The fleet configuration's built-in health check. Returns `None` while it waits for the service.
    fn judge_configuration(&mut self, is_on_probation: bool) -> Option<bool> {
        let changed = self.slots.iter().filter(|slot| slot.is_changed || self.wanted[CODE].is_outdated);
        let adoptions: Vec<_> = changed.map(|slot| self.view(slot).adoption()).collect();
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
        let places = self.slots.iter().filter_map(|slot| self.disk.places.get(&slot.target.deployment.path));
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
        let slot = self.slots.iter().find(|slot| index_of(&slot.target) == name && slot.target.removal.is_none())?;
        let release = self.disk.linked(&slot.target.deployment.path)?;
        (release.attributes == slot.target.deployment.attributes).then_some(release.content)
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
        if self.has_crashed {
            return Some(false);
        }
        let is_young = self.now_ms < since_ms + CRASH_AFTER_MS;
        let works = |release: &Release| match Flaw::of(release.content) {
            _ if self.now_ms < self.illness.0 => (!self.illness.1).then_some(false),
            _ if release.attributes.mode == Some(BROKEN_MODE) => Some(false),
            Flaw::CrashesLate => Some(self.now_ms < since_ms + 4 * CRASH_AFTER_MS),
            Flaw::NeedsPartner => Some(
                [CODE, SETTINGS]
                    .iter()
                    .all(|it| releases[*it].as_ref().is_some_and(|it| Flaw::of(it.content) == Flaw::NeedsPartner)),
            ),
            Flaw::Hangs => None,
            Flaw::NeverStarts => Some(false),
            Flaw::Crashes => Some(is_young),
            Flaw::CrashesOnFirstMachine => Some(is_young || self.number > 0),
            Flaw::None | Flaw::FailsCheck | Flaw::FailsReload | Flaw::TooLarge => Some(true),
        };
        releases.iter().flatten().map(works).min().unwrap_or(Some(true))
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
            let wanted = &mut self.wanted[index_of(&slot.target)];
            if slot.target.removal.is_none() && std::mem::replace(&mut wanted.awaited, awaited) != wanted.awaited {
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
        let service = self.slots.first().map(|slot| (0, KEYS[index_of(&slot.target)]));
        let configuration = self.configuration.as_ref().map(|_| (1, KEYS[FLEET]));
        self.services.review(service.into_iter().chain(configuration).collect(), |_| true);
        self.has_changed = true;
    }

    pub(crate) fn forget_services(&mut self) {
        let serial = self.services.combined().serial;
        self.services = ServiceReports::default();
        self.services.overtake(serial);
    }

    fn undrain(&mut self, target: &Target) -> bool {
        if self.now_ms < self.faults.undrain_ms {
            return target.ready.is_some();
        }
        self.is_drained = false;
        if self.is_serving() || target.ready.is_none() {
            self.account.taken_out_ms = None;
        }
        true
    }

    /// Fails now and then, but only for a service that is ill.
    fn drain(&mut self) -> bool {
        let is_urgent = |slot: &Slot| {
            self.is_urgent[index_of(&slot.target)]
                && slot.report.as_ref().is_some_and(|it| it.activity != Activity::Idle)
        };
        let knows_policy = |slot: &Slot| {
            self.disk
                .places
                .get(&slot.target.deployment.path)
                .is_some_and(|it| it.state.turn_delay_ms == Some(ENDLESS_MS))
        };
        let slot = self.services.combined().services.first().and_then(|service| service.slot);
        if self.account.taken_out_ms.is_none() && (slot.is_none() || slot != self.account.slot) {
            let is_exempt = self.slots.iter().any(is_urgent) || !self.slots.iter().any(knows_policy);
            let pace = if is_exempt { None } else { self.paces.loosest() };
            self.account =
                Account { pace, slot, has_failed: self.offline_ms + GRANT_MS > self.now_ms, taken_out_ms: None };
        }
        if self.is_serving() && !self.is_unaware {
            self.account.taken_out_ms = Some(self.now_ms);
        }
        self.is_drained = true;
        self.now_ms >= self.illness.0 || self.rng.chance(1, 2)
    }

    /// Fails now and then, but only for a service that is ill.
    fn stop(&mut self) -> bool {
        assert!(self.is_drained || self.health() != Some(true), "stopped without a drain");
        if self.now_ms < self.illness.0 && self.rng.chance(1, 2) {
            return false;
        }
        self.service = None;
        self.account.taken_out_ms = None;
        self.paths = Default::default();
        self.disk.places.values_mut().for_each(|place| place.former = None);
        true
    }

    fn reload(&mut self, target: &Target, release: &Release) -> bool {
        let path = &target.deployment.path;
        assert_eq!(self.disk.place(path).link.as_ref(), Some(&release.dir), "reloaded a release that is not linked");
        assert!(self.is_drained || self.health() != Some(true), "reloaded without a drain");
        self.reloads += 1;
        self.interrupted_ms = self.now_ms;
        // The service prefers a name's new path to its former one.
        let mut linked: Vec<_> = self.slots.iter().map(|slot| &slot.target).collect();
        linked.retain(|target| {
            let is_in_use = |State { releases, trial, .. }: &State| {
                releases.live.is_some() || releases.pending.is_some() || trial.is_some()
            };
            let path = &target.deployment.path;
            self.disk.linked(path).is_some() && is_in_use(&self.disk.places[path].state)
        });
        linked.sort_by_key(|target| target.removal.is_none());
        for target in linked {
            self.paths[index_of(target)] = Some(target.deployment.path.clone());
        }
        self.paths[index_of(target)] = Some(path.clone());
        let loaded = self.paths.each_ref().map(|path| self.disk.linked(path.as_ref()?).cloned());
        if loaded[CODE].is_some() {
            self.disk.assert_visible(self.paths[CODE].as_ref().unwrap());
        }
        let has_failed = loaded.iter().flatten().any(|release| Flaw::of(release.content) == Flaw::FailsReload);
        self.service = (!has_failed).then_some((loaded, self.now_ms));
        self.has_crashed = self.now_ms < self.faults.restart_ms;
        !has_failed
    }

    pub(crate) fn trace(&self, event: impl FnOnce() -> String) {
        if *IS_TRACED {
            println!("{} machine {}: {}", self.now_ms, self.number, event());
        }
    }

    fn perform(&mut self, target: &Target, task: Task<String>) {
        self.trace(|| format!("{:?} {task:?}", target.deployment.path));
        let was_trying = self
            .disk
            .place(&target.deployment.path)
            .state
            .trial
            .as_ref()
            .is_some_and(|it| it.step == TrialStep::Trying);
        match &task {
            task if index_of(target) == FLEET => self.must_read |= matches!(task, Task::Swap(_)),
            Task::Swap(release) => {
                assert!(!self.hold().is_held, "changed a held machine");
                // A rejection belongs to the revision, so it lapses when another name changes.
                let name = index_of(target);
                let rejected = self.rejected[name];
                let is_alone = self.reports().filter(|it| it.activity != Activity::Idle).count() == 1;
                assert!(
                    !is_alone || release.as_ref().is_none_or(|it| rejected != Some(it.content)),
                    "linked a rejected release"
                );
                self.rejected = [None; 4];
                self.rejected[name] = if is_alone { rejected } else { None };
            }
            Task::Delete => {
                let is_read = self.paths.contains(&Some(target.deployment.path.clone()));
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
        }
        self.disk.perform(target, task);
        // Only the path that the service reads has workers.
        if self.paths[index_of(target)].as_ref() != Some(&target.deployment.path) {
            self.disk.place(&target.deployment.path).former = None;
        }
    }
}

/// One deployment's access to the machine.
#[derive(Debug, Clone)]
pub(crate) struct Handle(pub(crate) Arc<Mutex<Machine>>, pub(crate) Arc<Target>);

impl Handle {
    /// Takes up to `longest_ms`, and never completes if the peer dies here.
    async fn step(&self, longest_ms: u64) {
        let until_ms = {
            let mut machine = self.0.lock();
            machine.steps_in_tick += 1;
            assert!(machine.steps_in_tick < 3000, "the sequence is spinning");
            machine.dies_in = machine.dies_in.map(|steps| steps.saturating_sub(1));
            let pause_ms = if machine.rng.chance(1, 2) { 0 } else { machine.rng.below(longest_ms + 1) };
            (machine.dies_in != Some(0)).then_some(machine.now_ms + pause_ms)
        };
        let Some(until_ms) = until_ms else { return pending().await };
        poll_fn(|_| if self.now_ms() >= until_ms { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    async fn run_built_in(&self, step: Step) -> bool {
        if step == Step::Check {
            self.0.lock().slots.iter_mut().for_each(|slot| slot.is_changed = false);
        }
        let Report { activity, runs, .. } = self.0.lock().report(FLEET).cloned().unwrap_or_default();
        let is_on_probation = activity == Activity::Activating || runs.is_some_and(|runs| runs.rollout.is_some());
        if step != Step::Health || !(is_on_probation || activity == Activity::Reverting) {
            return true;
        }
        poll_fn(|_| self.0.lock().judge_configuration(is_on_probation).map_or(Poll::Pending, Poll::Ready)).await
    }

    async fn check_health(&self) -> bool {
        let started_ms = self.now_ms();
        let deadline_ms = started_ms + TIMEOUT_MS;
        let poll = |_: &mut std::task::Context<'_>| {
            let mut machine = self.0.lock();
            let is_wrong = has_wrong_check(&self.1) || machine.now_ms < machine.faults.check_ms;
            let result = if is_wrong { Some(false) } else { machine.health() };
            let result = result.or((machine.now_ms >= deadline_ms).then_some(false));
            if result == Some(true) {
                // The checks of converted tables run one after another, and are timed together.
                let earlier_ms = if machine.passed_ms == started_ms { machine.check_took_ms } else { 0 };
                machine.passed_ms = machine.now_ms;
                machine.check_took_ms = earlier_ms + machine.now_ms - started_ms;
            }
            result.map_or(Poll::Pending, Poll::Ready)
        };
        poll_fn(poll).await
    }
}

impl Host for Handle {
    type Unpacked = String;

    fn now_ms(&self) -> u64 {
        self.0.lock().now_ms
    }

    fn wanted(&self) -> Wanted {
        self.0.lock().wanted[index_of(&self.1)].clone()
    }

    async fn changed(&self, revision: u64, until_ms: u64) {
        let name = index_of(&self.1);
        let is_over = |machine: &Machine| machine.wanted[name].revision != revision || machine.now_ms >= until_ms;
        poll_fn(|_| if is_over(&self.0.lock()) { Poll::Ready(()) } else { Poll::Pending }).await;
        let mut machine = self.0.lock();
        machine.steps_in_tick += 1;
        assert!(machine.steps_in_tick < 3000, "the sequence is spinning");
    }

    fn next_claim(&self) -> u64 {
        let mut machine = self.0.lock();
        machine.last_claim += 1;
        machine.last_claim
    }

    fn report(&self, report: Report) {
        let machine = &mut *self.0.lock();
        let mut slots = machine.slots.iter_mut().chain(&mut machine.configuration);
        let slot = slots.find(|slot| Arc::ptr_eq(&slot.target, &self.1)).unwrap();
        if slot.report.as_ref() == Some(&report) {
            return;
        }
        let before = slot.report.replace(report.clone()).unwrap_or_default();
        machine.trace(|| format!("{:?} {report:?}", self.1.deployment.path));
        let trial = report.trial.as_ref().filter(|_| report.trial != before.trial).map(|trial| &trial.progress);
        if let Some(Progress::Failed(Failure { expired: None, is_reverted: false, .. })) = trial
            // A rejection belongs to the content and the definition together, and a former path has another definition.
            && self.1.removal.is_none()
 && report.fit != Fit::OtherAttributes
            && before.runs.as_ref().is_some_and(|runs| runs.rollout >= Some(machine.pushed_ms))
        {
            machine.rejected[index_of(&self.1)] = machine.disk.linked(&self.1.deployment.path).map(|it| it.content);
        }
        machine.order();
    }

    fn report_service(&self, mut report: ServiceReport) {
        let mut machine = self.0.lock();
        if machine.old_rule == Some(OldRule::FailureReturnsTheSlot) && report.outage == Some(Outage::Failed) {
            report.slot = None;
            report.outage = None;
        }
        if machine.services.set(vec![usize::from(index_of(&self.1) == FLEET)], report.clone()) {
            machine.trace(|| format!("{report:?}"));
            machine.review_services();
        }
    }

    async fn observe(&self) -> Link {
        self.step(0).await;
        self.0.lock().disk.place(&self.1.deployment.path).link.clone().map_or(Link::Missing, Link::To)
    }

    async fn load(&self) -> Result<State, String> {
        Ok(self.0.lock().disk.place(&self.1.deployment.path).state.clone())
    }

    async fn unpack(&self, goal: &Goal, _base: Option<&Release>) -> Result<(Release, String), String> {
        self.step(1500).await;
        let mut machine = self.0.lock();
        let dir = format!("v{}-{:x}", goal.update.version, machine.rng.any());
        let release = Release {
            dir: dir.clone(),
            is_directory: true,
            file: goal.update.file.clone(),
            version: goal.update.version,
            content: goal.content,
            publisher: None,
            attributes: self.1.deployment.attributes,
        };
        machine.disk.unpack(&self.1.deployment.path, release.clone());
        Ok((release, dir))
    }

    async fn revive(&self, _goal: &Goal, release: &Release) -> Option<String> {
        self.step(200).await;
        let mut machine = self.0.lock();
        let is_intact = machine.disk.is_revivable(&self.1, &release.dir) && machine.rng.chance(4, 5);
        is_intact.then(|| release.dir.clone())
    }

    async fn repair(&self, _sharer: Sharer) -> Repair {
        Repair { has_new_data: false, result: Ok(()) }
    }

    async fn is_stale(&self, _unpacked: &String) -> bool {
        self.0.lock().rng.chance(1, 10)
    }

    async fn drift(&self, _live: &Release, _goal: Option<&Goal>) -> Result<Option<Drift>, String> {
        self.step(200).await;
        Ok(None)
    }

    async fn perform(&self, task: Task<String>) -> Result<(), String> {
        self.step(if matches!(task, Task::Save(_) | Task::Prune(_)) { 200 } else { 0 }).await;
        self.0.lock().perform(&self.1, task);
        Ok(())
    }

    async fn run(&self, step: Step, release: &Release, cancel: impl Future<Output = ()> + Send) -> Result<(), Fault> {
        let mut command = pin!(async {
            self.step(if step == Step::Check { 600 } else { 0 }).await;
            let has_passed = match step {
                step if index_of(&self.1) == FLEET => self.run_built_in(step).await,
                Step::Check => Flaw::of(release.content) != Flaw::FailsCheck,
                Step::Drain => self.0.lock().drain(),
                Step::Undrain => self.0.lock().undrain(&self.1),
                Step::Ready => self.0.lock().is_serving(),
                Step::Reload => self.0.lock().reload(&self.1, release),
                Step::Stop => self.0.lock().stop(),
                Step::Health => self.check_health().await,
            };
            self.step(if step == Step::Reload { 600 } else { 0 }).await;
            has_passed
        });
        let mut cancel = pin!(cancel);
        let poll = |context: &mut std::task::Context<'_>| match command.as_mut().poll(context) {
            Poll::Pending => cancel.as_mut().poll(context).map(|()| false),
            ready @ Poll::Ready(_) => ready,
        };
        let is_refused = self.0.lock().old_rule == Some(OldRule::FailedCheckNeedsNoSlot);
        let fault = || Fault { headline: "failed".to_owned(), message: format!("{step:?} failed"), is_refused };
        let has_passed = poll_fn(poll).await;
        self.0.lock().trace(|| format!("{step:?} of {} passed: {has_passed}", release.dir));
        self.0.lock().account.has_failed |= !has_passed;
        has_passed.then_some(()).ok_or_else(fault)
    }
}
