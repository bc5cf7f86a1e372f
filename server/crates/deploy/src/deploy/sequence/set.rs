//! Keeps the members of a set together, although gossip delivers them one by one.
//!
//! A release *enters* only with those that it needs: the other candidates of its rollout, and the versions that a server
//! says it is tied to. Until they are accepted, those are its *partners*. Partners are accepted in one round, and the
//! planner lets none of them go back alone.

use grapevine_base::names::QualifiedName;
use grapevine_control::rollout::participant::Pacing;
use grapevine_control::wire::set::Tie;
use shared::ids::Version;
use shared::wire::deployment::Release;
use shared::wire::status::NameKey;

use crate::deploy::sequence::host::{Goal, Host};
use crate::deploy::sequence::planner::{Duty, Move, Partner, Standing, Want};
use crate::deploy::sequence::{Id, Member, Sequence};

impl<H: Host> Member<H> {
    fn ties(&self) -> &[Tie] {
        self.seen.orders.ties.as_ref().map_or(&[], |(_, ties)| ties)
    }

    /// Returns the current release if the machine may still go back from it.
    fn unaccepted(&self) -> Option<&Release> {
        self.state.trial.as_ref().map(|trial| &trial.release).or(self.unproven())
    }

    /// Returns the version that a release stands for, which is the latest one if that has its content.
    fn rank(&self, release: &Release) -> Version {
        let same = self.seen.version.as_ref().filter(|goal| goal.content == release.content);
        same.map_or(release.version, |goal| goal.update.version.max(release.version))
    }

    /// Returns the version that its unaccepted release stands for. A candidate is built on its base.
    fn unaccepted_rank(&self) -> Option<Version> {
        match &self.state.trial {
            Some(trial) => Some(self.promotion().map_or(trial.base, |goal| goal.update.version)),
            None => self.unproven().map(|release| self.rank(release)),
        }
    }
}

