//! Drives one deployment to its goal, and retries failures.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use shared::backoff::Backoff;
use shared::rng::Rng;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::deploy::attempt::{Attempt, blocking};
use crate::deploy::candidates::Goal;
use crate::deploy::error::DeployError;
use crate::deploy::releases::{Releases, linked_release};
use crate::deploy::{Deployer, Deployment};

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };
/// How often the symlink is inspected.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// Each failed reload disturbs a working service, so a version gets only this many.
const MAX_RESTORES: u32 = 3;
const GIVEN_UP: &str = "waiting for a new version or a restart";
/// Time for a running deployment to finish when the peer shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

pub(super) struct Worker {
    deployer: Arc<Deployer>,
    index: usize,
    config: Deployment,
    keep_free_bytes: Option<u64>,
    /// Opened on first use, and then kept for its lock.
    releases: Option<Arc<Releases>>,
    verified: Option<String>,
}

/// The release that the symlink names, or why it names none, and whether the symlink leads anywhere.
type Observation = (Result<Option<OsString>, String>, bool);

#[derive(Default)]
struct Retries {
    failures: u32,
    restores: u32,
    due: Option<Instant>,
}

impl Worker {
    pub(super) fn new(deployer: Arc<Deployer>, index: usize, config: Deployment, keep_free_bytes: Option<u64>) -> Self {
        Self { deployer, index, config, keep_free_bytes, releases: None, verified: None }
    }

    pub(super) async fn run(mut self, token: CancellationToken) {
        let (mut changed, mut rng) =
            (self.deployer.changed.subscribe(), Rng::from_seed(getrandom::u64().unwrap_or_default()));
        let (mut handled, mut retries) = (None, Retries::default());
        while !token.is_cancelled() {
            changed.mark_unchanged();
            self.report_duplicates();
            let goal = self.deployer.candidates.lock().goal(self.index);
            let inputs = Some((goal.clone(), self.observe().await));
            if inputs != handled {
                retries = Retries::default();
            }
            if inputs != handled || retries.due.is_some_and(|due| due <= Instant::now()) {
                let result = tokio::select! {
                    result = self.reconcile(goal.as_ref()) => result,
                    () = async { token.cancelled().await; sleep(SHUTDOWN_GRACE).await } => return,
                };
                self.finish(goal.as_ref(), &result, &mut retries, &mut rng);
                let observed = self.observe().await;
                // The symlink may have been removed during a successful attempt.
                let is_lost = result.is_ok() && goal.is_some() && !matches!(observed, Some((_, true)));
                handled = Some((goal, observed)).filter(|_| !is_lost);
                self.prune().await;
            }
            let pause = retries.due.map_or(SCAN_INTERVAL, |due| SCAN_INTERVAL.min(due - Instant::now()));
            token.run_until_cancelled(timeout(pause, changed.changed())).await;
        }
    }

    /// A duplicate fails instead of being skipped, because the older file may be a deletion that has not arrived yet.
    fn report_duplicates(&self) {
        let candidates = self.deployer.candidates.lock();
        for (update, older) in candidates.shadowed().filter(|(update, _)| self.config.name.matches(update)) {
            let reason = format!("not deployed: the older file {older} has the same name; delete one of them");
            self.deployer.results.publish_deployment(update, Err(&reason));
        }
    }

    async fn observe(&self) -> Option<Observation> {
        let link = self.config.path.clone();
        blocking(move || Ok((linked_release(&link).map_err(|error| error.to_string()), link.exists()))).await.ok()
    }

    /// Reports the result and schedules any retry.
    fn finish(&self, goal: Option<&Goal>, result: &Result<(), DeployError>, retries: &mut Retries, rng: &mut Rng) {
        if matches!(result, Err(DeployError::Superseded)) {
            // The version may still return, for example with a new signature.
            return retries.due = Some(Instant::now());
        }
        retries.restores += u32::from(matches!(result, Err(DeployError::Restored { .. })));
        if let Some(Goal { update, .. }) = goal {
            let given_up = if retries.restores < MAX_RESTORES { String::new() } else { format!("\n{GIVEN_UP}") };
            let own = result.as_ref().map_err(|error| error.message() + &given_up).copied();
            let mut candidates = self.deployer.candidates.lock();
            if let Some(all) = candidates.finish(self.index, update, own) {
                self.deployer.results.publish_deployment(update, all.as_ref().map_err(String::as_str).copied());
            }
        }
        let Err(error) = result else { return *retries = Retries::default() };
        let delay = (retries.restores < MAX_RESTORES).then(|| BACKOFF.delay(retries.failures, rng));
        (retries.failures, retries.due) =
            (retries.failures.saturating_add(1), delay.map(|delay| Instant::now() + delay));
        let version = goal.map(|goal| format!(" v{}", goal.update.version)).unwrap_or_default();
        let next = delay.map_or_else(|| GIVEN_UP.to_owned(), |delay| format!("retrying in {delay:.1?}"));
        // Further lines repeat a hook's standard error, which is already in the log.
        let message = error.message();
        warn!("[Deploy] {}{version} failed: {}; {next}", self.config.name, message.lines().next().unwrap_or_default());
    }

    async fn reconcile(&mut self, goal: Option<&Goal>) -> Result<(), DeployError> {
        let (link, known) = (self.config.path.clone(), self.releases.take());
        let open = move || {
            let linked = linked_release(&link)?;
            let known = known.filter(|releases| releases.is_current());
            let releases = known.map_or_else(|| Releases::open(&link).map(Arc::new), Ok)?;
            Ok((releases.load()?, releases, linked))
        };
        let (state, releases, linked) = blocking(open).await?;
        self.releases = Some(Arc::clone(&releases));
        let Self { deployer, index, config, keep_free_bytes, verified, .. } = self;
        let mut attempt =
            Attempt { deployer, index: *index, config, keep_free_bytes: *keep_free_bytes, releases, state, verified };
        attempt.run(goal, linked).await
    }

    /// Runs after the result is reported, because deleting a large release takes time.
    async fn prune(&self) {
        if let Some(releases) = self.releases.clone() {
            // The attempt has reported an unreadable state.
            drop(blocking(move || releases.prune()).await);
        }
    }
}
