//! How the deployments of a service relate to each other, and how far the service has got.

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_state::Phase;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::Id;
use crate::deploy::target::Target;

impl<H: Host> Sequence<H> {
    pub(crate) fn ids(&self) -> impl Iterator<Item = Id> + Clone + use<H> {
        (0..self.members.len()).map(Id)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self[Id(0)].host.now_ms()
    }

    pub(crate) fn is_changing(&self, id: Id) -> bool {
        self.state.names.contains(&self[id].key)
    }

    /// Returns whether an operator's order may begin, because no change awaits its result or is soaking.
    pub(crate) fn is_between_changes(&self) -> bool {
        !self.is_starting && self.state.slot.is_none_or(|slot| slot.has_failed)
    }

    /// Returns the deployments that share the check of `id`: its declared service, or only its name.
    pub(crate) fn sharing_check(&self, id: Id) -> impl Iterator<Item = Id> + Clone + use<'_, H> {
        self[self[id].check].members.iter().copied()
    }

    /// Returns the deployments of the same name at its former or its new path.
    pub(crate) fn other_paths(&self, id: Id) -> impl Iterator<Item = Id> + use<'_, H> {
        self.ids()
            .filter(move |it| self[*it].key == self[id].key && self[*it].target.is_other_path_of(&self[id].target))
    }

    /// Returns whether the service has worked with the name at its other path. A release from an earlier use of this path is
    /// then not the one that it runs.
    pub(crate) fn is_moving(&self, id: Id) -> bool {
        self.other_paths(id).any(|other| self[other].has_run())
    }

    /// Returns whether the name is linked at its new path.
    pub(crate) fn is_superseded(&self, id: Id) -> bool {
        self[id].target.removal.is_some() && self.other_paths(id).any(|other| self[other].is_in_use())
    }

    pub(crate) fn has_started(&self, id: Id) -> bool {
        // Services that only share a command start by themselves, but a converted table may continue as a service.
        let own = &self[id].target;
        let is_related = |it: &Target| own.service.is_none() || it.service.is_none() || it.is_declared_with(own);
        self.members.iter().any(|other| other.has_run() && is_related(&other.target))
    }

    /// Returns the other names that a declared service lacks for its first start.
    pub(crate) fn missing(&self, id: Id) -> Vec<QualifiedName> {
        // A name that is added during that start does not undo it.
        let is_under_way = || self.sharing_check(id).any(|it| self.is_changing(it) && self[it].is_in_use());
        let defined = self.other_paths(id).find(|other| self[*other].target.removal.is_none()).unwrap_or(id);
        if self[defined].target.service.is_none() || self.has_started(id) || is_under_way() {
            return Vec::new();
        }
        let others = self.sharing_check(id).filter(|other| *other != id).map(|other| &self[other]);
        let unlinked = others.filter(|other| other.target.removal.is_none() && !other.is_in_use());
        unlinked.map(|other| other.target.name().clone()).collect()
    }

    /// Returns whether the service has been working without a release of `id`.
    pub(crate) fn works_without(&self, id: Id) -> bool {
        let is_passing = |it: &Member<H>| it.has_run() && self[it.check].record.passed.is_some();
        self.is_moving(id) || (self.has_started(id) && self.members.iter().any(is_passing))
    }

    pub(crate) fn has_drain(&self) -> bool {
        self.members.iter().any(|member| member.target.drain.is_some() && member.workplace().is_some())
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.state.phase < Phase::Undrained
    }

    /// Returns the longest time that a change may take, including a second revision.
    pub(crate) fn budget_ms(&self) -> u64 {
        let budget_ms = |member: &Member<H>| member.target.budget_ms().saturating_add(member.seen.stop_ms);
        let longest_ms = self.members.iter().map(budget_ms).max().unwrap_or_default();
        longest_ms.saturating_mul(self.members.len().min(2) as u64)
    }
}
