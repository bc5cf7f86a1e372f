//! The server's side of turns. Trials and all other changes of a service's names share the strictest limit.

use std::collections::{BTreeMap, BTreeSet};

use shared::ids::PeerId;
use shared::wire::zone::Zone;

use crate::rollout::coordinator::{ASSUMED_BUDGET_MS, Absence, Busy, Observation, Observations};
use crate::rollout::services::Pace;
use crate::rollout::trial::TRANSIT_MS;
use crate::wire::policy::Policy;
use crate::wire::rollout::Rollout;
use crate::wire::trial::{Progress, RolloutId};
use crate::wire::turn::{Claim, Need, Turn, Turns};

/// How often a server tells a waiting machine that it is still there.
pub const REMINDER_MS: u64 = 10_000;
/// How long a machine waits for a turn without hearing from a server, before its own delay begins.
pub const PATIENCE_MS: u64 = 60_000;
/// How long `--now` lasts. Machines that return later take turns again.
const URGENCY_MS: u64 = 3_600_000;

/// All that is stored about when the machines change one file. It is stepped in one transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coordination {
    pub rollout: Option<Rollout>,
    pub policy: Option<Policy>,
    pub turns: Turns,
    /// The turns of the other names of the file's services, which a step only reads.
    pub sibling_turns: Vec<Turns>,
}

/// Returns how long a machine waits beyond [`PATIENCE_MS`], so that machines without a server restart at different times.
/// While turns are halted, it waits for ever, because the change would break its service too.
pub fn fallback_delay_ms(machine: &PeerId, is_halted: bool) -> u64 {
    if is_halted {
        return u64::MAX;
    }
    let [high, low, ..] = machine.0;
    u64::from(u16::from_be_bytes([high, low])) * PATIENCE_MS / (1 << 16)
}

impl Coordination {
    /// Applies the observations, and hands out turns and trials. The mere passing of time changes nothing.
    pub fn step(&mut self, observations: &Observations, now_ms: u64) {
        self.step_turns(observations, now_ms);
        let busy = self.busy(self.rollout.as_ref().map(|rollout| rollout.candidate.rollout), now_ms);
        if self.rollout.as_mut().is_some_and(|rollout| rollout.step(observations, &busy, now_ms)) {
            self.step_turns(observations, now_ms);
        }
        if self.turns.holders.is_empty() {
            self.turns.siblings.clear();
        } else {
            self.turns.siblings.extend(&observations.siblings);
        }
    }

    fn step_turns(&mut self, observations: &Observations, now_ms: u64) {
        let pace = self.pace(observations);
        let rollout = self.rollout.as_ref();
        self.turns.follow_trials(rollout.filter(|rollout| rollout.is_active() && pace.is_some()), observations, now_ms);
        if pace.is_some() {
            self.turns.record_seized(rollout, observations, now_ms);
        }
        // Even without a policy, turns end only with their claims: another host may know more about the services.
        self.turns.release(rollout, observations, now_ms);
        let Some(pace) = pace else { return self.turns.set_urgent(false, now_ms) };
        let busy = self.busy(None, now_ms);
        self.turns.grant(pace, &busy, rollout, observations, now_ms);
    }

    /// Returns `None` if no name of the file's services has a policy. There are no turns then.
    pub fn pace(&self, observations: &Observations) -> Option<Pace> {
        let policy = self.policy.as_ref().or(observations.default_policy.as_ref());
        let own = policy.map(|policy| Pace::of(policy, observations.serving()));
        own.into_iter().chain(observations.sibling_pace).reduce(Pace::strictest)
    }

    fn busy(&self, rollout: Option<RolloutId>, now_ms: u64) -> Busy {
        let siblings = self.sibling_turns.iter().flat_map(|turns| turns.beside(None, now_ms)).collect();
        Busy { own: self.turns.beside(rollout, now_ms).collect(), siblings }
    }

    /// Returns whether a machine has asked for a turn, and does not have it.
    pub fn is_waiting(&self, machine: &PeerId, observation: &Observation) -> bool {
        self.turns.lacks(machine, observation.claim(self.rollout.as_ref()))
    }
}

impl Turns {
    /// Records whether the latest push, rollback or abort had `--now`.
    pub fn set_urgent(&mut self, is_urgent: bool, now_ms: u64) {
        self.urgent_until_ms = if is_urgent { now_ms + URGENCY_MS } else { 0 };
    }

    /// Returns the number of a machine's claim that may proceed, or 0.
    pub fn granted(&self, machine: &PeerId) -> u64 {
        self.holders.get(machine).and_then(|turn| turn.claim).unwrap_or(0)
    }

    fn lacks(&self, machine: &PeerId, claim: Claim) -> bool {
        claim.need == Need::Wanted && self.granted(machine) < claim.number
    }

    /// Returns the turns that count against the limits, apart from the trials of `rollout`.
    fn beside(&self, rollout: Option<RolloutId>, now_ms: u64) -> impl Iterator<Item = (PeerId, Option<Zone>)> {
        let counts = move |turn: &Turn| now_ms < turn.deadline_ms && (turn.claim.is_some() || turn.trial != rollout);
        self.holders.iter().filter(move |(_, turn)| counts(turn)).map(|(id, turn)| (*id, turn.zone.clone()))
    }

