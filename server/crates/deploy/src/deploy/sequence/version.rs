//! Keeps the latest version live: deploys it, retries failures, and looks for drift.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_state::{Rejection, State};
use grapevine_control::wire::turn::Need;
use grapevine_tree::unpack::links::Sharer;
use shared::backoff::Backoff;
use shared::gossip::runtime::millis;
use shared::wire::deployment::{DeploymentState, Release};
use tracing::{info, warn};

use crate::deploy::sequence::guard::Stop;
use crate::deploy::sequence::host::{Goal, Host, Link, Outcome, Prepared, Task, Wanted};
use crate::deploy::sequence::trial::headline;
use crate::deploy::sequence::{Id, Member, Sequence};
use crate::deploy::target::Source;

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };
/// For a service that may be down.
const OUTAGE_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(10) };
/// Shortest pause between searches for drift.
const DRIFT_INTERVAL_MS: u64 = 30_000;
/// The pause is also at least this multiple of the time that the last search took.
const DRIFT_IDLE_FACTOR: u64 = 100;

/// The attempts to deploy the wanted version.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(super) struct Pursuit {
    /// The version and the symlink as the latest attempt left them. `None` calls for an attempt at once.
    handled: Option<(Option<Goal>, Link)>,
    pub(super) pushes: u64,
    /// Whether rejections are to be forgotten.
    pub(super) is_pushed: bool,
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
    /// Whether the latest health result is older than `outcome`.
    pub(super) is_unchecked: bool,
}

impl Pursuit {
    pub(super) fn new(pushes: u64) -> Self {
        Self { pushes, ..Self::default() }
    }

