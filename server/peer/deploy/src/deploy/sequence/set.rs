//! Records the partners of a new release. The planner accepts them in one step, and lets none of them go back alone.

use shared::wire::deployment::Release;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::{Id, Move, Partner};

impl<H: Host> Sequence<H> {
    /// Ends each granted trial that needs a version which cannot be prepared. It would otherwise hold up its rollout for good.
    pub(super) fn fail_tied_trials(&mut self) {
        let facts = self.facts();
        let problem = |other: Id| Some((self[other].name(), self[other].attempts.retry.problem.as_ref()?));
        let reason = |id: Id| {
            let needed = facts.want(id)?.after.into_iter();
            let mut versions = needed.filter(|other| !facts.is_granted(*other) && facts.want(*other).is_none());
            let (name, problem) = versions.find_map(problem)?;
            Some((id, format!("it needs the latest version of {name}, which has failed: {problem}")))
        };

        for (id, reason) in self.ids().filter(|id| facts.is_granted(*id)).filter_map(reason).collect::<Vec<_>>() {
            self[id].fail_trial(&reason, None);
        }
    }

    /// A trial returns to an unaccepted first release. It must not if that one's partner would return to an earlier release.
    pub(super) fn drop_tied_bases(&mut self, moves: &[Move]) {
        let has_way_back = |id: Id, partner: &Partner| {
            let other = &self[partner.id];
            let is_too_old = |base: &Release| {
                self[id].state.partners.iter().any(|(name, least)| *name == other.key && base.version < *least)
            };
            other.state.releases.live.is_some()
                || self.other_paths(partner.id).any(|former| self[former].has_run() || self[former].is_in_use())
                || other.base().is_some_and(is_too_old)
        };
        let is_first = |it: &Member<H>| it.unproven().is_some() && it.base().is_none();
        let is_due = |id: &Id| {
            self.facts().is_granted(*id)
                && is_first(&self[*id])
                && self.facts().partners(*id).iter().any(|it| has_way_back(*id, it))
        };
        for id in moves.iter().filter(|it| it.is_deploy()).map(|it| it.id).filter(is_due).collect::<Vec<_>>() {
            let releases = &mut self[id].state.releases;
            releases.previous = releases.pending.take();
        }
    }

    /// Records the partners of a release that has just become the current one, once all of its change have.
    pub(super) fn note_partners(&mut self, id: Id) {
        let needed = self.facts().needs(id, self[id].state.trial.is_some()).into_iter();
        self[id].state.partners =
            needed.filter_map(|it| Some((self[it].key, self[it].unaccepted()?.version))).collect();
    }

    /// Forgets the partners that no longer matter, and marks a release whose partner is gone.
    pub(super) fn review_partners(&mut self) {
        if !self.members.iter().all(Member::is_usable) {
            return;
        }
        let is_saved = self.members.iter().all(|member| member.state == member.saved);

        for id in self.ids().filter(|id| !self[*id].state.partners.is_empty()).collect::<Vec<_>>() {
            let facts = self.facts();
            if self[id].unaccepted().is_none() {
                if is_saved && facts.left_behind(id).next().is_none() {
                    self[id].state.partners.clear();
                }
            } else if facts.open_partners(id).any(|it| facts.trying_partner(it).next().is_none()) {
                self[id].mark_for_revert();
            } else if self[id].promotion().is_some() && facts.inquiry(id).is_none() {
                // An operator may have published this candidate alone, with `--now`.
                let tied: Vec<_> = facts.needs(id, false).into_iter().map(|other| self[other].key).collect();
                self[id].state.partners.retain(|(name, _)| tied.contains(name));
            }
        }
    }
}
