//! A simulated disk and service, which are the host of a real sequence.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use grapevine_control::rollout::turns::PATIENCE_MS;
use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::State;
use grapevine_control::wire::trial::{Failure, Progress};
use grapevine_control::wire::turn::Need;
use grapevine_deploy::deploy::sequence::host::{Fault, Goal, Host, Link, Report, Service, Task, Wanted};
use grapevine_deploy::deploy::target::Target;
use grapevine_deploy::deploy::{Deployment, Program};
use grapevine_deploy::hook::Step;
use grapevine_tree::unpack::inventory::Drift;
use parking_lot::Mutex;
use shared::ids::{ContentHash, Version};
use shared::rng::Rng;
use shared::wire::deployment::{Attributes, Release};

pub(crate) static IS_TRACED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("GRAPEVINE_TRACE").is_some());

const TIMEOUT_MS: u64 = 20_000;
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

/// The entry at the one shared path, in a release or in the shared directory.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Entry {
    Absent,
    Link,
    Published,
    /// Published by this release, whose rejection removes it.
    Seed(String),
    Written(u64),
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Machine {
    pub(crate) number: u8,
    pub(crate) now_ms: u64,
    pub(crate) wanted: Wanted,
    pub(crate) report: Report,
    /// Whether the running peer has read its state, and made a report.
    pub(crate) has_reported: bool,
    /// Whether the deployment lists the path in `shared`.
    pub(crate) shares: bool,
    /// Counts the changes of the deployment's commands.
    pub(crate) definition: u32,
    pub(crate) has_new_settings: bool,
    /// The settings that the sequence runs with.
    pub(crate) adopted: Option<Arc<Target>>,
    /// Until when a name in `after` is not live.
    pub(crate) awaits_until_ms: u64,
    /// The number of steps after which the peer dies.
    pub(crate) dies_in: Option<u64>,
    /// Until when the service fails whatever it runs, and whether its health check hangs meanwhile.
    pub(crate) illness: (u64, bool),
    passed_ms: u64,
    /// How long that health check took. The next one is overdue only after twice this time.
    check_took_ms: u64,
    /// A candidate that has failed here, and has not been pushed since.
    pub(crate) rejected: Option<ContentHash>,
    pub(crate) pushed_ms: u64,
    pub(crate) steps_in_tick: u32,
    pub(crate) reloads: u32,
    /// Whether the load balancer sends it no requests.
    pub(crate) is_drained: bool,
    /// Since when a change that had to wait for its turn has kept a healthy service from its users.
    pub(crate) disturbed_ms: Option<u64>,
    /// Whether a health check or a trial has failed since the last change that ended well.
    has_failed: bool,
    last_claim: u64,
    asked_ms: u64,
    rng: Rng,
    state: State,
    releases: BTreeMap<String, (ContentHash, Entry)>,
    link: Option<String>,
    /// The release whose workers may still be finishing.
    former: Option<String>,
    shared: Entry,
    /// The service's latest write to the shared path.
    written: Option<u64>,
    /// The content that the service has loaded, and the time of that reload.
    service: Option<(ContentHash, u64)>,
}

impl Machine {
    pub(crate) fn new(number: u8, mut rng: Rng) -> Self {
        Self {
            number,
            now_ms: 0,
            wanted: Wanted::default(),
            report: Report::default(),
            has_reported: false,
            shares: rng.chance(3, 4),
            definition: 0,
            has_new_settings: false,
            adopted: None,
            awaits_until_ms: 0,
            dies_in: None,
            illness: (0, false),
            passed_ms: 0,
            check_took_ms: 0,
            rejected: None,
            pushed_ms: 0,
            steps_in_tick: 0,
            reloads: 0,
            is_drained: false,
            disturbed_ms: None,
            has_failed: false,
            last_claim: 0,
            asked_ms: 0,
            rng,
            state: State::default(),
            releases: BTreeMap::new(),
            link: None,
            former: None,
            shared: Entry::Absent,
            written: None,
            service: None,
        }
    }

    pub(crate) fn target(&self) -> Arc<Target> {
        let program = || Some(Program { path: "/command".into(), args: vec![self.definition.to_string()] });
        let deployment = Deployment {
            name: "ci/site".parse().unwrap(),
            path: "/live".into(),
            check: program(),
            reload: program(),
            timeout: Duration::from_millis(TIMEOUT_MS),
            attributes: Attributes::default(),
        };
        let shared = self.shares.then(|| ".env".parse().unwrap()).into_iter().collect();
        Arc::new(Target { shared, health: program(), drain: program(), undrain: program(), ..deployment.into() })
    }

    /// Returns the content that is both linked and loaded by the service.
    pub(crate) fn runs(&self) -> Option<ContentHash> {
        let linked = self.releases.get(self.link.as_ref()?)?.0;
        self.service.map(|(content, _)| content).filter(|content| *content == linked)
    }

