//! Decides every step of one deployment. Does no I/O: a [`Host`] supplies the time and the inputs, and runs the steps.
//!
//! The state machine is an `async fn` that awaits only its host, so it needs no runtime. Dropping it is a crash.
//! `version` and `trial` decide what should run, `turn` decides when, and `change` is the only way to get there.

use std::sync::Arc;

use grapevine_control::wire::deploy_report::{Activity, Content, Health};
use grapevine_control::wire::deploy_state::{State, TrialRelease, TrialStep};
use grapevine_control::wire::trial::Progress;
use grapevine_control::wire::turn::Need;
use grapevine_tree::unpack::inventory::Drift;
use shared::rng::Rng;
use shared::wire::deployment::{DeploymentState, Release};
use tracing::warn;

use crate::deploy::Program;
use crate::deploy::sequence::host::{Goal, Host, Link, Outcome, Report, RoomRequest, Task};
use crate::deploy::sequence::trial::Participation;
use crate::deploy::sequence::turn::Turn;
use crate::deploy::sequence::version::Pursuit;
use crate::deploy::target::Target;

mod change;
mod definition;
mod guard;
mod health;
pub mod host;
mod trial;
mod turn;
mod version;

/// A release that is unpacked, and waits for its turn.
#[derive(Debug, Clone)]
struct Prepared<U> {
    goal: Goal,
    release: Release,
    unpacked: U,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub struct Sequence<H: Host> {
    host: H,
    target: Arc<Target>,
    /// The definition with which a round has last run to its end.
    adopted: Option<Arc<Target>>,
    rng: Rng,
    is_one_run: bool,
    /// The revision of the inputs that the current round began with.
    revision: u64,
    state: State,
    is_loaded: bool,
    /// Whether `state` is newer than the disk's, as after a revert on a full disk.
    is_unsaved: bool,
    link: Link,
    activity: Activity,
    /// Of the linked release.
    health: Health,
    /// The latest health check that has passed, or else the first. Only its failure counts against a candidate.
    proven_health: Option<Program>,
    health_due_ms: u64,
    /// How long the latest health check took.
    health_took_ms: u64,
    /// When the first health check since the latest result began. Cancelling a check must not renew a pass.
    unanswered_since_ms: Option<u64>,
    /// When the latest health check that passed began, unless the release has changed since.
    passed_ms: Option<u64>,
    /// Until when a failed health check is repeated, because the service has just been reloaded.
    starting_until_ms: Option<u64>,
    /// Whether `drain` has succeeded, and no `undrain` can have run since.
    is_drained: bool,
    drift: Option<Drift>,
    turn: Turn,
    prepared: Option<Prepared<H::Unpacked>>,
    pursuit: Pursuit,
    participation: Participation,
    /// The linked release until it is live, because it can write to the live one through hard links.
    on_probation: Option<H::Unpacked>,
    must_prune: bool,
    handled_room: Option<RoomRequest>,
}

impl<H: Host> Sequence<H> {
    /// With `is_one_run`, it takes no turns, and tries a version again that was rejected before the start.
    pub fn new(host: H, target: Arc<Target>, is_one_run: bool, rng: Rng) -> Self {
        Self {
            host,
            health: if target.has_health() { Health::Unknown } else { Health::Passed },
            proven_health: target.health.clone(),
            target,
            adopted: None,
            rng,
            is_one_run,
            revision: 0,
            state: State::default(),
            is_loaded: false,
            is_unsaved: false,
            link: Link::default(),
            activity: Activity::Idle,
            health_due_ms: 0,
            health_took_ms: 0,
            unanswered_since_ms: None,
            passed_ms: None,
            starting_until_ms: None,
            is_drained: false,
            drift: None,
            turn: Turn::default(),
            prepared: None,
            pursuit: Pursuit::new(is_one_run),
            participation: Participation::default(),
            on_probation: None,
            must_prune: false,
            handled_room: None,
        }
    }

    /// Runs until the peer stops or the deployment is removed.
    pub async fn run(mut self) {
        loop {
            let wanted = self.host.wanted();
            if wanted.is_stopping {
                if let Some(removal) = wanted.removal {
                    Box::pin(self.retire(removal)).await;
                }
                if self.state.must_undrain {
                    warn!("[Deploy] {} stays drained, because its health check has not passed", self.target.name());
                }
                return;
            }
            self.revision = wanted.revision;
            Box::pin(self.round(wanted.target)).await;
            let attempt_ms = if self.is_held() { u64::MAX } else { self.pursuit.due_ms() };
            self.host.changed(self.revision, attempt_ms.min(self.health_due_ms).min(self.turn_due_ms())).await;
        }
    }

    /// Does whatever is new or due.
    async fn round(&mut self, definition: Option<Arc<Target>>) {
        self.link = self.host.observe().await;
        let loaded = self.load().await;
        if let Some(definition) = &definition {
            self.adopt(definition).await;
        }
        self.turn.is_asking = false;
        if loaded.is_ok() {
            self.remember_orders().await;
        }
        if self.is_held() {
            self.decline();
        } else {
            if loaded.is_ok() {
                self.make_room().await;
                self.settle_trial().await;
            }
            self.follow_version(&loaded).await;
            self.follow_offer(&loaded).await;
        }
        self.review_turn().await;
        if self.watch_health().await {
            self.adopted = definition;
        }
        self.review_turn().await;
        // After the report, because deleting a large release takes time.
        if std::mem::take(&mut self.must_prune) {
            // The attempt has reported an unreadable state.
            drop(self.host.perform(Task::Prune(self.prepared.as_ref().map(|it| it.release.clone()))).await);
        }
    }

