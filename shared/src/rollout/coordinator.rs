//! The server's side of a rollout. Any host may step it, so all its state is stored and times are the database's.

use std::collections::BTreeMap;

use crate::format::{printable, truncated};
use crate::ids::PeerId;
use crate::wire::policy::Policy;
use crate::wire::release_event::ReleaseEvent;
use crate::wire::rollout::{Pause, Pulse, Rollout, StagesState, State, Trial, TrialState};
use crate::wire::status_message::ToMachine;
use crate::wire::trial::{Candidate, Offer, Order, Progress, RolloutEnd};
use crate::wire::zone::Zone;

/// How often a server renews the [`Pulse`] while any rollout is active.
pub const HEARTBEAT_MS: u64 = 2000;
/// A longer gap in the pulse means that no server was running.
pub const OUTAGE_MS: u64 = 6000;
/// For a machine whose report of its budget a restore has lost: four commands with the default timeout.
const ASSUMED_BUDGET_MS: u64 = 240_000;
const MAX_REASON_BYTES: usize = 2048;

/// One host's view of the machines that deploy the name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observations {
    /// Number of them in the roster, including those that are offline or too old to take part.
    pub deploying: usize,
    /// Those that are connected and can take part.
    pub online: BTreeMap<PeerId, Observation>,
    pub pulse: Pulse,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    pub name: String,
    pub is_canary: bool,
    pub zone: Option<Zone>,
    /// Its latest report about this rollout.
    pub progress: Option<Progress>,
}

impl Pulse {
    /// Renews the pulse for a host that has been running for `awake_ms`, however slow its database was meanwhile.
    pub fn beat(&mut self, awake_ms: u64, now_ms: u64) {
        let woke_ms = now_ms.saturating_sub(awake_ms);
        if woke_ms.saturating_sub(self.at_ms) > OUTAGE_MS {
            self.gap = self.at_ms..woke_ms;
        }
        self.at_ms = now_ms;
    }
}

impl Rollout {
    pub fn new(candidate: Candidate, policy: Policy, now_ms: u64) -> Self {
        let trials = BTreeMap::new();
        Self { candidate, policy, state: State::Running, stage: 0, trials, stepped_ms: now_ms, progressed_ms: now_ms }
    }

