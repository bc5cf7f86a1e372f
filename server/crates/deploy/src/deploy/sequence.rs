//! Decides every step of one service. Does no I/O: each deployment's [`Host`] supplies the time and the inputs, and runs
//! the steps.
//!
//! The state machine is an `async fn` that awaits only its hosts, so it needs no runtime. Dropping it is a crash.
//! `version` and `trial` decide what should run, `turn` decides when, and `change` is the only way to get there. A
//! sequence has one definition. With another one, a new sequence continues from the saved state, as after a restart.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use futures_util::future::select_all;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::{Content, Health};
use grapevine_control::wire::deploy_state::TrialStep;
use grapevine_control::wire::trial::Progress;
use grapevine_control::wire::turn::Need;
use shared::rng::Rng;

use crate::deploy::sequence::host::{Fit, Host, Outcome, Report};
pub use crate::deploy::sequence::member::Member;
use crate::deploy::target::Target;

mod change;
mod drain;
mod guard;
mod health;
pub mod host;
mod member;
mod removal;
mod trial;
mod turn;
mod version;

/// A deployment of the sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Id(usize);

#[derive(Debug)]
pub struct Sequence<H: Host> {
    /// Never empty.
    members: Vec<Member<H>>,
    rng: Rng,
    is_one_run: bool,
    /// How much longer to wait for a turn without a server, if none has ever said that.
    default_delay_ms: u64,
    /// Whether a round has run to its end.
    has_looked: bool,
    health_due_ms: u64,
    /// How long the latest health check took.
    health_took_ms: u64,
    /// When the first health check since the latest result began. Cancelling a check must not renew a pass.
    unanswered_since_ms: Option<u64>,
    /// Until when a failed health check is repeated, because the service has just been reloaded.
    starting_until_ms: u64,
    /// Whether `drain` has succeeded, and no `undrain` can have run since.
    is_drained: bool,
    /// When to try again to stop a removed service.
    stop_due_ms: u64,
}

#[expect(clippy::indexing_slicing, reason = "an ID is an index of the members, which never change")]
impl<H: Host> Index<Id> for Sequence<H> {
    type Output = Member<H>;

    fn index(&self, id: Id) -> &Member<H> {
        &self.members[id.0]
    }
}

#[expect(clippy::indexing_slicing, reason = "an ID is an index of the members, which never change")]
impl<H: Host> IndexMut<Id> for Sequence<H> {
    fn index_mut(&mut self, id: Id) -> &mut Member<H> {
        &mut self.members[id.0]
    }
}

impl<H: Host> Sequence<H> {
    /// With `is_one_run`, it takes no turns, and tries a version again that was rejected before the start.
    pub fn new(mut members: Vec<Member<H>>, is_one_run: bool, mut rng: Rng) -> Self {
        for member in &mut members {
            member.pursuit.is_pushed = is_one_run;
        }
        Self {
            members,
            default_delay_ms: rng.below(grapevine_control::rollout::turns::PATIENCE_MS),
            rng,
            is_one_run,
            has_looked: false,
            health_due_ms: 0,
            health_took_ms: 0,
            unanswered_since_ms: None,
            starting_until_ms: 0,
            is_drained: false,
            stop_due_ms: 0,
        }
    }

    /// Runs until the peer stops, the definition changes, or removed deployments have ended. Returns those.
    pub async fn run(mut self) -> Vec<Arc<Target>> {
        while !self.is_ending() {
            Box::pin(self.round()).await;
            let ended: Vec<_> = self.ids().filter(|id| self.has_ended(*id)).collect();
            if !ended.is_empty() {
                self.hand_over_drain(&ended).await;
                return ended.into_iter().map(|id| Arc::clone(&self[id].target)).collect();
            }
            let revisions: Vec<_> = self.members.iter().map(|member| member.seen.revision).collect();
            self.changed(&revisions, self.due_ms()).await;
        }
        Box::pin(self.undrain_before_stop()).await;
        Vec::new()
    }

