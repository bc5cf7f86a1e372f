//! Lets a real sequence run on a simulated machine. Each step takes time, and the peer may die in it.

use std::collections::BTreeSet;
use std::future::{pending, poll_fn};
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::deploy_state::{GroupRecord, State};
use grapevine_control::wire::slot::{Outage, ServiceReport};
use grapevine_control::wire::trial::{Failure, Progress};
use grapevine_deploy::deploy::deployment::Deployment;
use grapevine_deploy::deploy::sequence::host::{Fault, Fit, Goal, GroupHost, Host, Link, Repair, Report, Task, Wanted};
use grapevine_deploy::deploy::service::HealthCheck;
use grapevine_deploy::hook::Step;
use grapevine_tree::unpack::inventory::Drift;
use grapevine_tree::unpack::links::Sharer;
use parking_lot::Mutex;
use shared::wire::deployment::Release;

use super::definition::{FLEET, TIMEOUT_MS, has_wrong_check, index_of};
use super::machine::{Machine, OldRule};
use super::script::{Event, Flaw};
use super::timing::TICK_MS;
use shared::gossip::runtime::millis;

const HURRIED_WAIT_MS: u64 = 2000;
const STOP_TIMEOUT_MS: u64 = 90_000;

pub(crate) type Process = Pin<Box<dyn Future<Output = Vec<Deployment>>>>;

/// Runs a sequence until it waits. Returns its result if it has ended.
pub(crate) fn poll(process: &mut Option<Process>) -> Option<Vec<Deployment>> {
    let Poll::Ready(ended) = process.as_mut()?.as_mut().poll(&mut Context::from_waker(Waker::noop())) else {
        return None;
    };
    *process = None;
    Some(ended)
}

/// One deployment's access to the machine.
#[derive(Debug, Clone)]
pub(crate) struct Handle(pub(crate) Arc<Mutex<Machine>>, pub(crate) Deployment);

/// The access of a whole sequence, which has these deployments.
#[derive(Debug)]
pub(crate) struct GroupHandle(pub(crate) Arc<Mutex<Machine>>, pub(crate) Vec<Deployment>);

impl Handle {
    /// Never completes if the peer dies here.
    async fn step(&self, usual_ms: u64, longest_ms: u64) {
        let until_ms = {
            let mut machine = self.0.lock();
            machine.steps_in_tick += 1;
            assert!(machine.steps_in_tick < 3000, "the sequence is spinning");
            machine.dies_in = machine.dies_in.map(|steps| steps.saturating_sub(1));
            let pause_ms = machine.timing.pause_ms(usual_ms, longest_ms);
            (machine.dies_in != Some(0)).then_some(machine.now_ms + pause_ms)
        };
        let Some(until_ms) = until_ms else { return pending().await };
        self.sleep(until_ms).await;
    }