    /// Returns whether the candidate can still be promoted.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Running | State::Paused(_))
    }

    /// An aborted candidate stays until the next push, rollback or deletion, so that its changes can be shown.
    pub fn keeps_candidate(&self) -> bool {
        self.is_open() || matches!(self.state, State::Aborted(_))
    }

    /// Returns whether the rollout has ended with the base as the latest version.
    pub fn is_undone(&self) -> bool {
        matches!(self.state, State::Aborted(_) | State::Withdrawn)
    }

    /// Makes the rollout wait for those `machines` that have yet to revert, because they are online again.
    pub fn hear(&mut self, machines: &[PeerId], now_ms: u64) {
        for (_, trial) in self.trials.iter_mut().filter(|(id, _)| machines.contains(id)) {
            trial.heard_ms = now_ms;
        }
    }

    /// Returns whether further steps can change anything: the rollout is open, or machines are still reverting.
    pub fn is_active(&self) -> bool {
        let is_reverting = |trial: &Trial| trial.may_run_candidate() && trial.is_present(self.stepped_ms);
        self.is_open() || (self.is_undone() && self.trials.values().any(is_reverting))
    }

    /// Applies the observations and hands out grants. Returns whether the rollout has changed, which the mere passing
    /// of time does not cause.
    pub fn step(&mut self, observations: &Observations, now_ms: u64) -> bool {
        if !self.is_active() {
            return false;
        }
        let now_ms = now_ms.max(self.stepped_ms);
        let before = self.clone();
        let stopped_ms = observations.pulse.gap.start.max(self.stepped_ms);
        let had_outage = observations.pulse.gap.end.saturating_sub(stopped_ms) > OUTAGE_MS;
        self.stepped_ms = now_ms;
        self.trials.values_mut().filter(|trial| trial.is_heard).for_each(|trial| trial.heard_ms = now_ms);
        let idle = self.clone();
        if had_outage {
            self.recover(stopped_ms, now_ms);
        }
        self.observe(observations, now_ms);
        if self.is_open() {
            self.trials.values_mut().for_each(|trial| trial.expire(now_ms));
            self.abort_on_failures();
            self.advance(observations, now_ms);
        }
        let is_newly_gone = |trial: &Trial| trial.is_present(before.stepped_ms) && !trial.is_present(now_ms);
        if *self == idle && !had_outage && !before.trials.values().any(is_newly_gone) {
            *self = before;
            return false;
        }
        let states = |rollout: &Self| rollout.trials.values().map(|trial| trial.state.clone()).collect::<Vec<_>>();
        if (self.stage, &self.state, states(self)) != (before.stage, &before.state, states(&before)) {
            self.progressed_ms = now_ms;
        }
        true
    }

    fn observe(&mut self, observations: &Observations, now_ms: u64) {
        let is_open = self.is_open();
        for (id, observation) in observations.online.iter().filter(|_| is_open) {
            self.trials.entry(*id).or_insert_with(|| Trial::new(&observation.name, observation.is_canary, now_ms));
        }
        for (id, trial) in &mut self.trials {
            let Some(observation) = observations.online.get(id) else {
                trial.is_heard = false;
                continue;
            };
            // The delay limits the writes while another host misses the machine.
            if now_ms.saturating_sub(trial.heard_ms) >= HEARTBEAT_MS {
                trial.is_heard = true;
                trial.heard_ms = now_ms;
            }
            if trial.is_waiting() {
                trial.zone.clone_from(&observation.zone);
            }
            // Only a restore from a backup makes a server forget a grant.
            if let Some(Progress::Trying { attempt } | Progress::Healthy { attempt }) = observation.progress
                && attempt > trial.attempt
                && trial.is_waiting()
            {
                if trial.state == TrialState::Preparing {
                    trial.budget_ms = ASSUMED_BUDGET_MS;
                }
                trial.grant(self.policy.soak_ms, now_ms);
                trial.attempt = attempt;
                trial.is_excused = true;
            }
            if let Some(progress) = &observation.progress {
                trial.observe(progress, is_open);
            }
        }
    }

    /// The machines could not be heard or confirmed, which is not the candidate's fault.
    fn recover(&mut self, stopped_ms: u64, now_ms: u64) {
        self.trials.values_mut().for_each(|trial| trial.excuse(stopped_ms, now_ms));
        if self.state == State::Running {
            self.state = State::Paused(Pause::Outage);
        }
    }

    fn abort_on_failures(&mut self) {
        let mut failures = self.trials.values().filter_map(|trial| Some((&trial.name, trial.failure()?)));
        let count = failures.clone().count();
        let is_gone = |trial: &Trial| trial.failure().is_some() || !trial.is_present(self.stepped_ms);
        let have_all_failed = self.trials.values().all(is_gone);
        if let Some((name, reason)) = failures.next()
            && (count > self.policy.max_failures as usize || have_all_failed)
        {
            let reason = format!("{name} failed: {}", reason.lines().next().unwrap_or_default());
            self.abort(&reason);
        }
    }

    fn advance(&mut self, observations: &Observations, now_ms: u64) {
        let is_in_doubt = |(id, trial): (&PeerId, &Trial)| {
            let progress = observations.online.get(id).and_then(|observation| observation.progress.as_ref());
            trial.state == TrialState::Confirmed && !trial.is_passing(progress)
        };
        if self.trials.iter().any(is_in_doubt) {
            return;
        }
        while self.state == State::Running {
            let Some(stage) = self.policy.stages.get(self.stage) else { return self.state = State::Passed };
            let Some(target) = stage.covers(observations.deploying.max(self.trials.len())) else {
                return self.state = State::Paused(Pause::Stage);
            };
            self.grant(target, observations, now_ms);
            let confirmed = self.count(|trial| trial.state == TrialState::Confirmed);
            let is_awaited = |trial: &Trial| trial.is_waiting() && trial.is_present(now_ms);
            let is_complete = confirmed >= target || self.count(is_awaited) == 0;
            if confirmed == 0 || !is_complete || self.count(Trial::holds_slot) > 0 {
                return;
            }
            self.stage += 1;
        }
    }

    /// Starts trials until `target` machines have one: canaries first, and the others in an order of this rollout's own.
    fn grant(&mut self, target: usize, observations: &Observations, now_ms: u64) {
        let started = self.count(|trial| matches!(trial.state, TrialState::Trying(_) | TrialState::Confirmed));
        let slots = (self.policy.max_parallel as usize).saturating_sub(self.count(Trial::holds_slot));
        let wanted = slots.min(target.saturating_sub(started));
        if wanted == 0 {
            return;
        }
        let seed = self.candidate.rollout.to_be_bytes();
        let is_by_zone = self.policy.one_zone_at_a_time;
        let mut open_zone = self.trials.values().find(|trial| trial.holds_slot()).map(|trial| trial.zone.clone());
        let waiting = self.trials.iter_mut().filter(|(_, trial)| trial.is_waiting() && trial.is_present(now_ms));
        let mut waiting: Vec<_> = waiting.collect();
        waiting.sort_by_cached_key(|(id, trial)| {
            (
                !trial.is_canary,
                trial.zone.clone().filter(|_| is_by_zone),
                *blake3::Hasher::new().update(&seed).update(&id.0).finalize().as_bytes(),
            )
        });
        let is_ready = |id: &PeerId, trial: &Trial| {
            // A machine that has restarted prepares again.
            let progress = observations.online.get(id).and_then(|observation| observation.progress.as_ref());
            trial.state == TrialState::Ready && matches!(progress, Some(Progress::Ready { .. } | Progress::Failed(_)))
        };
        // The rest of one zone must not overtake another zone's canary.
        let is_canary_late = waiting.iter().any(|(id, trial)| trial.is_canary && (is_by_zone || !is_ready(id, trial)));
        let ready =
            waiting.into_iter().filter(|(id, trial)| is_ready(id, trial) && (trial.is_canary || !is_canary_late));
        let ready = ready.filter(|(_, it)| !is_by_zone || *open_zone.get_or_insert_with(|| it.zone.clone()) == it.zone);
        ready.take(wanted).for_each(|(_, trial)| trial.grant(self.policy.soak_ms, now_ms));
    }

    fn count(&self, matches: impl Fn(&Trial) -> bool) -> usize {
        self.trials.values().filter(|trial| matches(trial)).count()
    }

    /// Returns the state as users see it, and its reason.
    pub fn summary(&self) -> (StagesState, Option<String>) {
        let (state, reason) = match &self.state {
            State::Running | State::Passed => (StagesState::Running, None),
            State::Paused(Pause::Stage) => (StagesState::Paused, Some("the policy waits for an operator")),
            State::Paused(Pause::Operator) => (StagesState::Paused, Some("an operator paused it")),
            State::Paused(Pause::Outage) => (StagesState::Paused, Some("no server was running")),
            State::Promoted(_) => (StagesState::Promoted, None),
            State::Aborted(reason) => (StagesState::Aborted, Some(reason.as_str())),
            State::Superseded | State::Withdrawn => (StagesState::Superseded, None),
        };
        (state, reason.map(printable))
    }

    /// Returns the current stage, counted from 1.
    pub fn stage_number(&self) -> usize {
        (self.stage + 1).min(self.policy.stages.len())
    }

    /// Returns the event that announces the current state and stage.
    pub fn event(&self) -> ReleaseEvent {
        let (state, reason) = self.summary();
        ReleaseEvent::Rollout { state, stage: self.stage_number(), stages: self.policy.stages.len(), reason }
    }

    /// Lets running trials finish, and starts no others.
    pub fn pause(&mut self) {
        if self.state == State::Running {
            self.state = State::Paused(Pause::Operator);
        }
    }

    pub fn resume(&mut self, now_ms: u64) {
        if let State::Paused(pause) = self.state {
            self.stage += usize::from(pause == Pause::Stage);
            self.state = State::Running;
            self.progressed_ms = now_ms;
        }
    }

    pub fn abort(&mut self, reason: &str) {
        if self.is_open() {
            self.state = State::Aborted(truncated(reason, MAX_REASON_BYTES).to_owned());
        }
    }

    /// Returns what to tell a machine, even if it has reported nothing, as after a restart.
    pub fn offer(&self, machine: &PeerId, now_ms: u64) -> Option<ToMachine> {
        let trial = self.trials.get(machine)?;
        let end = || {
            let file = self.candidate.update.file.clone();
            ToMachine::End(RolloutEnd { file, rollout: self.candidate.rollout, has_moved_on: false })
        };
        if !self.is_open() {
            return (self.is_undone() && trial.may_run_candidate()).then(end);
        }
        let attempt = trial.attempt;
        let (order, remaining_ms) = match &trial.state {
            TrialState::Preparing | TrialState::Ready => (Order::Prepare, 0),
            TrialState::Trying(lease) => {
                (Order::Try { attempt, is_confirmed: false }, lease.deadline_ms.saturating_sub(now_ms))
            }
            TrialState::Confirmed => (Order::Try { attempt, is_confirmed: true }, 0),
            TrialState::Failed { .. } | TrialState::Reverted => return Some(end()),
        };
        let candidate = self.candidate.clone();
        Some(ToMachine::Offer(Box::new(Offer { candidate, order, remaining_ms, soak_ms: self.policy.soak_ms })))
    }
}
