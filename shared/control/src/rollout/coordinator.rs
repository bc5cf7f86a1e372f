//! The server's side of a rollout. Any host may step it, so all its state is stored and times are the database's.

use std::collections::BTreeMap;

use shared::format::{printable, truncated};
use shared::ids::PeerId;
use shared::wire::release_event::ReleaseEvent;
use shared::wire::zone::Zone;

use crate::output::message_without_output;
pub use crate::rollout::trial::Absence;
use crate::wire::policy::Policy;
use crate::wire::rollout::{Pause, Pulse, Rollout, StagesState, State, Trial, TrialState};
use crate::wire::status_message::ToMachine;
use crate::wire::trial::{Candidate, Offer, Order, Progress, RolloutEnd, RolloutId, progress_in};

/// How often a server renews the [`Pulse`] while any rollout is active.
pub const HEARTBEAT_MS: u64 = 2000;
/// A longer gap in the pulse means that no server was running.
const OUTAGE_MS: u64 = 6000;
/// For a machine whose budget is not on record: four commands with the default timeout.
const ASSUMED_BUDGET_MS: u64 = 240_000;
const MAX_REASON_BYTES: usize = 2048;

/// One host's view of the machines that deploy the name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observations {
    /// Number of them in the roster, including those that are offline.
    pub deploying: usize,
    /// Those that are connected and can take part.
    pub online: BTreeMap<PeerId, Observation>,
    /// Those that take no part for now. An excused one can also be in `online`.
    pub away: BTreeMap<PeerId, Absence>,
    pub pulse: Pulse,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    pub name: String,
    pub is_canary: bool,
    pub zone: Option<Zone>,
    /// Its latest report about a rollout of the file.
    pub trial: Option<(RolloutId, Progress)>,
    /// The rollout whose candidate is live and healthy there, if any.
    pub passes: Option<RolloutId>,
    pub condition: Condition,
    pub course: Course,
    /// Whether the name is a fleet configuration that the machine's services are still applying or reverting.
    pub is_applying: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Passing,
    Unknown,
    /// Lasts until the next pass, also through a restart of the service.
    Failing,
}

/// How far a machine has got with the name's latest version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Course {
    Behind,
    /// It waits for another name.
    Deferred,
    /// It has a result, which may be a failure.
    Tried,
}

impl Observations {
    /// Counts the machines that a percentage limit refers to. Those that are stopped or offline may serve nobody.
    pub(super) fn serving(&self) -> usize {
        self.online.keys().filter(|id| !self.away.contains_key(id)).count()
    }

    pub(super) fn progress(&self, machine: &PeerId, rollout: RolloutId) -> Option<&Progress> {
        let (known, progress) = self.online.get(machine)?.trial.as_ref()?;
        progress_in(rollout, *known, progress)
    }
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
        Self {
            candidate,
            set: Vec::new(),
            policy,
            state: State::Running,
            stage: 0,
            trials,
            stepped_ms: now_ms,
            progressed_ms: now_ms,
        }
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

