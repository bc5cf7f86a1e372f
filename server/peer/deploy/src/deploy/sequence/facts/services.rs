//! How far each service of the group has got.

use std::collections::BTreeSet;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::Activity;
use shared::wire::status::MAX_ITEMS;

use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::Id;

#[derive(Debug)]
pub(super) struct Overview {
    /// In the order of their checks.
    services: Vec<Progress>,
    /// The first deployment of each `reload` that has worked with a release.
    reloaded: BTreeSet<Id>,
    /// Whether the check of a service that has run is passing.
    is_any_passing: bool,
    /// Whether a service that stays could return the machine to its load balancer.
    pub(super) can_undrain: bool,
    is_busy: bool,
    budget_ms: u64,
}

/// The progress of one service.
#[derive(Debug)]
pub(super) struct Progress {
    /// Whether it may have worked with any release.
    has_run: bool,
    /// The names that it lacks for its first start.
    unlinked: Vec<Id>,
    /// Whether new content of any name is on its way.
    pub(super) is_downloading: bool,
    is_reloading: bool,
}

impl<H: Host> Facts<'_, H> {
    pub(super) fn services(&self) -> &Overview {
        self.known.services.get_or_init(|| {
            let run = || self.members.iter().filter(|member| member.has_run());
            let can_undrain = |it: &Member<H>| {
                it.removal().is_none() && it.is_active() && (it.service().undrain.is_some() || !self.is_drained())
            };
            let longest_ms = self.members.iter().map(|it| it.budget_ms.saturating_add(it.seen.stop_ms)).max();

            Overview {
                services: self.checks.iter().map(|check| self.progress(&check.members)).collect(),
                reloaded: run().map(|member| member.reloader).collect(),
                is_any_passing: run().any(|member| self[member.check].record.passed.is_some()),
                can_undrain: self.members.iter().any(can_undrain),
                is_busy: self.members.iter().any(|member| member.activity != Activity::Idle),
                budget_ms: longest_ms.unwrap_or_default().saturating_mul(self.members.len().min(2) as u64),
            }
        })
    }

    fn progress(&self, members: &[Id]) -> Progress {
        let ids = || members.iter().copied();
        let has_run = ids().any(|id| self[id].has_run());
        // A name that is added during the first start does not undo it.
        let is_under_way = ids().any(|id| self.is_changing(id) && self[id].is_in_use());
        let is_lacking = |id: &Id| !has_run && !is_under_way && self[*id].removal().is_none() && !self[*id].is_in_use();

        Progress {
            has_run,
            unlinked: ids().filter(is_lacking).collect(),
            is_downloading: ids().any(|id| self.is_downloading(id)),
            is_reloading: ids().any(|id| self[id].state.must_reload && self[id].activity != Activity::Idle),
        }
    }

    #[expect(clippy::indexing_slicing, reason = "each service has one check")]
    pub(super) fn service(&self, id: Id) -> &Progress {
        &self.services().services[self[id].check.0]
    }

    /// Returns whether the service has worked with the name at its other path. A release from an earlier use of this path is
    /// then not the one that it runs.
    pub(crate) fn is_moving(&self, id: Id) -> bool {
        self.other_paths(id).any(|other| self[other].has_run())
    }

    /// Returns whether the name is linked at its new path.
    pub(crate) fn is_superseded(&self, id: Id) -> bool {
        self[id].removal().is_some() && self.other_paths(id).any(|other| self[other].is_in_use())
    }

    /// Returns whether its service may have worked with any release.
    pub(crate) fn has_started(&self, id: Id) -> bool {
        self.service(id).has_run
    }

    /// Also counts the other services that have its `reload`, as the sites of one web server do.
    pub(crate) fn has_program_run(&self, id: Id) -> bool {
        self.has_started(id) || self.services().reloaded.contains(&self[id].reloader)
    }

    fn unlinked_others(&self, id: Id) -> impl Iterator<Item = Id> {
        // A former path does not lack its own name, if that is all that its service has.
        let is_successor =
            move |other: Id| self[other].service().artifacts.len() == 1 && self.other_paths(id).any(|it| it == other);
        self.service(id).unlinked.iter().copied().filter(move |other| *other != id && !is_successor(*other))
    }

    /// Returns whether the service lacks other names for its first start.
    pub(crate) fn lacks_names(&self, id: Id) -> bool {
        self.unlinked_others(id).next().is_some()
    }

    /// Returns the first of those.
    pub(crate) fn missing(&self, id: Id) -> Vec<QualifiedName> {
        self.unlinked_others(id).take(MAX_ITEMS).map(|other| self[other].name().clone()).collect()
    }

    /// Returns whether the program has been working without a release of `id`.
    pub(crate) fn works_without(&self, id: Id) -> bool {
        self.is_moving(id) || (self.has_program_run(id) && !self.lacks_names(id) && self.services().is_any_passing)
    }

    /// Returns whether any name is in a change.
    pub(crate) fn is_busy(&self) -> bool {
        self.services().is_busy
    }

    /// Returns whether the service of `id` has yet to read a release of that change.
    pub(crate) fn is_reloading(&self, id: Id) -> bool {
        self.service(id).is_reloading
    }

    /// Returns the longest time that a change may take, including a second revision.
    pub(crate) fn budget_ms(&self) -> u64 {
        self.services().budget_ms
    }
}
