//! A simulated machine with its service, which is the host of a real sequence.

use std::future::{pending, poll_fn};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use grapevine_control::rollout::turns::PATIENCE_MS;
use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::{State, TrialStep};
use grapevine_control::wire::trial::{Failure, Progress};
use grapevine_control::wire::turn::{HoldMark, Need};
use grapevine_deploy::deploy::ordering::View;
use grapevine_deploy::deploy::sequence::host::{Fault, Goal, Host, Link, Repair, Report, Task, Wanted};
use grapevine_deploy::deploy::target::{Removal, Target};
use grapevine_deploy::hook::Step;
use grapevine_tree::unpack::inventory::Drift;
use grapevine_tree::unpack::links::Sharer;
use parking_lot::Mutex;
use shared::ids::{ContentHash, Version};
use shared::rng::Rng;
use shared::wire::deployment::Release;

use super::definition::{BROKEN_MODE, CODE, TIMEOUT_MS, has_wrong_check, index_of};
use super::disk::Disk;

pub(crate) static IS_TRACED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("GRAPEVINE_TRACE").is_some());

pub(crate) const OVERDUE_MS: u64 = 5000;
/// How long a release that crashes works after its reload. Shorter than a soak.
const CRASH_AFTER_MS: u64 = 1500;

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
}

impl Flaw {
    pub(crate) const ALL: [Self; 8] = [
        Self::None,
        Self::FailsCheck,
        Self::FailsReload,
        Self::NeverStarts,
        Self::Crashes,
        Self::Hangs,
        Self::CrashesOnFirstMachine,
        Self::TooLarge,
    ];

    pub(crate) fn of(content: ContentHash) -> Self {
        Self::ALL[usize::from(content.0[0])]
    }
}

/// A deployment that has not ended.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) target: Arc<Target>,
    pub(crate) report: Option<Report>,
}

#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) number: u8,
    pub(crate) now_ms: u64,
    /// For each name.
    pub(crate) wanted: [Wanted; 3],
    pub(crate) slots: Vec<Slot>,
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
    pub(crate) rejected: [Option<ContentHash>; 3],
    pub(crate) pushed_ms: u64,
    /// The names whose latest push, rollback or abort had `--now`, or had it a moment ago.
    pub(crate) is_urgent: [bool; 3],
    pub(crate) steps_in_tick: u32,
    pub(crate) reloads: u32,
    /// Whether the load balancer sends it no requests.
    pub(crate) is_drained: bool,
    /// Since when a change that had to wait for its turn has kept a healthy service from its users.
    pub(crate) disturbed_ms: Option<u64>,
    /// The latest reload, start of the peer or end of a hold.
    pub(crate) interrupted_ms: u64,
    /// When a proven health check failed, unless a later round of checks has passed.
    failed_ms: Option<u64>,
    last_claim: u64,
    asked_ms: u64,
    rng: Rng,
    pub(crate) disk: Disk,
    /// Where the service looks for each name.
    paths: [Option<PathBuf>; 3],
    /// The releases that the service has loaded, and the time of that reload.
    service: Option<([Option<Release>; 3], u64)>,
}

impl Machine {
    pub(crate) fn new(number: u8, rng: Rng) -> Self {
        Self {
            number,
            now_ms: 0,
            wanted: Default::default(),
            slots: Vec::new(),
            ended: Vec::new(),
            has_changed: false,
            dies_in: None,
            illness: (0, false),
            passed_ms: 0,
            check_took_ms: 0,
            rejected: [None; 3],
            pushed_ms: 0,
            is_urgent: [false; 3],
            steps_in_tick: 0,
            reloads: 0,
            is_drained: false,
            disturbed_ms: None,
            interrupted_ms: 0,
            failed_ms: None,
            last_claim: 0,
            asked_ms: 0,
            rng,
            disk: Disk::default(),
            paths: Default::default(),
            service: None,
        }
    }