    /// Applies the observations. The mere passing of time changes nothing.
    pub(super) fn step(&mut self, observations: &Observations, now_ms: u64) {
        if !self.is_active() {
            return;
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
        if observations.serving() > 0 {
            // The limits then stay fixed, although machines go offline.
            self.policy = self.policy.resolved(observations.serving());
        }
        self.observe(observations, now_ms);
        if self.is_open() {
            self.trials.values_mut().for_each(|trial| trial.expire(now_ms));
            self.note_stages();
            self.abort_on_failures(observations.serving());
            self.advance(observations, now_ms);
        }
        let is_newly_gone = |trial: &Trial| trial.is_present(before.stepped_ms) && !trial.is_present(now_ms);
        if *self == idle && !had_outage && !before.trials.values().any(is_newly_gone) {
            *self = before;
            return;
        }
        let states = |rollout: &Self| rollout.trials.values().map(|trial| trial.state.clone()).collect::<Vec<_>>();
        if (self.stage, &self.state, states(self)) != (before.stage, &before.state, states(&before)) {
            self.progressed_ms = now_ms;
        }
    }

    fn observe(&mut self, observations: &Observations, now_ms: u64) {
        let is_open = self.is_open();
        for (id, observation) in
            observations.online.iter().filter(|(id, _)| is_open && !observations.away.contains_key(id))
        {
            self.trials.entry(*id).or_insert_with(|| Trial::new(&observation.name, observation.is_canary, now_ms));
        }
        for (id, trial) in &mut self.trials {
            if observations.away.get(id) == Some(&Absence::OutOfService)
                && Some(now_ms) < trial.reported_ms(self.policy.soak_ms)
            {
                continue;
            }
            if let Some(absence) =
                observations.away.get(id).filter(|it| **it != Absence::Halting || !trial.is_in_progress())
            {
                trial.leave(*absence);
                trial.is_heard = false;
                continue;
            }
            let Some(observation) = observations.online.get(id) else {
                trial.is_heard = false;
                continue;
            };
            let progress = observations.progress(id, self.candidate.rollout);
            // The delay limits the writes while another host misses the machine.
            if std::mem::take(&mut trial.is_away) || now_ms.saturating_sub(trial.heard_ms) >= HEARTBEAT_MS {
                trial.is_heard = true;
                trial.heard_ms = now_ms;
            }
            if trial.is_waiting() {
                trial.zone.clone_from(&observation.zone);
            }

            // Adopt a trial that the machine runs without a lease. A restore from a backup forgets the grant. An outage
            // that outlasts the lease ends it before the machine reconnects, although the machine may have begun its soak
            // again. It would then never ask for another trial. Test: `soak_continues_to_a_promotion`.
            let has_outlived_lease = trial.is_excused && observation.passes == Some(self.candidate.rollout);
            if let Some(&(Progress::Trying { attempt } | Progress::Healthy { attempt })) = progress
                && (attempt > trial.attempt || (attempt == trial.attempt && has_outlived_lease))
                && trial.is_waiting()
            {
                if trial.state == TrialState::Preparing {
                    trial.budget_ms = ASSUMED_BUDGET_MS;
                }
                trial.grant(self.policy.soak_ms, now_ms);
                trial.attempt = attempt;
                trial.is_excused = true;
            }
            if let Some(progress) = progress {
                trial.observe(progress, is_open);
            }
            if matches!(trial.state, TrialState::Trying(_)) {
                let passes = observation.passes == Some(self.candidate.rollout);
                if passes {
                    trial.soaking_ms.get_or_insert(now_ms);
                }
                // Its soak has begun again, or its services wait for their slots.
                if is_open && (passes || observation.is_applying) {
                    trial.renew(self.policy.soak_ms, now_ms);
                }
            }
        }
    }

    fn note_stages(&mut self) {
        let stage = self.stage_number().saturating_sub(1);
        for trial in self.trials.values_mut().filter(|trial| !trial.is_waiting()) {
            trial.stage.get_or_insert(stage);
        }
    }

    /// The machines could not be heard or confirmed, which is not the candidate's fault.
    fn recover(&mut self, stopped_ms: u64, now_ms: u64) {
        self.trials.values_mut().for_each(|trial| trial.excuse(stopped_ms, now_ms));
        if self.state == State::Running {
            self.state = State::Paused(Pause::Outage);
        }
    }

    fn abort_on_failures(&mut self, serving: usize) {
        let mut failures = self.trials.values().filter_map(|trial| Some((&trial.name, trial.failure()?)));
        let count = failures.clone().count();
        let is_gone = |trial: &Trial| trial.failure().is_some() || !trial.is_present(self.stepped_ms);
        let have_all_failed = self.trials.values().all(is_gone);
        if let Some((name, reason)) = failures.next()
            && (count > self.policy.failure_limit().of(serving) || have_all_failed)
        {
            let reason = format!("{name} failed: {}", reason.lines().next().unwrap_or_default());
            self.abort(&reason);
        }
    }

    /// Returns the confirmed machines that have no recent pass.
    pub(super) fn in_doubt(&self, observations: &Observations) -> Vec<PeerId> {
        let is_in_doubt = |(id, trial): &(&PeerId, &Trial)| {
            trial.is_confirmed() && !trial.is_passing(observations.progress(id, self.candidate.rollout))
        };
        self.trials.iter().filter(is_in_doubt).map(|(id, _)| *id).collect()
    }

    fn advance(&mut self, observations: &Observations, now_ms: u64) {
        if !self.in_doubt(observations).is_empty() {
            return;
        }
        while self.state == State::Running {
            let Some(stage) = self.policy.stages.get(self.stage) else { return self.state = State::Passed };
            let Some(target) = stage.covers(observations.deploying.max(self.trials.len())) else {
                return self.state = State::Paused(Pause::Stage);
            };
            let confirmed = self.count(Trial::is_confirmed);
            let is_awaited = |trial: &Trial| trial.is_waiting() && trial.is_present(now_ms);
            let is_complete = confirmed >= target || self.count(is_awaited) == 0;
            if confirmed == 0 || !is_complete || self.count(Trial::is_in_progress) > 0 {
                return;
            }
            self.stage += 1;
        }
    }

    /// Returns how many more trials the current stage and the rollout's own limit allow.
    pub(super) fn vacancies(&self, observations: &Observations) -> usize {
        let total = observations.deploying.max(self.trials.len());
        let target = self.policy.stages.get(self.stage).and_then(|stage| stage.covers(total)).unwrap_or(0);
        let trying = self.count(|trial| matches!(trial.state, TrialState::Trying(_)));
        let free = self.policy.parallel(observations.serving()).saturating_sub(trying);
        target.saturating_sub(trying + self.count(Trial::is_confirmed)).min(free)
    }

    /// Returns the machines that could begin a trial now.
    pub(super) fn ready(&self, observations: &Observations, now_ms: u64) -> Vec<PeerId> {
        let is_ready = |(id, trial): &(&PeerId, &Trial)| {
            // A machine that has restarted prepares again.
            let progress = observations.progress(id, self.candidate.rollout);
            trial.state == TrialState::Ready
                && trial.is_present(now_ms)
                && matches!(progress, Some(Progress::Ready { .. } | Progress::Failed(_)))
        };
        self.trials.iter().filter(is_ready).map(|(id, _)| *id).collect()
    }

    /// Orders the `ready` machines: unhealthy ones, then canaries, then the rest.
    pub(super) fn queue(&self, ready: &[PeerId], observations: &Observations, now_ms: u64) -> Vec<PeerId> {
        let is_by_zone = self.policy.one_zone_at_a_time;
        let is_failing = |id| observations.online.get(id).is_some_and(|it| it.condition == Condition::Failing);
        // The rest of one zone must not overtake another zone's canary.
        let mut canaries =
            self.trials.iter().filter(|(_, it)| it.is_canary && it.is_waiting() && it.is_present(now_ms));
        let is_canary_late = canaries.any(|(id, _)| is_by_zone || !ready.contains(id));

        let mut queue: Vec<_> = ready.iter().filter_map(|id| self.trials.get_key_value(id)).collect();
        queue.retain(|(id, trial)| !is_canary_late || trial.is_canary || is_failing(*id));
        queue.sort_by_cached_key(|(id, trial)| (!is_failing(*id), rank(self.candidate.rollout, is_by_zone, id, trial)));
        queue.into_iter().map(|(id, _)| *id).collect()
    }

    /// Begins a machine's trial, and returns the number of the attempt.
    pub(super) fn admit(&mut self, machine: &PeerId, has_slot: bool, now_ms: u64) -> u32 {
        let Some(trial) = self.trials.get_mut(machine) else { return 0 };
        trial.grant(self.policy.soak_ms, now_ms);
        // A machine that has recovered meanwhile declines, and gets another attempt.
        trial.is_slotless = !has_slot;
        trial.is_excused = !has_slot;
        let attempt = trial.attempt;

        self.stepped_ms = self.stepped_ms.max(now_ms);
        self.progressed_ms = self.stepped_ms;
        self.note_stages();
        attempt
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

    /// Returns the stage of each machine, counted from 1, if `deploying` machines deploy the name. For a waiting machine
    /// this is a forecast, which changes if another one fails or is late.
    pub fn stages_by_machine(&self, deploying: usize) -> BTreeMap<PeerId, usize> {
        let mut stages: BTreeMap<_, _> = self.trials.iter().filter_map(|(id, it)| Some((*id, it.stage? + 1))).collect();
        // While the rollout continues, another machine takes the place of one that has failed.
        let started = self.count(|trial| trial.stage.is_some() && (trial.failure().is_none() || !self.is_open()));
        let waiting =
            self.trials.iter().filter(|(_, trial)| trial.stage.is_none() && trial.is_present(self.stepped_ms));
        let mut waiting: Vec<_> = waiting.collect();
        let is_by_zone = self.policy.one_zone_at_a_time;
        waiting.sort_by_cached_key(|(id, trial)| rank(self.candidate.rollout, is_by_zone, id, trial));
        let total = deploying.max(self.trials.len());
        for (place, (id, _)) in (started + 1..).zip(waiting) {
            let mut remaining = (1..).zip(&self.policy.stages).skip(self.stage);
            let stage = remaining.find(|(_, stage)| stage.covers(total) >= Some(place));
            stages.extend(stage.map(|(number, _)| (*id, number)));
        }
        stages
    }

    /// Returns the event that announces the current state and stage.
    pub fn event(&self) -> ReleaseEvent {
        let (state, reason) = self.summary();
        let reason = reason.as_deref().map(message_without_output);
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
        let offer = Box::new(Offer { candidate, order, remaining_ms, soak_ms: self.policy.soak_ms });
        let lacks_slot = trial.is_slotless && trial.is_in_progress();
        if !self.set.is_empty() {
            let set = self.set.iter().map(|member| member.name).collect();
            return Some(ToMachine::SetOffer { offer, has_slot: !lacks_slot, set });
        }
        Some(if lacks_slot { ToMachine::Admission(offer) } else { ToMachine::Offer(offer) })
    }
}

/// Orders the trials: canaries first, and the others in an order of this rollout's own.
fn rank(rollout: RolloutId, is_by_zone: bool, id: &PeerId, trial: &Trial) -> (bool, Option<Zone>, [u8; 32]) {
    let zone = if is_by_zone { trial.zone.clone() } else { None };
    (!trial.is_canary, zone, *blake3::Hasher::new().update(&rollout.to_be_bytes()).update(&id.0).finalize().as_bytes())
}
