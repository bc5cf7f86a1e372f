//! How the deployments of a group relate to each other. That follows from the definitions, and so never changes.

use std::collections::BTreeMap;

use shared::wire::status::NameKey;

use crate::deploy::deployment::Deployment;
use crate::deploy::sequence::check::CheckId;
use crate::deploy::sequence::planner::Id;
use crate::hook::Step;

#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The deployments of each service, in the order of their [`CheckId`]s.
    pub(super) services: Vec<Vec<Id>>,
    pub(super) by_name: BTreeMap<NameKey, Vec<Id>>,
}

/// The place of one deployment in its group.
#[derive(Debug, Clone, Default)]
pub(super) struct Place {
    pub(super) check: CheckId,
    /// The first deployment that has the same `reload`.
    pub(super) reloader: Id,
    /// The deployments of its name at the former or the new path.
    pub(super) other_paths: Vec<Id>,
}

/// A deployment that is leaving stays part of the service that has its former name, or its artifact at another path.
pub(super) fn arrange(deployments: &[&Deployment]) -> (Layout, Vec<Place>) {
    let find = |matches: &dyn Fn(&Deployment) -> bool| -> Vec<Id> {
        deployments.iter().enumerate().filter(|(_, it)| matches(it)).map(|(index, _)| Id(index)).collect()
    };

    let mut layout = Layout::default();
    let mut places: Vec<Place> = Vec::new();
    for (index, own) in deployments.iter().enumerate() {
        let id = Id(index);
        let related = find(&|it| it.service.is_same(&own.service) || it.is_other_path_of(own));
        let earlier = related.first().and_then(|first| places.get(first.0));
        let check = earlier.map_or(CheckId(layout.services.len()), |place| place.check);
        match layout.services.get_mut(check.0) {
            Some(members) => members.push(id),
            None => layout.services.push(vec![id]),
        }
        layout.by_name.entry(own.name().key()).or_default().push(id);

        let reload = own.program(Step::Reload);
        let reloader =
            find(&|it| reload.is_some() && it.program(Step::Reload) == reload).first().copied().unwrap_or(id);
        places.push(Place { check, reloader, other_paths: find(&|it| it.is_other_path_of(own)) });
    }
    (layout, places)
}
