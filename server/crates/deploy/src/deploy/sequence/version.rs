//! Keeps the latest version live: deploys it, retries failures, and looks for drift.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_state::{Rejection, State};
use shared::backoff::Backoff;
use shared::gossip::runtime::millis;
use shared::wire::deployment::{DeploymentState, Release};
use tracing::warn;

use crate::deploy::sequence::guard::Stop;
use crate::deploy::sequence::host::{Goal, Host, Link, Outcome, Task, Wanted};
use crate::deploy::sequence::{Prepared, Sequence};

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };
/// For a service that may be down.
const OUTAGE_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(10) };
/// Shortest pause between searches for drift.
const DRIFT_INTERVAL_MS: u64 = 30_000;
/// The pause is also at least this multiple of the time that the last search took.
const DRIFT_IDLE_FACTOR: u64 = 100;

/// The attempts to deploy the wanted version.
#[derive(Debug, Default)]
pub(super) struct Pursuit {
    /// The version and the symlink as the latest attempt left them. `None` calls for an attempt at once.
    handled: Option<(Option<Goal>, Link)>,
    pushes: u64,
    /// Whether rejections are to be forgotten.
    is_pushed: bool,
    /// Whether drift is to be repaired. Stays set through retries.
    must_repair: bool,
    /// Whether the latest attempt stopped for lack of a turn, or for `awaited`.
    pub(super) is_waiting: bool,
    pub(super) awaited: Option<QualifiedName>,
    /// Consecutive failures with the present inputs.
    failures: u32,
    /// When to retry, or else to search for drift.
    due_ms: u64,
    pub(super) outcome: Option<Outcome>,
}

impl Pursuit {
    pub(super) fn new(is_pushed: bool) -> Self {
        Self { is_pushed, ..Self::default() }
    }

    pub(super) fn due_ms(&self) -> u64 {
        if self.handled.is_some() { self.due_ms } else { 0 }
    }

    /// Shows why the machine does not get to the version.
    pub(super) fn fail(&mut self, message: String) {
        if let Some(outcome) = &mut self.outcome {
            outcome.result = Some(Err(message));
        }
    }

    pub(super) fn restart(&mut self) {
        self.handled = None;
    }
}

#[derive(Debug)]
enum Failure {
    /// The service was not disturbed, or has no release to return to, so the attempt is repeated.
    Transient(String),
    /// Only a push leads to another attempt.
    Rejected(String),
    Superseded,
    Waiting,
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self::Transient(message)
    }
}

impl<H: Host> Sequence<H> {
    /// Makes an attempt if its inputs are new or one is due.
    pub(super) async fn follow_version(&mut self, loaded: &Result<(), String>) {
        let wanted = self.host.wanted();
        let started_ms = self.host.now_ms();
        let is_pushed = wanted.pushes > self.pursuit.pushes;
        let is_new = is_pushed || self.pursuit.handled != Some((wanted.version.clone(), self.link.clone()));
        if wanted.is_stopping {
            return;
        }
        let was_waiting = self.pursuit.is_waiting;
        let is_due = match &self.pursuit.awaited {
            _ if is_new => true,
            Some(awaited) => wanted.awaited.as_ref() != Some(awaited),
            None if was_waiting => self.take_turn().await,
            None => started_ms >= self.pursuit.due_ms,
        };
        if !is_due {
            return;
        }
        self.pursuit.awaited = None;
        if is_new {
            self.begin(&wanted, is_pushed);
        }
        let is_search = !is_new && !was_waiting && self.pursuit.failures == 0;
        self.must_prune |= !is_search;
        let mut result = match loaded {
            Ok(()) => self.attempt(&wanted).await,
            Err(message) => Err(Failure::Transient(message.clone())),
        };
        // A success is reported together with a health result that is at least as new.
        let is_idle = self.begun_trial().is_none() && !self.has_new_candidate(&wanted);
        if is_new && result.is_ok() && is_idle && !self.watch_health().await {
            result = Err(Failure::Superseded);
        }
        let searched_ms = if is_search { self.host.now_ms() - started_ms } else { 0 };
        self.conclude(wanted, result, searched_ms);
    }

    /// Makes `peer --once` fail on a held machine, instead of waiting.
    pub(super) fn decline(&mut self) {
        let Wanted { version, pushes, .. } = self.host.wanted();
        if self.is_one_run
            && let Some(goal) = version
        {
            let result = Some(Err("the machine is held; run `grapevine machines unhold`".to_owned()));
            self.pursuit.outcome = Some(Outcome { update: goal.update, pushes, result });
        }
    }

    fn begin(&mut self, wanted: &Wanted, is_pushed: bool) {
        let pursuit = &mut self.pursuit;
        pursuit.failures = 0;
        pursuit.outcome = None;
        pursuit.pushes = pursuit.pushes.max(wanted.pushes);
        pursuit.is_pushed |= is_pushed;
        pursuit.must_repair |= is_pushed;
        if wanted.version.is_some() && self.target.has_health() {
            self.health_due_ms = 0;
        }
    }