impl<H: Host> Sequence<H> {
    fn named(&self, name: NameKey) -> impl Iterator<Item = Id> + Clone + use<'_, H> {
        self.ids().filter(move |id| self[*id].key == name)
    }

    /// Returns the deployments of the other names in the newest rollout of `id`.
    fn mates(&self, id: Id) -> Vec<Id> {
        let others = self[id].seen.participant.set().iter().filter(|name| **name != self[id].key);
        others.flat_map(|name| self.named(*name)).filter(|other| self[*other].target.removal.is_none()).collect()
    }

    pub(super) fn with_mates(&self, id: Id) -> Vec<Id> {
        [vec![id], self.mates(id)].concat()
    }

    /// Returns the latest version of `id` if it may be part of a set, and no server has answered that yet.
    pub(super) fn inquiry(&self, id: Id) -> Option<Version> {
        let Member { seen, state, key, .. } = &self[id];
        let latest = seen.latest.as_ref()?;
        let is_answered = seen.orders.ties.as_ref().is_some_and(|(answered, _)| *answered >= latest.version);
        let is_in_place = state.releases.live.as_ref().is_some_and(|live| live.version >= latest.version)
            || (state.partners.is_empty() && self[id].current().is_some_and(|it| Some(it.content) == latest.content));
        let may_have_sets = || {
            seen.orders.pacing == Pacing::Sets
                && (self.is_counted() || (self.state.slot.is_some() && !self.is_paced()))
                && !self.is_one_run
                && self.members.iter().any(|other| other.key != *key)
        };

        let matters = || !is_in_place || self.ids().any(|other| self.tied_to(other).any(|it| it == id));
        (!is_answered && may_have_sets() && matters()).then_some(latest.version)
    }

    /// Returns the deployments that a due version of `id` is tied to.
    fn tied_to(&self, id: Id) -> impl Iterator<Item = Id> + use<'_, H> {
        let ties = if self.due_version(id).is_some() { self[id].ties() } else { &[] };
        ties.iter().flat_map(move |tie| self.named(tie.name))
    }

    /// Returns whether another name's latest version shows that a newer version of `id` is on its way.
    ///
    /// Suppose that cert v2 and key v2 have failed, and are rolled back. cert v3 arrives first, with the content that the machine
    /// runs. It is new enough for key v2, but belongs to key v3.
    fn is_overtaken(&self, id: Id) -> bool {
        let mut ties = self.tied_to(id).flat_map(|other| self[other].ties());
        ties.any(|tie| self[id].seen.latest.as_ref().is_some_and(|it| it.file == tie.file && it.version < tie.version))
    }

    /// Returns the deployments whose live release is too old for the latest version of `id`, each with the least version.
    fn unmet_ties(&self, id: Id) -> Vec<(Id, Version)> {
        let is_unmet = |other: Id, tie: &Tie| {
            let Member { seen, target, .. } = &self[other];
            let exists = seen.latest.as_ref().map_or(!seen.is_unpublished, |latest| latest.file == tie.file);
            let has_it =
                |it: Id| self[it].state.releases.live.as_ref().is_some_and(|live| self[it].rank(live) >= tie.version);
            exists && target.removal.is_none() && !self.twins(other).chain([other]).any(has_it)
        };

        let mut unmet = Vec::new();
        for tie in self[id].ties() {
            unmet.extend(self.named(tie.name).filter(|other| is_unmet(*other, tie)).map(|other| (other, tie.version)));
        }
        unmet
    }

    /// Returns the deployments that a new release of `id` needs beside it.
    pub(super) fn needs(&self, id: Id, is_candidate: bool) -> Vec<Id> {
        let mates = if is_candidate { self.mates(id) } else { Vec::new() };
        let tied = self.unmet_ties(id).into_iter().map(|(other, _)| other).filter(|other| !mates.contains(other));
        tied.chain(mates.iter().copied()).collect()
    }

    /// Returns whether a deployment has `version` or a later one, and has yet to change to it.
    fn can_reach(&self, id: Id, version: Version) -> bool {
        let has_arrived = |goal: &Goal| goal.update.version >= version;
        self.due_version(id).is_some_and(has_arrived)
            || (self.is_granted(id) && self[id].seen.latest.as_ref().is_some_and(|it| it.version >= version))
    }

    /// Adds what `want` needs. Returns `None` until all of that is on the machine.
    pub(super) fn tie(&self, id: Id, mut want: Want) -> Option<Want> {
        // A fleet that is down must not depend on a server for its fix.
        let may_guess = || {
            self.round_ms >= self[id].pursuit.ties_due_ms
                && self.state.slot.is_none()
                && matches!(self.standing(), Standing::Exempt(_))
        };
        want.awaits_ties = self.tied_to(id).chain([id]).any(|it| self.inquiry(it).is_some()) && !may_guess();
        if self.is_overtaken(id) {
            return None;
        }

        if self.is_granted(id) {
            let attempt = |id: Id| Some((self[id].participation.rollout(), self.grant(id)?.attempt));
            want.after = self.mates(id);
            if want.awaits_ties || want.after.iter().any(|mate| attempt(*mate) != attempt(id)) {
                return None;
            }
        }

        for (other, version) in self.unmet_ties(id) {
            if self[other].unaccepted_rank() >= Some(version) && self[other].leaving != Some(Duty::Revert) {
                want.beside.push(other);
            } else if self.can_reach(other, version) {
                want.after.push(other);
            } else {
                return None;
            }
        }
        Some(want)
    }

    /// Returns a name without which the latest version of `id` cannot go live, or its candidate cannot be tried.
    pub(super) fn awaited_member(&self, id: Id, is_candidate: bool) -> Option<QualifiedName> {
        let comes_along = |other: Id, version| self.mates(id).contains(&other) || self.can_reach(other, version);
        let is_awaited = |&(other, version): &(Id, Version)| {
            self[other].unaccepted_rank() < Some(version) && !(is_candidate && comes_along(other, version))
        };
        self.unmet_ties(id).into_iter().find(is_awaited).map(|(other, _)| self[other].target.name().clone())
    }

    /// Ends a granted trial that needs a version which cannot be prepared. It would otherwise hold up its rollout for good.
    pub(super) fn fail_tied_trial(&mut self, id: Id) {
        let problem = |other: Id| Some((self[other].target.name(), self[other].pursuit.retry.problem.as_ref()?));
        let needed = if self.is_granted(id) { self.want(id).unwrap_or_default().after } else { Vec::new() };
        let mut versions = needed.into_iter().filter(|other| !self.is_granted(*other) && self.want(*other).is_none());

        if let Some((name, problem)) = versions.find_map(problem) {
            let reason = format!("it needs the latest version of {name}, which has failed: {problem}");
            self[id].fail_trial(&reason, None);
        }
    }

    /// A trial returns to an unaccepted first release. It must not if that one's partner would return to an earlier release.
    pub(super) fn drop_tied_bases(&mut self, moves: &[Move]) {
        let has_way_back = |it: &Partner| self[it.id].state.releases.live.is_some() || self.is_moving(it.id);
        let is_first = |it: &Member<H>| it.unproven().is_some() && it.base().is_none();
        let is_due =
            |id: &Id| self.is_granted(*id) && is_first(&self[*id]) && self.partners(*id).iter().any(has_way_back);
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

    fn has_accepted(&self, &(name, version): &(NameKey, Version)) -> bool {
        self.named(name).any(|id| self[id].state.releases.live.as_ref().is_some_and(|live| live.version >= version))
    }

    /// Returns the deployments that have a partner's release, or a later one, and may still go back from it.
    fn bearers(&self, &(name, version): &(NameKey, Version)) -> impl Iterator<Item = Id> + use<'_, H> {
        self.named(name).filter(move |id| self[*id].unaccepted().is_some_and(|it| it.version >= version))
    }

    pub(super) fn partners(&self, id: Id) -> Vec<Partner> {
        let member = &self[id];
        let rollout = |it: &Member<H>| it.state.trial.as_ref().map(|trial| trial.rollout);
        let partner = |other: Id| Partner {
            id: other,
            is_exact: rollout(member).is_some()
                && rollout(member) == rollout(&self[other])
                && member.promotion().is_none(),
        };
        let open = member.state.partners.iter().filter(|it| member.unaccepted().is_some() && !self.has_accepted(it));
        open.flat_map(|it| self.bearers(it)).map(partner).collect()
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
            for other in open.into_iter().flat_map(|it| self.bearers(it)).collect::<Vec<_>>() {
                if let Some(release) = self[other].unaccepted().filter(|it| self[other].link.leads_to(it)).cloned() {
                    self.accept(other, release).await;
                }
            }
            if self.members.iter().all(|member| member.state == member.saved) {
                self[id].state.partners.clear();
            }
        } else if open.iter().any(|it| self.bearers(it).next().is_none()) {
            self[id].leaving = Some(Duty::Revert);
        } else if self[id].promotion().is_some() && self.inquiry(id).is_none() {
            // An operator may have published this candidate alone, with `--now`.
            let tied: Vec<_> = self.needs(id, false).into_iter().map(|other| self[other].key).collect();
            self[id].state.partners.retain(|(name, _)| tied.contains(name));
        }
    }
}