    /// Does whatever is new or due.
    async fn round(&mut self) {
        self.refresh().await;
        // A former path is what a failure at the new one returns to, so its interrupted change ends first.
        let mut ids: Vec<_> = self.ids().collect();
        ids.sort_by_key(|id| self[*id].target.removal.is_none() || self[*id].state.releases.pending.is_none());
        for id in ids {
            self[id].turn.is_asking = false;
            if self.is_held() {
                self.decline(id);
            } else if self[id].target.removal.is_some() {
                Box::pin(self.retire(id)).await;
            } else {
                self[id].make_room().await;
                Box::pin(self.settle_trial(id)).await;
                // The turn of a revert covers no further change.
                if self[id].turn.claim.need == Need::Taken {
                    self.review_turn(id).await;
                }
                Box::pin(self.follow_version(id)).await;
                Box::pin(self.follow_offer(id)).await;
            }
            self.review_turns(id).await;
        }
        if Box::pin(self.watch_health()).await {
            self.has_looked = true;
            self.members.iter_mut().for_each(|member| member.pursuit.is_unchecked = false);
        }
        for id in self.ids() {
            self.review_turn(id).await;
        }
        self.publish();
        // After the report, because deleting a large release takes time.
        for member in &mut self.members {
            member.prune().await;
        }
    }

    /// Reads the inputs, and the disk of each deployment that has something to do.
    async fn refresh(&mut self) {
        let now_ms = self.now_ms();
        let is_alone = self.members.len() == 1;
        let mut first = Vec::new();
        for id in self.ids() {
            let member = &mut self[id];
            let wanted = member.host.wanted();
            let is_due = wanted.revision != member.seen.revision || now_ms >= member.pursuit.due_ms();
            member.seen = wanted;
            if (is_due || is_alone || !member.has_loaded) && member.refresh().await {
                first.push(id);
            }
        }
        for id in &first {
            self.resume(*id);
        }
        // The turn may be on record under any of the names.
        let has_turn = first.iter().any(|id| self[*id].turn.claim.need == Need::Taken);
        for id in &first {
            if has_turn && self[*id].turn.claim.need == Need::None {
                self.seize_turn(*id);
            }
        }
        for id in first {
            // Servers need the live version now, although the rest may take long.
            self.publish_one(id);
            self[id].await_orphan().await;
        }
        for member in self.members.iter_mut().filter(|member| member.loaded.is_ok()) {
            member.remember_orders().await;
        }
    }

    /// Takes up what an earlier sequence has left unfinished.
    fn resume(&mut self, id: Id) {
        self[id].recall_trial();
        self.claim(id, self[id].state.failed_turn.map_or(Need::None, Need::Failed));
        let state = self[id].state.clone();
        let is_pending = state.releases.pending.is_some() && state.trial.is_none() && self.missing(id).is_empty();
        let is_starting = state.trial.as_ref().is_some_and(|it| it.step == TrialStep::Trying && it.soak.is_none());
        // A first release that needs no undraining may already be serving, and has had no turn.
        if is_starting || state.must_undrain || (is_pending && self[id].has_run()) {
            // The revert of a failed version belongs to its turn, which is reported as failed again when that ends.
            if state.trial.is_none() && state.passed_check.is_some() && self.is_paced() {
                self[id].turn.claim.need = Need::None;
            }
            self.seize_turn(id);
        }
        if state.trial.is_some() {
            // The machine may have been rebooted.
            self.begin_start(id);
        } else if is_pending {
            let member = &mut self[id];
            member.health = Health::Unknown;
            member.is_resumed = true;
            // The load balancer may have taken the machine back, so another drain would need another turn.
            if state.is_undraining && state.releases.pending.is_some_and(|it| member.link.leads_to(&it)) {
                member.is_reloaded = true;
                self.begin_start(id);
            }
        }
    }

    fn ids(&self) -> impl Iterator<Item = Id> + Clone + use<H> {
        (0..self.members.len()).map(Id)
    }

    fn now_ms(&self) -> u64 {
        self[Id(0)].host.now_ms()
    }

    /// Returns whether no further change may begin.
    fn is_ending(&self) -> bool {
        self.members.first().map(|member| member.host.wanted()).is_none_or(|it| it.is_stopping || it.is_outdated)
    }

    /// Completes at `until_ms`, or once the inputs of any deployment differ from its entry in `revisions`.
    async fn changed(&self, revisions: &[u64], until_ms: u64) {
        let each = self.members.iter().zip(revisions);
        select_all(each.map(|(member, revision)| Box::pin(member.host.changed(*revision, until_ms)))).await;
    }

    fn due_ms(&self) -> u64 {
        let due_ms = |id| match self[id].target.removal {
            _ if self.is_held() => u64::MAX,
            Some(_) => self.removal_due_ms(id).min(self.turn_due_ms(id)),
            None => self[id].pursuit.due_ms().min(self.turn_due_ms(id)).min(self[id].lease_end_ms()),
        };
        self.ids().map(due_ms).fold(self.health_due_ms, u64::min)
    }

