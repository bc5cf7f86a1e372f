//! Drives one deployment to its goal, retries failures, and looks for drift.

use std::sync::Arc;
use std::time::Duration;

use shared::backoff::Backoff;
use shared::rng::Rng;
use shared::wire::deploy_status::LiveRelease;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::deploy::attempt::{Attempt, Memory};
use crate::deploy::candidates::Goal;
use crate::deploy::error::{DeployError, command_message};
use crate::deploy::releases::{Releases, linked_release};
use crate::deploy::status::Status;
use crate::deploy::symlinks::Observation;
use crate::deploy::{Deployer, Target};
use crate::hook::{Step, orphan};

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };
/// For a service that may be down.
const OUTAGE_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(10) };
/// Shortest pause between searches for drift.
const DRIFT_INTERVAL: Duration = Duration::from_secs(30);
/// The pause is also at least this multiple of the time that the last search took.
const DRIFT_IDLE_FACTOR: u32 = 100;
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
    /// Consecutive failures with the present inputs.
    failures: u32,
    /// When to retry, or else to search for drift.
    due: Option<Instant>,
    rng: Rng,
}

/// What an attempt depends on.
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
            memory: Memory { is_pushed: deployer.options.retries_rejected, ..Memory::default() },
            deployer,
            index,
            target: Arc::new(target),
            shutdown,
            releases: None,
            live: None,
            failures: 0,
            due: None,
            rng: Rng::from_seed(getrandom::u64().unwrap_or_default()),
        }
    }

    pub(super) async fn run(mut self) {
        let mut changed = self.deployer.candidates.lock().subscribe(self.index);
        let mut handled: Option<Inputs> = None;
        let shutdown = self.shutdown.clone();
        while !shutdown.is_cancelled() {
            changed.mark_unchanged();
            self.report_duplicates();
            let inputs = self.inputs().await;
            let is_new = handled.as_ref() != Some(&inputs);
            if is_new || self.due.is_some_and(|due| due <= Instant::now()) {
                if is_new {
                    self.begin(handled.as_ref(), &inputs);
                }
                handled = tokio::select! {
                    inputs = self.attempt(inputs, is_new) => Some(inputs),
                    () = async { shutdown.cancelled().await; sleep(SHUTDOWN_GRACE).await } => return,
                };
            }
            match self.due {
                Some(due) => drop(shutdown.run_until_cancelled(timeout_at(due, changed.changed())).await),
                None => drop(shutdown.run_until_cancelled(changed.changed()).await),
            }
        }
    }

    fn begin(&mut self, before: Option<&Inputs>, now: &Inputs) {
        self.failures = 0;
        if before.map_or(0, |before| before.pushes) != now.pushes {
            self.memory.is_pushed = true;
            self.memory.must_repair = true;
        }
    }

    /// Makes one attempt and reports it. Returns the inputs as the attempt has left them.
    async fn attempt(&mut self, inputs: Inputs, is_new: bool) -> Inputs {
        let is_search = !is_new && self.failures == 0;
        self.memory.is_failing = self.failures > 0;
        let started = Instant::now();
        let result = self.reconcile(inputs.goal.as_ref()).await;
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
        let details = match error {
            DeployError::Reload(failure) => command_message(Step::Reload, failure),
            error => error.message(),
        };
        format!("{headline}\n{details}")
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

    async fn reconcile(&mut self, goal: Option<&Goal>) -> Result<(), DeployError> {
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
        let result = attempt.run(goal, linked).await;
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
