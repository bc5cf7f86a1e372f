//! Drives one deployment to its goal, retries failures, and looks for drift.

use std::sync::Arc;
use std::time::Duration;

use grapevine_base::timers::scaled;
use shared::backoff::Backoff;
use shared::rng::Rng;
use shared::wire::deploy_state::TrialStep;
use shared::wire::deploy_status::LiveRelease;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::deploy::attempt::{Attempt, Memory, trial};
use crate::deploy::candidates::Goal;
use crate::deploy::error::DeployError;
use crate::deploy::offer::Offer;
use crate::deploy::releases::{Releases, linked_release};
use crate::deploy::status::Status;
use crate::deploy::symlinks::Observation;
use crate::deploy::{Deployer, Target};
use crate::hook::orphan;

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };
/// For a service that may be down.
const OUTAGE_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(10) };
/// Shortest pause between searches for drift.
const DRIFT_INTERVAL: Duration = Duration::from_secs(30);
/// The pause is also at least this multiple of the time that the last search took.
const DRIFT_IDLE_FACTOR: u32 = 100;
/// Pause between the health checks of a live release.
const HEALTH_INTERVAL: Duration = Duration::from_secs(10);
/// Time for a running reload to finish when the peer shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

pub(super) struct Worker {
    deployer: Arc<Deployer>,
    index: usize,
    target: Arc<Target>,
    shutdown: CancellationToken,
    /// Opened on first use, and then kept for its lock.
    releases: Option<Arc<Releases>>,
    live: Option<LiveRelease>,
    memory: Memory,
    /// The count of repeated pushes that the last attempt saw.
    pushes: u64,
    /// Consecutive failures with the present inputs.
    failures: u32,
    /// When to retry, or else to search for drift.
    due: Option<Instant>,
    health_due: Option<Instant>,
    /// Whether the symlink leads to a confirmed candidate.
    runs_candidate: bool,
    rng: Rng,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Task {
    /// Deploy the goal.
    Goal,
    /// Follow the staged rollout, and check the health.
    Offer { is_health_due: bool },
}

/// The inputs of an attempt. A change in any of them starts another attempt.
#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    goal: Option<Goal>,
    /// How often the goal's name was pushed again without a change.
    pushes: u64,
    link: Option<Observation>,
}

impl Worker {
    pub(super) fn new(deployer: Arc<Deployer>, index: usize, target: Target, shutdown: CancellationToken) -> Self {
        Self {
            memory: Memory { is_pushed: deployer.options.is_one_run, ..Memory::default() },
            deployer,
            index,
            health_due: target.health.as_ref().map(|_| Instant::now()),
            runs_candidate: false,
            target: Arc::new(target),
            shutdown,
            releases: None,
            live: None,
            pushes: 0,
            failures: 0,
            due: None,
            rng: Rng::from_seed(getrandom::u64().unwrap_or_default()),
        }
    }

    pub(super) async fn run(mut self) {
        let mut changed = self.deployer.candidates.lock().subscribe(self.index);
        let mut handled: Option<Inputs> = None;
        let mut handled_offer = Offer::default();
        let shutdown = self.shutdown.clone();
        while !shutdown.is_cancelled() {
            changed.mark_unchanged();
            tokio::select! {
                () = self.work(&mut handled, &mut handled_offer) => {}
                () = async { shutdown.cancelled().await; sleep(SHUTDOWN_GRACE).await } => return,
            }
            let due = self.due.into_iter().chain(self.health_due).min().filter(|_| handled.is_some());
            shutdown.run_until_cancelled(timeout_at(due.unwrap_or_else(Instant::now), changed.changed())).await;
        }
    }