    /// Returns the report of the deployment that a name has in the machine's definition.
    pub(crate) fn report(&self, name: usize) -> Option<&Report> {
        self.slots.iter().find(|slot| index_of(&slot.target) == name && slot.target.removal.is_none())?.report.as_ref()
    }

    /// Returns the latest hold that any deployment has saved.
    fn hold(&self) -> HoldMark {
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
        let is_young = self.now_ms < since_ms + CRASH_AFTER_MS;
        let works = |release: &Release| match Flaw::of(release.content) {
            _ if self.now_ms < self.illness.0 => (!self.illness.1).then_some(false),
            _ if release.attributes.mode == Some(BROKEN_MODE) => Some(false),
            Flaw::Hangs => None,
            Flaw::NeverStarts => Some(false),
            Flaw::Crashes => Some(is_young),
            Flaw::CrashesOnFirstMachine => Some(is_young || self.number > 0),
            Flaw::None | Flaw::FailsCheck | Flaw::FailsReload | Flaw::TooLarge => Some(true),
        };
        releases.iter().flatten().map(works).min().unwrap_or(Some(false))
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
        let mut views = Vec::new();
        for Slot { target, report } in &self.slots {
            views.push(View { target, report: report.as_ref(), wanted: &self.wanted[index_of(target)] });
        }
        let code = views.iter().position(|view| index_of(view.target) == CODE && view.target.removal.is_none());
        let awaited = code.and_then(|code| View::awaited(&views).swap_remove(code));
        let wanted = &mut self.wanted[CODE];
        if std::mem::replace(&mut wanted.awaited, awaited) != wanted.awaited {
            wanted.revision += 1;
        }
    }

