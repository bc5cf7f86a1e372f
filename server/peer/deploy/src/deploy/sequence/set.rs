//! Records the partners of a new release, and accepts them in one round. The planner lets none of them go back alone.

use shared::wire::deployment::Release;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::{Id, Move, Partner};

impl<H: Host> Sequence<H> {
    /// Ends a granted trial that needs a version which cannot be prepared. It would otherwise hold up its rollout for good.
    pub(super) fn fail_tied_trial(&mut self, id: Id) {
        let problem = |other: Id| Some((self[other].target.name(), self[other].attempts.retry.problem.as_ref()?));
        let needed = if self.is_granted(id) { self.want(id).unwrap_or_default().after } else { Vec::new() };
        let mut versions = needed.into_iter().filter(|other| !self.is_granted(*other) && self.want(*other).is_none());

        if let Some((name, problem)) = versions.find_map(problem) {
            let reason = format!("it needs the latest version of {name}, which has failed: {problem}");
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
            other.state.releases.live.is_some() || self.is_moving(partner.id) || other.base().is_some_and(is_too_old)
        };
        let is_first = |it: &Member<H>| it.unproven().is_some() && it.base().is_none();
        let is_due = |id: &Id| {
            self.is_granted(*id) && is_first(&self[*id]) && self.partners(*id).iter().any(|it| has_way_back(*id, it))
        };
        for id in moves.iter().filter(|it| it.duty.is_none()).map(|it| it.id).filter(is_due).collect::<Vec<_>>() {
            let releases = &mut self[id].state.releases;
            releases.previous = releases.pending.take();
        }
    }

    /// Records the partners of a release that has just become the current one, once all of its change have.
    pub(super) fn note_partners(&mut self, id: Id) {
        let needed = self.needs(id, self[id].state.trial.is_some()).into_iter();
        self[id].state.partners =
            needed.filter_map(|it| Some((self[it].key, self[it].unaccepted()?.version))).collect();
    }

    /// Accepts the releases that have passed, unless a partner has yet to.
    pub(super) async fn review_sets(&mut self) {
        for id in self.ids() {
            if !self[id].state.partners.is_empty() && self.members.iter().all(Member::is_usable) {
                self.review_partners(id).await;
            }
        }

        let mut passed: Vec<_> = self.ids().filter(|id| self.passed(*id).is_some()).collect();
        let must_wait = |id: Id, passed: &[Id]| self.partners(id).iter().any(|it| !passed.contains(&it.id));
        while let Some(position) = passed.iter().position(|id| must_wait(*id, &passed)) {
            passed.remove(position);
        }

        for id in passed {
            if let Some(release) = self.passed(id) {
                self.accept(id, release).await;
            }
        }
    }

    /// Each name has its own state file, so a crash can fall between the writes for one set. This completes them.
    async fn review_partners(&mut self, id: Id) {
        let partners = self[id].state.partners.clone();
        let open: Vec<_> =
            partners.iter().filter(|it| !self.has_accepted(it) && self.named(it.0).count() > 0).collect();

        if self[id].unaccepted().is_none() {
            for other in open.into_iter().flat_map(|it| self.trying_partner(it)).collect::<Vec<_>>() {
                if let Some(release) = self[other].unaccepted().filter(|it| self[other].link.leads_to(it)).cloned() {
                    self.accept(other, release).await;
                }
            }
            if self.members.iter().all(|member| member.state == member.saved) {
                self[id].state.partners.clear();
            }
        } else if open.iter().any(|it| self.trying_partner(it).next().is_none()) {
            self[id].mark_for_revert();
        } else if self[id].promotion().is_some() && self.inquiry(id).is_none() {
            // An operator may have published this candidate alone, with `--now`.
            let tied: Vec<_> = self.needs(id, false).into_iter().map(|other| self[other].key).collect();
            self[id].state.partners.retain(|(name, _)| tied.contains(name));
        }
    }
}
