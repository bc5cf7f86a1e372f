//! Which releases belong together. The members of a set are published together, but gossip delivers them one by one.
//!
//! A release is linked only together with those that it needs: the other candidates of its rollout, and the versions that a
//! server says it is tied to. Until they are accepted, those are its *partners*.

use std::collections::BTreeMap;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::set::Tie;
use shared::ids::Version;
use shared::wire::deployment::Release;
use shared::wire::status::NameKey;

use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::{Goal, Host};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::{Id, Partner};

impl<H: Host> Member<H> {
    pub(crate) fn ties(&self) -> &[Tie] {
        self.seen.orders.ties.as_ref().map_or(&[], |(_, ties)| ties)
    }

    /// Returns the current release if the machine may still go back from it.
    pub(crate) fn unaccepted(&self) -> Option<&Release> {
        self.state.trial.as_ref().map(|trial| &trial.release).or(self.unproven())
    }

    /// Returns the version that a release stands for, which is the latest one if that has its content.
    pub(crate) fn rank(&self, release: &Release) -> Version {
        let same = self.seen.version.as_ref().filter(|goal| goal.content == release.content);
        same.map_or(release.version, |goal| goal.update.version.max(release.version))
    }

    /// Returns the version that its unaccepted release stands for. A candidate is built on its base.
    pub(crate) fn unaccepted_rank(&self) -> Option<Version> {
        match &self.state.trial {
            Some(trial) => Some(self.promotion().map_or(trial.base, |goal| goal.update.version)),
            None => self.unproven().map(|release| self.rank(release)),
        }
    }
}

impl<'a, H: Host> Facts<'a, H> {
    /// Returns the deployments of the other names in the newest rollout of `id`.
    pub(crate) fn others_in_rollout(&self, id: Id) -> Vec<Id> {
        let others = self[id].seen.participant.set().iter().filter(|name| **name != self[id].key);
        others.flat_map(|name| self.named(*name)).filter(|other| self[*other].removal().is_none()).collect()
    }

    pub(crate) fn all_in_rollout(&self, id: Id) -> Vec<Id> {
        [vec![id], self.others_in_rollout(id)].concat()
    }

    /// Returns the latest version of `id` if it may be part of a set, and no server has answered that yet.
    pub(crate) fn inquiry(&self, id: Id) -> Option<Version> {
        let Member { seen, state, .. } = &self[id];
        let latest = seen.latest.as_ref()?;
        let is_answered = seen.orders.ties.as_ref().is_some_and(|(answered, _)| *answered >= latest.version);
        let is_in_place = state.releases.live.as_ref().is_some_and(|live| live.version >= latest.version)
            || (state.partners.is_empty() && self[id].current().is_some_and(|it| Some(it.content) == latest.content));
        let may_have_sets = || {
            (self.is_counted() || (self.state.slot.is_some() && !self.is_paced()))
                && !self.is_one_run
                && self.by_name.len() > 1
        };

        let tied = || self.known.tied.get_or_init(|| self.ids().flat_map(|other| self.tied_to(other)).collect());
        let matters = || !is_in_place || tied().contains(&id);
        (!is_answered && may_have_sets() && matters()).then_some(latest.version)
    }

    /// Returns the deployments that a due version of `id` is tied to.
    pub(crate) fn tied_to(&self, id: Id) -> impl Iterator<Item = Id> + use<'_, 'a, H> {
        let ties = if self.due_version(id).is_some() { self[id].ties() } else { &[] };
        ties.iter().flat_map(move |tie| self.named(tie.name))
    }

    /// Returns whether another name's latest version shows that a newer version of `id` is on its way.
    ///
    /// Suppose that cert v2 and key v2 have failed, and are rolled back. cert v3 arrives first, with the content that the machine
    /// runs. It is new enough for key v2, but belongs to key v3.
    pub(crate) fn is_overtaken(&self, id: Id) -> bool {
        let mut ties = self.tied_to(id).flat_map(|other| self[other].ties());
        ties.any(|tie| self[id].seen.latest.as_ref().is_some_and(|it| it.file == tie.file && it.version < tie.version))
    }

    /// Returns the deployments whose live release is too old for the latest version of `id`, each with the least version.
    pub(crate) fn unmet_ties(&self, id: Id) -> Vec<(Id, Version)> {
        let is_unmet = |other: Id, tie: &Tie| {
            let seen = &self[other].seen;
            let exists = seen.latest.as_ref().map_or(!seen.is_unpublished, |latest| latest.file == tie.file);
            let has_it =
                |it: Id| self[it].state.releases.live.as_ref().is_some_and(|live| self[it].rank(live) >= tie.version);
            exists && self[other].removal().is_none() && !self.other_paths(other).chain([other]).any(has_it)
        };

        let mut unmet = Vec::new();
        for tie in self[id].ties() {
            unmet.extend(self.named(tie.name).filter(|other| is_unmet(*other, tie)).map(|other| (other, tie.version)));
        }
        unmet
    }

