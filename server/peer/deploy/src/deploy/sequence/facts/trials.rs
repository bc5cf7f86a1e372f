//! Whether a name may try its candidate, and whether it may keep it.

use grapevine_control::rollout::participant::{Grant, Verdict};
use grapevine_control::wire::deploy_report::Health;

use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::{Host, Wanted};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::Id;

impl<H: Host> Facts<'_, H> {
    /// Returns the grant with which the offered candidate may be tried in this round.
    pub(crate) fn grant(&self, id: Id) -> Option<Grant> {
        let Member { participation, seen, .. } = &self[id];
        let used = participation.last_attempt.saturating_sub(participation.setback.is_some().into());
        // The server withdraws the grant of a name whose former path is leaving the rollout.
        let can_try = self[id].offer().is_some()
            && !self.lacks_names(id)
            && self.other_paths(id).all(|it| self[it].is_bystander());
        if can_try { seen.participant.grant(participation.rollout(), used, self.round_ms) } else { None }
    }

    pub(crate) fn is_granted(&self, id: Id) -> bool {
        self.grant(id).is_some()
    }

    /// Returns whether the service keeps its slot in order to revert the candidate without a server.
    pub(crate) fn awaits_confirmation(&self, id: Id) -> bool {
        let Member { state, seen, .. } = &self[id];
        let Some(trial) = &state.trial else { return false };
        let is_over = seen.latest.as_ref().is_some_and(|it| it.file == trial.release.file && it.version > trial.base);
        let verdict = seen.participant.verdict(trial.rollout, trial.soak.map_or(0, |it| it.attempt), self.round_ms);
        let is_open =
            seen.participant.rollout() < trial.rollout || matches!(verdict, Verdict::Until(_) | Verdict::Expired);
        is_open && !is_over && self[id].leaving().is_none() && self.state.slot.is_some() && self.is_changing(id)
    }

    /// Returns whether a version has ended the candidate's rollout, and cannot replace it directly.
    pub(crate) fn is_candidate_in_the_way(&self, id: Id) -> bool {
        let member = &self[id];
        let Some(trial) = &member.state.trial else { return false };
        let Wanted { latest, is_stalled, .. } = &member.seen;
        let Some(goal) = member.successor() else {
            return *is_stalled
                && latest
                    .as_ref()
                    .is_some_and(|it| it.version > trial.base && it.content != Some(trial.release.content));
        };
        // The name that the version waits for may be failing only because of this candidate.
        let blocks_after = !self.awaited(id).is_empty() && self[member.check].health > Health::Unknown;
        let has_failed = member.rejection(goal).is_some() || member.attempts.retry.problem.is_some();
        goal.content != trial.release.content && (has_failed || blocks_after || self.due_version(id).is_none())
    }
}