    fn conclude(&mut self, wanted: Wanted, result: Result<(), Failure>, searched_ms: u64) {
        self.pursuit.is_waiting = matches!(result, Err(Failure::Waiting));
        if !self.pursuit.is_waiting && self.prepared.as_ref().is_some_and(|it| !self.is_offered(&it.goal)) {
            self.discard_prepared();
        }
        let (result, pause_ms) = match result {
            Err(Failure::Waiting) => {
                self.pursuit.due_ms = u64::MAX;
                return self.pursuit.handled = Some((wanted.version, self.link.clone()));
            }
            Err(Failure::Superseded) => return self.pursuit.restart(),
            Ok(()) => {
                self.pursuit.failures = 0;
                self.pursuit.must_repair &= wanted.version.is_none();
                (Ok(()), DRIFT_INTERVAL_MS.max(searched_ms * DRIFT_IDLE_FACTOR))
            }
            Err(Failure::Transient(message)) => (Err(message.clone()), self.plan_retry(&wanted, message, false)),
            Err(Failure::Rejected(message)) => (Err(message.clone()), self.plan_retry(&wanted, message, true)),
        };
        let update = wanted.version.as_ref().map(|goal| Arc::clone(&goal.update));
        self.pursuit.outcome = update.map(|update| Outcome { update, pushes: wanted.pushes, result: Some(result) });
        self.pursuit.due_ms = self.host.now_ms() + pause_ms;
        self.pursuit.handled = Some((wanted.version, self.link.clone()));
        self.publish();
    }

    /// Logs a failure, and returns the pause before the next attempt.
    fn plan_retry(&mut self, wanted: &Wanted, message: String, is_rejected: bool) -> u64 {
        let failures = self.pursuit.failures;
        self.pursuit.failures = failures.saturating_add(1);
        let delay = match self.health {
            Health::ReloadFailed(_) => Some(OUTAGE_BACKOFF.delay(failures, &mut self.rng)),
            // Each failed reload disturbs a working service, so further attempts only search for drift.
            _ if is_rejected && failures > 0 => return DRIFT_INTERVAL_MS,
            _ if is_rejected => None,
            _ => Some(BACKOFF.delay(failures, &mut self.rng)),
        };
        let version = wanted.version.as_ref().map(|goal| format!(" v{}", goal.update.version)).unwrap_or_default();
        let next = delay.map_or_else(|| "waiting for a push".to_owned(), |delay| format!("retrying in {delay:.1?}"));
        // Further lines repeat a command's output, which is already in the log.
        let message = self.explain(message);
        let headline = message.lines().next().unwrap_or_default();
        warn!("[Deploy] {}{version} failed: {headline}; {next}", self.target.deployment.name);
        delay.map_or(DRIFT_INTERVAL_MS, millis)
    }

    /// Without a wanted version, only finishes an interrupted change and restores the symlink.
    async fn attempt(&mut self, wanted: &Wanted) -> Result<(), Failure> {
        let goal = wanted.version.as_ref();
        let has_rejection = self.state.rejected.is_some() || self.state.failed_trial.is_some();
        if std::mem::take(&mut self.pursuit.is_pushed) && has_rejection {
            self.insist(State { rejected: None, failed_trial: None, ..self.state.clone() }).await;
        }
        let live = self.state.releases.live.clone();
        if let Some(trial) = self.begun_trial() {
            match goal.filter(|goal| live.as_ref().is_none_or(|live| live.content != goal.content)) {
                Some(goal) if trial.release.file != goal.update.file || goal.update.version > trial.base => {}
                Some(_) => return Err(Failure::Rejected("a candidate runs instead".to_owned())),
                None => return Ok(()),
            }
        } else if let Some(release) = self.state.releases.pending.clone().or(live.filter(|it| !self.link.leads_to(it)))
        {
            let is_interrupted = self.state.releases.pending.is_some() && self.health != Health::Passed;
            if !is_interrupted && !self.take_turn().await {
                return Err(Failure::Waiting);
            }
            let result = self.deploy(&release, None).await;
            if goal.is_none_or(|goal| self.has_content(&release, goal)) {
                result?;
            }
        }
        let Some(goal) = goal else { return Ok(()) };
        if self.begun_trial().is_none()
            && let Some(live) = self.state.releases.live.clone()
        {
            refuse_downgrade(&live, goal, wanted)?;
            self.host.perform(Task::Secure(live.clone())).await?;
            if !self.has_content(&live, goal) && self.pursuit.failures > 0 {
                self.drift = self.host.drift(&live, None).await?;
            } else if self.has_content(&live, goal) && self.keep(live, goal, wanted.pushes).await? {
                return Ok(());
            }
        }
        if let Some(rejection) = self.rejection(goal).cloned() {
            if self.state.rejected.as_ref() != Some(&rejection) {
                self.insist(State { rejected: Some(rejection.clone()), ..self.state.clone() }).await;
            }
            return Err(Failure::Rejected(rejection.message));
        }
        self.prepare(goal).await?;
        self.pursuit.awaited = self.host.wanted().awaited;
        if self.pursuit.awaited.is_some() || !self.take_turn().await {
            return Err(Failure::Waiting);
        }
        let Prepared { release, unpacked, .. } = self.take_prepared(goal, self.pursuit.is_waiting).await?;
        self.deploy(&release, Some(&unpacked)).await
    }