    /// A success is reported together with a health result that is at least as new.
    pub(super) fn checked_outcome(&self) -> Option<Outcome> {
        self.outcome.clone().filter(|outcome| !self.is_unchecked || outcome.result != Some(Ok(())))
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

    fn begin(&mut self, pushes: u64, is_pushed: bool) {
        self.failures = 0;
        self.outcome = None;
        self.pushes = self.pushes.max(pushes);
        self.is_pushed |= is_pushed;
        self.must_repair |= is_pushed;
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
    pub(super) async fn follow_version(&mut self, id: Id) {
        // A name that has waited for another goes next, because it may be the second half of a fix.
        let is_next = |member: &Member<H>| member.pursuit.awaited.is_some() && member.host.wanted().awaited.is_none();
        if self.is_ending() || self.members.iter().take(id.0).any(is_next) {
            return;
        }
        let member = &self[id];
        let wanted = member.wanted();
        let started_ms = self.now_ms();
        let is_pushed = wanted.pushes > member.pursuit.pushes;
        let is_new = is_pushed || member.pursuit.handled != Some((wanted.version.clone(), member.link.clone()));
        let was_waiting = member.pursuit.is_waiting;
        let is_due = match &member.pursuit.awaited {
            _ if is_new || member.can_repair() => true,
            Some(awaited) => wanted.awaited.as_ref() != Some(awaited),
            None if was_waiting => self.take_turn(id).await,
            None => started_ms >= member.pursuit.due_ms,
        };
        if !is_due {
            return;
        }
        if is_new && wanted.version.is_some() && self[id].target.has_health() {
            self.health_due_ms = 0;
        }
        let member = &mut self[id];
        member.pursuit.awaited = None;
        if is_new {
            member.pursuit.begin(wanted.pushes, is_pushed);
        }
        let is_search = !is_new && !was_waiting && member.pursuit.failures == 0;
        member.must_prune |= !is_search;
        let result = match member.loaded.clone() {
            Ok(()) => self.attempt(id, &wanted).await,
            Err(message) => Err(Failure::Transient(message)),
        };
        let result = match result {
            // The blob has been set aside, and is being downloaded again.
            Err(Failure::Transient(message)) if wanted.version.is_some() && self[id].wanted().version.is_none() => {
                info!("[Deploy] {} waits for its content: {}", self[id].target.name(), headline(&message));
                Err(Failure::Superseded)
            }
            result => result,
        };
        let now_ms = self.now_ms();
        let is_check_due = now_ms >= self.health_due_ms;
        let member = &mut self[id];
        let is_idle = member.state.trial.is_none() && !member.has_new_candidate(&wanted);
        member.pursuit.is_unchecked |= is_new && is_idle && is_check_due && member.target.has_health();
        self.conclude(id, wanted, result, if is_search { now_ms - started_ms } else { 0 });
    }

    /// Makes `peer --once` fail on a held machine, instead of waiting.
    pub(super) fn decline(&mut self, id: Id) {
        let Wanted { version, pushes, .. } = self[id].host.wanted();
        if self.is_one_run
            && let Some(goal) = version
        {
            let result = Some(Err("the machine is held; run `grapevine machines unhold MACHINE`".to_owned()));
            self[id].pursuit.outcome = Some(Outcome { update: goal.update, pushes, result });
        }
    }

    fn conclude(&mut self, id: Id, wanted: Wanted, result: Result<(), Failure>, searched_ms: u64) {
        let member = &mut self[id];
        member.pursuit.is_waiting = matches!(result, Err(Failure::Waiting));
        if !member.pursuit.is_waiting && member.prepared.as_ref().is_some_and(|it| !member.is_offered(&it.goal)) {
            member.discard_prepared();
        }
        let (result, pause_ms) = match result {
            Err(Failure::Waiting) => {
                member.pursuit.due_ms = u64::MAX;
                return member.pursuit.handled = Some((wanted.version, member.link.clone()));
            }
            Err(Failure::Superseded) => return member.pursuit.restart(),
            Ok(()) => {
                member.pursuit.failures = 0;
                member.pursuit.must_repair &= wanted.version.is_none();
                (Ok(()), DRIFT_INTERVAL_MS.max(searched_ms * DRIFT_IDLE_FACTOR))
            }
            Err(Failure::Transient(message)) => (Err(message.clone()), self.plan_retry(id, &wanted, message, false)),
            Err(Failure::Rejected(message)) => (Err(message.clone()), self.plan_retry(id, &wanted, message, true)),
        };
        let member = &mut self[id];
        let update = wanted.version.as_ref().map(|goal| Arc::clone(&goal.update));
        member.pursuit.outcome = update.map(|update| Outcome { update, pushes: wanted.pushes, result: Some(result) });
        member.pursuit.due_ms = member.host.now_ms() + pause_ms;
        member.pursuit.handled = Some((wanted.version, member.link.clone()));
        self.publish_one(id);
    }

    /// Logs a failure, and returns the pause before the next attempt.
    fn plan_retry(&mut self, id: Id, wanted: &Wanted, message: String, is_rejected: bool) -> u64 {
        let failures = self[id].pursuit.failures;
        self[id].pursuit.failures = failures.saturating_add(1);
        let delay = match self[id].health {
            Health::ReloadFailed(_) => Some(OUTAGE_BACKOFF.delay(failures, &mut self.rng)),
            // Each failed reload disturbs a working service, so further attempts only search for drift.
            _ if is_rejected && failures > 0 => return DRIFT_INTERVAL_MS,
            _ if is_rejected => None,
            _ => Some(BACKOFF.delay(failures, &mut self.rng)),
        };
        let version = wanted.version.as_ref().map(|goal| format!(" v{}", goal.update.version)).unwrap_or_default();
        let next = delay.map_or_else(|| "waiting for a push".to_owned(), |delay| format!("retrying in {delay:.1?}"));
        // Further lines repeat a command's output, which is already in the log.
        let message = self[id].explain(message);
        warn!("[Deploy] {}{version} failed: {}; {next}", self[id].target.name(), headline(&message));
        delay.map_or(DRIFT_INTERVAL_MS, millis)
    }

    /// Without a wanted version, only finishes an interrupted change and restores the symlink.
    async fn attempt(&mut self, id: Id, wanted: &Wanted) -> Result<(), Failure> {
        let goal = wanted.version.as_ref();
        let member = &mut self[id];
        if std::mem::take(&mut member.pursuit.is_pushed) {
            member.amend(|state| (state.rejected, state.failed_trial) = (None, None)).await;
        }
        let repaired = if member.state.trial.is_none() { member.repair(Sharer::Failed).await } else { Ok(()) };
        let must_reload = member.state.must_reload && repaired.is_ok();
        let DeploymentState { live, pending, .. } = member.state.releases.clone();
        if let Some(trial) = &member.state.trial {
            match goal.filter(|goal| live.as_ref().is_none_or(|live| live.content != goal.content)) {
                Some(goal) if trial.release.file != goal.update.file || goal.update.version > trial.base => {}
                Some(_) => return Err(Failure::Rejected("a candidate runs instead".to_owned())),
                None => return Ok(()),
            }
        } else if let Some(release) = pending.or(live.filter(|it| must_reload || !member.link.leads_to(it))) {
            let is_wanted = goal.is_none_or(|goal| member.has_content(&release, goal));
            let result = self.finish(id, release, is_wanted).await;
            if matches!(result, Err(Failure::Waiting)) || (is_wanted && (result.is_err() || !self[id].has_run())) {
                return result;
            }
            // The turn may have been seized, or granted for `--now`, and then covers no further change. A first release
            // that was left as it is has not used it.
            if result.is_err() || self[id].state.releases.pending.is_none() {
                self.review_turns(id).await;
            }
        }
        let Some(goal) = goal else { return Ok(()) };
        let is_moving = self.is_moving(id);
        let member = &mut self[id];
        if member.state.trial.is_none()
            && let Some(live) = member.state.releases.live.clone()
        {
            refuse_downgrade(&live, goal, wanted)?;
            member.host.perform(Task::Secure(live.clone())).await?;
            // A push replaces the whole release.
            if member.has_content(&live, goal) && !member.pursuit.must_repair {
                repaired.clone()?;
            }
            if !member.has_content(&live, goal) && member.pursuit.failures > 0 {
                member.drift = member.host.drift(&live, None).await?;
            } else if member.has_content(&live, goal) && !is_moving && member.keep(live, goal, wanted.pushes).await? {
                return Ok(());
            }
        }
        if let Some(rejection) = member.rejection(goal).cloned() {
            member.amend(|state| state.rejected = Some(rejection.clone())).await;
            let damage = repaired.err().map(|message| format!("\n{message}")).unwrap_or_default();
            return Err(Failure::Rejected(rejection.message + &damage));
        }
        // All names, because `awaited` follows from their reports.
        self.publish();
        // Another path, owner or mode brings no new content.
        let is_live = |it: Id| self[it].state.releases.live.as_ref().is_some_and(|live| live.content == goal.content);
        let is_first = !self[id].has_run() && self[id].is_in_use();
        let is_linked = is_first && self[id].linked().is_some_and(|linked| linked.content == goal.content);
        let is_running = is_live(id) || is_linked || self.twins(id).into_iter().any(is_live);
        let member = &mut self[id];
        member.prepare(goal).await?;
        // A rollback must not wait for the name that may have caused it.
        let is_return = member.state.releases.previous.as_ref().is_some_and(|it| member.has_content(it, goal));
        let is_known = is_running || (is_return && member.has_run());
        member.pursuit.awaited = if is_known { None } else { member.host.wanted().awaited };
        if member.pursuit.awaited.is_some() || !self.take_turn(id).await {
            return Err(Failure::Waiting);
        }
        let has_waited = self[id].pursuit.is_waiting;
        let Prepared { release, unpacked, .. } = self[id].take_prepared(goal, has_waited).await?;
        self.deploy(id, release, Some(&unpacked)).await
    }

    /// Finishes the change to a retained release, or restores its symlink.
    async fn finish(&mut self, id: Id, release: Release, is_wanted: bool) -> Result<(), Failure> {
        let member = &self[id];
        if !member.is_live(&release) && member.link.leads_to(&release) {
            // Without a release to return to, another reload of one that has failed would only delay its successor.
            let is_hopeless = member.state.releases.live.is_none() && member.health > Health::Unknown;
            let is_over = member.is_reloaded && !is_wanted && (is_hopeless || !member.has_run());
            if !self.missing(id).is_empty() || is_over {
                return Ok(());
            }
            // Another name's change has interrupted the wait for a first start.
            if member.is_reloaded && member.pursuit.failures == 0 && self.now_ms() < self.starting_until_ms {
                return match self.await_health(&self.change_to(id, release)).await {
                    Err(Stop::Failed(message)) => Err(Failure::Transient(message)),
                    result => result.map_err(|_cancelled| Failure::Superseded),
                };
            }
        }
        let is_interrupted =
            member.has_run() && member.state.releases.pending.is_some() && member.health != Health::Passed;
        if !is_interrupted && !self.take_turn(id).await {
            return Err(Failure::Waiting);
        }
        self.deploy(id, release, None).await
    }

    /// Returns whether the service is down, and may need the fix of another name too, each of which fails by itself.
    fn may_need_two_fixes(&self, id: Id) -> bool {
        let member = &self[id];
        let goal = member.host.wanted().version;
        let is_undone =
            member.state.releases.live.as_ref().zip(goal).is_some_and(|(it, goal)| member.has_content(it, &goal));
        let has_fix = |other: &Member<H>| {
            let State { rejected, failed_trial, failed_turn, .. } = &other.state;
            // A check that has never passed proves nothing, but a fix that waits for this name would never be tried.
            let has_failed_last = other.health == Health::Unknown && failed_turn.is_some();
            let is_failing = (other.health > Health::Unknown || has_failed_last) && other.is_check_unproven();
            let is_stuck = is_failing && other.pursuit.awaited.as_ref() == Some(member.target.name());
            is_stuck || (!self.is_up() && (rejected.is_some() || failed_trial.is_some() || other.pursuit.is_waiting))
        };
        !is_undone && self.others(id).any(has_fix)
    }

    /// Changes to `release`, and reverts if that fails. A first release stays linked unless the service has worked
    /// without it, because the service may need it in order to start.
    async fn deploy(&mut self, id: Id, release: Release, unpacked: Option<&H::Unpacked>) -> Result<(), Failure> {
        let is_optional = self.has_started(id) && self.is_up() && !self[id].is_reloaded && !self[id].has_run();
        let is_optional = is_optional || self.is_moving(id);
        let may_be_half_a_fix = self.may_need_two_fixes(id);
        let is_revived = self[id].state.releases.previous.as_ref().is_some_and(|it| it.dir == release.dir);
        let change = self.change_to(id, release.clone());
        let Err(stop) = self.change(&change, unpacked).await else { return Ok(()) };
        let member = &self[id];
        let has_base = member.state.releases.live.is_some() || is_optional;
        let is_linked = !member.is_live(&release) && member.link.leads_to(&release);
        let can_revert = has_base && is_linked;
        // With nothing to return to, a service that has worked is down too.
        let stays_down = is_linked && (may_be_half_a_fix || (!has_base && member.has_run()));
        match stop {
            // What its first check has left may be in the way of the second, so the version gets a new release.
            Stop::Failed(_) if is_revived && !is_linked => {
                self[id].spoiled = Some(release.dir);
                Err(Failure::Superseded)
            }
            Stop::Failed(message) if stays_down => {
                for other in self.ids() {
                    if other == id || (self.is_checked(other) && self[other].health == Health::Unknown) {
                        self[other].health = Health::Unhealthy(headline(&message).to_owned());
                    }
                }
                Err(Failure::Transient(message))
            }
            Stop::Failed(message) if can_revert => {
                let rejection = member.reject(&release, &message);
                let is_configuration = member.target.source == Source::ConfigFrom;
                let failed_turn = (self.is_paced() || is_configuration).then_some(release.version);
                let state = State { rejected: Some(rejection.clone()), failed_turn, ..member.state.clone() };
                if is_configuration {
                    // Before its deployments recover, which would let the next machine have its turn.
                    self.claim(id, Need::Failed(release.version));
                }
                self.revert(id, release, state).await;
                Err(Failure::Rejected(rejection.message))
            }
            Stop::Failed(message) => Err(Failure::Transient(message)),
            Stop::Cancelled | Stop::Expired(_) | Stop::Interrupted => {
                if can_revert {
                    self.revert(id, release, member.state.clone()).await;
                }
                Err(Failure::Superseded)
            }
        }
    }
}

impl<H: Host> Member<H> {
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
            return Ok(false);
        }
        let live = Some(goal.label(live));
        if live != self.state.releases.live || self.has_other_name() {
            let name = Some(self.target.name().to_string());
            let releases = DeploymentState { live, ..self.state.releases.clone() };
            self.save(State { releases, rejected: None, name, ..self.state.clone() }).await?;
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