    async fn sleep(&self, until_ms: u64) {
        poll_fn(|_| if self.now_ms() >= until_ms { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    fn note(&self, event: Event) {
        if index_of(&self.1) != FLEET {
            self.0.lock().events.push(event);
        }
    }

    /// The command waits for the former process to stop. If it times out, the restart still continues.
    async fn reload(&self, release: &Release) -> bool {
        let is_loaded = self.0.lock().reload(&self.1, release);
        let deadline_ms = self.now_ms() + TIMEOUT_MS + self.stop_ms();
        let start_ms = self.0.lock().start_ms();
        self.sleep(start_ms.min(deadline_ms)).await;
        is_loaded && start_ms <= deadline_ms
    }

    fn stop_ms(&self) -> u64 {
        if self.1.service.systemd.units.is_empty() { 0 } else { STOP_TIMEOUT_MS }
    }

    fn fault(&self, step: Step) -> Fault {
        let machine = self.0.lock();
        let is_health = step == Step::Health && index_of(&self.1) != FLEET;
        let is_url = matches!(self.1.service.health, Some(HealthCheck::Url(..)));
        Fault {
            headline: "failed".to_owned(),
            message: format!("{step:?} failed"),
            is_refused: (is_health && is_url && machine.is_gone())
                || machine.old_rule == Some(OldRule::FailedCheckNeedsNoSlot),
            has_crashed: is_health && !self.1.service.systemd.units.is_empty() && machine.has_unit_crashed(),
            has_timed_out: false,
        }
    }

    async fn run_built_in(&self, step: Step) -> bool {
        if step == Step::Check {
            for slot in &mut self.0.lock().slots {
                slot.is_changed = false;
                slot.inherited = slot.report.as_ref().and_then(Report::stranded);
            }
        }
        let Report { activity, runs, .. } = self.0.lock().report(FLEET).cloned().unwrap_or_default();
        let is_on_probation = activity == Activity::Activating || runs.is_some_and(|runs| runs.rollout.is_some());
        if step != Step::Health || !(is_on_probation || activity == Activity::Reverting) {
            return true;
        }
        poll_fn(|_| self.0.lock().judge_configuration(is_on_probation).map_or(Poll::Pending, Poll::Ready)).await
    }

    fn report(&self, report: &Report) {
        let machine = &mut *self.0.lock();
        let mut slots = machine.slots.iter_mut().chain(&mut machine.configuration);
        let slot = slots.find(|slot| slot.deployment.artifact.path == self.1.artifact.path).unwrap();
        if slot.report.as_ref() == Some(report) {
            return;
        }
        let before = slot.report.replace(report.clone()).unwrap_or_default();
        machine.trace(|| format!("{:?} {report:?}", self.1.artifact.path));
        let trial = report.trial.as_ref().map(|trial| &trial.progress);
        if let Some(Progress::Failed(Failure { expired: None, is_reverted: false, .. })) = trial
            && report.trial != before.trial
            // A rejection belongs to the content and the definition together, and a former path has another definition.
            && self.1.removal().is_none()
            && report.fit != Fit::OtherAttributes
            && before.runs.as_ref().is_some_and(|runs| runs.rollout >= Some(machine.pushed_ms))
            // After a crash, the first report of the failure can follow the swap back to the live release.
            && let Link::To(candidate) = &before.link
        {
            machine.rejected[index_of(&self.1)] =
                machine.disk.release(&self.1.artifact.path, candidate).map(|it| it.content);
        }
        machine.order();
    }

    fn report_service(&self, mut report: ServiceReport) {
        let mut machine = self.0.lock();
        if machine.old_rule == Some(OldRule::FailureReturnsTheSlot) && report.outage == Some(Outage::Failed) {
            report.slot = None;
            report.outage = None;
        }

        let is_configuration = index_of(&self.1) == FLEET;
        let before = machine.services.combined().services.first().cloned().unwrap_or_default();
        if machine.services.set(vec![usize::from(is_configuration)], report.clone()) {
            let events = [
                (Event::Asks, report.request.is_some() && report.request != before.request),
                (Event::GivesUp, report.outage == Some(Outage::Failed) && report.outage != before.outage),
                (Event::ReturnsSlot, report.slot.is_none() && before.slot.is_some()),
            ];
            machine.events.extend(events.into_iter().filter(|(_, is_new)| *is_new && !is_configuration).map(|it| it.0));
            machine.trace(|| format!("{report:?}"));
            machine.review_services();
        }
    }

    async fn check_health(&self) -> bool {
        let started_ms = self.now_ms();
        let deadline_ms = started_ms + TIMEOUT_MS;
        let poll = |_: &mut Context<'_>| {
            let mut machine = self.0.lock();
            let is_wrong = has_wrong_check(&self.1) || machine.now_ms < machine.faults.check_ms[index_of(&self.1)];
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

impl GroupHandle {
    fn handles(&self) -> impl Iterator<Item = Handle> {
        self.1.iter().map(|deployment| Handle(Arc::clone(&self.0), deployment.clone()))
    }

    fn first(&self) -> Handle {
        self.handles().next().unwrap()
    }
}

#[expect(clippy::unused_async_trait_impl, reason = "a future that is never polled must have no effect")]
impl GroupHost for GroupHandle {
    fn next_claim(&self) -> u64 {
        let mut machine = self.0.lock();
        machine.last_claim += 1;
        machine.last_claim
    }

    fn report(&self, group: Option<ServiceReport>, deployments: Vec<Report>) {
        if let Some(group) = group {
            self.first().report_service(group);
        }
        self.handles().zip(&deployments).for_each(|(handle, report)| handle.report(report));
    }

    async fn load(&self, paths: &BTreeSet<PathBuf>) -> Option<Vec<GroupRecord>> {
        self.0.lock().disk.groups.find(paths)
    }

    async fn save(&self, paths: &BTreeSet<PathBuf>, record: Option<GroupRecord>) -> Result<(), String> {
        self.first().step(0, 200).await;
        let mut machine = self.0.lock();
        machine.trace(|| format!("saves {record:?}"));
        machine.disk.groups.replace(paths, record);
        Ok(())
    }
}

#[expect(clippy::unused_async_trait_impl, reason = "a future that is never polled must have no effect")]
impl Host for Handle {
    type Group = GroupHandle;
    type Unpacked = String;

    fn now_ms(&self) -> u64 {
        self.0.lock().now_ms
    }

    fn wanted(&self) -> Wanted {
        Wanted {
            stop_ms: self.stop_ms(),
            ..{
                let machine = &mut *self.0.lock();
                let name = index_of(&self.1);
                let wanted = machine.wanted[name].clone();
                if name != FLEET
                    && let Some(arrived_ms) = machine.marks.get(&wanted.orders.hold)
                {
                    machine.interrupted_ms = machine.interrupted_ms.max(*arrived_ms);
                }
                wanted
            }
        }
    }

    async fn changed(&self, revision: u64, until_ms: u64) {
        let name = index_of(&self.1);
        let is_over = |machine: &Machine| machine.wanted[name].revision != revision || machine.now_ms >= until_ms;
        poll_fn(|_| if is_over(&self.0.lock()) { Poll::Ready(()) } else { Poll::Pending }).await;
        let mut machine = self.0.lock();
        machine.steps_in_tick += 1;
        assert!(machine.steps_in_tick < 3000, "the sequence is spinning");
    }

    async fn observe(&self) -> Link {
        self.0.lock().disk.place(&self.1.artifact.path).link.clone().map_or(Link::Missing, Link::To)
    }

    async fn load(&self) -> Result<State, String> {
        Ok(self.0.lock().disk.place(&self.1.artifact.path).state.clone())
    }

    async fn unpack(&self, goal: &Goal, _base: Option<&Release>) -> Result<(Release, String), String> {
        self.note(Event::Unpacks);
        self.step(2 * TICK_MS, 1500).await;
        let mut machine = self.0.lock();
        machine.unpacked += 1;
        let dir = format!("v{}-{}", goal.update.version, machine.unpacked);
        let release = Release {
            dir: dir.clone(),
            is_directory: true,
            file: goal.update.file.clone(),
            version: goal.update.version,
            content: goal.content,
            publisher: None,
            attributes: self.1.artifact.attributes,
        };
        machine.disk.unpack(&self.1.artifact.path, release.clone());
        Ok((release, dir))
    }

    async fn revive(&self, _goal: &Goal, release: &Release) -> Option<String> {
        self.step(0, 200).await;
        let mut machine = self.0.lock();
        let is_intact = machine.disk.is_revivable(&self.1.artifact, &release.dir) && machine.timing.happens(true, 80);
        is_intact.then(|| release.dir.clone())
    }

    async fn repair(&self, _sharer: Sharer) -> Repair {
        Repair { has_new_data: false, result: Ok(()) }
    }

    async fn is_stale(&self, _unpacked: &String) -> bool {
        self.0.lock().timing.happens(false, 10)
    }

    async fn drift(&self, _live: &Release, _goal: Option<&Goal>) -> Result<Option<Drift>, String> {
        self.step(0, 200).await;
        Ok(None)
    }

    async fn review_processes(&self) {}

    async fn check_switch(&self) -> Result<(), Fault> {
        Ok(())
    }

    async fn perform(&self, task: Task<String>) -> Result<(), String> {
        self.step(0, if matches!(task, Task::Save(_) | Task::Prune(_)) { 200 } else { 0 }).await;
        self.0.lock().perform(&self.1, task);
        Ok(())
    }

    async fn await_connections(&self, hurry: impl Future<Output = ()> + Send) {
        let Some(limit) = self.1.service.connection_wait() else { return };
        if !self.0.lock().has_web_sockets {
            return self.step(0, HURRIED_WAIT_MS).await;
        }

        let started_ms = self.now_ms();
        let mut hurry = pin!(hurry);
        let is_over = || self.now_ms() >= started_ms + millis(limit);
        poll_fn(|context| if is_over() { Poll::Ready(()) } else { hurry.as_mut().poll(context) }).await;
        self.sleep(started_ms + HURRIED_WAIT_MS).await;
    }

    /// The command of an event takes a tick, so that a script can act before the next step.
    async fn run(&self, step: Step, release: &Release, cancel: impl Future<Output = ()> + Send) -> Result<(), Fault> {
        let (event, longest_ms) = match step {
            Step::Check => (Some(Event::Checks), 600),
            Step::Drain => (Some(Event::Drains), 0),
            Step::Reload => (Some(Event::Reloads), 600),
            Step::Undrain => (Some(Event::Undrains), 0),
            Step::Health | Step::Ready | Step::Stop => (None, 0),
        };
        let mut command = pin!(async {
            self.step(0, 0).await;
            if let Some(event) = event {
                self.note(event);
            }
            let has_passed = match step {
                step if index_of(&self.1) == FLEET => self.run_built_in(step).await,
                Step::Check => Flaw::of(release.content) != Flaw::FailsCheck,
                Step::Drain => self.0.lock().drain(&self.1),
                Step::Undrain => self.0.lock().undrain(&self.1),
                Step::Ready => self.0.lock().is_serving(),
                Step::Reload => self.reload(release).await,
                Step::Stop => self.0.lock().stop(),
                Step::Health => self.check_health().await,
            };
            self.step(if event.is_some() { TICK_MS } else { 0 }, longest_ms).await;
            has_passed
        });

        let mut cancel = pin!(cancel);
        let poll = |context: &mut Context<'_>| match command.as_mut().poll(context) {
            Poll::Pending => cancel.as_mut().poll(context).map(|()| false),
            ready @ Poll::Ready(_) => ready,
        };
        let has_passed = poll_fn(poll).await;
        self.0.lock().trace(|| format!("{step:?} of {} passed: {has_passed}", release.dir));
        if has_passed {
            return Ok(());
        }

        self.note(Event::Fails);
        self.0.lock().account.has_failed = true;
        Err(self.fault(step))
    }
}