    /// Returns the version that the symlink leads to, unless that is a candidate.
    pub(crate) fn version(&self) -> Option<Version> {
        self.state.releases.live.as_ref().filter(|live| Some(&live.dir) == self.link.as_ref()).map(|live| live.version)
    }

    /// Returns whether the service works, or `None` if it hangs.
    pub(crate) fn health(&self) -> Option<bool> {
        let Some((content, since_ms)) = self.service else { return Some(false) };
        let is_young = self.now_ms < since_ms + CRASH_AFTER_MS;
        match Flaw::of(content) {
            _ if self.now_ms < self.illness.0 => (!self.illness.1).then_some(false),
            Flaw::Hangs => None,
            Flaw::NeverStarts => Some(false),
            Flaw::Crashes => Some(is_young),
            Flaw::CrashesOnFirstMachine => Some(is_young || self.number > 0),
            Flaw::None | Flaw::FailsCheck | Flaw::FailsReload | Flaw::TooLarge => Some(true),
        }
    }

    /// Returns the age of the latest pass, without the time that the next check may take beyond the usual.
    pub(crate) fn pass_age_ms(&self) -> u64 {
        (self.now_ms - self.passed_ms).saturating_sub((2 * self.check_took_ms).saturating_sub(OVERDUE_MS))
    }

    /// Lets the service write to the shared path, in place or by replacing the link.
    pub(crate) fn write(&mut self, value: u64, is_in_place: bool) {
        let Some((_, entry)) = self.link.as_ref().and_then(|link| self.releases.get_mut(link)) else { return };
        if self.shares && (*entry == Entry::Link || matches!(entry, Entry::Written(_))) {
            *if is_in_place && *entry == Entry::Link { &mut self.shared } else { entry } = Entry::Written(value);
            self.written = Some(value);
        }
    }

    /// Fails now and then, but only for a service that is ill.
    fn drain(&mut self) -> bool {
        let is_cut_off = self.report.claim.need == Need::Taken && self.now_ms >= self.asked_ms + PATIENCE_MS;
        let is_cut_off = is_cut_off && self.now_ms >= self.wanted.orders.heard_ms + PATIENCE_MS;
        let is_healthy = !(self.is_drained || self.has_failed) && self.report.health <= Health::Unknown;
        let has_release = self.state.releases.live.is_some() || self.state.trial.is_some();
        if self.state.turn_delay_ms.is_some() && has_release && is_healthy && !is_cut_off {
            self.disturbed_ms = Some(self.now_ms);
        }
        self.is_drained = true;
        self.now_ms >= self.illness.0 || self.rng.chance(1, 2)
    }

    fn reload(&mut self, release: &Release) -> bool {
        assert_eq!(self.link.as_ref(), Some(&release.dir), "reloaded a release that is not linked");
        assert!(self.is_drained || self.service.is_none() || self.former.is_none(), "reloaded without a drain");
        self.reloads += 1;
        let (content, entry) = &self.releases[&release.dir];
        let found = if *entry == Entry::Link { &self.shared } else { entry };
        assert!(self.written.is_none_or(|value| *found == Entry::Written(value)), "the service's data is hidden");
        assert!(!matches!(found, Entry::Seed(dir) if *dir != release.dir), "the service reads a rejected file");
        self.service = Some((*content, self.now_ms)).filter(|_| Flaw::of(*content) != Flaw::FailsReload);
        self.service.is_some()
    }

    /// With `is_live`, what the release has at the path is the service's.
    fn share(&mut self, dir: &str, is_live: bool, may_seed: bool) {
        let Some((_, entry)) = self.releases.get_mut(dir).filter(|_| self.shares) else { return };
        match entry {
            Entry::Written(_) if is_live => self.shared = entry.clone(),
            Entry::Published if self.shared == Entry::Absent && is_live => self.shared = Entry::Published,
            Entry::Published if self.shared == Entry::Absent && may_seed => self.shared = Entry::Seed(dir.to_owned()),
            Entry::Published if self.shared == Entry::Absent => return,
            _ => {}
        }
        *entry = Entry::Link;
    }

    fn unseed(&mut self, dir: &str) {
        if self.shared == Entry::Seed(dir.to_owned()) {
            self.shared = Entry::Absent;
        }
    }

    fn prune(&mut self, prepared: Option<&Release>) {
        let State { releases, trial, replaced, .. } = &self.state;
        let kept = [&releases.live, &releases.previous, &releases.pending, replaced].into_iter().flatten();
        let kept = kept.chain(trial.iter().map(|trial| &trial.release)).chain(prepared).map(|release| &release.dir);
        let kept: Vec<_> = kept.chain(&self.link).cloned().collect();
        for dir in self.releases.keys().filter(|dir| !kept.contains(dir)).cloned().collect::<Vec<_>>() {
            assert_ne!(self.former.as_ref(), Some(&dir), "deleted a release under its workers");
            self.unseed(&dir);
            self.releases.remove(&dir);
        }
    }