    /// Does what is new or due. Clears `handled` if the goal needs another attempt at once.
    async fn work(&mut self, handled: &mut Option<Inputs>, handled_offer: &mut Offer) {
        self.report_duplicates();
        let inputs = self.inputs().await;
        let goal = inputs.goal.clone();
        let is_new = handled.as_ref() != Some(&inputs);
        if is_new {
            self.begin(&inputs);
        }
        if is_new || self.due.is_some_and(|due| due <= Instant::now()) {
            *handled = Some(self.attempt(inputs, is_new).await);
        }
        let offer = self.deployer.candidates.lock().offer(self.index);
        let is_health_due = self.health_due.is_some_and(|due| due <= Instant::now());
        let is_open = offer.participant.is_open(offer.participant.rollout()) && offer.file.is_some();
        if offer != *handled_offer || (is_new && is_open) || is_health_due {
            *handled_offer = offer;
            let result = self.reconcile(goal.as_ref(), Task::Offer { is_health_due }).await;
            // A trial reports its own failures, but cannot begin without the releases directory.
            if let (Err(error), None, Some(file)) = (result, &self.releases, &handled_offer.file)
                && is_open
            {
                let failure = trial::failure(&error.message(), None, !self.runs_candidate);
                self.deployer.set_progress(self.index, file, handled_offer.participant.rollout(), failure);
            }
            let link = self.observe().await;
            self.publish_status(link.clone());
            if is_health_due || self.runs_candidate {
                let interval = if self.runs_candidate { trial::MAX_INTERVAL } else { scaled(HEALTH_INTERVAL) };
                self.health_due = self.health_due.map(|_| Instant::now() + interval);
            }
            if let Some(handled) = handled.as_mut().filter(|_| self.runs_candidate) {
                handled.link = link;
            }
        }
        if std::mem::take(&mut self.memory.trial.has_reverted) {
            *handled = None;
            // The restored service may still be starting.
            self.health_due = self.health_due.map(|_| Instant::now() + scaled(HEALTH_INTERVAL));
        }
    }

    fn begin(&mut self, now: &Inputs) {
        self.failures = 0;
        if std::mem::replace(&mut self.pushes, now.pushes) != now.pushes {
            self.memory.is_pushed = true;
            self.memory.must_repair = true;
        }
    }

    /// Makes one attempt and reports it. Returns the inputs as the attempt has left them.
    async fn attempt(&mut self, inputs: Inputs, is_new: bool) -> Inputs {
        let is_search = !is_new && self.failures == 0;
        self.memory.is_failing = self.failures > 0;
        let started = Instant::now();
        let result = self.reconcile(inputs.goal.as_ref(), Task::Goal).await;
        let link = self.observe().await;
        self.publish_status(link.clone());
        if let Some(goal) = inputs.goal.as_ref().filter(|_| !(is_search && result.is_ok())) {
            self.report(goal, inputs.pushes, &result);
        }
        self.due = Some(match &result {
            // The symlink may have been removed during the attempt.
            Ok(()) if inputs.goal.is_some() && !link.as_ref().is_some_and(Observation::leads_somewhere) => {
                self.failures = 1;
                Instant::now() + BACKOFF.first
            }
            Ok(()) => {
                self.failures = 0;
                self.memory.must_repair &= inputs.goal.is_none();
                let searched_for = if is_search { started.elapsed() } else { Duration::ZERO };
                Instant::now() + DRIFT_INTERVAL.max(searched_for * DRIFT_IDLE_FACTOR)
            }
            Err(error) => self.schedule_retry(inputs.goal.as_ref(), error),
        });
        if !is_search {
            self.prune().await;
        }
        Inputs { link, ..inputs }
    }

    async fn inputs(&self) -> Inputs {
        let link = self.observe().await;
        let candidates = self.deployer.candidates.lock();
        Inputs { goal: candidates.goal(self.index), pushes: candidates.pushes(self.index), link }
    }

    /// A duplicate fails instead of being skipped, because the older file may be a deletion that has not arrived yet.
    fn report_duplicates(&self) {
        let candidates = self.deployer.candidates.lock();
        for (update, older) in candidates.shadowed(self.index) {
            let reason = format!("not deployed: the older file {older} has the same name; delete one of them");
            self.deployer.results.publish_deployment(update, Err(&reason));
        }
    }

    async fn observe(&self) -> Option<Observation> {
        let target = Arc::clone(&self.target);
        self.deployer.blocking(move || Ok(Observation::of(&target.deployment.path))).await.ok()
    }

    fn publish_status(&self, link: Option<Observation>) {
        let is_linked = link.as_ref().is_some_and(Observation::leads_somewhere);
        let status = Status {
            is_serving: self.live.is_some() && is_linked && self.memory.outage.is_none(),
            live: self.live.clone(),
            drift: self.memory.drift.clone(),
            unhealthy: self.memory.unhealthy.clone(),
            link,
        };
        self.deployer.set_status(self.index, status);
    }