    /// Returns the deployments that a new release of `id` needs beside it.
    pub(crate) fn needs(&self, id: Id, is_candidate: bool) -> Vec<Id> {
        let candidates = if is_candidate { self.others_in_rollout(id) } else { Vec::new() };
        let tied = self.unmet_ties(id).into_iter().map(|(other, _)| other).filter(|other| !candidates.contains(other));
        tied.chain(candidates.iter().copied()).collect()
    }

    /// Returns whether a deployment has `version` or a later one, and has yet to change to it.
    pub(crate) fn can_reach(&self, id: Id, version: Version) -> bool {
        let has_arrived = |goal: &Goal| goal.update.version >= version;
        self.due_version(id).is_some_and(has_arrived)
            || (self.is_granted(id) && self[id].seen.latest.as_ref().is_some_and(|it| it.version >= version))
    }

    /// Returns a name without which the latest version of `id` cannot go live, or its candidate cannot be tried.
    pub(crate) fn awaited_member(&self, id: Id, is_candidate: bool) -> Option<QualifiedName> {
        let comes_along =
            |other: Id, version| self.others_in_rollout(id).contains(&other) || self.can_reach(other, version);
        let is_awaited = |&(other, version): &(Id, Version)| {
            self[other].unaccepted_rank() < Some(version) && !(is_candidate && comes_along(other, version))
        };
        self.unmet_ties(id).into_iter().find(is_awaited).map(|(other, _)| self[other].name().clone())
    }

    /// Returns the name for which the offered candidate waits.
    pub(crate) fn awaited_by_offer(&self, id: Id) -> Option<QualifiedName> {
        self[id].offer()?;
        let needed = self.needs(id, true);
        let mut earlier = self[id].seen.awaited.iter().filter(|name| needed.iter().all(|it| self[*it].name() != *name));
        self.missing(id).pop().or_else(|| earlier.next().cloned()).or_else(|| self.awaited_member(id, true))
    }

    pub(crate) fn ties(&self) -> Vec<Vec<Id>> {
        self.ids().map(|id| self.needs(id, false)).collect()
    }

    pub(crate) fn has_accepted(&self, &(name, version): &(NameKey, Version)) -> bool {
        self.named(name).any(|id| self[id].state.releases.live.as_ref().is_some_and(|live| live.version >= version))
    }

    /// Returns the deployments that have a partner's release, or a later one, and may still go back from it.
    pub(crate) fn trying_partner(
        &self,
        &(name, version): &(NameKey, Version),
    ) -> impl Iterator<Item = Id> + use<'_, 'a, H> {
        self.named(name).filter(move |id| self[*id].unaccepted().is_some_and(|it| it.version >= version))
    }

    pub(crate) fn partners(&self, id: Id) -> Vec<Partner> {
        let member = &self[id];
        let rollout = |it: &Member<H>| it.state.trial.as_ref().map(|trial| trial.rollout);
        let partner = |other: Id| Partner {
            id: other,
            is_exact: rollout(member).is_some()
                && rollout(member) == rollout(&self[other])
                && member.promotion().is_none(),
        };
        let open = member.state.partners.iter().filter(|it| member.unaccepted().is_some() && !self.has_accepted(it));
        open.flat_map(|it| self.trying_partner(it)).map(partner).collect()
    }

    /// Returns the partners of `id` that have not been accepted, among the names that the group has.
    pub(crate) fn open_partners(&self, id: Id) -> impl Iterator<Item = &(NameKey, Version)> {
        let is_open = |it: &&(NameKey, Version)| !self.has_accepted(it) && self.by_name.contains_key(&it.0);
        self[id].state.partners.iter().filter(is_open)
    }

    /// Returns the linked partners of an accepted release that have yet to be accepted. Each name has its own state file, so a
    /// crash can fall between the writes for one set.
    pub(crate) fn left_behind(&self, id: Id) -> impl Iterator<Item = (Id, Release)> {
        let linked = |id: Id| Some((id, self[id].unaccepted().filter(|it| self[id].link.leads_to(it))?.clone()));
        self.open_partners(id).flat_map(|it| self.trying_partner(it)).filter_map(linked)
    }

    /// Returns the releases to accept now.
    pub(crate) fn acceptable(&self) -> BTreeMap<Id, Release> {
        let accepted = self.ids().filter(|id| self[*id].unaccepted().is_none());
        let incomplete: BTreeMap<_, _> = accepted.flat_map(|id| self.left_behind(id)).collect();
        if !incomplete.is_empty() && self.members.iter().all(Member::is_usable) {
            return incomplete;
        }

        let mut passed: BTreeMap<_, _> = self.ids().filter_map(|id| Some((id, self.passed(id)?))).collect();
        let must_wait =
            |id: Id, passed: &BTreeMap<_, _>| self.partners(id).iter().any(|it| !passed.contains_key(&it.id));
        while let Some(waiting) = passed.keys().copied().find(|id| must_wait(*id, &passed)) {
            passed.remove(&waiting);
        }
        passed
    }
}