    pub(crate) fn trace(&self, event: impl FnOnce() -> String) {
        if *IS_TRACED {
            println!("{} machine {}: {}", self.now_ms, self.number, event());
        }
    }

    fn perform(&mut self, task: Task<String>) {
        self.trace(|| format!("{task:?}"));
        match task {
            Task::Save(state) => self.state = *state,
            Task::Secure(release) => self.share(&release.dir, true, false),
            Task::Share(release) => self.share(&release.dir, false, false),
            Task::Seal(dir) => {
                self.former = None;
                self.share(&dir, false, true);
            }
            Task::Unseed(release) => self.unseed(&release.dir),
            Task::KeepSeeds if matches!(self.shared, Entry::Seed(_)) => self.shared = Entry::Published,
            Task::KeepSeeds | Task::AwaitOrphan | Task::Protect(_) | Task::LockService | Task::UnlockService => {}
            Task::MakeRoom(_) => unreachable!("simulated disks never fill"),
            Task::Swap(release) => {
                assert!(!self.state.hold.is_held, "changed a held machine");
                assert!(
                    release.as_ref().is_none_or(|it| self.rejected != Some(it.content)),
                    "linked a rejected release"
                );
                let dir = release.map(|release| release.dir);
                if dir != self.link {
                    self.former = std::mem::replace(&mut self.link, dir);
                }
            }
            Task::Prune(prepared) => self.prune(prepared.as_ref()),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Handle(pub(crate) Arc<Mutex<Machine>>);

impl Handle {
    /// Takes up to `longest_ms`, and never completes if the peer dies here.
    async fn step(&self, longest_ms: u64) {
        let until_ms = {
            let mut machine = self.0.lock();
            machine.steps_in_tick += 1;
            assert!(machine.steps_in_tick < 1000, "the sequence is spinning");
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
            let result = machine.health().or((machine.now_ms >= deadline_ms).then_some(false));
            if result == Some(true) {
                machine.passed_ms = machine.now_ms;
                machine.check_took_ms = machine.now_ms - started_ms;
            }
            machine.has_failed = result.map_or(machine.has_failed, |has_passed| !has_passed);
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
        self.0.lock().wanted.clone()
    }

    fn adopt(&mut self, target: Arc<Target>) {
        let mut machine = self.0.lock();
        assert_eq!(machine.report.activity, Activity::Idle, "adopted other settings during a change");
        machine.adopted = Some(target);
    }

    async fn changed(&self, revision: u64, until_ms: u64) {
        let is_over = |machine: &Machine| machine.wanted.revision != revision || machine.now_ms >= until_ms;
        poll_fn(|_| if is_over(&self.0.lock()) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    fn next_claim(&self) -> u64 {
        let mut machine = self.0.lock();
        machine.asked_ms = machine.now_ms;
        machine.last_claim += 1;
        machine.last_claim
    }

    fn service(&self) -> Service {
        Service { deployments: 1, restarted_ms: None }
    }

    fn report(&self, report: Report) {
        let mut machine = self.0.lock();
        let trial = report.trial.as_ref().filter(|_| report.trial != machine.report.trial);
        if let Some(Progress::Failed(Failure { expired: None, is_reverted: false, .. })) = trial.map(|it| &it.progress)
            && machine.report.runs.as_ref().is_some_and(|runs| runs.rollout >= Some(machine.pushed_ms))
        {
            machine.rejected = machine.state.releases.previous.as_ref().map(|failed| failed.content);
        }
        machine.has_failed |=
            trial.is_some_and(|it| matches!(it.progress, Progress::Failed(Failure { is_reverted: false, .. })));
        // A machine without a release to return to needs no turn for its further attempts.
        if report.health > Health::Unknown || report.runs.is_none() || (machine.has_failed && report.live.is_none()) {
            machine.disturbed_ms = None;
        }
        if report != machine.report {
            machine.trace(|| format!("{report:?}"));
        }
        machine.report = report;
        machine.has_reported = true;
    }

    async fn observe(&self) -> Link {
        self.step(0).await;
        self.0.lock().link.clone().map_or(Link::Missing, Link::To)
    }

    async fn load(&self) -> Result<State, String> {
        Ok(self.0.lock().state.clone())
    }

    async fn unpack(&self, goal: &Goal, _base: Option<&Release>) -> Result<(Release, String), String> {
        self.step(1500).await;
        let mut machine = self.0.lock();
        machine.prune(None);
        let dir = format!("v{}-{:x}", goal.update.version, machine.rng.any());
        let entry = if goal.content.0[1].is_multiple_of(3) { Entry::Published } else { Entry::Absent };
        machine.releases.insert(dir.clone(), (goal.content, entry));
        let release = Release {
            dir: dir.clone(),
            is_directory: true,
            file: goal.update.file.clone(),
            version: goal.update.version,
            content: goal.content,
            publisher: None,
            attributes: Attributes::default(),
        };
        Ok((release, dir))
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
        self.0.lock().perform(task);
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
                Step::Reload => self.0.lock().reload(release),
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