    /// Fails now and then, but only for a service that is ill.
    fn drain(&mut self) -> bool {
        let is_changing = |report: &Report| report.activity != Activity::Idle || report.claim.need == Need::Taken;
        let is_exempt = |slot: &Slot| {
            let name = index_of(&slot.target);
            let wanted = &self.wanted[name];
            let is_cut_off = self.now_ms >= self.asked_ms.max(wanted.orders.heard_ms) + PATIENCE_MS;
            let runs = slot.report.as_ref().and_then(|report| report.runs.as_ref());
            let is_behind = runs.is_some_and(|runs| runs.rollout.is_some())
                || self.version(name) != wanted.latest.as_ref().map(|latest| latest.version);
            slot.report.as_ref().is_some_and(is_changing) && (is_cut_off || (self.is_urgent[name] && is_behind))
        };
        let knows_policy = |slot: &Slot| {
            let state = self.disk.places.get(&slot.target.deployment.path).map(|place| &place.state);
            slot.target.service.is_some() || state.is_some_and(|state| state.turn_delay_ms.is_some())
        };
        let is_healthy = !self.is_drained && self.failed_ms.is_none() && self.service.is_some();
        let has_started = self.reports().any(|report| report.has_started);
        let is_removed = self.slots.iter().any(|slot| slot.target.removal == Some(Removal::Stopped));
        if is_healthy
            && has_started
            && !is_removed
            && self.slots.iter().any(knows_policy)
            && !self.slots.iter().any(is_exempt)
        {
            self.disturbed_ms = Some(self.now_ms);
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
        !has_failed
    }

    pub(crate) fn trace(&self, event: impl FnOnce() -> String) {
        if *IS_TRACED {
            println!("{} machine {}: {}", self.now_ms, self.number, event());
        }
    }

    fn perform(&mut self, target: &Target, task: Task<String>) {
        self.trace(|| format!("{:?} {task:?}", target.deployment.path));
        let before = &self.disk.place(&target.deployment.path).state.clone();
        match &task {
            Task::Swap(release) => {
                assert!(!self.hold().is_held, "changed a held machine");
                let rejected = self.rejected[index_of(target)];
                assert!(release.as_ref().is_none_or(|it| rejected != Some(it.content)), "linked a rejected release");
            }
            Task::Delete => {
                let is_read = self.paths.contains(&Some(target.deployment.path.clone()));
                assert!(!is_read || self.service.is_none(), "deleted the releases of a running service");
            }
            Task::Save(state) if state.hold > self.hold() => self.interrupted_ms = self.now_ms,
            Task::Save(state) if before.trial.as_ref().is_some_and(|it| it.step == TrialStep::Trying) => {
                let soaked = state.trial.as_ref().filter(|it| it.step != TrialStep::Trying).and_then(|it| it.soak);
                let end_ms = soaked.map_or(0, |soak| self.interrupted_ms + soak.duration_ms);
                assert!(self.now_ms >= end_ms, "the soak was cut short");
            }
            _ => {}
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

    async fn check_health(&self) -> bool {
        let started_ms = self.now_ms();
        let deadline_ms = started_ms + TIMEOUT_MS;
        let poll = |_: &mut std::task::Context<'_>| {
            let mut machine = self.0.lock();
            let is_wrong = has_wrong_check(&self.1);
            let result = if is_wrong { Some(false) } else { machine.health() };
            let result = result.or((machine.now_ms >= deadline_ms).then_some(false));
            if result == Some(true) {
                // The checks of converted tables run one after another, and are timed together.
                let earlier_ms = if machine.passed_ms == started_ms { machine.check_took_ms } else { 0 };
                machine.passed_ms = machine.now_ms;
                machine.check_took_ms = earlier_ms + machine.now_ms - started_ms;
            }
            // A peer cannot tell that its first check is wrong.
            let is_proven = machine.health() != Some(true) || !machine.reports().any(|report| report.is_check_unproven);
            match result {
                Some(true) if machine.failed_ms < Some(started_ms) => machine.failed_ms = None,
                Some(false) if is_proven => machine.failed_ms = Some(machine.now_ms),
                Some(_) | None => {}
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
        machine.asked_ms = machine.now_ms;
        machine.last_claim += 1;
        machine.last_claim
    }

    fn report(&self, report: Report) {
        let machine = &mut *self.0.lock();
        let position = machine.slots.iter().position(|slot| slot.target == self.1).unwrap();
        if machine.slots[position].report.as_ref() == Some(&report) {
            return;
        }
        machine.trace(|| format!("{:?} {report:?}", self.1.deployment.path));
        let before = machine.slots[position].report.replace(report.clone()).unwrap_or_default();
        let trial = report.trial.as_ref().filter(|_| report.trial != before.trial).map(|trial| &trial.progress);
        if let Some(Progress::Failed(Failure { expired: None, is_reverted: false, .. })) = trial
            // A rejection belongs to the content and the definition together, and a former path has another definition.
            && self.1.removal.is_none()
            && before.runs.as_ref().is_some_and(|runs| runs.rollout >= Some(machine.pushed_ms))
        {
            machine.rejected[index_of(&self.1)] = machine.disk.linked(&self.1.deployment.path).map(|it| it.content);
        }
        // The turn is over, and the machine stays out of its load balancer because it is unhealthy.
        if report.health > Health::Unknown || !machine.reports().any(|report| report.has_started) {
            machine.disturbed_ms = None;
        }
        machine.order();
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
                Step::Check => Flaw::of(release.content) != Flaw::FailsCheck,
                Step::Drain => self.0.lock().drain(),
                Step::Undrain => {
                    let mut machine = self.0.lock();
                    machine.is_drained = false;
                    machine.disturbed_ms = None;
                    true
                }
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
        let fault = || Fault { headline: "failed".to_owned(), message: format!("{step:?} failed") };
        let has_passed = poll_fn(poll).await;
        self.0.lock().trace(|| format!("{step:?} of {} passed: {has_passed}", release.dir));
        has_passed.then_some(()).ok_or_else(fault)
    }
}