    fn report(&self, Goal { update, .. }: &Goal, pushes: u64, result: &Result<(), DeployError>) {
        let mut candidates = self.deployer.candidates.lock();
        // In both cases, another attempt follows at once.
        if matches!(result, Err(DeployError::Superseded)) || candidates.pushes(self.index) != pushes {
            return;
        }
        let own = result.as_ref().map_err(|error| self.message(error)).copied();
        if let Some(all) = candidates.finish(self.index, update, own) {
            self.deployer.results.publish_deployment(update, all.as_ref().map_err(String::as_str).copied());
        }
    }

    fn message(&self, error: &DeployError) -> String {
        let Some((failure, live)) = self.memory.outage.as_ref().zip(self.live.as_ref()) else { return error.message() };
        let headline = format!("the service may be down: reloading v{} fails: {}", live.version, failure.headline());
        format!("{headline}\n{}", error.message())
    }

    /// Logs a failure, and returns when to try again.
    fn schedule_retry(&mut self, goal: Option<&Goal>, error: &DeployError) -> Instant {
        let failures = self.failures;
        self.failures = failures.saturating_add(1);
        let delay = match error {
            // The version may still return, for example with a new signature.
            DeployError::Superseded => return Instant::now(),
            _ if self.memory.outage.is_some() => Some(OUTAGE_BACKOFF.delay(failures, &mut self.rng)),
            // Each failed reload disturbs a working service, so further attempts only search for drift.
            DeployError::Rejected(_) if failures > 0 => return Instant::now() + DRIFT_INTERVAL,
            DeployError::Rejected(_) => None,
            _ => Some(BACKOFF.delay(failures, &mut self.rng)),
        };
        let version = goal.map(|goal| format!(" v{}", goal.update.version)).unwrap_or_default();
        let next = delay.map_or_else(|| "waiting for a push".to_owned(), |delay| format!("retrying in {delay:.1?}"));
        // Further lines repeat a command's output, which is already in the log.
        let message = self.message(error);
        let headline = message.lines().next().unwrap_or_default();
        warn!("[Deploy] {}{version} failed: {headline}; {next}", self.target.deployment.name);
        Instant::now() + delay.unwrap_or(DRIFT_INTERVAL)
    }

    async fn reconcile(&mut self, goal: Option<&Goal>, task: Task) -> Result<(), DeployError> {
        let link = self.target.deployment.path.clone();
        let known = self.releases.take();
        let open = move || {
            let linked = linked_release(&link)?;
            let known = known.filter(|releases| releases.is_current());
            let is_new = known.is_none();
            let releases = known.map_or_else(|| Releases::open(&link).map(Arc::new), Ok)?;
            Ok((releases.load()?, releases, linked, is_new))
        };
        let (state, releases, linked, is_new) = self.deployer.blocking(open).await?;
        self.releases = Some(Arc::clone(&releases));
        self.live = state.live_release();
        if is_new {
            // Servers need the live version now, although the attempt may take long.
            self.publish_status(self.observe().await);
            orphan::finish(&releases.command_marker(), self.target.deployment.timeout).await;
        }
        let mut attempt = Attempt {
            deployer: &self.deployer,
            index: self.index,
            target: Arc::clone(&self.target),
            releases,
            state,
            memory: &mut self.memory,
            shutdown: &self.shutdown,
        };
        let result = match task {
            Task::Goal => Box::pin(attempt.run(goal, linked)).await,
            Task::Offer { is_health_due } => Box::pin(attempt.follow_offer(goal, is_health_due)).await,
        };
        self.runs_candidate = attempt.state.trial.as_ref().is_some_and(|trial| trial.step != TrialStep::Unpacked);
        self.live = attempt.state.live_release();
        result
    }

    /// Runs after the result is reported, because deleting a large release takes time.
    async fn prune(&self) {
        if let Some(releases) = self.releases.clone() {
            // The attempt has reported an unreadable state.
            drop(self.deployer.blocking(move || releases.prune()).await);
        }
    }
}
