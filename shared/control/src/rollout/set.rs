//! Makes the rollouts of a set's members one rollout.
//!
//! Each member has its own row, so that whatever reads a single name needs no other. While the set is open, the gate steps
//! only the first, with the reports about all, and copies the result to the others.

use std::collections::btree_map::Entry;

use crate::rollout::coordinator::{Condition, Course, Observation, Observations};
use crate::wire::rollout::{Rollout, State};
use crate::wire::trial::{Progress, RolloutId, progress_in};

impl Rollout {
    /// Returns whether the rollout of another member decides for this one.
    pub fn is_follower(&self) -> bool {
        self.set.first().is_some_and(|first| first.file != self.candidate.update.file)
    }

    /// Takes over the progress of `leader`, if both are of one set.
    pub fn follow(&mut self, leader: &Self) {
        if self.candidate.rollout == leader.candidate.rollout && self.is_open() {
            *self = Self { candidate: self.candidate.clone(), ..leader.clone() };
        }
    }

    /// Returns the state in which this rollout must end, given the latest one of another member.
    pub(super) fn ending_beside(&self, other: Option<&Self>) -> Option<State> {
        match other {
            _ if !self.keeps_candidate() => None,
            // A ledger may lack an inactive rollout.
            None => self.is_open().then_some(State::Withdrawn),
            Some(other) if other.candidate.rollout != self.candidate.rollout || !other.keeps_candidate() => {
                Some(State::Withdrawn)
            }
            Some(other) => (self.is_open() && !other.is_open()).then(|| other.state.clone()),
        }
    }
}

impl Observations {
    /// Combines those of a set's members. A machine counts with the members that it deploys.
    pub(super) fn of_set(rollout: RolloutId, members: &[&Self]) -> Self {
        let mut all = Self::default();
        for member in members {
            all.deploying = all.deploying.max(member.deploying);
            all.pulse.clone_from(&member.pulse);
            for (id, observation) in &member.online {
                match all.online.entry(*id) {
                    Entry::Vacant(entry) => drop(entry.insert(observation.clone())),
                    Entry::Occupied(entry) => entry.into_mut().merge(observation, rollout),
                }
            }
        }

        for member in members {
            let away =
                member.away.iter().filter(|(id, _)| member.online.contains_key(id) || !all.online.contains_key(id));
            all.away.extend(away);
        }
        all
    }
}

impl Observation {
    /// Keeps the worse of each part.
    fn merge(&mut self, other: &Self, rollout: RolloutId) {
        let progress = |it: &Self| it.trial.as_ref().and_then(|(known, it)| progress_in(rollout, *known, it)).cloned();
        let worse = match (progress(self), progress(other)) {
            (one @ Some(Progress::Failed(_)), two @ Some(Progress::Failed(_))) => one.min(two),
            (failed @ Some(Progress::Failed(_)), _) | (_, failed @ Some(Progress::Failed(_))) => failed,
            (Some(Progress::Ended), _) | (_, Some(Progress::Ended)) => Some(Progress::Ended),
            (one, two) => one.min(two),
        };

        self.trial = worse.map(|progress| (rollout, progress));
        self.is_canary |= other.is_canary;
        self.passes = self.passes.min(other.passes);
        if self.condition == Condition::Passing || other.condition == Condition::Failing {
            self.condition = other.condition;
        }
        if other.course == Course::Deferred {
            self.course = other.course;
        }
    }
}