    fn follow_trials(&mut self, active: Option<&Rollout>, observations: &Observations, now_ms: u64) {
        let active_id = active.map(|rollout| rollout.candidate.rollout);
        for (id, turn) in &mut self.holders {
            let is_current = turn.reported_ms <= Some(now_ms);
            let has_left = |rollout| observations.online.get(id).is_some_and(|it| it.has_left(rollout, is_current));
            turn.trial
                .take_if(|rollout| Some(*rollout) == active_id || now_ms >= turn.deadline_ms || has_left(*rollout));
        }
        for (id, trial) in active.iter().flat_map(|rollout| &rollout.trials) {
            if let Some(lease) = trial.lease().filter(|lease| now_ms < lease.end_ms) {
                let turn = self.holders.entry(*id).or_default();
                turn.zone.clone_from(&trial.zone);
                turn.deadline_ms = turn.deadline_ms.max(lease.end_ms);
                turn.trial = active_id;
                turn.reported_ms = active.and_then(|rollout| trial.reported_ms(rollout.policy.soak_ms));
            }
        }
    }

    fn record_seized(&mut self, rollout: Option<&Rollout>, observations: &Observations, now_ms: u64) {
        for (id, observation) in &observations.online {
            let claim = observation.claim(rollout);
            if claim.need == Need::Taken && self.granted(id) < claim.number {
                self.give(*id, observation, claim, now_ms);
            }
        }
    }

    fn release(&mut self, rollout: Option<&Rollout>, observations: &Observations, now_ms: u64) {
        self.holders.retain(|id, turn| {
            let is_late = now_ms >= turn.deadline_ms;
            let claim = observations.online.get(id).map(|observation| observation.claim(rollout));
            // A late turn that is still taken stays on record, or it would begin again.
            turn.claim.take_if(|number| match claim {
                Some(claim) if claim.number < *number => is_late,
                Some(Claim { need: Need::Taken, .. }) => false,
                // A host with an old report can restore a turn that has ended, which the next claim must not inherit.
                Some(Claim { need: Need::Wanted, number: next, .. }) => is_late || next > *number,
                Some(_) => true,
                None => is_late || observations.last_claims.get(id).is_some_and(|last| last >= number),
            });
            (turn.claim.is_some() || turn.trial.is_some()) && observations.away.get(id) != Some(&Absence::Forgotten)
        });
    }

    fn grant(&mut self, pace: Pace, busy: &Busy, rollout: Option<&Rollout>, observations: &Observations, now_ms: u64) {
        let claims = observations.online.iter().map(|(id, observation)| (id, observation, observation.claim(rollout)));
        let mut waiting: Vec<_> = claims.filter(|(id, _, claim)| self.lacks(id, *claim)).collect();
        waiting.sort_by_key(|(_, observation, _)| (&observation.zone, &observation.name));
        let disturbed: BTreeMap<_, _> = busy.own.iter().chain(&busy.siblings).collect();
        let mut free = pace.parallel.saturating_sub(disturbed.len());
        // A turn that was seized beyond the limit covers no further change.
        let is_within_limit = disturbed.len() <= pace.parallel;
        let mut zones: BTreeSet<_> = disturbed.into_values().collect();
        for (id, observation, claim) in waiting {
            let is_urgent = now_ms < self.urgent_until_ms && observation.is_behind;
            let may_begin = !(observations.is_halted || observation.is_halted || busy.siblings.contains_key(id));
            let has_turn = is_within_limit && busy.own.contains_key(id);
            let is_in_zone = !pace.is_by_zone || zones.iter().all(|zone| **zone == observation.zone);
            if is_urgent || (may_begin && (has_turn || (free > 0 && is_in_zone))) {
                free = free.saturating_sub(usize::from(!has_turn));
                zones.insert(&observation.zone);
                self.give(*id, observation, claim, now_ms);
            }
        }
    }

    fn give(&mut self, machine: PeerId, observation: &Observation, claim: Claim, now_ms: u64) {
        let turn = self.holders.entry(machine).or_default();
        turn.zone.clone_from(&observation.zone);
        turn.deadline_ms = turn.deadline_ms.max(now_ms.saturating_add(claim.budget_ms).saturating_add(2 * TRANSIT_MS));
        turn.claim = Some(claim.number);
    }
}

impl Observation {
    /// Returns whether the machine can no longer begin or fail a trial in `rollout`. The lack of a report counts only if the
    /// observation `is_current`.
    fn has_left(&self, rollout: RolloutId, is_current: bool) -> bool {
        self.trial.as_ref().map_or(is_current, |(known, progress)| (*known, progress.has_left()) > (rollout, false))
    }

    /// A peer of release 0.3.0 does not ask. It needs a turn before it hears that its candidate is no longer wanted.
    fn claim(&self, stored: Option<&Rollout>) -> Claim {
        self.claim.unwrap_or_else(|| {
            let Some((rollout, progress)) = &self.trial else { return Claim { number: u64::MAX, ..Claim::default() } };
            let must_leave = stored.is_some_and(|stored| {
                let id = stored.candidate.rollout;
                (id >= *rollout && stored.is_undone()) || (id > *rollout && stored.is_open())
            });
            let need = match progress {
                Progress::Trying { .. } | Progress::Healthy { .. } if must_leave => Need::Wanted,
                Progress::Failed(failure) if !failure.is_reverted => Need::Taken,
                Progress::Failed(_)
                | Progress::Preparing
                | Progress::Ready { .. }
                | Progress::Trying { .. }
                | Progress::Healthy { .. }
                | Progress::Ended => Need::None,
            };
            Claim { number: *rollout, need, budget_ms: ASSUMED_BUDGET_MS }
        })
    }
}