    async fn make_room(&mut self) {
        let Some(room) = self.host.wanted().room else { return };
        // Until a revert has been reloaded, the service still runs the previous release.
        let may_delete = self.state.releases.pending.is_none();
        if self.handled_room.replace(room) != Some(room) && room.is_current(self.host.now_ms()) && may_delete {
            // The download reports a lack of space that remains.
            drop(self.host.perform(Task::MakeRoom(room.bytes)).await);
            drop(self.load().await);
        }
    }

    async fn load(&mut self) -> Result<(), String> {
        let state = self.host.load().await?;
        if self.is_unsaved {
            self.insist(self.state.clone()).await;
        } else {
            self.state = state;
        }
        if !std::mem::replace(&mut self.is_loaded, true) {
            if self.state.trial.as_ref().is_some_and(|trial| trial.step == TrialStep::Unpacked) {
                self.insist(State { trial: None, ..self.state.clone() }).await;
            }
            self.forget_other_name().await;
            self.recall_trial();
            self.claim(self.state.failed_turn.map_or(Need::None, Need::Failed));
            let is_trying = self.begun_trial().is_some_and(|trial| trial.step == TrialStep::Trying);
            if is_trying || self.state.must_undrain || self.state.releases.pending.is_some() {
                self.seize_turn();
            }
            if self.state.releases.pending.is_some() && self.begun_trial().is_none() {
                self.health = Health::Unknown;
                self.insist(State { restarts: self.state.restarts + 1, ..self.state.clone() }).await;
            }
            // Servers need the live version now, although the rest may take long.
            self.publish();
            self.host.perform(Task::AwaitOrphan).await?;
        }
        Ok(())
    }

    async fn save(&mut self, state: State) -> Result<(), String> {
        self.host.perform(Task::Save(Box::new(state.clone()))).await?;
        self.state = state;
        self.is_unsaved = false;
        Ok(())
    }

    /// Adopts `state` even if it cannot be saved, because a full disk must not prevent a revert.
    async fn insist(&mut self, state: State) {
        if self.save(state.clone()).await.is_err() {
            self.state = state;
            self.is_unsaved = true;
        }
    }

    /// Returns the release of `goal`, and unpacks it unless that has been done.
    async fn prepare(&mut self, goal: &Goal) -> Result<Prepared<H::Unpacked>, String> {
        if let Some(prepared) = self.prepared.clone().filter(|prepared| prepared.goal == *goal) {
            return Ok(prepared);
        }
        self.discard_prepared();
        let DeploymentState { live, pending, .. } = &self.state.releases;
        let (release, unpacked) = self.host.unpack(goal, live.as_ref().or(pending.as_ref())).await?;
        Ok(self.prepared.insert(Prepared { goal: goal.clone(), release, unpacked }).clone())
    }

    /// Takes the release of `goal` in order to change to it. The service may have written to it while it waited.
    async fn take_prepared(&mut self, goal: &Goal, has_waited: bool) -> Result<Prepared<H::Unpacked>, String> {
        let mut prepared = self.prepare(goal).await?;
        if has_waited && self.host.is_stale(&prepared.unpacked).await {
            self.discard_prepared();
            prepared = self.prepare(goal).await?;
        }
        self.discard_prepared();
        Ok(prepared)
    }

    fn discard_prepared(&mut self) {
        self.prepared = None;
        self.must_prune = true;
    }

    fn is_live(&self, release: &Release) -> bool {
        self.state.releases.live.as_ref().is_some_and(|live| live.dir == release.dir)
    }

    /// Returns the trial, if the service may run its candidate.
    fn begun_trial(&self) -> Option<&TrialRelease> {
        self.state.trial.as_ref()
    }

    fn linked(&self) -> Option<&Release> {
        let DeploymentState { live, previous, pending } = &self.state.releases;
        let candidate = self.state.trial.iter().map(|trial| &trial.release);
        [live, pending, previous, &self.state.replaced]
            .into_iter()
            .flatten()
            .chain(candidate)
            .find(|release| self.link.leads_to(release))
    }

    fn publish(&self) {
        self.host.report(self.report(&self.health));
    }

    fn report(&self, health: &Health) -> Report {
        let rollout = self.begun_trial().filter(|trial| self.link.leads_to(&trial.release)).map(|trial| trial.rollout);
        let runs = self.linked().map(|it| Content { file: it.file.clone(), version: it.version, rollout });
        let health = if runs.is_some() { health.clone() } else { Health::Unknown };
        let mut trial = self.participation.report.clone();
        if health != Health::Passed
            && let Some(trial) = &mut trial
            && let Progress::Healthy { attempt } = trial.progress
        {
            trial.progress = Progress::Trying { attempt };
        }
        let explain = |outcome: Outcome| Outcome {
            result: outcome.result.map(|result| result.map_err(|message| self.explain(message))),
            ..outcome
        };
        Report {
            link: self.link.clone(),
            live: self.state.live_release(),
            runs,
            activity: self.activity,
            health,
            drift: self.drift.clone(),
            outcome: self.pursuit.outcome.clone().map(explain),
            trial,
            claim: self.turn.claim,
            hold: self.state.hold,
            policy: self.state.policy.clone(),
            awaited: self.pursuit.awaited.clone().or_else(|| self.participation.awaited.clone()),
            adopted: self.adopted.clone(),
        }
    }

    /// Begins the message of a failed version with the state of the live release, if that does not work either.
    fn explain(&self, message: String) -> String {
        let Some(Release { version, .. }) = &self.state.releases.live else { return message };
        match &self.health {
            Health::Passed | Health::Unknown => message,
            Health::Unhealthy(reason) => {
                format!("the service may be down: v{version} is unhealthy: {reason}\n{message}")
            }
            Health::ReloadFailed(reason) => {
                format!("the service may be down: reloading v{version} fails: {reason}\n{message}")
            }
        }
    }
}