    /// Changes to `release`, and reverts if that fails. A release with no predecessor stays linked, because its service
    /// may need it in order to start.
    async fn deploy(&mut self, release: &Release, unpacked: Option<&H::Unpacked>) -> Result<(), Failure> {
        let Err(stop) = self.change(&self.purpose_of(release), release, unpacked).await else { return Ok(()) };
        let can_revert = self.state.releases.live.is_some() && !self.is_live(release) && self.link.leads_to(release);
        match stop {
            Stop::Failed(message) if can_revert => {
                let rejection = self.reject(release, &message);
                let failed_turn = self.state.turn_delay_ms.is_some().then_some(release.version);
                let state = State { rejected: Some(rejection.clone()), failed_turn, ..self.state.clone() };
                self.revert(release.clone(), state).await;
                Err(Failure::Rejected(rejection.message))
            }
            Stop::Failed(message) => Err(Failure::Transient(message)),
            Stop::Cancelled | Stop::Expired(_) | Stop::Decided => {
                if can_revert {
                    self.revert(release.clone(), self.state.clone()).await;
                }
                Err(Failure::Superseded)
            }
        }
    }

    /// Keeps the live release, which has the content of `goal`, unless it has drifted and was pushed again.
    async fn keep(&mut self, live: Release, goal: &Goal, pushes: u64) -> Result<bool, Failure> {
        let is_new_version = (&live.file, live.version) != (&goal.update.file, goal.update.version);
        let must_repair = self.pursuit.must_repair || is_new_version;
        match self.host.drift(&live, Some(goal)).await {
            Ok(drift) => self.drift = drift,
            Err(message) if must_repair => return Err(Failure::Transient(message)),
            // The service does not depend on the blob, which may be under repair.
            Err(_) => {}
        }
        if must_repair && self.drift.is_some() {
            if !self.pursuit.is_waiting {
                warn!("[Deploy] {} was modified locally; deploying it again", self.target.deployment.path.display());
            }
            self.pursuit.outcome = Some(Outcome { update: Arc::clone(&goal.update), pushes, result: None });
            self.publish();
            return Ok(false);
        }
        let live = Some(goal.label(live));
        if live != self.state.releases.live {
            let releases = DeploymentState { live, ..self.state.releases.clone() };
            self.save(State { releases, rejected: None, ..self.state.clone() }).await?;
        }
        Ok(true)
    }

    pub(super) fn has_content(&self, release: &Release, goal: &Goal) -> bool {
        (release.content, release.attributes) == (goal.content, self.target.deployment.attributes)
    }

    pub(super) fn reject(&self, release: &Release, message: &str) -> Rejection {
        let restored = self.state.releases.live.as_ref().map(|live| format!("restored v{}; ", live.version));
        Rejection {
            file: release.file.clone(),
            version: release.version,
            configuration: self.target.fingerprint(),
            message: format!("{message}\n{}push again to retry", restored.unwrap_or_default()),
        }
    }

    /// Returns why `goal` is not to be tried: it has failed here, as a version or as a candidate.
    fn rejection(&self, goal: &Goal) -> Option<&Rejection> {
        let of_trial = self.state.failed_trial.iter().filter(|trial| trial.content == goal.content);
        self.state.rejected.iter().chain(of_trial.map(|trial| &trial.rejection)).find(|rejection| {
            (&rejection.file, rejection.version) == (&goal.update.file, goal.update.version)
                && rejection.configuration == self.target.fingerprint()
        })
    }

    pub(super) fn has_failed(&self, goal: &Goal) -> bool {
        let outcome = self.pursuit.outcome.as_ref().filter(|outcome| outcome.update == goal.update);
        self.rejection(goal).is_some() || outcome.is_some_and(|outcome| matches!(outcome.result, Some(Err(_))))
    }
}

/// A peer that has lost its catalogue may receive an old version first.
fn refuse_downgrade(live: &Release, goal: &Goal, wanted: &Wanted) -> Result<(), String> {
    let publisher = live.publisher.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok()).map(Arc::from);
    let is_newer = live.file == goal.update.file && live.version > goal.update.version;
    if is_newer && !wanted.trust.compare(&goal.publisher, &publisher).is_gt() {
        return Err(format!(
            "refusing to replace the newer v{}; the peers have not delivered it again yet",
            live.version
        ));
    }
    Ok(())
}