    /// Returns the deployments of the declared service of `id`, or only `id`.
    fn family(&self, id: Id) -> impl Iterator<Item = Id> + Clone + use<'_, H> {
        self.ids().filter(move |other| *other == id || self[*other].target.is_declared_with(&self[id].target))
    }

    /// Returns the deployments of the same name at its former or its new path.
    fn twins(&self, id: Id) -> Vec<Id> {
        self.ids().filter(|other| self[*other].target.is_twin_of(&self[id].target)).collect()
    }

    /// Returns whether the service has worked with the name at its other path. A release from an earlier use of this path is
    /// then not the one that it runs.
    fn is_moving(&self, id: Id) -> bool {
        self.twins(id).into_iter().any(|twin| self[twin].has_run())
    }

    fn has_started(&self, id: Id) -> bool {
        // Services that only share a command start by themselves, but a converted table may continue as a service.
        let is_related = |other: &Member<H>| {
            let own = &self[id].target;
            own.service.is_none() || other.target.service.is_none() || other.target.is_declared_with(own)
        };
        self.members.iter().any(|other| other.has_run() && is_related(other))
    }

    /// Returns the other names that a declared service lacks for its first start.
    fn missing(&self, id: Id) -> Vec<QualifiedName> {
        if self[id].target.service.is_none() || self.has_started(id) {
            return Vec::new();
        }
        let others = self.family(id).filter(|other| *other != id).map(|other| &self[other]);
        let unlinked = others.filter(|other| other.target.removal.is_none() && other.linked().is_none());
        unlinked.map(|other| other.target.name().clone()).collect()
    }

    fn publish(&self) {
        self.ids().for_each(|id| self.publish_one(id));
    }

    fn publish_one(&self, id: Id) {
        self[id].host.report(self.report(id, &self[id].health));
    }

    fn report(&self, id: Id, health: &Health) -> Report {
        let member = &self[id];
        let trial = member.state.trial.as_ref().filter(|trial| member.link.leads_to(&trial.release));
        let rollout = trial.map(|trial| trial.rollout);
        let runs = member.linked().map(|it| Content { file: it.file.clone(), version: it.version, rollout });
        let missing = self.missing(id);
        let health = match &member.stop_failure {
            Some(message) => Health::Unhealthy(trial::headline(message).to_owned()),
            None if runs.is_none() => Health::Unknown,
            // Being linked is all that it can do for now.
            None if !missing.is_empty() || (self.is_superseded(id) && !member.has_run()) => Health::Passed,
            None => health.clone(),
        };
        let mut trial = member.participation.report.clone();
        if health != Health::Passed
            && let Some(trial) = &mut trial
            && let Progress::Healthy { attempt } = trial.progress
        {
            trial.progress = Progress::Trying { attempt };
        }
        let explain = |outcome: Outcome| Outcome {
            result: outcome.result.map(|result| result.map_err(|message| member.explain(message))),
            ..outcome
        };
        Report {
            link: member.link.clone(),
            live: member.state.live_release(),
            runs,
            activity: member.activity,
            health,
            drift: member.drift.clone(),
            outcome: member.pursuit.checked_outcome().map(explain),
            trial,
            claim: member.turn.claim,
            hold: member.state.hold,
            policy: member.state.policy.clone(),
            awaited: member.pursuit.awaited.clone().or_else(|| member.participation.awaited.clone()),
            missing,
            has_started: self.has_started(id),
            is_reloading: member.is_reloading,
            is_drained: member.state.must_undrain,
            is_one_run: self.is_one_run,
            fit: self.fit(id),
            has_stop_failed: member.stop_failure.is_some(),
            is_check_unproven: member.is_check_unproven(),
            pushes: member.pursuit.pushes,
        }
    }

    fn fit(&self, id: Id) -> Fit {
        let member = &self[id];
        let working = member.state.trial.as_ref().map(|trial| &trial.release).or(member.state.releases.live.as_ref());
        match working {
            _ if !self.has_looked => Fit::Unknown,
            Some(_) if member.has_other_name() || self.is_moving(id) => Fit::Inherited,
            Some(release) if release.attributes == member.target.deployment.attributes => Fit::Current,
            Some(_) => Fit::OtherAttributes,
            None if self.twins(id).is_empty() => Fit::Absent,
            None => Fit::Inherited,
        }
    }
}
